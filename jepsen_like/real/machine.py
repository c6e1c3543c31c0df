"""One machine of a real cluster, as the harness sees it: the process of its agent, its directory and its clock."""

import asyncio
import itertools
import json
import socket
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

from quorate.jepsen_like.simulation import NodeDied, NodeIsDown, SimEvent
from quorate.jepsen_like.simulation.hosts import EventKind

from .agent import Setup, Status
from .errors import CallFailed
from .hosts.clocks import FakeClock
from .hosts.disks import SmallDisk
from .hosts.processes import ProcessGroup
from .hosts.workspace import Workspace
from .layout import RealContext
from .networks.backend import Backend

AGENT = "quorate.jepsen_like.real.agent"
SEARCH_S = 0.5  # between two searches for the processes of a program, which read the whole table of processes
LOG_LIMIT_BYTES = 4 << 20


@dataclass(frozen=True, slots=True)
class Surroundings:
    """What all machines of a cluster share. `read_journal` passes the agents' newest records to their machines."""

    context: RealContext
    workspace: Workspace
    network: Backend
    environment: Mapping[str, str | None]
    read_journal: Callable[[], None]
    happened: Callable[[SimEvent], None]


class Machine:
    """Starts, stops and calls one node. Each start ends with exactly one event: killed, stopped, failed or refused."""

    def __init__(self, around: Surroundings, setup: Setup) -> None:
        self.name = setup.node
        self.boots = 0
        self.ready = False
        self.paused = False
        self.status = Status()
        self.end: SimEvent | None = None
        """How the last start has ended; None while it lasts."""
        self.damaged = False
        """Whether it has ended because of its data directory."""
        self.long_turns = 0
        """How many turns `keep_busy` has made long, in all starts."""
        self.last_counts: dict[int, dict[str, Any]] = {}
        """By start: how often the hooks had run when it stopped."""
        self._turn_s = 0.0  # see `keep_busy`
        self.small_disk: SmallDisk | None = None
        self.clock: FakeClock | None = None
        self.home = around.workspace.path / self.name
        self.home.mkdir()
        self._around = around
        self._setup = setup
        self._log = self.home / "log"
        self._process: ProcessGroup | None = None
        self._orders: asyncio.StreamWriter | None = None
        self._watching: asyncio.Task[None] | None = None
        self._killed_s: float | None = None
        self._searched_s = -SEARCH_S
        self._calls: dict[int, asyncio.Future[Any]] = {}
        self._ids = itertools.count()

    @property
    def running(self) -> bool:
        """Whether its process exists. It may be paused, or not ready."""
        return self._process is not None

    @property
    def data_dir(self) -> Path:
        """The data directory, where the node's processes see it."""
        return Path(self._setup.data_dir)

    @property
    def files(self) -> Path:
        """The data directory, where the harness sees it."""
        return self.data_dir if self.small_disk is None else self.small_disk.path / self.data_dir.name

    @property
    def group(self) -> ProcessGroup | None:
        return self._process

    @property
    def pid(self) -> int | None:
        """The id of its agent's process, while it runs."""
        return None if self._process is None else self._process.pid

    def pids(self) -> list[int]:
        return [] if self._process is None else self._process.pids()

    def log(self) -> str:
        """Return the output of all its processes so far, or the end of it."""
        if not self._log.exists():
            return ""
        with self._log.open("rb") as file:
            file.seek(max(0, self._log.stat().st_size - LOG_LIMIT_BYTES))
            return file.read().decode(errors="replace")

    # -- its process ---------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Start its process, unless it runs. Returns before the node is ready."""
        if self.running:
            return
        around = self._around
        self.boots += 1
        self.end, self._killed_s, self.damaged, self.status = None, None, False, Status()
        self.files.mkdir(parents=True, exist_ok=True)
        ours, theirs = socket.socketpair()
        _, self._orders = await asyncio.open_connection(sock=ours)
        self.send("busy", self._turn_s)
        with theirs:
            setup = replace(self._setup, boot=self.boots, socket=theirs.fileno())
            argv = [sys.executable, "-m", AGENT, json.dumps([asdict(around.context.layout), asdict(setup)])]
            self._happened("started")
            self._process = await ProcessGroup.start(
                around.workspace,
                self.wrapped(argv) if self.small_disk is None else self.small_disk.command(argv),
                env={**around.environment, **(self.clock.environment() if self.clock else {})},
                log=self._log,
                pass_fds=[theirs.fileno()],
            )
        around.network.started(self.name, self._process.pid)
        self._watching = asyncio.create_task(self._watch(self._process))

    def wrapped(self, argv: Sequence[str]) -> list[str]:
        """Return a command that runs `argv` on this machine's part of the network."""
        return self._around.network.command(self.name, argv)

    async def kill(self) -> bool:
        """Send SIGKILL, and wait until its processes are gone. Returns whether there were any."""
        if self._process is None:
            return False
        self.ready, self._killed_s = False, self._around.context.now
        await self._process.kill()
        await self.exited()
        return True

    async def terminate(self) -> None:
        """Send SIGTERM: the node hands everything over, and exits."""
        if self._process is not None:
            self._process.terminate()

    async def exited(self) -> None:
        """Wait until its processes are gone."""
        if self._watching is not None:
            await asyncio.shield(self._watching)

    async def pause(self) -> None:
        now_s = self._around.context.now
        if self._process is not None and self._setup.program and now_s >= self._searched_s + SEARCH_S:
            self._searched_s = now_s
            await self._process.find_descendants()
        if self._process is not None:
            self._process.pause()
            self.paused = True

    async def resume(self) -> None:
        if self._process is not None:
            self._process.resume()
        self.paused = False

    def keep_busy(self, turn_s: float) -> None:
        """Make each turn of its event loop take this much longer, also after restarts. 0 ends that."""
        self._turn_s = turn_s
        self.send("busy", turn_s)

    async def is_stopped(self) -> bool:
        """Whether the operating system confirms that it is paused."""
        return self._process is not None and self._process.stopped()

    async def close(self) -> None:
        try:
            await self.kill()
        finally:  # a loop that shuts down has cancelled the task that watches the process
            if self._orders is not None:
                self._orders.close()
            if self.small_disk is not None:
                await self.small_disk.close()

    async def _watch(self, process: ProcessGroup) -> None:
        code = await process.wait()
        self._around.read_journal()  # its last records come before its end
        self._process, self.paused = None, False
        if self._killed_s is not None:
            self._ended("killed", at_s=self._killed_s)
        elif code and self.end is not None and self.end.kind == "stopped":  # it reports that before it closes
            self.end = replace(self.end, kind="failed", detail=self._exit_of(code))
        else:
            self._ended("failed" if self.ready else "refused", self._exit_of(code))
        assert self._orders is not None
        self._orders.close()
        calls, self._calls = self._calls, {}
        for call in calls.values():
            if not call.done():
                call.set_exception(NodeDied(f"{self.name} exited before the work was done"))
                call.exception()  # the caller need not await it

    def _exit_of(self, code: int) -> str:
        return f"its process exited with code {code}: " + self.log().rstrip().rpartition("\n")[2]

    def _ended(self, kind: EventKind, detail: str = "", at_s: float | None = None) -> None:
        self.ready = False
        if self.end is None:
            self.end = self._happened(kind, detail, at_s)

    def _happened(self, kind: EventKind, detail: str = "", at_s: float | None = None) -> SimEvent:
        event = SimEvent(self._around.context.now if at_s is None else at_s, kind, self.name, detail)
        if kind in ("started", "killed"):  # the agent logs the others
            with self._log.open("a") as file:
                file.write(f"{event.at_s:8.3f} -- {kind} by the harness --\n")
        self._around.happened(event)
        return event

    # -- its agent -----------------------------------------------------------------------------------------

    def call(self, method: str, *args: Any) -> "asyncio.Future[Any]":
        """Call a method in the agent. Raises `NodeIsDown`. The result raises `NodeDied` or `CallFailed`."""
        if not self.ready:
            raise NodeIsDown(f"{self.name} is not open")
        id_ = next(self._ids)
        self.send("call", id_, method, args)
        call = self._calls[id_] = asyncio.get_running_loop().create_future()
        return call

    def send(self, *order: Any) -> None:
        if self._orders is not None and not self._orders.is_closing():
            self._orders.write(json.dumps(order).encode() + b"\n")

    def receive(self, record: list[Any]) -> None:
        """Handle a record of its agent."""
        match record:
            case ["status", fields]:
                self.status = Status(**fields)
            case ["counts", start, counts]:
                self.last_counts[start] = counts
            case ["long turn"]:
                self.long_turns += 1
            case ["event", at_s, "ready", _, _]:
                self.ready = self._killed_s is None
                self._happened("ready", at_s=at_s)
            case ["event", at_s, kind, detail, damaged]:
                self.damaged = damaged
                self._ended(kind, detail, at_s)
            case [("return" | "raise") as kind, id_, value]:
                call = self._calls.pop(id_)
                if call.done():  # its caller was cancelled
                    return
                if kind == "return":
                    call.set_result(value)
                else:
                    call.set_exception(CallFailed(f"on {self.name}: {value}"))
