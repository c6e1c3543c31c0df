"""The state of simulated machines: their network, and the processes of their nodes."""

import asyncio
import sqlite3
from collections.abc import Awaitable, Callable
from contextvars import Context
from dataclasses import dataclass, field
from typing import Any, Literal, TypeVar

from quorate.core import Disk
from quorate.durable.stores.replica import SCHEMA
from quorate.jepsen_like.simulation.disk import SimDisk
from quorate.node import Node

from .clock import SimClock
from .loop import Group, acting_for
from .stream import End

T = TypeVar("T")

FIRST_PORT = 32768  # for outgoing connections


class SimDatabase:
    """The `Database` for a node's replica of `states="voters"`, without a thread."""

    def __init__(self, disk: SimDisk) -> None:
        self._connection = disk.database()
        self._connection.executescript(SCHEMA)

    async def run(self, work: Callable[[sqlite3.Connection], T]) -> T:
        await asyncio.sleep(0)
        with self._connection:
            return work(self._connection)

    async def close(self) -> None:
        """The connection belongs to the disk."""


class SimNode(Node):
    """A node whose processes belong to its simulated process, even if the test itself starts them."""

    def __init__(self, group: Group, name: str, **options: Any) -> None:
        super().__init__(name, **options)
        self._group = group

    def spawn(self, *args: Any, **kwargs: Any) -> Any:
        with acting_for(self._group):
            return super().spawn(*args, **kwargs)

    async def start(self, *args: Any, **kwargs: Any) -> Any:
        with acting_for(self._group):
            return await super().start(*args, **kwargs)

    def _database_on(self, disk: Disk) -> SimDatabase:
        assert isinstance(disk, SimDisk)
        return SimDatabase(disk)


@dataclass(slots=True, eq=False)
class Host:
    """A machine on the network. `up` means that it has power. Its two counters are evidence for faults."""

    name: str
    number: int
    up: bool = True
    read_bytes_s: float | None = None
    read_free_at: float = 0.0
    slow_bytes: int = 0
    deaf_accepts: int = 0
    listeners: dict[int, "Listener"] = field(default_factory=dict)
    ends: dict[End, None] = field(default_factory=dict)  # in the order in which they were made
    waiting: list[Callable[[], None]] = field(default_factory=list)  # called when it is up again
    next_port: int = FIRST_PORT
    _deaf: bool = False
    _unheard: list[Callable[[], None]] = field(default_factory=list)

    @property
    def deaf(self) -> bool:
        """While this is true, the host's kernel accepts connections, but its process is not notified of them."""
        return self._deaf

    @deaf.setter
    def deaf(self, value: bool) -> None:
        self._deaf = value
        if not value:
            unheard, self._unheard = self._unheard, []
            for accept in unheard:
                accept()

    def heard(self, accept: Callable[[], None]) -> None:
        """Let the process accept a connection, now or when the host is no longer deaf."""
        if self._deaf:
            self.deaf_accepts += 1
            self._unheard.append(accept)
        else:
            accept()

    def forget_unheard(self) -> None:
        """Drop the connections that wait to be accepted, because the process has exited."""
        self._unheard.clear()

    def new_port(self) -> int:
        self.next_port = self.next_port + 1 if self.next_port < 60999 else FIRST_PORT
        return self.next_port


@dataclass(slots=True, eq=False)
class Listener:
    """A listening socket. `factory` makes the protocols, in `context`."""

    host: Host
    port: int
    factory: Callable[[], asyncio.BaseProtocol]
    context: Context
    changed: asyncio.Event = field(default_factory=asyncio.Event)  # it, or one of its connections, has closed

    def close(self) -> None:
        if self.host.listeners.get(self.port) is self:
            del self.host.listeners[self.port]
        self.changed.set()


EventKind = Literal[
    "started",
    "ready",
    "failed",
    "refused",
    "closing",
    "stopped",
    "killed",
    "crashed",
    "paused",
    "resumed",
    "exited",
]


@dataclass(frozen=True, slots=True)
class SimEvent:
    """An event in the life of a node's process. For `failed` and `refused`, `detail` is the error."""

    at_s: float
    kind: EventKind
    node: str
    detail: str = ""


@dataclass(slots=True, eq=False)
class Boot:
    """One run of a node's process. `work` holds the futures that callers outside have for the tasks started in it."""

    number: int
    group: Group
    clock: SimClock
    node: Node
    task: asyncio.Task[None] | None = None
    ready: bool = False
    work: dict[asyncio.Future[Any], asyncio.Task[Any]] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class Machine:
    """The state of a node that outlives its boots."""

    name: str
    host: Host
    disk: SimDisk
    boots: int = 0
    boot: Boot | None = None
    held: int = 0  # callbacks that pauses held in earlier boots
    computed_s: float = 0.0  # by earlier boots
    longest_turn_s: float = 0.0  # in earlier boots
    slowness: float = 1.0
    rate: float = 1.0
    wall_offset_s: float = 0.0
    pauses: int = 0
    waiting: list[asyncio.Future[None]] = field(default_factory=list)  # until it is ready
    main: Callable[[Node], Awaitable[str]] | None = None  # the program of a runner


@dataclass(frozen=True, slots=True)
class SimStats:
    """Counts of callbacks, of deliveries and their bytes, and of connections."""

    events: int
    messages: int
    bytes: int
    connections: int
