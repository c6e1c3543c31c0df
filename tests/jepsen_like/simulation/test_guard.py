"""Calls whose result a seed cannot decide raise an error that names the line. After the run they work again."""

import asyncio
import concurrent.futures
import gc
import http.client
import logging
import os
import random
import signal
import socket
import sqlite3
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Callable
from contextlib import closing, suppress
from datetime import datetime
from functools import partial
from multiprocessing.pool import ThreadPool
from pathlib import Path

import pytest

from quorate.core import RealClock, real_runtime
from quorate.jepsen_like.simulation import NotSimulated, simulate
from quorate.jepsen_like.simulation.errors import SimulationError

needs_gil = pytest.mark.skipif(
    not getattr(sys, "_is_gil_enabled", lambda: True)(), reason="it has other threads"
)


def closed(*sockets: socket.socket) -> None:
    for each in sockets:
        each.close()


FORBIDDEN: dict[str, Callable[[], object]] = {
    "time.process_time": lambda: time.process_time(),
    "time.sleep": lambda: time.sleep(0.001),
    "uuid.uuid1": lambda: uuid.uuid1(),
    "a wait": lambda: threading.Event().wait(0.001),
    "a signal": lambda: signal.signal(signal.SIGUSR1, signal.getsignal(signal.SIGUSR1)),
    "a subprocess ": lambda: os.system("true"),
    "a thread": lambda: threading.Thread(target=print).start(),
    "an executor": lambda: concurrent.futures.ThreadPoolExecutor(1).submit(int),
    "a socket": lambda: closed(socket.socket()),
    "socket.socketpair": lambda: closed(*socket.socketpair()),
    "socket.getaddrinfo": lambda: socket.getaddrinfo("localhost", 1),
    "a subprocess": lambda: subprocess.run([sys.executable, "-c", ""], check=True),
}


@pytest.mark.parametrize("what", FORBIDDEN)
def test_it_is_an_error_that_names_it_and_the_line_and_free_again_afterwards(what: str) -> None:
    act = FORBIDDEN[what]

    async def main() -> None:
        act()

    with pytest.raises(NotSimulated) as caught:
        simulate(main)
    line = act.__code__.co_firstlineno
    assert what.strip() in str(caught.value)
    assert f"tests/jepsen_like/simulation/test_guard.py:{line} in " in str(caught.value)
    act()


async def executor() -> None:
    await asyncio.get_running_loop().run_in_executor(concurrent.futures.ThreadPoolExecutor(), int)


async def subprocess_exec() -> None:
    await asyncio.create_subprocess_exec(sys.executable)


async def subprocess_shell() -> None:
    await asyncio.create_subprocess_shell("true")


async def datagrams() -> None:
    await asyncio.get_running_loop().create_datagram_endpoint(asyncio.DatagramProtocol)


async def unix_socket() -> None:
    await asyncio.open_unix_connection("/tmp/none")


async def signals() -> None:
    asyncio.get_running_loop().add_signal_handler(2, print)


async def connection() -> None:
    await asyncio.open_connection("localhost", 1)


@pytest.mark.parametrize(
    "act",
    [executor, subprocess_exec, subprocess_shell, datagrams, unix_socket, signals, connection],
)
def test_what_is_asked_of_the_loop_is_an_error_that_names_the_line(act: Callable[[], object]) -> None:
    with pytest.raises(
        NotSimulated, match=rf"test_guard\.py:{act.__code__.co_firstlineno + 1} in {act.__name__}\)"
    ):
        simulate(act)  # type: ignore[arg-type]  # they are coroutine functions


@needs_gil
def test_a_pool_whose_threads_began_before_the_run_is_an_error_too() -> None:
    async def main(pool: object, method: str) -> None:
        getattr(pool, method)(int)

    with concurrent.futures.ThreadPoolExecutor(1) as executor, ThreadPool(1) as pool:
        executor.submit(int).result()
        for way in ((executor, "submit"), (pool, "apply_async")):
            with pytest.raises(NotSimulated, match=r"an executor .*test_guard\.py:\d+ in main"):
                simulate(partial(main, *way))


def test_a_wait_for_a_lock_of_sqlite_is_an_error_that_names_the_line(tmp_path: Path) -> None:
    def write() -> None:
        with closing(sqlite3.connect(tmp_path / "db", timeout=0.01)) as connection, suppress(sqlite3.Error):
            connection.execute("begin immediate")
            time.sleep(1)

    async def main() -> None:
        await asyncio.gather(asyncio.to_thread(write), asyncio.to_thread(write))

    line = write.__code__.co_firstlineno + 2
    with pytest.raises(NotSimulated, match=rf"SQLite.*test_guard\.py:{line} in write.*threading\.Lock"):
        simulate(main)


@pytest.mark.filterwarnings("error")
def test_a_second_event_loop_is_an_error_that_leaves_no_finalizer_to_fail(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Pytest parses source to report such a failure, which breaks an `ast.parse` that CPython 3.11 has interrupted for it."""
    failures: list[object] = []
    gc.collect()
    monkeypatch.setattr(sys, "unraisablehook", failures.append)

    async def main() -> None:
        await asyncio.to_thread(lambda: asyncio.run(asyncio.sleep(1)))

    with pytest.raises(NotSimulated, match=r"event loop .*test_guard\.py.*run_coroutine_threadsafe"):
        simulate(main)
    gc.collect()
    assert not failures


def test_generators_with_a_seed_and_logging_and_temporary_names_of_tools_are_allowed(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> float:
        logging.getLogger("somebody").warning("a record has the time of the machine")
        return random.Random(7).random()

    assert simulate(main) == random.Random(7).random()
    assert "a record" in caplog.text


def test_the_error_names_the_users_line_above_a_package_and_ends_the_run_although_it_is_caught() -> None:
    def fetch() -> None:
        with suppress(Exception):
            http.client.HTTPConnection("127.0.0.1", 1).connect()

    async def main() -> None:
        await asyncio.to_thread(fetch)
        await asyncio.sleep(1)

    line = fetch.__code__.co_firstlineno + 2
    with pytest.raises(
        NotSimulated, match=rf"test_guard\.py:{line} in fetch\)\. In the test, replace the client"
    ):
        simulate(main)


@pytest.mark.parametrize(
    "act",
    [lambda: RealClock.monotonic(RealClock()), RealClock().wall, lambda: real_runtime().entropy.token(1)],
)
def test_the_library_itself_gets_no_clock_and_no_randomness(act: Callable[[], object]) -> None:
    async def main() -> None:
        act()

    with pytest.raises(NotSimulated, match=r"in the library .*host/real\.py.*Use the ports"):
        simulate(main)


def test_without_the_gil_a_run_is_refused_while_another_thread_exists(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sys, "_is_gil_enabled", lambda: False, raising=False)
    with concurrent.futures.ThreadPoolExecutor(1) as executor:
        executor.submit(int).result()
        with pytest.raises(SimulationError, match="PYTHON_GIL=1"):
            simulate(lambda: asyncio.sleep(0))


@needs_gil
def test_other_threads_go_by_the_real_world_meanwhile() -> None:
    results: list[float] = []
    entered, read = threading.Lock(), threading.Lock()

    def other() -> None:
        with entered:
            results.extend([time.time(), datetime.now().timestamp(), random.random()])
        read.release()

    async def main() -> float:
        entered.release()
        with read:
            return random.random()

    async def alone() -> float:
        return random.random()

    entered.acquire()
    read.acquire()
    thread, before = threading.Thread(target=other), time.time()
    thread.start()
    assert simulate(main) == simulate(alone)
    thread.join()
    assert all(before - 0.001 <= one <= time.time() for one in results[:2])


def test_everything_is_free_again_after_a_run_that_failed() -> None:
    async def main() -> None:
        random.seed(random.random())
        raise LookupError

    def state() -> object:
        functions = time.time.__self__, os.urandom.__self__, datetime.now, socket.socket.__init__  # type: ignore[attr-defined]  # of a C function
        return functions, random.getstate(), dict(vars(random.random.__self__))  # type: ignore[attr-defined]  # likewise

    before, now, began = state(), datetime.now, time.time()
    with pytest.raises(LookupError):
        simulate(main)
    assert before == state()
    assert began - 0.001 <= now().timestamp() <= time.time()
    assert tempfile.gettempprefix() and random.Random().random() < 1
