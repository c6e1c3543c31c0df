"""Behind a closed gate, a library releases what the code holds, and nothing else goes on."""

import asyncio
import contextvars
import gc
import signal
import sys
from contextlib import suppress

import anyio
import httpx
import pytest

from quorate.core import GenServer, RemoteError
from quorate.core.scheduling.cleanup import RELEASE_S
from tests.core.nodes import World, run_on
from tests.core.servers.library import Pool, pool_of
from tests.core.servers.test_control import Gate
from tests.core.servers.test_dependents import begin, held, tasks
from tests.support import turns


async def expired(node, work, left_s=0.0):
    """Run `work()` in a task of a gated process until it waits. Then close the gate, and stop the task."""
    gate = Gate()
    control = held(node, gate, lambda: left_s)
    await control.run(lambda _: begin(work()))
    await turns()
    gate.open = False
    control.dependents.end()
    return control


@pytest.mark.parametrize("left_s", [0.0, 1.0])
def test_a_library_rolls_back_but_sends_nothing_else(play, left_s):
    async def main(node, world):
        pool = Pool()

        async def work():
            async with pool:
                try:
                    await asyncio.Event().wait()
                finally:
                    await pool.execute("write")

        await expired(node, work, left_s)
        await turns(40)
        assert (pool.sent, pool.taken) == (["rollback", "reset"], 0) and tasks[-1].cancelled()

    play.one(main)


def test_code_does_not_go_on_after_a_release_once_another_process_may_act(play):
    async def main(node, world):
        pool, lines = Pool(), []

        async def work():
            try:
                await asyncio.Event().wait()
            finally:
                await pool.release()
                lines.append("after the release")

        await expired(node, work)
        await turns(40)
        assert pool.sent == ["reset"] and lines == []

    play.one(main)


def test_a_method_of_the_program_is_no_release_whatever_its_name(play):
    async def main(node, world):
        pool = Pool()

        async def close():
            await pool.execute("write")

        async def work():
            with suppress(BaseException):
                await asyncio.Event().wait()
            with suppress(BaseException):
                await asyncio.shield(close())
            with suppress(BaseException):
                await close()

        await expired(node, work)
        await turns(40)
        assert pool.sent == [] and tasks[-1].done()

    play.one(main)


@pytest.mark.parametrize("left_s", [0.0, 1.0])
@pytest.mark.parametrize(
    ("package", "folder", "sent"),
    [
        ("escrow", "/srv/shop", []),
        ("escrow", "/usr/lib/python3/site-packages", []),
        ("databases", "/srv/shop", []),  # the application's namesakes of libraries
        ("queue", "/srv/shop", []),
        ("aiomysql", "/usr/lib/python3/site-packages", ["reset"]),
    ],
)
def test_the_applications_code_stops_wherever_it_is_installed(play, caplog, package, sent, folder, left_s):
    async def main(node, world):
        pool = pool_of(package, folder)()

        async def work():
            try:
                await asyncio.Event().wait()
            finally:
                await pool.release()

        await expired(node, work, left_s)
        await turns(40)
        assert pool.sent == sent and tasks[-1].done()

    play.one(main)
    assert (f"Pool.release of {package}.pool was interrupted" in caplog.text) == (not sent)


@pytest.mark.parametrize("left_s", [0.0, 1.0])
def test_an_unknown_library_releases_in_a_task_with_a_context_of_its_own(play, left_s):
    async def main(node, world):
        pool = pool_of("rare_driver", "/site-packages")()

        async def work():
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.shield(asyncio.create_task(pool.release(), context=contextvars.Context()))

        await expired(node, work, left_s)
        await turns(40)
        assert pool.sent == ["reset"]

    play.one(main)


@pytest.mark.parametrize("left_s", [0.0, 1.0])
def test_httpx_gets_its_only_connection_back(left_s):
    async def main():
        world, asked, writers = World(None), asyncio.Event(), []

        async def answer(reader, writer):
            writers.append(writer)
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf")

        async def work():
            async with client.stream("GET", url) as response:
                asked.set()
                await response.aread()

        server = await asyncio.start_server(answer, "127.0.0.1", 0)
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/"
        async with (
            server,
            httpx.AsyncClient(trust_env=False, limits=httpx.Limits(max_connections=1)) as client,
        ):
            gate = Gate()
            control = held(await world.node(), gate, lambda: left_s)
            await control.run(lambda _: begin(work()))
            await asked.wait()
            gate.open = False
            control.dependents.end()
            async with client.stream("GET", url) as response:
                assert response.status_code == 200
            for writer in writers:
                writer.close()
        await world.close()

    run_on("asyncio", main)


def test_what_a_late_finally_block_starts_does_not_run_during_the_hand_over(play):
    async def main(node, world):
        pool = Pool()

        async def work():
            try:
                async with pool:
                    pool.answers.clear()
                    await asyncio.Event().wait()
            finally:
                begin(pool.execute("write"))

        control = await expired(node, work)
        await world.clock.pass_time(0.1)
        await control.dependents.ended()
        control.dependents.exempt()
        pool.answers.set()
        await turns(40)
        assert pool.sent == ["rollback", "reset"] and tasks[-1].cancelled()

    play.one(main)


def test_a_release_without_an_answer_is_given_up(play):
    async def main(node, world):
        pool = Pool()

        async def work():
            try:
                pool.answers.clear()
                await asyncio.Event().wait()
            finally:
                await pool.release()

        await expired(node, work)
        await turns()
        assert not tasks[-1].done()
        await world.clock.pass_time(RELEASE_S + 0.1)
        await turns()
        assert tasks[-1].cancelled() and pool.sent == []

    play.one(main)


def test_sys_exit_in_a_task_ends_only_that_task(play):
    async def main(node, world):
        async def script():
            sys.exit(2)

        await held(node).run(lambda _: begin(script()))
        with pytest.raises(RuntimeError, match=r"sys\.exit\(2\)"):
            await tasks[-1]

    play.one(main)


def test_sys_exit_in_a_server_that_another_node_starts_is_an_error_of_that_start(play):
    class Script(GenServer):
        def __init__(self):
            sys.exit(2)

    async def main(a, b, world):
        b.export(Script, "script")
        with pytest.raises(RemoteError, match="SystemExit"):
            await a.start_on(b.name, Script)

    play.two(main)


def test_a_signal_handler_that_interrupts_a_task_still_ends_the_program():
    async def interrupted():
        signal.raise_signal(signal.SIGUSR1)

    async def main():
        world = World(None)
        try:
            await held(await world.node()).run(lambda _: begin(interrupted()))
            await turns()
        finally:
            await world.close()

    before = signal.signal(signal.SIGUSR1, lambda *_: sys.exit(7))
    try:
        with pytest.raises(SystemExit, match="7"):
            run_on("asyncio", main)
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert isinstance(tasks[-1].exception(), SystemExit)


def test_anyio_and_httpx_work_beside_eager_tasks_and_their_tasks_belong_to_the_process():
    async def answer(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
        writer.close()

    async def fetch(port):
        async with httpx.AsyncClient(trust_env=False) as client:
            return (await client.get(f"http://127.0.0.1:{port}/")).status_code

    async def group(control):
        async with anyio.create_task_group() as started:
            started.start_soon(anyio.sleep, 0)
            return len(control.dependents)

    async def main():
        world = World(None)
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        control = held(await world.node())
        async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
            port = server.sockets[0].getsockname()[1]
            assert await control.run(lambda _: group(control)) == 1
            assert await control.run(lambda _: fetch(port)) == await fetch(port) == 204
        assert asyncio.create_task(turns(0)).done(), "tasks are still eager"
        # From Python 3.15 on, a closed transport keeps the process's context until it is collected.
        gc.collect()
        await world.close()
        assert asyncio.get_running_loop().get_task_factory() is asyncio.eager_task_factory

    run_on("asyncio", main)
