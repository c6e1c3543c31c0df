"""Watchdogs as real processes. `tests/scenarios/test_watchdogs.py` has what the voters do with a testimony."""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from pathlib import Path

import pytest

from quorate import Node
from quorate.core import RealEntropy, RealNetwork
from quorate.core.children import watchdog_process
from quorate.jepsen_like.real.hosts.processes import delete_lock_files
from quorate.watchdog import keeper
from tests.ports import free_ports

from .node_in_thread import COOKIE
from .test_serving import serving

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the tests read /proc")

CHILD = """
import sys
from quorate.core.children import watchdog_process

def main(parent):
    watchdog_process.LOOK_S, watchdog_process.EXIT_S = 0.02, 0.3
    print("watching", file=sys.stderr, flush=True)
    print(watchdog_process.last_line_of(parent), file=sys.stderr, flush=True)
"""

PARENT = """
import ctypes, os, sys, threading
import child
from quorate.core.children.watchdog_process import WatchdogProcess

def start():
    global process
    process = WatchdogProcess(child.main, "test")

starter = threading.Thread(target=start)  # the end of this thread is not that of the process
starter.start()
starter.join()
process.tell(b"first")
process.tell(b"last")
for line in sys.stdin:
    exec(line)
    print("done", flush=True)
"""

MEMBER = """
import asyncio, sys, quorate

print("imported", file=sys.stderr, flush=True)

async def main():
    timing = quorate.Timing(session_ttl_s=60.0)
    async with quorate.Node(
        "m@127.0.0.1", cookie=sys.stdin.readline(), cluster=sys.argv[1:], timing=timing, weight=0, watchdog=True
    ):
        await asyncio.Event().wait()

asyncio.run(main())
"""


class Parent:
    """A process with a child that prints what `last_line_of` returns."""

    def __init__(self, process: "subprocess.Popen[str]") -> None:
        assert process.stdin and process.stdout and process.stderr
        self.process, self._in, self._out, self._err = process, process.stdin, process.stdout, process.stderr

    def do(self, statement: str, *, wait: bool = True) -> None:
        print(statement, file=self._in, flush=True)
        assert not wait or self._out.readline() == "done\n"

    def child_says(self) -> str:
        return self._err.readline().strip()


@contextmanager
def watched(folder: Path) -> Iterator[Parent]:
    (folder / "child.py").write_text(CHILD)
    pipe = subprocess.PIPE
    command = [sys.executable, "-c", PARENT]
    with subprocess.Popen(
        command, stdin=pipe, stdout=pipe, stderr=pipe, text=True, cwd=folder, start_new_session=True
    ) as process:
        try:
            parent = Parent(process)
            assert parent.child_says() == "watching"
            parent.do("pass")
            yield parent
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)


def watchdogs_of(pid: int) -> list[int]:
    """The children of a process that are watchdogs, and have noted their parent."""
    found = []
    for folder in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            status = dict(line.split(":", 1) for line in (folder / "status").read_text().splitlines())
            ready = int(status["SigIgn"], 16) >> (signal.SIGTERM - 1) & 1
            if int(status["PPid"]) == pid and ready and b"watchdog of" in (folder / "cmdline").read_bytes():
                found.append(int(folder.name))
    return found


def shown(pid: int, what: str) -> bytes:
    return Path(f"/proc/{pid}/{what}").read_bytes()


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110 -- other processes set no event
            await asyncio.sleep(0.02)


@asynccontextmanager
async def voter(folder: Path, *, watched: bool = False) -> AsyncIterator[Node]:
    (port,) = await free_ports(RealNetwork(), RealEntropy(), 1)
    name = f"v@127.0.0.1:{port}"
    async with Node(name, cookie=COOKIE, data_dir=folder / "v", preset="local", watchdog=watched) as node:
        await node.ready()
        yield node


@pytest.mark.long
def test_the_child_outlives_signals_to_the_group_and_gets_the_last_line(tmp_path: Path) -> None:
    with watched(tmp_path) as parent:
        parent.do("[os.kill(process._child.pid, number) for number in (1, 2, 15)]")
        os.killpg(parent.process.pid, signal.SIGKILL)
        assert parent.child_says() == "b'last'"


@pytest.mark.long
@pytest.mark.parametrize(
    "statement",
    [
        "os.closerange(3, 1000)",
        "os.execv(sys.executable, [sys.executable, '-c', 'input()'])",
        "os.closerange(3, 1000); os.kill(os.getpid(), 19)",
    ],
    ids=["closes", "exec", "stopped"],
)
def test_the_end_of_the_pipe_is_no_proof(tmp_path: Path, statement: str) -> None:
    with watched(tmp_path) as parent:
        parent.do(statement, wait=False)
        assert parent.child_says() == "None"
        assert parent.process.poll() is None


@pytest.mark.long
def test_a_death_is_noticed_although_another_process_holds_the_pipe(tmp_path: Path) -> None:
    with watched(tmp_path) as parent:
        parent.do("ctypes.PyDLL(None).fork() or threading.Event().wait()")  # without Python's hooks
        parent.process.kill()
        assert parent.child_says() == "b'last'"


def test_a_wrapper_around_the_interpreter_is_not_taken_for_the_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", ["-c", "test", "17"])
    monkeypatch.delattr("select.select")  # it does not even wait
    assert watchdog_process.last_line_of(18) is None


@pytest.mark.long
def test_the_session_of_a_killed_member_ends_long_before_it_expires(tmp_path: Path) -> None:
    async def main() -> None:
        (tmp_path / "member.py").write_text(MEMBER)
        async with voter(tmp_path) as node:
            member = await asyncio.create_subprocess_exec(
                sys.executable, str(tmp_path / "member.py"), node.name,
                stdin=subprocess.PIPE, stderr=subprocess.PIPE, env={**os.environ, "SECRET": COOKIE},
            )  # fmt: skip
            try:
                assert member.stdin is not None
                member.stdin.write(COOKIE.encode() + b"\n")
                await until(lambda: len(node.members()) == 2 and watchdogs_of(member.pid))
                (dog,) = watchdogs_of(member.pid)
                assert COOKIE.encode() not in shown(dog, "cmdline") + shown(dog, "environ")
                assert len(await node.store.sessions()) == 2
                delete_lock_files([member.pid])
            finally:
                member.kill()
                _, err = await member.communicate()  # until the watchdog has exited, too
            assert err.count(b"imported") == 1
            assert [session.holder for session in await node.store.sessions()] == [node.name]

    asyncio.run(main())


@pytest.mark.long
@pytest.mark.nightly
def test_voters_testify_for_each_other_and_give_up_without_a_majority(tmp_path: Path) -> None:
    ports = asyncio.run(free_ports(RealNetwork(), RealEntropy(), 3))
    names = [f"{app}@127.0.0.1:{port}" for app, port in zip("abc", ports, strict=True)]

    def options(name: str) -> list[str]:
        return ["--name", name, "--voters", ",".join(names), "--data-dir", name[0], "--watchdog"]

    with (
        serving(*options(names[0]), cwd=tmp_path) as a,
        serving(*options(names[1]), cwd=tmp_path) as b,
        serving(*options(names[2]), cwd=tmp_path) as c,
    ):
        for served in (a, b, c):
            served.until("session_opened")
        asyncio.run(until(lambda: all(watchdogs_of(served.process.pid) for served in (a, b, c))))
        delete_lock_files(served.process.pid for served in (a, b, c))
        assert "no voter has confirmed" not in a.end(signal.SIGKILL)[1]
        code, logged = c.end(signal.SIGINT)
        alone = b.end(signal.SIGKILL)[1]
        assert f"{names[0]} has died, as its operating system reports" in logged + alone
        assert code == 130 and "no voter has confirmed" not in logged
        assert f"{names[1]} has died, but no voter has confirmed" in alone


@pytest.mark.long
@pytest.mark.slow
def test_a_watchdog_is_replaced_a_few_times_and_ends_with_its_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(keeper, "LOOK_S", 0.01)
    monkeypatch.setattr(keeper, "RESTARTS", 1)

    async def next_one(*known: int) -> int:
        await until(lambda: set(watchdogs_of(os.getpid())) - {*known})
        return watchdogs_of(os.getpid())[0]

    async def main() -> None:
        async with voter(tmp_path, watched=True):
            first = await next_one()
        with pytest.raises(ProcessLookupError):  # not even a zombie is left
            os.kill(first, 0)
        async with voter(tmp_path / "again", watched=True) as node:
            os.kill(second := await next_one(), signal.SIGKILL)
            os.kill(await next_one(second), signal.SIGKILL)
            await until(lambda: "goes on without one" in caplog.text)
            await node.store.sessions()
            assert node.health().ready and not watchdogs_of(os.getpid())
        assert caplog.text.count("the watchdog of") == 2

    asyncio.run(main())
