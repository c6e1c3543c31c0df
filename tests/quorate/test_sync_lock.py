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
from itertools import count

import pytest
from asgiref.sync import async_to_sync, sync_to_async

import quorate
from quorate.core.runtime.lifelines import PROOFS
from quorate.loop import run_command
from quorate.registry.names import nesting
from quorate.registry.names.survey import NameSurvey


class Booker(quorate.Durable):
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


@pytest.mark.parametrize("error", [TimeoutError, KeyError])
@pytest.mark.parametrize("stop_all_tasks", [False, True])
def test_a_timeout_ends_commands_that_nobody_awaits_only_if_all_tasks_stop(
    place, error, stop_all_tasks, caplog
):
    run, lock = place
    commands = []

    async def start():
        commands.append(subprocess.Popen(["sleep", "600"]))  # noqa: ASYNC220 -- the loop must not reap it

    async def main():
        with suppress(error):
            async with lock("x", stop_all_tasks=stop_all_tasks):
                await start()
                pool = asyncio.create_task(start())
                await asyncio.shield(pool)
                raise error

    try:
        run(main())
        assert [one.poll() is None for one in commands] == [error is KeyError or not stop_all_tasks] * 2
        assert ("keeps running" in caplog.text) == (error is TimeoutError and not stop_all_tasks)
    finally:
        for one in commands:
            one.kill()
            one.wait()


@pytest.mark.parametrize("how", ["wait", "communicate", "read"])
def test_a_timeout_ends_a_command_unless_it_takes_input(place, how):
    run, lock = place

    async def main():
        with suppress(TimeoutError):
            async with lock("x"):
                shared = await asyncio.create_subprocess_exec(
                    "cat", stdin=subprocess.PIPE, stdout=subprocess.PIPE
                )
                shared.stdin.write(b"a")
                await shared.stdout.read(1)
                reader = asyncio.create_task(shared.stdout.read(1))
                own = await asyncio.create_subprocess_exec("sleep", "20", stdout=subprocess.PIPE)
                await asyncio.wait_for(getattr(own.stdout if how == "read" else own, how)(), 0.01)
        shared.stdin.close()
        await reader
        await own.communicate()
        assert own.returncode < 0 and await shared.wait() == 0

    run(main())


async def by_timeout(wait):
    async with asyncio.timeout(0.01):
        await wait


async def by_wait_for(wait):
    await asyncio.wait_for(wait, 0.01)


async def in_a_group(wait):
    async with asyncio.timeout(0.01), asyncio.TaskGroup() as group:
        group.create_task(wait)


async def in_a_branch(wait):
    await asyncio.wait_for(asyncio.gather(asyncio.sleep(20), wait), 0.01)


async def in_a_task(wait):
    await asyncio.create_task(by_wait_for(wait))


async def with_a_cleanup(wait):
    try:
        await by_wait_for(wait)
    finally:
        await asyncio.sleep(0.001)


@pytest.mark.parametrize(
    "limited", [by_timeout, by_wait_for, in_a_group, in_a_branch, in_a_task, with_a_cleanup]
)
def test_a_timeout_ends_the_awaited_command_and_leaves_a_tunnel(place, limited, caplog):
    run, lock = place

    async def main():
        with suppress(TimeoutError):
            async with lock("x"):
                tunnel = await asyncio.create_subprocess_shell("echo; exec sleep 20", stdout=subprocess.PIPE)
                await tunnel.stdout.readline()
                with suppress(TimeoutError):  # it has not failed
                    await limited(tunnel.wait())
                dump = await asyncio.shield(
                    asyncio.create_subprocess_exec("sleep", "20", stdin=subprocess.PIPE)
                )
                await limited(dump.wait())
        tunnel.kill()
        await tunnel.communicate()
        dump.stdin.close()
        await dump.wait()
        assert (tunnel.returncode, dump.returncode) == (-signal.SIGKILL, -signal.SIGTERM)
        assert f"Its subprocess {tunnel.pid} keeps running" in caplog.text

    run(main())


@pytest.mark.parametrize("how", ["wait", "communicate"])
@pytest.mark.parametrize("started_by_the_thread", [False, True])
def test_a_timeout_ends_the_command_that_a_thread_waits_for_and_leaves_a_tunnel(
    patient, how, started_by_the_thread
):
    commands, timed_out = [], threading.Event()

    def start():
        commands.extend(subprocess.Popen(["sleep", "20"]) for _ in range(2))

    async def main():
        loop = asyncio.get_running_loop()

        def work():
            if started_by_the_thread:
                start()
            loop.call_soon_threadsafe(limit.reschedule, 0)
            timed_out.wait()
            getattr(commands[1], how)()

        with suppress(TimeoutError):
            async with patient.lock("x"), asyncio.timeout(None) as limit:
                if not started_by_the_thread:
                    await asyncio.to_thread(start)
                try:
                    await asyncio.to_thread(work)
                finally:
                    timed_out.set()

    asyncio.run(main())
    commands[0].kill()
    assert [one.wait() for one in commands] == [-signal.SIGKILL, -signal.SIGTERM]


def test_the_tunnel_of_a_thread_that_outlasts_the_exit_deadline_goes_on(cluster, caplog):
    tunnels, done = [], threading.Event()

    async def main():
        loop = asyncio.get_running_loop()

        def work():
            tunnels.append(subprocess.Popen(["cat"], stdin=subprocess.PIPE))
            loop.call_soon_threadsafe(limit.reschedule, 0)
            done.wait()

        with suppress(TimeoutError):
            async with cluster.lock("x"), asyncio.timeout(None) as limit:
                await asyncio.to_thread(work)
        done.set()

    asyncio.run(main())
    tunnels[0].communicate()
    assert tunnels[0].returncode == 0 and "keeps running" in caplog.text


async def probed_in_a_branch(tunnel, work):
    async def probe():
        with suppress(TimeoutError):
            await by_wait_for(tunnel.wait())
        probed.set()

    async def later():
        await probed.wait()
        await work()

    probed = asyncio.Event()
    await asyncio.gather(probe(), later())


async def ready_or_dead(tunnel, work):
    exit_, line = asyncio.create_task(tunnel.wait()), asyncio.create_task(tunnel.stdout.readline())
    await asyncio.wait([exit_, line], return_when=asyncio.FIRST_COMPLETED)
    exit_.cancel()
    await work()


async def no_longer_watched(tunnel, work):
    exit_ = asyncio.create_task(tunnel.wait())
    await tunnel.stdout.readline()
    exit_.cancel()
    await work()


async def watched(tunnel, work):
    tasks = [asyncio.create_task(tunnel.wait()), asyncio.create_task(work())]
    await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)


@pytest.mark.parametrize("use", [probed_in_a_branch, ready_or_dead, no_longer_watched, watched])
def test_a_timeout_leaves_a_tunnel_whose_exit_the_block_has_only_watched(place, use):
    run, lock = place

    async def main():
        async def work():
            limit.reschedule(asyncio.get_running_loop().time() + 0.01)
            await asyncio.Event().wait()

        with suppress(TimeoutError):
            async with lock("x"), asyncio.timeout(None) as limit:
                tunnel = await asyncio.create_subprocess_shell("echo; exec sleep 20", stdout=subprocess.PIPE)
                await use(tunnel, work)
        tunnel.kill()
        await tunnel.communicate()
        assert tunnel.returncode == -signal.SIGKILL

    run(main())


def test_a_timeout_ends_a_command_whose_whole_output_is_awaited(place):
    run, lock = place

    async def main():
        with suppress(TimeoutError):
            async with lock("x"):
                command = await asyncio.create_subprocess_exec(
                    "sleep", "20", stdin=subprocess.PIPE, stdout=subprocess.PIPE
                )
                await by_timeout(command.communicate())
        command.stdin.close()
        assert await command.wait() < 0

    run(main())


def test_a_timeout_ends_a_command_that_is_being_fed(place):
    run, lock = place

    async def main():
        with suppress(TimeoutError):
            async with lock("x"):
                command = await asyncio.create_subprocess_exec("sleep", "20", stdin=subprocess.PIPE)
                command.stdin.write(bytes(8_000_000))
                await asyncio.wait_for(command.stdin.drain(), 0.01)
        assert await command.wait() < 0

    run(main())


def test_a_timeout_leaves_the_helper_of_an_awaited_thread_alone(patient, caplog):
    helpers, done = [], threading.Event()

    async def main():
        loop = asyncio.get_running_loop()

        def work():
            helpers.append(subprocess.Popen(["cat"], stdin=subprocess.PIPE))
            loop.call_soon_threadsafe(limit.reschedule, 0)
            done.wait()

        with suppress(TimeoutError):
            async with patient.lock("x"), asyncio.timeout(None) as limit:
                try:
                    await asyncio.to_thread(work)
                finally:
                    done.set()

    asyncio.run(main())
    helpers[0].communicate()
    assert helpers[0].returncode == 0 and "keeps running" in caplog.text


def test_a_task_that_goes_on_after_a_timeout_keeps_its_commands(patient):
    async def main():
        helper = asyncio.Future()
        loop = asyncio.get_running_loop()

        def run_first():
            with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as command:
                loop.call_soon_threadsafe(helper.set_result, command)
                return command.wait()

        async def work():
            first = await asyncio.to_thread(run_first)
            return [first, await asyncio.to_thread(subprocess.call, ["sleep", "0.1"])]

        with pytest.raises(TimeoutError):
            async with patient.lock("x"):
                await asyncio.wait([task := asyncio.create_task(work())], timeout=0)
                loop.call_soon((await helper).stdin.close)
                raise TimeoutError
        assert await task == [0, 0]

    asyncio.run(main())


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


@pytest.mark.parametrize("connects", [False, True])
def test_a_task_that_may_be_shared_goes_on_after_another_timeout_with_a_warning(patient, caplog, connects):
    async def main():
        closed = asyncio.Event()
        with suppress(TimeoutError):
            async with patient.lock("x"):
                reader = asyncio.create_task(closed.wait())
                if connects:
                    ready = asyncio.create_task(asyncio.sleep(0))
                    await asyncio.wait([reader, ready], timeout=60, return_when=asyncio.FIRST_COMPLETED)
                raise TimeoutError
        closed.set()
        assert await reader and "keeps running" in caplog.text

    asyncio.run(main())


def test_a_timeout_leaves_background_threads_alone(cluster):
    async def main():
        loop, done = asyncio.get_running_loop(), threading.Event()
        with ThreadPoolExecutor(1) as pool:
            with suppress(TimeoutError):
                async with cluster.lock("x"), asyncio.timeout(0):
                    calls = [loop.run_in_executor(pool, done.wait) for _ in range(2)]
                    await asyncio.shield(calls[1])
            done.set()
            assert all(await asyncio.gather(*calls))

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
                release = asyncio.create_task(NameSurvey(registry).release("x", claim.fence, force=True))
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
        await command.communicate(b"\n")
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
            background = asyncio.create_task(asyncio.to_thread(helper))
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


def test_a_plain_with_says_that_it_cannot_stop_its_work(cluster):
    expected = pytest.warns(RuntimeWarning, match="stop_all_tasks has no effect.*`async with`")
    with expected as caught, cluster.lock("x", stop_all_tasks=True) as claim:
        assert claim.valid()
    assert [one.filename for one in caught] == [__file__]
