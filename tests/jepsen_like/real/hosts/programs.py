"""Small programs for the tests to start, and ways to wait for them."""

import asyncio
import functools
import socket
import sys
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any, ParamSpec

import psutil
import uvloop

from quorate.jepsen_like.real.hosts.processes import ProcessGroup
from quorate.jepsen_like.real.hosts.workspace import Workspace

P = ParamSpec("P")

# Prints the ids of three children: an ordinary one, one in its own session, and one without an environment.
FAMILY = """
import subprocess, time
options = [{}, {"start_new_session": True}, {"env": {}}]
print(*[subprocess.Popen(["/bin/sleep", "300"], **each).pid for each in options], flush=True)
time.sleep(300)
"""

_EVALUATOR = """
import errno, os, sys, threading, time
from concurrent.futures import ThreadPoolExecutor
fd = int(sys.argv[1])
for line in open(fd):
    try:
        answer = eval(line)
    except OSError as error:
        answer = errno.errorcode[error.errno]
    os.write(fd, f"{answer}\\n".encode())
"""


def on_uvloop(test: Callable[P, Coroutine[Any, Any, None]]) -> Callable[P, None]:
    @functools.wraps(test)
    def run(*args: P.args, **kwargs: P.kwargs) -> None:
        uvloop.run(test(*args, **kwargs))

    return run


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110 - other processes send no event
            await asyncio.sleep(0.01)


def alive(pids: Sequence[int]) -> list[int]:
    found = []
    for pid in pids:
        with suppress(psutil.NoSuchProcess):
            if psutil.Process(pid).status() != psutil.STATUS_ZOMBIE:
                found.append(pid)
    return found


@dataclass
class Evaluator:
    """A Python process that answers each expression with its value, or with the name of its errno."""

    group: ProcessGroup
    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter

    async def ask(self, expression: str) -> str:
        self.writer.write(f"{expression}\n".encode())
        return (await self.reader.readline()).decode().strip()


@asynccontextmanager
async def evaluator(
    workspace: Workspace,
    wrap: Callable[[Sequence[str]], list[str]] = list,
    env: Mapping[str, str] | None = None,
) -> AsyncIterator[Evaluator]:
    ours, theirs = socket.socketpair()
    with theirs:
        argv = wrap([sys.executable, "-c", _EVALUATOR, str(theirs.fileno())])
        group = await ProcessGroup.start(
            workspace,
            argv,
            env=env or {},
            log=workspace.path / "log",
            pass_fds=[theirs.fileno()],
            cwd=workspace.path,
        )
    process = Evaluator(group, *await asyncio.open_connection(sock=ours))
    try:
        assert await process.ask("os.getpid()") == str(group.pid), (workspace.path / "log").read_text()
        yield process
    finally:
        process.writer.close()
        await group.kill()
