"""All kinds of reference repeat calls by one policy."""

import asyncio

import pytest

import quorate
from quorate.core.distribution.call_results import decode_result, encode_error
from quorate.core.processes.refusals import no_method, read_refusal
from quorate.core.servers.repeats import IDEMPOTENT, KEYED, REPEATS, STORED, repeat
from quorate.core.values.codec import Codec
from quorate.jepsen_like import Simulation, simulate
from quorate.pools import Subprocess
from tests.models import Nothing

POOL = quorate.Pool("p", Subprocess("app:node"), max=1)
attempts = []


async def work():
    attempts.append(None)
    await asyncio.sleep(0.5)
    return "done"


async def items():
    yield await work()


@quorate.idempotent
async def safe_work():
    return await work()


@quorate.idempotent
async def safe_items():
    yield await work()


class Methods:
    async def work(self):
        return await work()

    async def items(self):
        yield await work()

    @quorate.idempotent
    async def safe_work(self):
        return await work()

    @quorate.idempotent
    async def safe_items(self):
        yield await work()


class Server(Methods, quorate.GenServer):
    pass


class Thing(Methods, quorate.Durable[Nothing]):
    pass


async def caller_of(sim, kind, streams):
    """A function that calls a method by its name, from n2 to another node."""
    node = sim.node("n2")
    if kind == "pool":
        pool = node.pool(POOL)
        return lambda name: anext(pool.stream(globals()[name])) if streams else pool.run(globals()[name])
    if kind == "name":
        server = await sim.start("n1", sim.node("n1").start(Server))
        await sim.start("n1", sim.node("n1").registry.register("x", server))
        ref = node.named(quorate.Name(Server, "x"))
    else:
        ref = node.entity(Thing, "x") if kind == "entity" else await node.singleton(quorate.Name(Thing, "x"))
    ref = ref.within(120)
    return lambda name: (
        anext(ref.stream(getattr(Methods, name))) if streams else ref.call(getattr(Methods, name))
    )


@pytest.mark.long
@pytest.mark.parametrize("method", ["work", "items"])
@pytest.mark.parametrize("kind", ["singleton", "entity", "name", "pool"])
def test_only_an_idempotent_call_is_repeated_and_only_five_times(kind, method):
    async def outcome(sim, call, breaks):
        """Break the link in each of the first attempts. Returns the result, and the number of attempts."""
        attempts.clear()
        calling, broken = asyncio.ensure_future(call), 0
        while not calling.done():
            if broken < min(breaks, len(attempts)):
                broken += 1
                sim.reset("n2", sim.runners.running()[0] if kind == "pool" else "n1")
            await asyncio.sleep(0.05)
        await asyncio.sleep(1)
        error = calling.exception()
        return error.outcome if error else calling.result(), len(attempts)

    async def story(sim):
        await sim.node("n2").ready()
        call = await caller_of(sim, kind, method == "items")
        assert await outcome(sim, call(method), 1) == ("unknown", 1)
        assert await outcome(sim, call("safe_" + method), REPEATS) == ("done", 6)
        assert await outcome(sim, call("safe_" + method), 100) == ("unknown", 6)

    async def main():
        exports = [POOL, work, items, safe_work, safe_items] if kind == "pool" else [Thing]
        async with Simulation(nodes=2, members=1, exports=exports, start=False) as sim:
            sim.configure("n2", weight=0)
            for name in sim.names:
                sim.restart(name)
            await sim.up("n2")
            await sim.start("n2", story(sim))

    simulate(main)


LOST, FULL, GONE, LATE = quorate.NodeDown, quorate.Busy, quorate.NoProcess, quorate.CallTimeout


@pytest.mark.parametrize(
    ("rule", "errors", "end"),
    [
        (IDEMPOTENT, [FULL], FULL),
        (IDEMPOTENT, [LOST, FULL], LOST),
        (IDEMPOTENT, [LOST, LATE], LATE),
        (IDEMPOTENT, [LOST, KeyError], KeyError),
        (KEYED, [FULL], FULL),
        (KEYED, [LOST, FULL] * 6, None),
        (KEYED, [LOST, GONE], LOST),
        (KEYED, [LOST, quorate.CallCycle], LOST),
        (KEYED, [LOST] + [quorate.NoQuorum] * 100, LOST),
        (STORED, [FULL, GONE, LATE, LOST], None),
    ],
)
def test_a_refusal_never_hides_an_unknown_outcome(rule, errors, end):
    waiting = list(errors)

    async def attempt(left_s, again):
        assert 0 < left_s <= 5 and again == (waiting != errors)
        if waiting:
            raise waiting.pop(0)("a failure")

    async def main():
        async with Simulation(nodes=1) as sim:
            try:
                return await repeat(sim.node("n1").lowlevel.kernel, rule, 5, attempt)
            except (quorate.QuorateError, KeyError) as error:
                return type(error)

    assert simulate(main) is end


@pytest.mark.parametrize(
    ("text", "reason", "method"),
    [
        ("Cart has no public method 'add (stream)': nothing happened", "no method", "add (stream)"),
        ("Cart has no public method 'add (with a key)'; nothing happened", "no method", "add (with a key)"),
        ("the call was dropped, because its deadline had passed; nothing happened", "late", ""),
        ("the entity does not exist, so the call was not handled", "no entity", ""),
        ("add() got an unexpected keyword argument ' (with a key)'; nothing happened", None, ""),
    ],
)
def test_the_wordings_of_released_nodes_become_data(text, reason, method):
    error = read_refusal(text)
    assert (str(error), error.reason, error.method) == (text, reason, method)


def test_a_missing_method_is_the_same_on_another_node():
    codec, error = Codec(), no_method("Cart", "add")
    assert vars(decode_result(codec, *encode_error(codec, error))[1]) == vars(error)
