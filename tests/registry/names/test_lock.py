"""Locks, and the queue that they share with standbys."""

import asyncio
from contextlib import AsyncExitStack, aclosing, nullcontext, suppress
from contextvars import Context

import anyio
import pytest

from quorate import (
    ClaimLost,
    ConfigError,
    GenServer,
    NameTaken,
    NoQuorum,
    NotCallable,
    NotLocal,
    StoreStopped,
)
from quorate.consensus import OutcomeUnknown
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records.keys import TICKETS
from tests.registry.names.test_overlaps import delayed, lose_session
from tests.registry.names.test_registry import Counter, Names
from tests.registry.support import TIMING
from tests.support import run, turns


def play(scenario):
    async def main():
        async with Names() as names:
            await scenario(names)
            await names.clock.pass_time(1)
            assert await names.stores["a"].range(TICKETS) == []

    run(main())


async def forever():
    await asyncio.Event().wait()


async def hold(lock, body=turns):
    async with lock as claim:
        await body()
        return claim


async def begun(names, work):
    """Start a task that belongs to no block."""
    task = asyncio.create_task(work, context=Context())
    await names.clock.pass_time(0.01)
    return task


def test_waiters_get_a_lock_in_their_order_and_only_the_next_one_writes():
    async def scenario(names):
        locks, writers = {letter: names[letter].lock("x") for letter in "abc"}, []
        async with locks["a"] as first:
            second = await begun(names, hold(locks["b"], (done := asyncio.Event()).wait))
            others = [await begun(names, hold(locks[letter])) for letter in "ccacb"]
            txn = names.stores["c"].txn
            names.stores["c"].txn = lambda *args, **options: writers.append(args) or txn(*args, **options)
        again = await begun(names, hold(locks["a"]))
        assert not writers and not first.valid()
        done.set()
        fences = [claim.fence for claim in (first, *await asyncio.gather(second, *others, again))]
        assert fences == sorted(set(fences))
        assert await names["c"].whereis("x") is None

    play(scenario)


@pytest.mark.parametrize("exits", [True, False])
@pytest.mark.parametrize("many", [True, False])
def test_a_registration_does_not_overtake_a_slow_standby(exits, many):
    async def scenario(names):
        claim = await names["a"].register("x", names.sleeper("a"))
        standby = await begun(names, names["b"].register("x", pid := names.sleeper("b"), wait=True))
        delayed(names, "b", before_s=0.5)
        if exits:
            names.nodes["a"].exit(claim.pid, "kill")
            await turns()
        else:
            await names["a"].unregister(claim)
        wanted = "x", names.sleeper("a")
        [taken] = await (
            names["a"].register_many([wanted])
            if many
            else asyncio.gather(names["a"].register(*wanted), return_exceptions=True)
        )
        assert isinstance(taken, NameTaken) and taken.owner == pid
        await names.clock.pass_time(1)
        assert standby.result().valid()

    play(scenario)


@pytest.mark.parametrize("how", ["cancelled", "cancelled in doubt", "killed", "cut off", "out of time"])
def test_a_waiter_that_has_left_holds_nobody_up(how):
    async def scenario(names):
        async with names["a"].lock("x"):
            ahead = await begun(names, hold(names["a"].lock("x")))
            if "doubt" in how:
                delayed(names, "b", before_s=0.1)
            pid = names.sleeper("b")
            gone = await begun(names, names["b"].register("x", pid, wait_s=0.5 if "time" in how else 60))
            if how == "killed":
                names.nodes["b"].exit(pid, "kill")
            elif how == "cut off":
                await lose_session(names, "b")
            elif "cancelled" in how:
                gone.cancel()
            await names.clock.pass_time(1)
            last = await begun(names, hold(names["c"].lock("x")))
            assert len(await names.stores["a"].range(TICKETS)) == 2
        await asyncio.gather(ahead, last)
        gone.cancel()
        with pytest.raises({"killed": NotLocal, "out of time": NameTaken}.get(how, asyncio.CancelledError)):
            await gone

    play(scenario)


def test_a_waiter_outlasts_a_lost_reply_and_a_lost_session():
    async def scenario(names):
        async with names["a"].lock("x"):
            ahead = await begun(names, hold(names["b"].lock("x")))
            delayed(names, "c", error=OutcomeUnknown("no reply"))
            waiter = await begun(names, hold(names["c"].lock("x")))
            await lose_session(names, "b")
            names.heal("b")
            await names.clock.pass_time(10)
        assert (await waiter).fence < (await ahead).fence

    play(scenario)


@pytest.mark.parametrize("scope", ["strong", "available"])
@pytest.mark.parametrize("wait_s", [0, 1e-9, 2])
def test_a_limited_wait_gets_a_free_name_and_else_names_the_owner(scope, wait_s):
    async def scenario(names):
        def call():
            return begun(names, names["a"].register("x", names.sleeper("a"), scope=scope, wait_s=wait_s))

        first, second = await call(), await call()
        assert second.done() == (wait_s < 1)
        await names.clock.pass_time(2)
        assert second.exception().owner == first.result().pid

    play(scenario)


@pytest.mark.parametrize("wait_s", [0, 1, 7])
def test_a_limited_wait_ends_in_an_outage(wait_s):
    async def scenario(names):
        await lose_session(names, "c")
        waiter = await begun(names, hold(names["c"].lock("x", wait_s=wait_s)))
        await names.clock.pass_time(wait_s + 1.3)
        assert isinstance(waiter.exception(), NoQuorum)

    play(scenario)


async def in_group(work):
    async with asyncio.TaskGroup() as group:
        group.create_task(work)
        await turns()


async def in_slow_group(work):
    async with asyncio.TaskGroup() as group:
        group.create_task(in_group(work))
        try:
            await forever()
        finally:
            await turns()


async def in_wait_for(work):
    await asyncio.wait_for(work, 999)


async def in_wait(work):
    await asyncio.wait(map(asyncio.create_task, [work, forever()]), return_when=asyncio.FIRST_COMPLETED)


async def between_waits(work):
    await asyncio.wait(
        map(asyncio.create_task, [work, asyncio.sleep(0)]), return_when=asyncio.FIRST_COMPLETED
    )
    await forever()


async def in_as_completed(work):
    for done in asyncio.as_completed([work, forever()]):
        await done


@pytest.mark.parametrize(
    "join", [asyncio.gather, in_wait_for, in_group, in_slow_group, in_wait, between_waits, in_as_completed]
)
@pytest.mark.parametrize("times_out", [False, True])
def test_the_tasks_of_a_block_only_clean_up_after_a_pause(join, times_out):
    async def scenario(names):
        steps = []

        async def child():
            await turns()
            try:
                with suppress(TimeoutError):
                    async with asyncio.timeout(0 if times_out else None):
                        names.clock.skip(TIMING.session_ttl_s)
                        await asyncio.sleep(0)
                steps.append("went on")
            finally:
                steps.append("cleaned up")

        with pytest.raises(ClaimLost):
            async with names["c"].lock("x"), names["c"].lock("y"):
                await join(child())
        assert steps == ["cleaned up"]

    play(scenario)


def test_the_tasks_of_anyio_take_no_step_after_a_pause():
    async def scenario(names):
        async def child():
            await turns()
            names.clock.skip(TIMING.session_ttl_s)
            await asyncio.sleep(0)
            pytest.fail("the task went on")

        with pytest.raises(ClaimLost):
            async with names["c"].lock("x"), anyio.create_task_group() as group:
                group.start_soon(child)

    play(scenario)


@pytest.mark.parametrize("error", [None, KeyError, TimeoutError, ClaimLost])
def test_the_tasks_of_a_block_end_with_it_and_before_the_release(error, caplog):
    async def scenario(names):
        held = []

        async def upload():
            try:
                await forever()
            finally:
                await turns()
                held.append(claim.valid())

        async def parent():
            tasks.append(asyncio.create_task(forever()))

        factory = asyncio.get_running_loop().get_task_factory()
        with pytest.raises(error) if error else nullcontext():
            async with names["c"].lock("x") as claim:
                tasks = [asyncio.create_task(upload())]
                await asyncio.create_task(parent())
                if error is ClaimLost:
                    names.clock.skip(TIMING.session_ttl_s)
                    await forever()
                if error:
                    raise error
        assert [one.cancelled() for one in tasks] == [True, True]
        assert held == ([] if error is ClaimLost else [True])
        assert ("upload`, one of 2, was cancelled" in caplog.text) == (error is None)
        assert asyncio.get_running_loop().get_task_factory() is factory

    play(scenario)


def test_a_failed_branch_of_a_gather_leaves_no_other_to_the_next_holder():
    async def scenario(names):
        async def fail():
            raise KeyError

        with pytest.raises(KeyError):
            async with names["a"].lock("x"):
                await asyncio.gather(other := asyncio.create_task(forever()), fail())
        assert other.cancelled()

    play(scenario)


def test_a_task_ends_with_the_innermost_block_that_has_started_it():
    async def scenario(names):
        async with names["a"].lock("x"):
            outer = asyncio.create_task(forever())
            async with names["a"].lock("y"):
                inner = asyncio.create_task(forever())
            assert inner.cancelled() and not outer.cancelling()
        assert outer.cancelled()

    play(scenario)


def test_a_block_can_leave_its_exit_to_a_task_of_its_own():
    async def scenario(names):
        lock = names["a"].lock("x")
        await lock.__aenter__()
        await asyncio.create_task(lock.__aexit__(None, None, None))
        await hold(names["b"].lock("x", wait_s=0))

    play(scenario)


def test_a_library_finishes_a_release_that_the_block_has_begun():
    async def scenario(names):
        done, stack = asyncio.Event(), AsyncExitStack()
        stack.push_async_callback(done.wait)

        async def body():
            tasks.append(asyncio.create_task(stack.aclose()))

        tasks = []
        holder = await begun(names, hold(names["a"].lock("x"), body))
        assert not holder.done()
        done.set()
        await asyncio.gather(holder, *tasks)

    play(scenario)


def test_a_task_waits_for_a_block_that_awaits_it_for_a_limited_time():
    async def scenario(names):
        async def body():
            tasks.append(asyncio.create_task(hold(names["a"].lock("x"))))
            await asyncio.wait(tasks, timeout=999)

        tasks = []
        holder = await begun(names, hold(names["a"].lock("x"), body))
        await names.clock.pass_time(2)
        assert not tasks[0].done()
        holder.cancel()

    play(scenario)


@pytest.mark.parametrize("again", [False, True])
def test_a_cancelled_block_keeps_its_lock_until_a_stubborn_task_is_abandoned(again, caplog):
    async def scenario(names):
        async def stubborn():
            while True:
                with suppress(asyncio.CancelledError):
                    await forever()

        holder = await begun(names, hold(names["a"].lock("x"), lambda: asyncio.gather(stubborn(), forever())))
        waiter = await begun(names, hold(names["b"].lock("x")))
        holder.cancel()
        await names.clock.pass_time(1)
        if again:
            holder.cancel()
        await names.clock.pass_time(3)
        assert not waiter.done()
        await names.clock.pass_time(1)
        assert waiter.result() and holder.cancelled() and "abandoned" in caplog.text

    play(scenario)


class Poller(GenServer):
    def __init__(self):
        self.task = asyncio.create_task(forever())

    def polls(self):
        return not self.task.done()


def test_a_process_and_a_task_of_no_owner_outlive_a_block():
    async def scenario(names):
        async with names["c"].lock("x"):
            ref = await names.nodes["c"].start(Poller)
            task = asyncio.create_task(forever(), context=Context())
        assert await ref.call(Poller.polls) and task.cancel()

    play(scenario)


@pytest.mark.parametrize("join", [asyncio.gather, in_group])
def test_a_failed_check_leaves_the_block_as_claim_lost_with_an_unknown_outcome(join):
    async def scenario(names):
        async def child():
            names.clock.skip(TIMING.session_ttl_s)
            with pytest.raises(ClaimLost) as checked:
                claim.check()
            assert checked.value.outcome == "unknown"
            raise checked.value

        with pytest.raises(ClaimLost) as lost:
            async with names["c"].lock("x") as claim:
                await join(child())
        assert lost.value.outcome == "unknown"

    play(scenario)


@pytest.mark.parametrize("join", [asyncio.gather, in_wait_for, in_group])
def test_a_task_cannot_wait_for_the_block_that_waits_for_it(join):
    async def scenario(names):
        async def child():
            with pytest.raises(RuntimeError, match="already"):
                await hold(names["a"].lock("x"))

        task = await begun(names, hold(names["a"].lock("x"), lambda: join(child())))
        await names.clock.pass_time(2)
        assert task.result()

    play(scenario)


@pytest.mark.parametrize("how", ["another task", "a generator"])
def test_a_block_that_has_left_its_task_is_reported(how, caplog):
    async def scenario(names):
        async def rows():
            async with names["c"].lock("x"):
                yield

        async def read():
            async with aclosing(rows()) as some:
                async for _ in some:
                    await forever()

        async with AsyncExitStack() as stack:
            if how == "another task":
                await begun(names, stack.enter_async_context(names["c"].lock("x")))
            else:
                await begun(names, read())
                await lose_session(names, "c")
        assert caplog.text.count("in the task that does the work") == 1

    play(scenario)


@pytest.mark.parametrize("why", ["replaced", "stopped", "stopped, and overdue"])
def test_a_healthy_node_frees_the_name_only_when_the_block_has_ended(why, caplog):
    async def scenario(names):
        async def stubborn():
            while not done.is_set():
                with suppress(asyncio.CancelledError):
                    await done.wait()

        done = asyncio.Event()
        holder = await begun(names, hold(names["a"].lock("x"), stubborn))
        [claim], replace = names["a"].claims(), why == "replaced"
        after = await begun(
            names, names["b"].register("x", names.sleeper("b"), replace=replace, wait=not replace)
        )
        stop = after if replace else await begun(names, names.nodes["a"].lowlevel.kernel.stop())
        try:
            assert not claim.valid()
            await claim.lost()
            await names.clock.pass_time(3 if why == "stopped" else 6)
            assert after.done() == stop.done() == ("exit_deadline_s" in caplog.text) == ("overdue" in why)
        finally:
            done.set()
        await names.clock.pass_time(0.1)
        assert isinstance(holder.exception(), ClaimLost) and after.result().valid() and stop.done()

    play(scenario)


@pytest.mark.parametrize("awaits", ["a turn", "a future", "a future with a callback", "a task", "nothing"])
def test_a_block_does_not_go_on_after_a_pause_although_no_timer_has_fired(awaits):
    async def scenario(names):
        def pause(*_):
            names.clock.skip(TIMING.session_ttl_s)

        async def other():
            await turns()
            future.set_result(None)
            if "callback" not in awaits:
                pause()

        future = asyncio.get_running_loop().create_future()
        with pytest.raises(ClaimLost):
            async with names["c"].lock("x"), names["c"].lock("y"):
                await turns()
                if awaits == "nothing":
                    return pause()
                if awaits == "a turn":
                    pause()
                    await asyncio.sleep(0)
                else:
                    if "callback" in awaits:
                        future.add_done_callback(pause)
                    task = asyncio.create_task(other())
                    await (task if awaits == "a task" else future)
                pytest.fail("the block went on")
        assert not asyncio.current_task().cancelling()

    play(scenario)


@pytest.mark.parametrize("block", ["swallows", "goes on", "raises", "has a group", "is cancelled too"])
def test_a_lost_lock_raises_claim_lost_unless_the_block_has_another_error(block):
    async def body():
        if block == "has a group":
            async with asyncio.timeout(None), asyncio.TaskGroup() as group:
                group.create_task(forever())
        with suppress(asyncio.CancelledError):
            await forever()
        await turns()
        if block == "raises":
            raise KeyError
        if block == "is cancelled too":
            asyncio.current_task().cancel()
        if block != "swallows":
            await forever()

    async def scenario(names):
        task = await begun(names, hold(names["c"].lock("x"), body))
        await lose_session(names, "c")
        await names.clock.pass_time(2)
        errors = {"raises": KeyError, "is cancelled too": asyncio.CancelledError}
        with pytest.raises(errors.get(block, ClaimLost)):
            task.result()
        assert task.cancelling() == (block == "is cancelled too")

    play(scenario)


def test_a_release_in_an_outage_keeps_the_result_and_is_finished_later():
    async def scenario(names):
        async def body():
            names.cut_off("c")

        task = await begun(names, hold(names["c"].lock("x"), body))
        await names.clock.pass_time(1.1)
        assert not task.result().valid()
        names.heal("c")
        await names.clock.pass_time(1)
        await hold(names["a"].lock("x", wait_s=0))

    play(scenario)


class Worker(GenServer):
    def __init__(self, lock):
        self.lock = lock

    async def work(self, endless):
        return (await hold(self.lock, forever if endless else turns)).fence


@pytest.mark.parametrize("killed", [True, False])
def test_a_server_releases_its_lock_when_it_is_killed_or_has_lost_it(killed):
    async def scenario(names):
        ref = await names.nodes["c"].start(Worker, names["c"].lock("x"))
        assert await ref.call(Worker.work, False) < await ref.call(Worker.work, False)
        call = await begun(names, ref.within(None).call(Worker.work, True))
        waiter = await begun(names, hold(names["a"].lock("x")))
        if killed:
            names.nodes["c"].exit(ref.pid, "kill")
        else:
            await lose_session(names, "c")
        await names.clock.pass_time(1)
        assert waiter.result() and ("killed" if killed else "is lost") in str(call.exception())

    play(scenario)


def test_a_replaced_block_is_stopped_and_the_waiters_come_after_the_replacer():
    async def scenario(names):
        holder = await begun(names, hold(names["a"].lock("x"), forever))
        waiters = [await begun(names, hold(names[letter].lock("x"))) for letter in "ab"]
        claim = await names["c"].register("x", names.sleeper("c"), replace=True)
        await names.clock.pass_time(2)
        assert isinstance(holder.exception(), ClaimLost) and not any(one.done() for one in waiters)
        await names["c"].unregister(claim)
        await asyncio.gather(*waiters)

    play(scenario)


def test_mistakes_are_refused_with_their_cure():
    async def scenario(names):
        lock = names["a"].lock("x")
        with pytest.raises(TypeError, match="async with"):
            await lock
        with pytest.raises(TypeError, match="async with"), lock:
            pass
        for wait_s in (-1, float("nan"), "1", True):
            with pytest.raises(ConfigError, match="wait_s"):
                await hold(names["a"].lock("x", wait_s=wait_s))
        async with lock as claim, names["a"].lowlevel.in_namespace("other").lock("x"):
            for again in (lock, names["a"].lock("x")):
                with pytest.raises(RuntimeError, match="already"):
                    await hold(again)
            for ref in (await names["a"].whereis("x"), names["a"].named("x")):
                with pytest.raises(NotCallable, match="lock"):
                    await ref.call(Counter.read)
            assert claim.valid()

    play(scenario)


def test_a_closing_node_stops_its_blocks_and_its_waiters():
    async def scenario(names):
        tasks = [await begun(names, hold(names["c"].lock("x"), forever)) for _ in range(2)]
        await names.nodes["c"].lowlevel.kernel.stop()
        errors = await asyncio.gather(*tasks, hold(names["c"].lock("x")), return_exceptions=True)
        assert list(map(type, errors)) == [ClaimLost, StoreStopped, StoreStopped]

    play(scenario)


@pytest.mark.long
@pytest.mark.parametrize("store", ["raft", "sql"])
def test_blocks_take_turns_and_never_overlap_through_pauses_and_partitions(store):
    steps = []

    async def work(node, worker):
        while True:
            with suppress(ClaimLost):
                async with node.registry.lock("x") as claim:
                    for _ in range(3):
                        await asyncio.sleep(0.04)
                        steps.append((claim.fence, worker))

    async def main():
        async with Simulation(seed=1, store=store) as sim:
            names = list(sim.names) * 2
            tasks = [sim.start(name, work(sim.node(name), worker)) for worker, name in enumerate(names)]
            await sim.run_for(3)
            sim.pause(paused := names[steps[-1][1]])
            await sim.run_for(6)
            sim.resume(paused)
            await sim.run_for(2)
            sim.isolate(names[steps[-1][1]])
            await sim.run_for(6)
            sim.heal()
            await sim.run_for(8)
            assert steps == sorted(steps)
            assert sorted(list(dict(steps).values())[-len(names) :]) == list(range(len(names)))
            for task in tasks:
                task.cancel()

    simulate(main)
