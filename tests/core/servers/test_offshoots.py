"""The commands of a gated process end with it, and its threads are waited for."""

import asyncio
import contextvars
import os
import subprocess
import threading
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import psutil
import pytest
from asgiref.sync import sync_to_async

from quorate.core import GenServer, start_held
from tests.core.conftest import Play
from tests.core.nodes import LOOPS
from tests.core.scheduling.test_pause import Lease
from tests.core.servers.test_control import Gate
from tests.core.servers.test_dependents import begin, held, tasks
from tests.support import turns

pytestmark = pytest.mark.skipif(os.name != "posix", reason="the commands are those of a shell")

DEADLINE_S = 5.1
# Each writes the id of a process that has to end.
FAMILIES = {
    "child": "sleep 600 & echo $! > {}; wait",
    "orphan": "sleep 600 >/dev/null & echo $! > {}",
    "own session": "setsid sleep 600 >/dev/null & echo $! > {}",
    "no environment": "env -i sleep 600 & echo $! > {}; wait",
}
STUBBORN = "trap '' TERM; " + FAMILIES["child"]


@pytest.fixture(params=LOOPS)
def real(request):
    return Play(request.param)


class Watched:
    """A file for the id of a process."""

    def __init__(self, path):
        self.path, self.process = path, None

    async def started(self):
        while not (self.path.exists() and self.path.read_text().endswith("\n")):  # noqa: ASYNC110 -- a file has no events
            await asyncio.sleep(0.002)
        self.process = psutil.Process(int(self.path.read_text()))
        while self.process.name() != "sleep":  # noqa: ASYNC110 -- nor has `exec`
            await asyncio.sleep(0.002)
        await turns()  # asyncio hangs in a subprocess whose start is cancelled together with its own task

    def lives(self):
        with suppress(psutil.NoSuchProcess):
            return self.process.is_running() and self.process.status() != psutil.STATUS_ZOMBIE
        return False


@pytest.fixture
def watch(tmp_path):
    made = []

    def watch():
        made.append(Watched(tmp_path / str(len(made))))
        return made[-1]

    yield watch
    for one in made:
        if one.process is not None and one.lives():
            one.process.kill()


started = []


async def by_shell(script):
    started.append(await asyncio.create_subprocess_shell(script))
    await started[-1].wait()


async def by_exec(script):
    started.append(await asyncio.create_subprocess_exec("sh", "-c", script, env={"PATH": os.environ["PATH"]}))
    await started[-1].wait()


async def in_a_thread(script):
    await asyncio.to_thread(subprocess.run, script, shell=True)


async def in_an_executor(script):
    await asyncio.get_running_loop().run_in_executor(None, subprocess.call, ["sh", "-c", script])


async def reaped():
    while started:
        await started.pop().wait()


@pytest.mark.parametrize("family", FAMILIES)
@pytest.mark.parametrize("way", [by_shell, by_exec, in_a_thread, in_an_executor])
def test_a_command_ends_with_its_descendants(real, watch, caplog, way, family):
    left_running = family in ("orphan", "own session")

    async def main(node, world):
        control, one = held(node), watch()
        await control.run(lambda _: begin(way(FAMILIES[family].format(one.path))))
        await one.started()
        if left_running:
            await tasks[-1]
        await control.dependents.ended()
        assert not one.lives() and not control.dependents
        await reaped()

    real.one(main)
    assert [one.partition(",")[0] for one in caplog.messages] == [
        "the command 'sleep' was ended"
    ] * left_running


@pytest.mark.parametrize("cured", [False, True])
@pytest.mark.parametrize("threaded", [False, True])
def test_the_end_of_a_shared_command_is_reported_with_a_cure_that_works(real, caplog, threaded, cured):
    async def start():
        popen = partial(subprocess.Popen, ["cat"], stdin=subprocess.PIPE)
        return await asyncio.to_thread(popen) if threaded else popen()

    async def first_use(_):
        return await (asyncio.create_task(start(), context=contextvars.Context()) if cured else start())

    async def main(node, world):
        control = held(node)
        with await control.run(first_use) as helper:
            await control.dependents.ended()
            assert (helper.poll() is None) == cured

    real.one(main)
    assert ["'cat' was ended" in one and "task of no owner" in one for one in caplog.messages] == [True] * (
        not cured
    )


def test_commands_of_others_are_left_alone(real, watch):
    async def main(node, world):
        control, neighbour, watched = held(node), held(node), [watch() for _ in range(4)]
        own, other, apart, plain = [by_shell(FAMILIES["child"].format(one.path)) for one in watched]
        await control.run(lambda _: begin(own))
        await neighbour.run(lambda _: begin(other))
        await control.run(lambda _: contextvars.Context().run(begin, apart))
        begin(plain)
        for one in watched:
            await one.started()
        await control.dependents.ended()
        assert [one.lives() for one in watched] == [False, True, True, True]
        for one in watched[1:]:
            one.process.kill()
        await reaped()

    real.one(main)


def test_the_workers_of_a_shared_pool_of_processes_are_left_alone(real):
    async def main(node, world):
        control = held(node)
        with ProcessPoolExecutor(1) as pool:
            ask = partial(asyncio.get_running_loop().run_in_executor, pool, os.getpid)
            worker = await control.run(lambda _: ask())
            await control.run(lambda _: by_shell("true"))
            await control.dependents.ended()
            assert await ask() == worker

    real.one(main)


@pytest.mark.parametrize("why", ["deadline", "lease"])
def test_a_command_that_ignores_sigterm_is_killed(real, watch, caplog, why):
    async def main(node, world):
        gate, one = Gate(), watch()
        control = held(node, gate)
        await control.run(lambda _: begin(by_shell(STUBBORN.format(one.path))))
        await one.started()
        gate.open = why != "lease"
        ending = asyncio.create_task(control.dependents.ended())
        await turns()
        if why == "deadline":
            assert one.lives() and not ending.done()
            await world.clock.pass_time(DEADLINE_S)
        await ending
        assert not one.lives()
        await reaped()

    real.one(main)
    assert ("within the exit deadline of 5 s" in caplog.text) == (why == "deadline")


def test_a_task_and_terminate_can_still_stop_their_commands_themselves(real):
    codes = []

    class Server(GenServer):
        async def open(self):
            self.command = await asyncio.create_subprocess_exec("cat", stdin=subprocess.PIPE)

        async def terminate(self, reason):
            await self.command.communicate(b"")
            codes.append(self.command.returncode)

    async def work(ready):
        command = await asyncio.create_subprocess_exec("cat", stdin=subprocess.PIPE)
        try:
            ready.set()
            await asyncio.Event().wait()
        finally:
            command.stdin.close()
            codes.append(await command.wait())

    async def main(node, world):
        ready, plain = asyncio.Event(), held(node)
        await plain.run(lambda _: begin(work(ready)))
        await ready.wait()
        await plain.dependents.ended()
        _, control = contextvars.Context().run(start_held, node.lowlevel.kernel, Server, lambda: True)
        await control.run(Server.open)
        await control.dependents.ended()
        await control.terminate("moved")
        assert codes == [0, 0]

    real.one(main)


def test_a_command_that_terminate_has_left_is_ended(real, watch):
    class Server(GenServer):
        def terminate(self, reason):
            pass

    async def main(node, world):
        one = watch()
        _, control = contextvars.Context().run(start_held, node.lowlevel.kernel, Server, lambda: True)
        await control.run(lambda _: begin(by_shell(FAMILIES["child"].format(one.path))))
        await one.started()
        await control.dependents.ended()
        assert one.lives()
        await control.terminate("moved")
        assert not one.lives()
        await reaped()

    real.one(main)


class Reader:
    def __init__(self):
        self.begun, self.stop, self.refused = threading.Event(), threading.Event(), threading.Event()

    def consume(self):
        self.begun.set()
        self.stop.wait(60)
        try:
            subprocess.run(["true"], check=True)
        except ChildProcessError:
            self.refused.set()


THREADS = {
    "to_thread": asyncio.to_thread,
    "run_in_executor": lambda function: asyncio.get_running_loop().run_in_executor(None, function),
    "sync_to_async": lambda function: sync_to_async(function)(),
}


@pytest.mark.parametrize("ends", [True, False])
@pytest.mark.parametrize("way", THREADS)
def test_a_thread_is_waited_for_and_then_reported(real, caplog, way, ends):
    async def main(node, world):
        control, reader = held(node), Reader()

        async def work():
            await THREADS[way](reader.consume)

        await control.run(lambda _: begin(work()))
        await asyncio.to_thread(reader.begun.wait)
        ending = asyncio.create_task(control.dependents.ended())
        await turns(40)
        try:
            assert not ending.done()
            if not ends:
                await world.clock.pass_time(DEADLINE_S)
                await ending
        finally:
            reader.stop.set()
        await ending
        assert ends or await asyncio.to_thread(reader.refused.wait, 60)

    real.one(main)
    assert ("Reader.consume still runs in a thread" in caplog.text) != ends


def test_a_thread_that_outlives_its_node_starts_no_command(real):
    async def main(node, world):
        control, reader = held(node), Reader()
        await control.run(lambda _: begin(asyncio.to_thread(reader.consume)))
        await asyncio.to_thread(reader.begun.wait)
        ending = asyncio.create_task(control.dependents.ended())
        try:
            await turns(40)
            await world.clock.pass_time(DEADLINE_S)
            await ending
            await node.close()
        finally:
            reader.stop.set()
        assert await asyncio.to_thread(reader.refused.wait, 60)

    real.one(main)


def test_queued_calls_that_are_dropped_are_counted(real, caplog):
    async def main(node, world):
        control, begun, free, calls = held(node), threading.Event(), threading.Event(), []

        def queue(_):
            loop = asyncio.get_running_loop()
            first = loop.run_in_executor(pool, lambda: (begun.set(), free.wait()))
            pool.submit(calls.append, "of no owner")
            return [first] + [loop.run_in_executor(pool, calls.append, number) for number in range(3)]

        with ThreadPoolExecutor(1) as pool:
            futures = await control.run(queue)
            await asyncio.to_thread(begun.wait)
            ending = asyncio.create_task(control.dependents.ended())
            try:
                await turns(40)
                await world.clock.pass_time(DEADLINE_S)
                await ending
            finally:
                free.set()
            await asyncio.gather(*futures, return_exceptions=True)
        assert calls == ["of no owner"]

    real.one(main)
    assert "3 queued calls in threads, such as list.append, are dropped" in caplog.text
    assert "the executor's own `submit`" in caplog.text


def test_a_cancelled_call_that_has_not_begun_is_not_waited_for(real):
    async def main(node, world):
        control, free, calls = held(node), threading.Event(), []

        async def work():
            await asyncio.get_running_loop().run_in_executor(pool, calls.append, time.time())

        with ThreadPoolExecutor(1) as pool:
            pool.submit(free.wait, 60)
            await control.run(lambda _: begin(work()))
            await turns()
            await control.dependents.ended()
            free.set()
        assert calls == []

    real.one(main)


def test_the_loop_gets_its_methods_back(real):
    async def main(node, world):
        held(node)
        await node.close()
        assert "run_in_executor" not in vars(asyncio.get_running_loop())

    real.one(main)


@pytest.mark.parametrize("way", [by_exec, in_a_thread])
def test_a_pause_kills_the_commands_and_their_owner_sees_that_afterwards(real, watch, caplog, way):
    async def main(node, world):
        lease, one = Lease(), watch()
        control = held(node, lease.check)
        await control.run(lambda _: begin(way(STUBBORN.format(one.path))))
        await one.started()
        lease.lapse()
        for dependents in node.lowlevel.kernel.ungated_work:
            dependents.meet_pause()
        while not caplog.messages:  # noqa: ASYNC110 -- the log has no events
            await asyncio.sleep(0.002)
        assert not one.lives() and not tasks[-1].done()
        lease.end_pause()
        await tasks[-1]
        await reaped()

    real.one(main)
    assert "was killed, because its node waits for the store" in caplog.messages[0]


def test_a_thread_starts_no_command_during_a_pause(real):
    async def main(node, world):
        lease, paused, tried = Lease(), threading.Event(), threading.Event()

        def run_later():
            paused.wait()
            try:
                return subprocess.call(["true"])
            finally:
                tried.set()

        control = held(node, lease.check)
        await control.run(lambda _: begin(asyncio.to_thread(run_later)))
        await turns()
        lease.lapse()
        control.dependents.meet_pause()
        paused.set()
        await asyncio.to_thread(tried.wait)
        lease.end_pause()
        with pytest.raises(ChildProcessError, match="waits for the store"):
            await tasks[-1]
        assert await control.run(lambda _: asyncio.to_thread(run_later)) == 0

    real.one(main)


@pytest.mark.parametrize("is_open", [True, False])
def test_a_queued_call_waits_for_the_end_of_a_pause_and_occupies_no_thread(real, is_open):
    async def main(node, world):
        lease, free, calls, loop = Lease(), threading.Event(), [], asyncio.get_running_loop()
        node.lowlevel.kernel.may_pause = True
        control = held(node, lease.check)

        async def work():
            queued = [
                loop.run_in_executor(pool, call) for call in (partial(calls.append, "late"), {}.popitem)
            ]
            return [type(one) for one in await asyncio.gather(*queued, return_exceptions=True)]

        with ThreadPoolExecutor(1) as pool:
            pool.submit(free.wait, 60)
            await control.run(lambda _: begin(work()))
            await turns()
            lease.lapse()
            control.dependents.meet_pause()
            free.set()
            await loop.run_in_executor(pool, calls.append, "of others")
            assert calls == ["of others"]
            lease.end_pause(is_open=is_open)
            if is_open:
                assert await tasks[-1] == [type(None), KeyError]
            else:
                await control.dependents.ended()
        assert calls == ["of others", "late"][: 1 + is_open]

    real.one(main)


def test_held_calls_keep_their_order_although_another_job_lies_between_them(real):
    async def main(node, world):
        lease, calls, loop = Lease(), [], asyncio.get_running_loop()
        first, second, reached = threading.Event(), threading.Event(), threading.Event()
        node.lowlevel.kernel.may_pause = True
        control = held(node, lease.check)

        async def write(what):
            await loop.run_in_executor(pool, calls.append, what)

        with ThreadPoolExecutor(1) as pool:
            pool.submit(first.wait, 60)
            await control.run(lambda _: begin(write("old")))
            await turns()
            pool.submit(lambda: (reached.set(), second.wait(60)))
            await control.run(lambda _: begin(write("new")))
            await turns()
            lease.lapse()
            control.dependents.meet_pause()
            first.set()
            await asyncio.to_thread(reached.wait, 60)
            of_a_callback = control.cell.context.run(loop.run_in_executor, pool, calls.append, "newest")
            lease.end_pause()
            second.set()
            await asyncio.gather(*tasks[-2:], of_a_callback)
        assert calls == ["old", "new", "newest"]

    real.one(main)


def test_the_future_of_a_held_call_fails_if_its_owner_has_lost_its_lease(real):
    async def main(node, world):
        lease, free, loop = Lease(), threading.Event(), asyncio.get_running_loop()
        node.lowlevel.kernel.may_pause = True
        control = held(node, lease.check, lease.lasts_s)
        with ThreadPoolExecutor(1) as pool:
            pool.submit(free.wait, 60)
            future = control.cell.context.run(loop.run_in_executor, pool, list)
            lease.lapse()
            control.dependents.meet_pause()
            lease.end_pause(is_open=False)
            await control.dependents.ended()
            free.set()
            with pytest.raises(RuntimeError, match="was not called"):
                await future

    real.one(main)
