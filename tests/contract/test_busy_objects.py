"""Many objects are busy while their node stops. None loses its state, and no call is aborted that the drain has time for."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records import keys
from quorate.registry.singletons.shards.stragglers import Stragglers

from . import stage as stages
from .stage import CLIENT, FIRST, KINDS, SECOND, THIRD, WORKERS, Stage, subject_of

DRAIN_S = 30
each_kind = pytest.mark.parametrize("kind", KINDS)
long = pytest.mark.long


class Worker(quorate.Singleton):
    """Keeps its list by `hand_over` alone."""

    idle_after_s = None

    def __init__(self, world):
        self.world = world

    def take_over(self, state):
        self.done = state or []

    def hand_over(self):
        return self.done

    def note(self, job):
        self._note(job)

    def read(self):
        return self.done

    async def work(self, job, takes_s):
        await asyncio.sleep(takes_s)
        self._note(job)

    @quorate.reentrant
    async def work_beside(self, job, takes_s):
        await asyncio.sleep(takes_s)
        self._note(job)

    async def tell(self, other, after_s):
        await asyncio.sleep(after_s)
        await other.call(Worker.note, "told")
        self._note("has told")

    @quorate.reentrant
    async def tell_beside(self, other, after_s):
        await self.tell(other, after_s)

    async def rest(self, takes_s):
        await asyncio.sleep(takes_s)

    async def tell_new(self, kind, key):
        await asyncio.sleep(2)
        cls, node = type(self), self.node
        await self.tell(
            node.entity(cls, key) if kind == "entity" else await node.singleton(quorate.Name(cls, key)), 0
        )

    async def count(self, seconds):
        for second in range(seconds):
            await asyncio.sleep(1)
            yield second
        self._note("counted")

    def _note(self, job):
        self.done.append(job)


@dataclass
class DurableWorkerState:
    done: list[object] = field(default_factory=list)


class DurableWorker(Worker, quorate.Durable[DurableWorkerState]):
    hand_over = quorate.Singleton.hand_over

    def read(self):
        return self.state.done

    def _note(self, job):
        self.state.done = [*self.read(), job]


@asynccontextmanager
async def crowd(kind, count, style=Worker, *, workers=(FIRST,)):
    """A cluster with so many objects of one class on the workers. Each has "first" in its state."""
    one = subject_of(kind, style)
    async with Simulation(
        seed=1, nodes=(CLIENT, *WORKERS), members=3, store=stages.STORE, start=False
    ) as sim:
        stage = Stage(sim, [one])
        sim.configure(CLIENT, weight=0)
        stage.export()
        stage.subjects = [replace(one, key=f"w/{number}") for number in range(count)]
        await stage.start(CLIENT, *workers)
        await stage.tell("note", "first")
        yield stage


async def stop(stage, how, drain_s=DRAIN_S):
    """Stop the first worker in a "deploy", or as the "last" one; or stop "all". Returns how long that took."""
    sim = stage.sim
    if how == "deploy":
        await stage.start(THIRD)
    began = sim.now
    await asyncio.gather(*(sim.stop(name, drain_s=drain_s) for name in workers_for(how)))
    took_s = sim.now - began
    if how != "deploy":
        await stage.start(THIRD)
    return took_s


def workers_for(how):
    return (FIRST, SECOND) if how == "all" else (FIRST,)


def keep_busy(stage, jobs, takes_s):
    """Each object gets one call after the other, and no two objects begin together."""

    async def use(number):
        await asyncio.sleep(number * takes_s / len(stage.subjects))
        for job in range(jobs):
            await stage.call(stage.subjects[number], "work", job, takes_s)

    return asyncio.gather(*map(use, range(len(stage.subjects))))


async def cast_from(sender, stage, jobs, takes_s):
    """If the sender stops, no node keeps these messages for the next owner."""

    async def cast(one):
        ref = await stage.ref(one, sender)
        for job in range(jobs):
            ref.cast(one.cls.work, job, takes_s)

    await stage.each(lambda one: stage.sim.start(sender, cast(one)))
    await stage.sim.run_for(0.1)


@long
@each_kind
@pytest.mark.parametrize(
    ("how", "style", "count"),
    [("deploy", Worker, 150), ("deploy", DurableWorker, 60), ("last", Worker, 40), ("all", Worker, 40)],
)
def test_a_stop_takes_as_long_as_one_message_and_loses_nothing(kind, how, style, count):
    async def main():
        async with crowd(kind, count, style, workers=workers_for(how)) as stage:
            users = keep_busy(stage, 3, 10)
            await stage.sim.run_for(10)
            took_s = await stop(stage, how)
            await users
            assert await stage.ask("read") == stage.all_are(["first", 0, 1, 2])
            assert took_s < (
                22 if how == "all" else 12
            )  # a partition may hold a call until it knows of the others

    simulate(main)


@long
@each_kind
def test_moves_for_balance_that_a_drain_overtakes_lose_nothing(kind):
    async def main():
        async with crowd(kind, 60) as stage:
            users = keep_busy(stage, 3, 10)
            await stage.start(SECOND)
            await stage.sim.run_for(10)
            await stage.sim.stop(FIRST, drain_s=10)
            await users
            assert await stage.ask("read") == stage.all_are(["first", 0, 1, 2])

    simulate(main)


@long
@each_kind
@pytest.mark.parametrize("how", ["deploy", "last"])
def test_a_message_has_the_whole_drain_and_a_longer_one_costs_only_its_own_change(kind, how, monkeypatch):
    monkeypatch.setattr(keys, "PARTITIONS", 1)

    async def main():
        async with crowd(kind, 3) as stage:
            slow, hung, idle = stage.subjects
            calls = [stage.call(slow, "work", job, DRAIN_S - 0.5) for job in range(2)]
            hanging = stage.call(hung, "work", 0, 1000)
            await stage.sim.run_for(0.1)
            assert DRAIN_S - 0.5 <= await stop(stage, how) <= DRAIN_S
            await asyncio.gather(*calls)
            with pytest.raises(quorate.CalleeExited):
                await hanging
            assert await stage.ask("read") == {
                slow.key: ["first", 0, 1],
                hung.key: ["first"],
                idle.key: ["first"],
            }

    simulate(main)


@long
@each_kind
def test_an_idle_object_does_not_wait_for_busy_ones_in_other_shards(kind):
    async def main():
        async with crowd(kind, 50) as stage:
            idle, *busy = stage.subjects
            calls = asyncio.ensure_future(stage.ask("work", 0, 10, subjects=busy))
            stopping = asyncio.ensure_future(stop(stage, "deploy"))
            while not stopping.done():
                assert await stage.call(idle, "read", within=0.5) == ["first"]
                await stage.sim.run_for(0.1)
            assert set((await calls).values()) == {None}

    simulate(main)


@each_kind
@pytest.mark.parametrize("how", ["last", pytest.param("deploy", marks=long), pytest.param("all", marks=long)])
def test_an_idle_stop_is_quick(kind, how):
    async def main():
        async with crowd(kind, 6, workers=workers_for(how)) as stage:
            assert await stop(stage, how) < 1
            assert await stage.ask("read") == stage.all_are(["first"])

    simulate(main)


@each_kind
@pytest.mark.parametrize(
    ("how", "takes_s"),
    [("last", 0.2), pytest.param("last", 1.6, marks=long), pytest.param("all", 0.2, marks=long)],
)
def test_the_last_nodes_handle_their_backlog_of_casts(kind, how, takes_s):
    async def main():
        async with crowd(kind, 6, workers=workers_for(how)) as stage:
            await cast_from(FIRST, stage, 15, takes_s)
            await stop(stage, how)
            assert await stage.ask("read") == stage.all_are(["first", *range(15)])

    simulate(main)


@long
@each_kind
@pytest.mark.parametrize(("takes_s", "handled"), [(6, 4), (20, 1)])
def test_of_a_longer_backlog_no_message_begins_that_would_be_aborted(kind, takes_s, handled):
    async def main():
        async with crowd(kind, 4) as stage:
            await cast_from(FIRST, stage, 10, takes_s)
            await stop(stage, "last")
            assert await stage.ask("read") == stage.all_are(["first", *range(handled)])

    simulate(main)


@long
@each_kind
@pytest.mark.parametrize("how", ["deploy", "last", "all"])
@pytest.mark.parametrize("method", ["tell", "tell_beside"])
def test_a_message_in_progress_can_call_an_object_that_stops_too(kind, how, method, monkeypatch):
    monkeypatch.setattr(keys, "PARTITIONS", 4)  # so that partitions wait for each other

    async def main():
        async with crowd(kind, 24, workers=workers_for(how)) as stage:
            subjects = sorted(stage.subjects, key=stage.owner)
            callers, callees = subjects[:8], subjects[-8:]
            refs = await stage.each(lambda one: stage.sim.start(CLIENT, stage.ref(one)), callees)
            calls = [stage.call(one, method, ref, 8) for one, ref in zip(callers, refs, strict=True)]
            await stage.sim.run_for(0.1)
            by_turns = (how, method) == ("deploy", "tell_beside")  # a partition opens for 4 s at a time
            assert await stop(stage, how) < (14 if by_turns else 10)
            await asyncio.gather(*calls)
            found = Counter(map(tuple, (await stage.ask("read")).values()))
            assert found == {("first", "has told"): 8, ("first", "told"): 8, ("first",): 8}

    simulate(main)


@long
@each_kind
@pytest.mark.parametrize("how", ["deploy", "last"])
def test_reentrant_calls_that_always_overlap_are_not_aborted(kind, how):
    async def main():
        async with crowd(kind, 4) as stage:

            async def work(job):
                await asyncio.sleep(2 * job)
                await stage.tell("work_beside", job, 8)

            users = asyncio.gather(*map(work, range(18)))
            await stage.sim.run_for(5)
            await stop(stage, how)
            await users
            assert {len(done) for done in (await stage.ask("read")).values()} == {19}

    simulate(main)


@long
@each_kind
@pytest.mark.parametrize("how", ["deploy", "last"])
def test_streams_are_read_to_their_end(kind, how):
    async def main():
        async with crowd(kind, 12) as stage:

            async def read(one):
                async with (await stage.ref(one)).stream(one.cls.count, 22) as items:
                    return [item async for item in items]

            readers = [stage.sim.start(CLIENT, read(one)) for one in stage.subjects]
            await stage.sim.run_for(0.5)
            await stop(stage, how)
            assert await asyncio.gather(*readers) == [list(range(22))] * 12
            assert await stage.ask("read") == stage.all_are(["first", "counted"])

    simulate(main)


@long
@each_kind
@pytest.mark.parametrize("how", ["last", "all"])
def test_a_message_in_progress_can_call_an_object_that_has_never_run(kind, how):
    async def main():
        async with crowd(kind, 4, workers=workers_for(how)) as stage:
            new = [replace(one, key=f"new/{one.key}") for one in stage.subjects]
            calls = [stage.call(one, "tell_new", kind, f"new/{one.key}") for one in stage.subjects]
            await stage.sim.run_for(0.1)
            assert await stop(stage, how) < 4
            await asyncio.gather(*calls)
            assert await stage.ask("read") == stage.all_are(["first", "has told"])
            assert await stage.ask("read", subjects=new) == {one.key: ["told"] for one in new}

    simulate(main)


@long
@each_kind
@pytest.mark.parametrize("sender", [CLIENT, FIRST])
def test_a_slow_message_at_the_end_of_a_backlog_does_not_cost_the_state(kind, sender):
    async def main():
        async with crowd(kind, 1) as stage:
            (one,) = stage.subjects

            async def cast():
                ref = await stage.ref(one, sender)
                for job, takes_s in enumerate([2] * 10 + [15]):
                    ref.cast(one.cls.work, job, takes_s)

            await stage.sim.start(sender, cast())
            await stage.sim.run_for(0.1)
            await stop(stage, "last")
            await stage.sim.run_for(40)
            done = await stage.call(one, "read")
            assert done[:2] == ["first", 0]
            assert sender == FIRST or done == ["first", *range(11)]

    simulate(main)


@long
@each_kind
@pytest.mark.parametrize("how", ["deploy", "last", "all"])
def test_a_message_of_ten_seconds_survives_a_drain_of_ten(kind, how):
    async def main():
        async with crowd(kind, 4, workers=workers_for(how)) as stage:
            if how == "deploy":
                await stage.start(SECOND)
            calls = asyncio.ensure_future(stage.ask("work", 0, 10))
            await stage.sim.run_for(0.01)
            await stop(stage, "all" if how == "all" else "last", drain_s=10)
            await calls
            assert await stage.ask("read") == stage.all_are(["first", 0])

    simulate(main)


@long
@each_kind
def test_the_last_node_handles_the_backlog_of_a_sender_that_is_gone(kind):
    async def main():
        async with crowd(kind, 1) as stage:
            (one,) = stage.subjects
            stage.sim.configure(SECOND, weight=0)
            await stage.start(SECOND)
            await cast_from(SECOND, stage, 12, 1)
            await stage.sim.stop(SECOND)
            await stop(stage, "last")
            assert await stage.call(one, "read") == ["first", *range(12)]

    simulate(main)


class Caller(quorate.GenServer):
    """Crashes if its call times out."""

    async def ask(self, other, within_s, *call):
        return await other.within(within_s).call(*call)

    @quorate.reentrant
    async def ask_beside(self, other, within_s, *call):
        return await self.ask(other, within_s, *call)


def keep_calling(stage, one, jobs, within_s, method, *args, by=Caller.ask, pause_s=0):
    """A process on a node that stays calls an object once for each job."""

    async def use():
        caller, ref = await stage.sim.node(CLIENT).start(Caller), await stage.ref(one)
        for job in range(jobs):
            await asyncio.sleep(pause_s)
            await caller.within(100).call(by, ref, within_s, method, job, *args)

    return stage.sim.start(CLIENT, use())


@long
@pytest.mark.parametrize("kind", ["partitioned", "entity"])
@pytest.mark.parametrize("by", [Caller.ask, Caller.ask_beside])
def test_an_idle_object_answers_processes_while_its_partition_waits_for_others(kind, by, monkeypatch):
    monkeypatch.setattr(keys, "PARTITIONS", 1)

    async def main():
        async with crowd(kind, 3) as stage:
            idle, *busy = stage.subjects
            users = [keep_calling(stage, idle, 60, 2, Worker.note, by=by, pause_s=0.5)]
            for one in busy:
                users.append(keep_calling(stage, one, 2, 90, Worker.work, 20, by=by))
                await stage.sim.run_for(3)
            assert await stop(stage, "deploy") < 20
            await asyncio.gather(*users)
            assert await stage.call(idle, "read") == ["first", *range(60)]
            assert await stage.ask("read", subjects=busy) == {one.key: ["first", 0, 1] for one in busy}

    simulate(main)


@long
@pytest.mark.parametrize("kind", ["partitioned", "entity"])
@pytest.mark.parametrize("how", ["move", "drain"])
def test_a_call_that_outlasts_the_deadline_stalls_no_neighbour(kind, how, monkeypatch):
    monkeypatch.setattr(keys, "PARTITIONS", 1)

    async def main():
        async with crowd(kind, 2) as stage:
            sim, (idle, busy) = stage.sim, stage.subjects

            async def use():
                ref = await stage.ref(idle)
                for job in range(45):
                    await ref.call(Worker.note, job)  # within the default timeout
                    await asyncio.sleep(1)

            slow = asyncio.gather(stage.call(busy, "rest", 90), return_exceptions=True)
            user = sim.start(CLIENT, use())
            await stage.start(THIRD)
            if how == "drain":
                await sim.stop(FIRST)
            else:
                sim.node(FIRST).singletons.draining = True
            await asyncio.gather(user, slow)
            assert sim.node(THIRD).singletons.running()
            assert await stage.call(idle, "read") == ["first", *range(45)]

    simulate(main)


@long
def test_a_slow_call_or_a_cast_to_a_neighbour_holds_up_no_other_sender(monkeypatch):
    monkeypatch.setattr(keys, "PARTITIONS", 1)
    passing, sifts = Stragglers.passing, []
    monkeypatch.setattr(Stragglers, "passing", lambda *args: sifts.append(None) or passing(*args))

    async def main():
        async with crowd("entity", 2) as stage:
            sim, (idle, busy) = stage.sim, stage.subjects

            async def cast():
                ref = await stage.ref(idle)
                for job in range(500):
                    ref.cast(Worker.note, job)
                    await asyncio.sleep(0.002)

            slow = [stage.call(busy, "rest", 20)]
            await stage.start(THIRD)
            sim.node(FIRST).singletons.draining = True
            await sim.run_for(4)
            sifts.clear()
            await sim.start(CLIENT, cast())
            assert len(sifts) < 100
            slow.append(stage.call(idle, "rest", 0))
            await sim.run_for(0.1)
            await stage.call(idle, "read", via=THIRD, within=2)
            await asyncio.gather(*slow, return_exceptions=True)

    simulate(main)


@long
def test_overlapping_calls_of_processes_do_not_keep_a_partition_from_moving(monkeypatch):
    monkeypatch.setattr(keys, "PARTITIONS", 1)

    async def main():
        async with crowd("entity", 5) as stage:
            slow, *others = stage.subjects
            users = [stage.call(slow, "rest", 10)]
            for one in others:
                users.append(keep_calling(stage, one, 25, 5, Worker.work, 1.2))
                await stage.sim.run_for(0.3)
            assert await stop(stage, "deploy") < 12
            await asyncio.gather(*users)
            found = await stage.ask("read", subjects=others)
            assert found == {one.key: ["first", *range(25)] for one in others}

    simulate(main)


class Scheduled(Worker):
    @quorate.every(1)
    async def sweep(self):
        self.world.starts[self.pid.node] += 1
        await asyncio.sleep(12)
        self.world.starts[self.pid.node] -= 1


@long
@pytest.mark.parametrize("kind", ["singleton", "partitioned"])
@pytest.mark.parametrize("how", ["deploy", "last"])
def test_jobs_finish_beside_slow_messages(kind, how):
    async def main():
        async with crowd(kind, 40, Scheduled) as stage:
            users = keep_busy(stage, 3, 10)
            await stage.sim.run_for(3)
            assert stage.world.starts[stage.sim.full(FIRST)] == 40
            await stop(stage, how)
            assert stage.world.starts[stage.sim.full(FIRST)] == 0
            await users
            assert await stage.ask("read") == stage.all_are(["first", 0, 1, 2])

    simulate(main)


class Closing(Worker):
    """All share one connection, which each needs for half a second when it stops."""

    async def terminate(self, reason):
        async with self.world.pools.setdefault(self.pid.node, asyncio.Lock()):
            await asyncio.sleep(0.5)
        self.world.terminated.add(self.name)


@long
@each_kind
@pytest.mark.parametrize("how", ["deploy", "last"])
def test_hooks_that_wait_for_each_other_have_the_time_of_the_drain(kind, how):
    async def main():
        async with crowd(kind, 48, Closing) as stage:
            await stop(stage, how)
            assert len(stage.world.terminated) == 48
            assert await stage.ask("read") == stage.all_are(["first"])

    simulate(main)


@long
@each_kind
def test_close_takes_the_remaining_time_from_a_drain(kind):
    async def main():
        async with crowd(kind, 48, Closing) as stage:
            draining = stage.sim.start(FIRST, stage.sim.node(FIRST).drain(DRAIN_S))
            await stage.sim.run_for(6)
            draining.cancel()
            assert await stop(stage, "last", drain_s=None) < 1
            assert await stage.ask("read") == stage.all_are(["first"])

    simulate(main)


@long
@pytest.mark.parametrize(("takes_s", "warnings"), [(4, 0), (9, 1)])
def test_a_long_drain_says_how_much_time_it_needs_before_sigkill(takes_s, warnings, caplog):
    async def main():
        async with crowd("singleton", 2) as stage:
            await cast_from(FIRST, stage, 1, takes_s)
            await stop(stage, "last")

    simulate(main)
    assert caplog.text.count("Allow 40 s between SIGTERM and SIGKILL") == warnings


@long
def test_a_drain_that_uses_all_of_its_time_ends_within_ten_more_seconds():
    async def main():
        async with crowd("singleton", 1) as stage:
            for takes_s in (2, 100):
                await cast_from(FIRST, stage, 1, takes_s)
            assert DRAIN_S < await stop(stage, "last") < DRAIN_S + 10

    simulate(main)
