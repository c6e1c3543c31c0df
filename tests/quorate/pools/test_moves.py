"""In a planned move, the work that an owner has on a pool cleans up before the next owner starts."""

import asyncio
import time

import pytest

import quorate
from quorate.core.processes.calls import Request
from quorate.jepsen_like import Simulation, simulate

POOL = quorate.Pool("p", quorate.pools.Subprocess("app:node"))
events = []


async def call(cleanup_s):
    try:
        events.append("works")
        await asyncio.sleep(1000)
    finally:
        await asyncio.sleep(cleanup_s)
        events.append("clean")


def plain_call(cleanup_s):
    try:
        events.append("works")
        time.sleep(1000)
    finally:
        time.sleep(cleanup_s)
        events.append("clean")


async def stream(cleanup_s):
    yield 1
    await call(cleanup_s)


def plain_stream(cleanup_s):
    yield 1
    plain_call(cleanup_s)


WORK = {one.__name__: one for one in (call, plain_call, stream, plain_stream)}


class Owner(quorate.Singleton[None]):
    def take_over(self, state):
        events.append("owner")

    def begin(self, how, name, cleanup_s):
        self.task = asyncio.create_task(self._use(how, WORK[name], cleanup_s))

    async def _use(self, how, fn, cleanup_s):
        pool = self.node.pool(POOL)
        if how in ("run", "start"):
            await getattr(pool, how)(fn, cleanup_s)
            return
        self.items = pool.stream(fn, cleanup_s)
        await anext(self.items)
        if how == "read":
            await anext(self.items)
        elif how == "pause":
            await asyncio.sleep(1000)


class HandsOver(Owner):
    def hand_over(self):
        return None


class Terminates(HandsOver):
    def terminate(self, reason):
        pass


def moved(kind, how, work, cleanup_s=1):
    """Returns the events up to the start of the second owner."""

    async def main():
        events.clear()
        async with Simulation(nodes=2, members=1, exports=[POOL, kind, *WORK.values()]) as sim:
            node = sim.node("n1")
            name = quorate.Name(kind, "owner")
            ref = await node.singleton(name)
            await ref.call(kind.begin, how, work, cleanup_s)
            async with asyncio.timeout(30):
                while "works" not in events:
                    await sim.run_for(0.1)
                other = next(one for one in sim.names if sim.node(one).singletons.pid_of("owner") is None)
                await node.singletons.move(name, sim.node(other).name, timeout_s=20)
                while events.count("owner") < 2:
                    await sim.run_for(0.1)
            return list(events)

    return simulate(main)


@pytest.mark.parametrize(
    "kind", [Owner, *(pytest.param(one, marks=pytest.mark.long) for one in (HandsOver, Terminates))]
)
@pytest.mark.parametrize("prefix", ["", pytest.param("plain_", marks=pytest.mark.long)])
@pytest.mark.parametrize(
    ("how", "work"),
    [("run", "call"), ("start", "call"), ("read", "stream"), ("pause", "stream"), ("keep", "stream")],
)
def test_the_cleanup_ends_before_the_next_owner_starts(kind, prefix, how, work):
    assert moved(kind, how, prefix + work) == ["owner", "works", "clean", "owner"]


def test_a_move_waits_only_until_the_exit_deadline(caplog):
    assert moved(Owner, "run", "call", 100) == ["owner", "works", "owner"]
    assert "may still be cleaning up" in caplog.text


def test_a_runner_that_cannot_confirm_the_end_does_not_hold_up_the_move(monkeypatch, caplog):
    def unknown_to_the_runner(method, *rest):
        return Request(method.replace("wait_for_end", "unknown"), *rest)

    monkeypatch.setattr("quorate.pools.handle.Request", unknown_to_the_runner)
    assert moved(Owner, "run", "call", 3) == ["owner", "works", "owner"]
    assert "may still be cleaning up" not in caplog.text
