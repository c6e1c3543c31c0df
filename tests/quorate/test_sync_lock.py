"""Locks in threads, on other event loops, and in entities, with a real node."""

import asyncio
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from itertools import count

import pytest
from asgiref.sync import async_to_sync, sync_to_async

import quorate
from quorate.core.host.lifelines import PROOFS
from quorate.loop import run_command
from quorate.registry.names import nesting
from quorate.registry.names.survey import NameSurvey
from tests.models import Nothing


class Booker(quorate.Durable[Nothing]):
    async def book(self) -> int:
        async with self.node.registry.lock("x") as claim:
            await asyncio.sleep(0)
            return claim.fence


@pytest.fixture
def cluster():
    brief = quorate.ProcessConfig(exit_deadline_s=0.1)
    with quorate.start(
        store="memory", exports=[Booker], preset="wan", cookie="only-for-this-test", processes=brief
    ) as started:
        started.ready()
        yield started


def test_threads_tasks_and_entities_share_a_lock(cluster):
    lock, fences = cluster.lock("x"), []

    async def view():
        async with lock as claim:
            await asyncio.sleep(0)
            fences.append(claim.fence)

    def work(number):
        with lock as claim:
            assert claim.valid()
            with pytest.raises(RuntimeError, match="already"), cluster.lock("x"):
                pass
            with pytest.raises(quorate.NameTaken):
                cluster.run(cluster.lock("x", wait_s=0).__aenter__())
            fences.append(claim.fence)
        assert not claim.valid()
        asyncio.run(view())
        cluster.run(view())
        assert cluster.entity(Booker, number).within(None).call(Booker.book) > claim.fence

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(work, range(8)))
    assert fences == sorted(set(fences)) and len(fences) == 24


def test_a_thread_learns_of_a_loss_from_its_claim_and_at_the_end(cluster, caplog):
    with pytest.raises(quorate.ClaimLost), cluster.lock("x") as claim:
        cluster.stop()
        assert not claim.valid() and "still runs" in caplog.text
        with pytest.raises(quorate.ClaimLost) as checked:
            claim.check()
        assert checked.value.outcome == "unknown"


def test_a_block_on_another_loop_is_stopped_by_a_timeout_or_a_loss(cluster):
    async def view():
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(None) as limit, cluster.lock("x"):
                limit.reschedule(0)
                await asyncio.Event().wait()
        async with cluster.lock("x"):
            with pytest.raises(RuntimeError, match="already"):
                await asyncio.gather(cluster.lock("x").__aenter__())
            cluster.stop()
            await asyncio.sleep(0)
            pytest.fail("the block went on")

    with pytest.raises(quorate.ClaimLost):
        asyncio.run(view())


@pytest.fixture
def patient():
    config = quorate.ProcessConfig(exit_deadline_s=60)
    with quorate.start(
        store="memory", preset="wan", cookie="only-for-this-test", processes=config
    ) as started:
        started.ready()
        yield started


@pytest.fixture(params=["node", "asyncio", "uvloop"])
def place(request, patient):
    """How to run a coroutine, and how it makes a lock."""
    if request.param == "node":
        return patient.run, patient.node.registry.lock
    return asyncio.run if request.param == "asyncio" else run_command, patient.lock


@pytest.mark.parametrize(
    "join",
    [
        asyncio.to_thread,
        lambda work: asyncio.gather(asyncio.to_thread(work)),
        lambda work: sync_to_async(work)(),
    ],
)
def test_a_cancelled_block_keeps_its_lock_until_its_thread_has_ended(place, join):
    run, lock = place

    async def main():
        loop, begun, done = asyncio.get_running_loop(), asyncio.Event(), threading.Event()

        def bill():
            loop.call_soon_threadsafe(begun.set)
            done.wait()

        async def block():
            async with lock("x"):
                await join(bill)

        holder = asyncio.create_task(block())
        await begun.wait()
        try:
            for _ in range(2):
                holder.cancel()
                with pytest.raises(quorate.NameTaken):
                    await lock("x", wait_s=0.02).__aenter__()
        finally:
            done.set()
        async with lock("x"):
            assert holder.cancelled()

    run(main())


@pytest.mark.parametrize("error", [None, TimeoutError, KeyError])
def test_the_commands_of_a_block_end_with_it(place, error):
    run, lock = place

    async def main():
        start = partial(asyncio.create_subprocess_exec, "sleep", "20")
        tunnel = await start()
        with suppress(TimeoutError, KeyError):
            async with lock("x"):
                commands = [await start(), await asyncio.create_task(start())]
                of_thread = await asyncio.to_thread(subprocess.Popen, ["sleep", "20"])
                if error:
                    raise error
        tunnel.kill()
        assert [of_thread.poll()] + [await one.wait() for one in commands] == [-signal.SIGTERM] * 3
        assert await tunnel.wait() == -signal.SIGKILL

    run(main())


def test_a_timeout_ends_the_command_that_a_thread_waits_for(place):
    run, lock = place
    codes = []

    async def main():
        loop = asyncio.get_running_loop()

        def work():
            with subprocess.Popen(["sleep", "20"]) as command:
                loop.call_soon_threadsafe(limit.reschedule, 0)
                codes.append(command.wait())

        with suppress(TimeoutError):
            async with lock("x"), asyncio.timeout(None) as limit:
                await asyncio.to_thread(work)
        assert codes == [-signal.SIGTERM]

    run(main())


async def waits_in_vain(work):
    await asyncio.wait([asyncio.get_running_loop().run_in_executor(None, work)], timeout=0.01)
    raise TimeoutError


async def has_a_late_branch(work):
    await asyncio.gather(asyncio.to_thread(work), asyncio.wait_for(asyncio.Event().wait(), 0.01))


@pytest.mark.parametrize("job", [waits_in_vain, has_a_late_branch])
@pytest.mark.parametrize("in_a_task", [False, True])
def test_a_block_keeps_its_lock_for_a_thread_that_a_timeout_has_left(patient, job, in_a_task):
    async def main():
        timed_out, begun, done = asyncio.Event(), threading.Event(), threading.Event()

        def work():
            begun.set()
            done.wait()

        async def block():
            async with patient.lock("x"):
                try:
                    await (asyncio.create_task(job(work)) if in_a_task else job(work))
                finally:
                    begun.wait()
                    timed_out.set()

        holder = asyncio.create_task(block())
        await timed_out.wait()
        try:
            with pytest.raises(quorate.NameTaken):
                await patient.lock("x", wait_s=0.2).__aenter__()
        finally:
            done.set()
        with pytest.raises(TimeoutError):
            await holder

    asyncio.run(main())


def test_a_forced_release_kills_a_command_immediately(patient):
    async def main():
        registry = patient.node.registry
        with pytest.raises(quorate.ClaimLost):
            async with registry.lock("x") as claim:
                command = await asyncio.create_subprocess_shell(
                    "trap '' TERM; echo; exec sleep 20", stdout=subprocess.PIPE
                )
                await command.stdout.readline()
                release = asyncio.create_task(
                    NameSurvey(registry).release("x", claim.fence, force=True), context=Context()
                )
                await command.wait()
        await release
        await command.communicate()
        assert command.returncode < 0

    patient.run(main())


def test_a_command_delays_a_takeover_only_until_its_block_has_ended(patient):
    suspensions = set()

    def suspend(runs):
        suspensions.add(runs)
        return lambda: suspensions.discard(runs)

    async def main():
        async with patient.lock("x"):
            command = await asyncio.create_subprocess_exec("cat", stdin=subprocess.PIPE)
            with suppress(TimeoutError):
                async with asyncio.timeout(0):
                    await command.wait()
            assert any(runs() for runs in suspensions)
        remains = any(runs() for runs in suspensions)
        await command.communicate()
        assert not remains

    PROOFS.add(suspend)
    try:
        asyncio.run(main())
    finally:
        PROOFS.discard(suspend)


def test_another_thread_with_the_context_of_a_block_waits_for_its_turn(patient, monkeypatch):
    monkeypatch.setattr(nesting, "PROBE_S", 0.001)

    async def job():
        async with patient.lock("x", wait_s=0.03):
            pass

    with ThreadPoolExecutor(1) as pool, patient.lock("x"):
        for inner in (async_to_sync(job), lambda: patient.run(job())):
            with pytest.raises(quorate.NameTaken):
                pool.submit(copy_context().run, inner).result()


def test_a_request_waits_for_a_block_that_another_has_opened_in_its_thread(patient):
    lock = patient.lock("x")
    Context().run(lock.__enter__)
    with pytest.raises(quorate.NameTaken):
        Context().run(patient.lock("x", wait_s=0).__enter__)
    Context().run(lock.__exit__, None, None, None)


def test_nesting_is_refused_between_synchronous_and_asynchronous_code(patient, monkeypatch):
    monkeypatch.setattr(nesting, "PROBE_S", 0.001)

    def helper():
        with patient.lock("x"):
            pass

    async def async_helper():
        async with patient.lock("x"):
            pass

    async def view():
        loop = asyncio.get_running_loop()
        async with patient.lock("x"):
            background = asyncio.create_task(asyncio.to_thread(helper), context=Context())
            for inner in (helper, sync_to_async(helper), lambda: loop.run_in_executor(None, helper)):
                with pytest.raises(RuntimeError, match="already"):
                    await inner()
        await background

    asyncio.run(view())
    for inner in (
        async_to_sync(async_helper),
        lambda: asyncio.run(async_helper()),
        lambda: patient.run(async_helper()),
    ):
        with patient.lock("x"), pytest.raises(RuntimeError, match="already"):
            inner()


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.filterwarnings(
    "ignore::pytest.PytestUnraisableExceptionWarning"
)  # a collection may be interrupted
def test_an_interrupt_after_any_step_of_a_call_hangs_no_later_call(patient):
    def interrupt(frame, event, argument):
        if event == "c_return" and next(steps) == chosen:  # where Python runs signal handlers
            raise KeyboardInterrupt

    for chosen in count():
        steps = count()
        with suppress(KeyboardInterrupt):
            sys.setprofile(interrupt)
            patient.run(asyncio.sleep(0))
            sys.setprofile(None)
        assert patient.run(asyncio.sleep(0, "served")) == "served"
        if next(steps) <= chosen:
            break


def test_a_thread_does_not_get_its_lock_back_when_the_session_resumes():
    async def stall(claim):
        while claim.valid():
            time.sleep(0.01)  # noqa: ASYNC251 -- the node must not renew its lease

    with quorate.start(store="memory", preset="local", cookie="only-for-this-test", grace_s=30) as cluster:
        cluster.ready()
        with pytest.raises(quorate.ClaimLost), cluster.lock("x") as claim:
            cluster.run(stall(claim))
            cluster.ready()
            assert not claim.valid()
            with ThreadPoolExecutor(1) as other, pytest.raises(quorate.NameTaken):
                other.submit(cluster.lock("x", wait_s=0).__enter__).result()
        with cluster.lock("x") as later:
            assert later.fence > claim.fence and cluster.node.store.session.losses == 0
