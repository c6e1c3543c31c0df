"""Spans of calls and casts, as the in-memory exporter of OpenTelemetry's SDK sees them."""

import asyncio
import itertools
import subprocess
import sys
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.sdk.trace.id_generator import IdGenerator
from opentelemetry.semconv._incubating.attributes.rpc_attributes import RPC_METHOD, RPC_METHOD_ORIGINAL
from opentelemetry.trace import NonRecordingSpan, SpanContext, SpanKind, StatusCode, TraceFlags, TraceState

import quorate
from quorate.core import ProcessNode, real_runtime
from quorate.core.distribution.signals import CALL
from quorate.integrations.otel import instrument
from quorate.jepsen_like import Simulation, simulate
from tests.core.conftest import Play
from tests.core.nodes import World

PARENT = f"00-{'a' * 32}-{'b' * 16}-01"


class Counted(IdGenerator):
    """A simulation forbids `random`."""

    def __init__(self) -> None:
        self._ids = itertools.count(1)

    def generate_span_id(self) -> int:
        return next(self._ids)

    def generate_trace_id(self) -> int:
        return next(self._ids)


class Spans:
    def __init__(self) -> None:
        self._exporter = InMemorySpanExporter()
        self.provider = TracerProvider(id_generator=Counted(), shutdown_on_exit=False)
        self.provider.add_span_processor(SimpleSpanProcessor(self._exporter))
        self.start = self.provider.get_tracer("test").start_as_current_span

    def trace(self, *nodes: ProcessNode) -> None:
        for node in nodes:
            instrument(node, self.provider)

    def take(self) -> list[Any]:
        """The spans that have ended since the last time, in that order."""
        spans: list[ReadableSpan] = list(self._exporter.get_finished_spans())
        self._exporter.clear()
        return spans


@pytest.fixture
def spans() -> Spans:
    return Spans()


@pytest.fixture
def play() -> Play:
    return Play("asyncio", "there")


def current() -> int:
    return trace.get_current_span().get_span_context().span_id


class Probe(quorate.Singleton[None]):
    seen: int | None = None

    def plain(self) -> int:
        self.seen = current()
        return self.seen

    async def waiting(self) -> int:
        await asyncio.sleep(0)
        return current()

    @quorate.reentrant
    async def concurrent(self) -> int:
        await asyncio.sleep(0)
        return current()

    @quorate.reentrant
    async def for_ever(self) -> None:
        await asyncio.Event().wait()

    def end(self) -> None:
        raise quorate.Exit("done", reply=None)

    @quorate.raises(KeyError)
    async def refuse(self) -> None:
        raise KeyError("no")

    def crash(self) -> None:
        raise ValueError("broken")

    async def terminate(self, reason: object) -> None:
        await asyncio.sleep(1)

    def handle_info(self, message: object) -> None:
        self.seen = current()

    def last(self) -> int | None:
        return self.seen


class Door(quorate.GenStatem[str]):
    def __init__(self) -> None:
        self.goto("shut")

    async def enter(self) -> int:
        if self.state == "shut":
            self.postpone()
        return current()

    def open(self) -> None:
        self.goto("open")


async def remote(a: ProcessNode, b: ProcessNode) -> quorate.Ref[Probe]:
    return a.ref((await b.start(Probe)).pid, Probe)


def assert_call(found: list[Any], method: str, seen: int) -> None:
    server, client, request = found
    assert (server.name, server.kind) == (f"Probe.{method}", SpanKind.SERVER)
    assert (client.name, client.kind) == (method, SpanKind.CLIENT)
    assert (server.parent.span_id, client.parent.span_id) == (client.context.span_id, request.context.span_id)
    assert (server.context.trace_id, server.context.span_id) == (request.context.trace_id, seen)
    assert server.attributes[RPC_METHOD] == server.name.replace(".", "/")
    assert (client.attributes[RPC_METHOD], client.attributes[RPC_METHOD_ORIGINAL]) == ("_OTHER", client.name)


def assert_cast(found: list[Any]) -> None:
    request, consumer = sorted(found, key=lambda span: span.name != "request")
    assert (consumer.name, consumer.kind, consumer.parent) == ("Probe.plain", SpanKind.CONSUMER, None)
    assert consumer.attributes[RPC_METHOD] == "Probe/plain"
    assert [link.context.span_id for link in consumer.links] == [request.context.span_id]
    assert consumer.context.trace_id != request.context.trace_id


@pytest.mark.parametrize("method", [Probe.plain, Probe.waiting, Probe.concurrent])
def test_a_remote_call_has_two_spans_and_leaves_no_context_behind(
    play: Play, spans: Spans, method: Any
) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        spans.trace(a, b)
        ref = await remote(a, b)
        with spans.start("request"):
            seen = await ref.call(method)
        assert_call(found := spans.take(), method.__name__, seen)
        assert (found[0].attributes["quorate.node"], found[0].attributes["quorate.pid"]) == (
            b.name,
            str(ref.pid),
        )
        ref.send("plain")
        assert await ref.call(Probe.last) == 0

    play.two(main)


@pytest.mark.parametrize("method", [Probe.plain, Probe.waiting, Probe.concurrent])
def test_a_local_call_keeps_the_context_and_has_no_span(play: Play, spans: Spans, method: Any) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        spans.trace(node)
        ref = await node.start(Probe)
        for _ in range(2):  # also after a turn of the scheduler
            with spans.start("request"):
                assert await ref.call(method) == current()
        assert await ref.call(method) == 0
        assert [span.name for span in spans.take()] == ["request"] * 2

    play.one(main)


def test_a_cast_is_linked_to_its_sender_and_has_no_span_without_one(play: Play, spans: Spans) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        spans.trace(a, b)
        for ref in (await remote(a, b), await a.start(Probe)):
            ref.cast(Probe.plain)
            with spans.start("request"):
                ref.cast(Probe.plain)
            await world.settle()
            assert_cast(spans.take())

    play.two(main)


def test_errors_are_recorded_on_both_spans(play: Play, spans: Spans) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        spans.trace(a, b)
        ref: Any = await remote(a, b)
        for method, error, kinds in [
            (Probe.refuse, KeyError, ["KeyError", "KeyError"]),
            (Door.open, quorate.NotCallable, ["NotCallable", "NotCallable"]),
            (Probe.crash, quorate.RemoteError, ["ValueError", "RemoteError"]),
            (Probe.plain, quorate.NoProcess, ["NoProcess"]),
        ]:
            with pytest.raises(error):
                await ref.call(method)
            found = spans.take()
            assert [span.attributes["error.type"] for span in found] == kinds
            assert all(span.status.status_code is StatusCode.ERROR and span.events for span in found)
            assert found[0].name != "Probe.open"  # a peer must not choose the names of spans

    play.two(main)


def test_wrong_arguments_still_do_not_crash_the_server(play: Play, spans: Spans) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        spans.trace(a, b)
        ref: Any = await remote(a, b)
        with pytest.raises(quorate.NotCallable):
            await ref.call(Probe.plain, 1)
        assert await ref.call(Probe.last) is None

    play.two(main)


def test_the_span_of_a_method_ends_with_its_process(play: Play, spans: Spans) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        spans.trace(node)
        ref = await node.start(Probe)
        with spans.start("request"):
            ref.cast(Probe.for_ever)
            ref.cast(Probe.end)
        await node.down(ref.pid)
        errors = {span.name: span.attributes.get("error.type") for span in spans.take()}
        assert errors == {"request": None, "Probe.for_ever": "CancelledError", "Probe.end": None}

    play.one(main)


def test_a_method_that_is_cancelled_before_it_starts_has_a_span(play: Play, spans: Spans) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        spans.trace(node)
        ref = await node.start(Probe)
        with spans.start("request"):
            ref.cast(Probe.for_ever)
        await asyncio.sleep(0)  # its task is created, but has not run
        node.exit(ref.pid, "kill")
        await node.down(ref.pid)
        assert [span.name for span in spans.take()] == ["request", "Probe.for_ever"]

    play.one(main)


def test_a_postponed_event_has_a_span_for_each_time_and_no_error(play: Play, spans: Spans) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        spans.trace(a, b)
        door = a.ref((await b.start(Door)).pid, Door)
        seen, _ = await asyncio.gather(door.call(Door.enter), door.call(Door.open))
        found = [span for span in spans.take() if span.name == "Door.enter"]
        assert [span.status.is_ok for span in found] == [True, True]
        assert found[1].context.span_id == seen

    play.two(main)


@pytest.mark.parametrize(("side", "kinds"), [(0, [SpanKind.CLIENT]), (1, [])])
def test_only_one_of_two_nodes_may_trace(play: Play, spans: Spans, side: int, kinds: list[SpanKind]) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        spans.trace((a, b)[side])
        assert await (await remote(a, b)).call(Probe.plain) == 0
        assert [span.kind for span in spans.take()] == kinds

    play.two(main)


@pytest.mark.parametrize("sampled", [0, 1])
def test_the_sampling_decision_and_the_state_travel(play: Play, spans: Spans, sampled: int) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        spans.trace(a, b)
        outer = SpanContext(7, 8, True, TraceFlags(sampled), TraceState([("a", "1 2"), ("b@c", "3")]))
        with trace.use_span(NonRecordingSpan(outer)):
            await (await remote(a, b)).call(Probe.plain)
        assert [span.context.trace_state.to_header() for span in spans.take()] == [
            "a=1 2,b@c=3"
        ] * 2 * sampled

    play.two(main)


@pytest.mark.parametrize(
    "hostile",
    [
        None,
        7,
        {"a": [1]},
        b"call",
        "",
        "call \x00\n",
        f"call 00-{'0' * 32}-{'0' * 16}-01 ",
        f"call {PARENT} ===,A=1,a=1,a=2,b=\n,c= ",
        f"cast {PARENT} " + ",".join(f"k{n}=v" for n in range(100)),
        f"call {PARENT} " + "x" * 100_000,
    ],
    ids=lambda value: repr(value)[:12],
)
def test_a_hostile_trace_costs_neither_the_call_nor_a_log_record(
    play: Play, spans: Spans, hostile: object, caplog: pytest.LogCaptureFixture
) -> None:
    async def main(a: ProcessNode, b: ProcessNode, world: World) -> None:
        spans.trace(b)
        ref = await remote(a, b)
        signal = [CALL, ref.pid.serial, b.lowlevel.creation, "", "plain", 0, "", 0, [], [], {}, hostile]
        world.wire(a, b).send_signal(a.lowlevel.kernel.codec.encode(signal))
        assert await ref.call(Probe.last) is not None
        assert all(len(span.context.trace_state) <= 32 for span in spans.take())
        assert caplog.records == []

    play.two(main)


def in_cluster(spans: Spans, main: Callable[[Simulation], Awaitable[None]], traced: str = "n1 n2 n3") -> None:
    """Run `main` on the node n1."""

    async def whole() -> None:
        async def work() -> None:
            await sim.node("n1").ready()
            await main(sim)

        async with Simulation(seed=1, nodes=3, exports=[Probe]) as sim:
            spans.trace(*map(sim.node, traced.split()))
            await sim.start("n1", work())

    simulate(whole)


async def singleton_on(sim: Simulation, place: str) -> quorate.Ref[Probe]:
    ref = await sim.node("n1").singleton(quorate.Name(Probe, "probe"))
    await sim.run_for(3)
    await sim.node("n1").singletons.move("probe", sim.full(place))
    await sim.run_for(3)
    return ref


@pytest.mark.long
@pytest.mark.parametrize("place", ["n1", "n2"])
def test_singletons_entities_and_names_are_traced_and_nothing_else(spans: Spans, place: str) -> None:
    async def main(sim: Simulation) -> None:
        async def register() -> None:
            await sim.node(place).registry.register("named", await sim.node(place).start(Probe))

        await sim.start(place, register())
        node = sim.node("n1")
        refs: dict[str | None, quorate.Ref[Probe]] = {
            "probe": await singleton_on(sim, place),
            "key": node.entity(Probe, "key"),
            None: node.named("named"),
        }
        for name, ref in refs.items():
            with spans.start("request"):
                seen = await ref.call(Probe.waiting)
            assert_call(found := spans.take(), "waiting", seen)
            assert found[0].attributes.get("quorate.name") == name
            assert name == "key" or found[0].attributes["quorate.node"] == sim.full(place)
            assert ("quorate.fence" in found[0].attributes) == (name is not None)
            with spans.start("request"):
                ref.cast(Probe.plain)
            await sim.run_for(2)
            assert_cast(spans.take())

    in_cluster(spans, main)


def test_a_call_keeps_its_trace_when_a_node_that_does_not_trace_passes_it_on_in_a_move(spans: Spans) -> None:
    async def main(sim: Simulation) -> None:
        ref = await singleton_on(sim, "n2")
        moving = asyncio.ensure_future(sim.node("n1").singletons.move("probe", sim.full("n3")))
        await sim.run_for(0.5)  # `terminate` is in progress
        with spans.start("request"):
            seen = await ref.call(Probe.plain)
        await moving
        assert_call(found := spans.take(), "plain", seen)
        assert found[0].attributes["quorate.node"] == sim.full("n3")

    in_cluster(spans, main, "n1 n3")


def test_a_node_may_be_instrumented_before_it_is_open(spans: Spans) -> None:
    async def main() -> None:
        node = ProcessNode("a@127.0.0.1:1", runtime=real_runtime(), creation=1)
        spans.trace(node)
        async with node:
            ref = await node.start(Probe)
            with spans.start("request"):
                assert await ref.call(Probe.plain) == current()

    asyncio.run(main())


@pytest.mark.long
def test_quorate_itself_imports_neither_opentelemetry_nor_structlog() -> None:
    code = "import sys, quorate; assert not {'opentelemetry', 'structlog'} & set(sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)
