"""Whole nodes on real sockets: their processes work together, despite lost links, restarts and shutdowns."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

import pytest

from quorate.core import (
    CalleeExited,
    CallTimeout,
    Channel,
    DecodeError,
    Down,
    ExitSignal,
    Exports,
    LinkConfig,
    LinkError,
    Links,
    NodeDown,
    NodeLost,
    NodeUp,
    NoProcess,
    Peer,
    Process,
    ProcessNode,
    TooLarge,
    real_runtime,
)
from quorate.core.admin.client import AdminClient
from tests.core.links.support import COOKIE, both_loops, free_port, run_on
from tests.core.processes.test_exits import trap, wait, watch
from tests.core.sample_servers import Counter


@asynccontextmanager
async def node(
    name: str, *, creation: int = 1, seeds: tuple[str, ...] = (), exports: Exports | None = None
) -> AsyncIterator[ProcessNode]:
    runtime = real_runtime()
    made = ProcessNode(name, runtime=runtime, creation=creation, exports=exports)
    links = Links(
        runtime,
        name=name,
        creation=creation,
        cookie=COOKIE,
        listener=made.lowlevel,
        seeds=seeds,
        config=LinkConfig.local(),
    )
    made.lowlevel.attach(links)
    async with made:
        yield made


def fresh_name(app: str) -> str:
    return f"{app}@127.0.0.1:{free_port()}"


async def until(condition: Callable[[], bool]) -> None:
    """Return when the condition holds. It is checked every few milliseconds."""
    async with asyncio.timeout(10):
        while not condition():  # noqa: ASYNC110 -- processes are notified of the event, but not the test
            await asyncio.sleep(0.005)


@pytest.mark.long
@both_loops
def test_calls_casts_and_messages_reach_processes_of_another_node(loop: str) -> None:
    async def main() -> None:
        one, two = fresh_name("one"), fresh_name("two")
        exports = Exports()
        exports.export(Counter)
        async with node(one, exports=exports) as a, node(two, exports=exports, seeds=(one,)) as b:
            await b.connect(one)
            await a.connect(two)
            ref = await a.start_on(two, Counter, start=5)
            assert ref.pid.node == two
            ref.cast(Counter.incr, 2)
            ref.send(("plain", a.pid))
            assert await ref.call(Counter.slowly, by=3) == 10
            assert await ref.call(Counter.what_was_heard) == [("plain", a.pid)]
            results = await asyncio.gather(*(ref.call(Counter.incr) for _ in range(500)))
            assert results == list(range(11, 511))
            large = b"x" * 5_000_000
            assert await ref.call(Counter.echo, large) == large
            assert await ref.call(Counter.echo, larger := b"x" * 17_000_000) == larger
            with pytest.raises(TooLarge):
                await ref.call(Counter.echo, "x" * 17_000_000)
            with pytest.raises(CallTimeout):
                await ref.within(0.05).call(Counter.hang)

    run_on(loop, main())


@both_loops
def test_links_monitors_and_exits_work_between_nodes(loop: str) -> None:
    async def main() -> None:
        one, two = fresh_name("one"), fresh_name("two")
        async with node(one) as a, node(two, seeds=(one,)) as b:
            await b.connect(one)
            seen: list[Any] = []
            target = b.spawn(wait)
            a.spawn(trap, seen, target)
            a.spawn(watch, seen, target)
            await until(
                lambda: (
                    (info := b.process_info(target)) is not None
                    and bool(info.links)
                    and info.monitored_by == 1
                )
            )
            a.exit(target, ("gone", 1))
            await until(lambda: len(seen) == 2)
            assert {type(item) for item in seen} == {Down, ExitSignal}
            assert {item.reason for item in seen} == {("gone", 1)}

    run_on(loop, main())


@both_loops
def test_a_node_that_ends_is_noticed_and_its_successor_is_another(loop: str) -> None:
    async def main() -> None:
        one, two = fresh_name("one"), fresh_name("two")
        events: list[Any] = []
        seen: list[Any] = []
        async with node(one, seeds=(two,)) as a:
            a.on_nodes(events.append)
            async with node(two, creation=1) as b:
                await a.connect(two)
                old = await b.start(Counter)
                old_ref = a.ref(old.pid, Counter)
                a.spawn(watch, seen, old.pid)
                assert await old_ref.call(Counter.incr) == 1
                hanging = asyncio.create_task(old_ref.call(Counter.hang))
                await until(
                    lambda: (info := b.process_info(old.pid)) is not None and info.status == "running"
                )
            with pytest.raises(CalleeExited):
                await hanging
            await until(lambda: len(events) == 2)
            assert [down.reason for down in seen] == ["shutdown"]
            with pytest.raises(NodeDown):
                await old_ref.call(Counter.incr)
            async with node(two, creation=2) as b:
                await a.connect(two)
                new = await b.start(Counter)
                assert new.pid.serial == old.pid.serial
                with pytest.raises(NoProcess):
                    await old_ref.call(Counter.incr)
                assert await a.ref(new.pid, Counter).call(Counter.value) == 0
            await until(lambda: len(events) == 4)
            assert events == [NodeUp(two, 1), NodeLost(two, 1), NodeUp(two, 2), NodeLost(two, 2)]

    run_on(loop, main())


@pytest.mark.long
@both_loops
def test_a_flood_of_messages_arrives_whole_and_in_order(loop: str) -> None:
    async def main() -> None:
        one, two = fresh_name("one"), fresh_name("two")
        async with node(one) as a, node(two, seeds=(one,)) as b:
            await b.connect(one)
            seen: list[int] = []

            async def collect(self: Process) -> None:
                while len(seen) < 20_000:
                    seen.append(await self.receive())

            collector = b.spawn(collect)
            gone = asyncio.create_task(b.down(collector))
            for start in range(0, 20_000, 1000):
                for number in range(start, start + 1000):
                    a.send(collector, number)
                await asyncio.sleep(0)
            assert (await gone).reason == "normal"
            assert seen == list(range(20_000))

    run_on(loop, main())


def test_channels_and_admin_requests_reach_their_handlers() -> None:
    async def main() -> None:
        one, two = fresh_name("one"), fresh_name("two")
        async with node(one) as a, node(two, seeds=(one,)) as b:
            await b.connect(one)
            got: list[Any] = []
            a.lowlevel.on_channel(Channel.RAFT, lambda peer, payload: got.append((peer.name, payload)))
            a.lowlevel.on_channel(Channel.STORE, lambda peer, payload: 1 // 0)
            assert b.lowlevel.send_channel(one, Channel.STORE, b"raises there")
            assert b.lowlevel.send_channel(one, Channel.RAFT, b"payload")
            assert b.lowlevel.send_channel(one, Channel.SERVICE, b"nobody listens")
            assert not b.lowlevel.send_channel("nobody@127.0.0.1:1", Channel.RAFT, b"x")
            await until(lambda: bool(got))
            assert got == [(two, b"payload")]

            async def double(args: Any) -> int:
                return int(args) * 2

            a.lowlevel.admin.add("double", double)
            assert await a.lowlevel.admin.run("double", 21) == 42

    run_on("asyncio", main())


def test_a_bad_message_on_a_channel_closes_the_link_and_none_behind_it_is_looked_at(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        one, two = fresh_name("one"), fresh_name("two")
        async with node(one) as a, node(two, seeds=(one,)) as b:
            await b.connect(one)
            looked_at: list[bytes] = []

            def refuse(peer: Peer, payload: bytes) -> None:
                looked_at.append(payload)
                raise DecodeError("no message at all")

            a.lowlevel.on_channel(Channel.RAFT, refuse)
            lives: list[object] = []
            a.on_nodes(lives.append)
            for number in range(100):
                assert b.lowlevel.send_channel(one, Channel.RAFT, b"%d" % number)
            await until(lambda: [type(life) for life in lives] == [NodeLost, NodeUp])
            assert looked_at == [b"0"]

    run_on("asyncio", main())
    assert [record for record in caplog.records if record.exc_info] == []


def test_connecting_to_a_node_that_is_not_there_fails_in_time_and_goes_on_dialling() -> None:
    async def main() -> None:
        one, two = fresh_name("one"), fresh_name("two")
        async with node(one) as a:
            with pytest.raises(LinkError, match="keeps trying"):
                await a.connect(two, timeout_s=0.05)
            async with node(two):
                await until(lambda: a.nodes() == [two])

    run_on("asyncio", main())


def test_a_node_that_closes_is_off_the_network_before_its_clients_have_their_answers() -> None:
    async def main() -> None:
        one, two = fresh_name("one"), fresh_name("two")
        async with node(two) as b:
            go_on, asked = asyncio.Event(), asyncio.Event()

            async def slow(args: object) -> None:
                asked.set()
                try:
                    await asyncio.Event().wait()
                finally:
                    await go_on.wait()

            async with node(one, seeds=(two,)) as a:
                a.lowlevel.admin.add("slow", slow)
                a.lowlevel.admin.add("close", lambda args: a.close())
                await a.connect(two)
                async with AdminClient(real_runtime(), one, COOKIE) as client:
                    waiting = asyncio.ensure_future(client.request("slow"))
                    await asked.wait()
                    closing = asyncio.ensure_future(client.request("close"))
                    await until(lambda: b.nodes() == [])
                    go_on.set()
                    await asyncio.gather(waiting, closing, return_exceptions=True)

    run_on("asyncio", main())
