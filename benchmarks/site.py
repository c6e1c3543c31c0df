"""The processes and folders of one row. They are all removed when the row ends."""

import asyncio
import itertools
import json
import os
import random
import shutil
import socket
import sys
import time
from asyncio.subprocess import PIPE, Process
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

import psutil

import quorate

from . import worker
from .worker import Host

P = ParamSpec("P")
T = TypeVar("T")

HERE = Path(__file__).resolve().parent
CHECKOUT = Path(quorate.__file__).resolve().parents[1]
PORTS = range(10_000, 20_000)  # the kernel gives none of these to a connection before its server has started
_ports = itertools.cycle(random.sample(PORTS, len(PORTS)))


@dataclass(frozen=True, slots=True)
class Size:
    rounds: int = 5  # at most
    round_s: float = 2.0
    divisor: int = 1  # of the numbers of names, entities and the like
    preset: str = "lan"  # of the nodes that run entities on a database, and of a fleet
    grace_s: float | None = None  # of the nodes of `Site.node`, if not their default
    encrypted: bool = False  # the links of those nodes, although they are on one machine

    def of(self, count: int) -> int:
        return max(2, count // self.divisor)


TINY = Size(rounds=1, round_s=0.05, divisor=1000, preset="wan")  # sessions and links outlast a stall


class NotInstalled(Exception):
    def __init__(self, program: str) -> None:
        super().__init__(f"{program} is not installed")
        self.program = program


def need(program: str) -> None:
    if shutil.which(program) is None:
        raise NotInstalled(program)


def free_ports(count: int) -> list[int]:
    """Consecutive calls return different ports, because a server may not have taken its own yet."""
    found: list[int] = []
    for port in itertools.islice(_ports, len(PORTS)):
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            found.append(port)
        if len(found) >= count:
            return found[:count]
    raise OSError(f"fewer than {count} ports are free between {PORTS[0]} and {PORTS[-1]}")


class Child:
    """A process that answers each line on its standard input with a line of JSON."""

    def __init__(self, process: Process, log: Path) -> None:
        self.process = process
        self._log = log

    async def ask(self, *words: object) -> Any:
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.write(" ".join(map(str, words)).encode() + b"\n")
        line = await self.process.stdout.readline()
        try:
            return json.loads(line)
        except ValueError:
            raise self.failure(f"answered {words[0]} with {line!r}") from None

    def failure(self, what: str) -> RuntimeError:
        return RuntimeError(
            f"process {self.process.pid} {what}. Its log ends:\n{self._log.read_text()[-3000:]}"
        )

    async def kill(self) -> float:
        """Kill only this process, as a crash would. Returns the monotonic time of the signal."""
        at = time.monotonic()
        self.process.kill()
        await self.process.wait()
        return at

    async def end(self) -> None:
        """Kill the process, and those that it has started."""
        if self.process.returncode is None:
            with suppress(psutil.NoSuchProcess):
                root = psutil.Process(self.process.pid)
                for process in (root, *root.children(recursive=True)):
                    process.kill()
        await self.process.wait()


class Worker(Child):
    """A child that runs `worker.py`. `name` is that of its node, if it has one."""

    name = ""

    async def run(
        self, work: Callable[Concatenate[Host, P], Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Run a module's function in the child. Arguments and the result travel as JSON."""
        result: T = await self.ask(_path(work), json.dumps([args, kwargs]))
        return result

    def bind(
        self, work: Callable[Concatenate[Host, P], Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Callable[[], Awaitable[T]]:
        """Return a function that does `run` with these arguments."""
        return lambda: self.run(work, *args, **kwargs)


class Site:
    """Starts processes. Its workers import Quorate from `checkout`."""

    def __init__(self, size: Size, checkout: Path = CHECKOUT) -> None:
        self.size = size
        self.stack = AsyncExitStack()
        self.at_finish: list[Callable[[], Awaitable[object]]] = []  # they run while all processes still live
        self._checkout = checkout.resolve()
        self._shared: dict[object, Any] = {}
        self._workers: list[Worker] = []
        self._turns_ms: list[float | None] = []

    async def __aenter__(self) -> Self:
        self._imports = self.folder()  # comes before the checkout, which has benchmarks of its own
        (self._imports / HERE.name).symlink_to(HERE)
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.stack.aclose()

    def folder(self) -> Path:
        return Path(self.stack.enter_context(TemporaryDirectory(prefix="quorate-bench-")))

    async def shared(self, start: Callable[["Site"], Awaitable[T]]) -> T:
        """Return what `start` starts. The systems of a row get the same one."""
        if start not in self._shared:
            self._shared[start] = asyncio.ensure_future(start(self))
        started: T = await self._shared[start]
        return started

    async def start(self, *command: object, **options: Any) -> Child:
        child = Child(*await self._spawn(command, options))
        self.stack.push_async_callback(child.end)
        return child

    async def python(self, *arguments: object) -> Child:
        return await self.start(sys.executable, "-P", *arguments, env=self._environment())

    async def worker(self, *wrapper: str) -> Worker:
        """`wrapper` is a command that runs its further arguments."""
        command = (*wrapper, sys.executable, "-P", "-c", f"import {worker.__name__} as worker; worker.main()")
        child = Worker(*await self._spawn(command, {"env": self._environment()}))
        self.stack.push_async_callback(child.end)
        self._workers.append(child)
        return child

    async def node(self, exports: Sequence[Any] = (), name: str = "", **options: Any) -> Worker:
        """Start a worker with a node, and wait until that is ready. `options` are arguments of `Node`."""
        if self.size.grace_s is not None:  # earlier releases do not know the argument
            options["grace_s"] = self.size.grace_s
        child = await self.worker()
        if self.size.encrypted:
            await child.run(worker.encrypt_links)
        child.name = name or f"node@127.0.0.1:{free_ports(1)[0]}"
        await child.run(worker.open_node, child.name, [_path(one) for one in exports], options)
        return child

    async def retire(self, child: Worker) -> None:
        """Note the longest turn of a worker that is about to end."""
        self._workers.remove(child)
        self._turns_ms.append(await child.run(worker.longest_turn_ms))

    async def finish(self) -> float | None:
        """Return the longest turn of any node in milliseconds, or `None` if there was no node."""
        await asyncio.gather(*(step() for step in self.at_finish))
        while self._workers:
            await self.retire(self._workers[0])
        return max((turn_ms for turn_ms in self._turns_ms if turn_ms is not None), default=None)

    def _environment(self) -> dict[str, str]:
        environment = {**os.environ, "PYTHONPATH": f"{self._imports}{os.pathsep}{self._checkout}"}
        for name in ("PYTHONDONTWRITEBYTECODE", "QUORATE_STORE"):
            environment.pop(name, None)
        environment["QUORATE_COOKIE"] = worker.COOKIE
        return environment

    async def _spawn(self, command: Sequence[object], options: dict[str, Any]) -> tuple[Process, Path]:
        log = self.folder() / "log"
        with log.open("wb") as errors:
            process = await asyncio.create_subprocess_exec(
                *map(str, command), stdin=PIPE, stdout=PIPE, stderr=errors, limit=worker.LINE_BYTES, **options
            )
        return process, log


class Voters:
    """Three voters with their logs on disk, and the default settings unless `options` say otherwise."""

    def __init__(self, site: Site, exports: Sequence[Any] = (), **options: Any) -> None:
        self.names = [f"{app}@127.0.0.1:{port}" for app, port in zip("abc", free_ports(3), strict=True)]
        self._site, self._exports, self._options = site, exports, options
        self._folder = site.folder()
        self._nodes: dict[str, Worker] = {}

    async def start(self) -> list[Worker]:
        """Start the voters that do not run. Returns all three, the leader last."""
        await asyncio.gather(*map(self._start, self.names))
        leaders = [await node.run(worker.leader, len(self.names)) for node in self._nodes.values()]
        return sorted(self._nodes.values(), key=lambda node: (node.name == leaders[-1], node.name))

    async def _start(self, name: str) -> None:
        if name not in self._nodes or self._nodes[name].process.returncode is not None:
            self._nodes[name] = await self._site.node(
                self._exports, name, voters=self.names, data_dir=str(self._folder / name[0]), **self._options
            )


def spread(workers: Sequence[Worker], clients: int) -> list[tuple[Worker, list[int]]]:
    """Deal the numbers of the clients out to the workers. A single client goes to the first worker."""
    return [(one, list(range(first, clients, len(workers)))) for first, one in enumerate(workers[:clients])]


def _path(named: Any) -> str:
    return f"{named.__module__}:{named.__qualname__}"
