"""The four ports to the outside: `Network`, `Disk`, `Clock` and `Entropy`.

A node gets them in one `Runtime`. Nothing else in the library reads a clock, draws a random number, or opens a file or
a socket (`tests/static/test_ports.py` enforces this). `core/host/real.py` has the real implementations. The simulation has
its own, so everything that is added here needs a simulated counterpart.
"""

import asyncio
import builtins
import ssl
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol, runtime_checkable

if TYPE_CHECKING:
    from quorate.core.children.guarded_child import Ending

SIMULATED = "quorate.simulated"
"""The `get_extra_info` of a simulated transport answers True. It is not encrypted, because TLS draws its own random numbers."""

SYNC_LIMIT_S = 30.0
"""A disk that has not completed any sync for this long has failed."""


@runtime_checkable
class PatientDisk(Protocol):
    """A `Disk` whose limit can be raised. A node does that by its grace, or a stall of all voters' disks would end its wait early."""

    def wait_longer(self, extra_s: float) -> None:
        """From now on, syncs fail only `extra_s` seconds after `SYNC_LIMIT_S`."""
        ...


class Timer(Protocol):
    """A pending callback of `Clock.call_later`."""

    def cancel(self) -> None:
        """Stop the callback from running. Has no effect if it has run or was cancelled."""
        ...


class Clock(Protocol):
    """Time as one node sees it."""

    def monotonic(self) -> float:
        """Seconds since an arbitrary start. Never goes back, and keeps counting while the machine sleeps.

        All leases are measured with it. Values of different nodes cannot be compared.
        """
        ...

    def wall(self) -> float:
        """Seconds since the Unix epoch. It may jump. The library only displays it, and numbers the starts of a node by it."""
        ...

    def call_later(self, delay_s: float, callback: Callable[..., object], *args: Any) -> Timer:
        """Run `callback(*args)` on the loop after `delay_s` seconds of this clock (at least one loop turn).

        It runs in a new context, without the caller's context variables.
        """
        ...


class Entropy(Protocol):
    """Randomness: jitter from `random`, identities and nonces from `token`."""

    def random(self) -> float:
        """A float in [0, 1)."""
        ...

    def token(self, size_bytes: int) -> bytes:
        """Unpredictable bytes, suitable for a nonce."""
        ...


class Server(Protocol):
    """A listening socket."""

    def port(self) -> int:
        """The port it listens on. If port 0 was requested, this is the one that the system chose."""
        ...

    def close(self) -> None:
        """Stop listening. Accepted connections stay open."""
        ...

    async def wait_closed(self) -> None:
        """Return when the port is free."""
        ...


@dataclass(frozen=True, slots=True)
class ServerTLS:
    """How a server runs the TLS handshakes of accepted connections, before their protocols see them."""

    context: Callable[[], ssl.SSLContext]  # called for each connection
    limit: int  # of concurrent handshakes; one more replaces the oldest
    timeout_s: float
    refused: Callable[
        [str, OSError | None], None
    ]  # gets "overloaded", "timeout", "hung_up", "no_tls" or "tls"


class Network(Protocol):
    """Ordered byte streams between addresses, as asyncio protocols and transports."""

    async def create_server(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        *,
        tls: ServerTLS | None = None,
    ) -> Server:
        """Listen; each accepted connection gets `factory()`. Raises `OSError`, for example if the port is in use."""
        ...

    async def create_connection(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        *,
        ssl_context: ssl.SSLContext | None = None,
    ) -> asyncio.Transport:
        """Connect, resolving `host` each time. Raises `OSError`. The caller has to set a timeout."""
        ...


class File(Protocol):
    """One open file. Reads and appends are synchronous, because they use the page cache; `sync` waits for the disk."""

    def size(self) -> int:
        """Length in bytes, including unsynced ones."""
        ...

    def read(self, offset: int, size_bytes: int) -> bytes:
        """At most `size_bytes` from `offset`; fewer only at the end. Raises `OSError`."""
        ...

    def append(self, data: bytes) -> None:
        """Write all of `data` at the end. Raises `OSError` (such as `ENOSPC`); part of `data` may then be written."""
        ...

    def truncate(self, size_bytes: int) -> None:
        """Cut the file to `size_bytes`."""
        ...

    async def sync(self) -> None:
        """Return when everything appended or truncated before the call would survive a power loss (`fdatasync`).

        Raises `OSError`, also if the disk has not responded for `SYNC_LIMIT_S`. After a failure the state of the
        unsynced bytes is unknown, and a successful retry proves nothing, so the caller must stop trusting the file.
        """
        ...

    def close(self) -> None:
        """Close without syncing."""
        ...


class DirectoryLock(Protocol):
    """A lock that is held until it is released or the operating system process ends, even by a crash."""

    def release(self) -> None: ...


class Disk(Protocol):
    """One node's data directory. Paths are relative to it, with `/` between parts."""

    def describe(self, path: str = "") -> str:
        """The full path, for messages."""
        ...

    def open(self, path: str, *, create: bool = False) -> File:
        """Open for reading and appending. Raises `FileNotFoundError` without `create`, `OSError` otherwise."""
        ...

    async def create(self, path: str) -> File:
        """Make an empty file, replacing an existing one. Raises `OSError`.

        If the process has too many open files, it waits until some are closed, as does `sync_dir`.
        """
        ...

    def exists(self, path: str) -> bool: ...

    def list(self, path: str = "") -> builtins.list[str]:
        """Names in a directory, sorted. Empty if there is no such directory."""
        ...

    def make_dir(self, path: str = "") -> None:
        """Make a directory and its parents, if they do not exist."""
        ...

    def rename(self, source: str, target: str) -> None:
        """Rename atomically, replacing `target`. Durable after `sync_dir` of the directories of both names."""
        ...

    def remove(self, path: str) -> None:
        """Remove a file. Durable after `sync_dir` of its directory."""
        ...

    async def sync_dir(self, path: str = "") -> None:
        """Return when changes of the entries in this directory would survive a power loss. Raises `OSError`."""
        ...

    def lock(self) -> DirectoryLock:
        """Lock the directory for this process. Raises `BlockingIOError` if another process holds it, or `OSError`."""
        ...

    def deleted(self) -> bool:
        """Whether somebody has deleted the directory since this process locked it."""
        ...

    def free_bytes(self) -> int | None:
        """How many more bytes fit, as of a few seconds ago; None if that is not known. It never waits for the disk."""
        ...


class LoopMonitor(Protocol):
    """Detects a blocked event loop, and what blocks it. It checks the loop from another thread, at short intervals."""

    @property
    def tick(self) -> float:
        """The time of the last check (of `Clock.monotonic`). Cheap enough to read before and after each step."""
        ...

    def blocked_since(self, tick: float) -> float:
        """The time since which the caller has certainly blocked the loop.

        The caller read `tick` before its step, and the value has changed since then.
        """
        ...

    def stack_since(self, began: float) -> str | None:
        """The stack of the loop's thread as text, if a check after `began` (of `Clock.monotonic`) found it blocked."""
        ...

    def gc_time_s(self, began: float) -> float:
        """Seconds since `began` spent in garbage collection. It can start in any code, which is then not to blame."""
        ...

    def stop(self) -> None:
        """Stop checking the loop."""
        ...


class Child(Protocol):
    """The process of a blocking function. `Interpreter` is the real one, and describes the methods."""

    ending: "Ending | None"

    @property
    def running(self) -> bool: ...

    def stop(self) -> None: ...

    def kill(self) -> None: ...

    def lease(self, lasts_s: Callable[[], float]) -> None: ...

    async def ended(self) -> "Ending": ...

    async def exchange(self, message: Sequence[object]) -> Any: ...


@dataclass(frozen=True, slots=True)
class Runtime:
    """The ports of one node. `disk` is None for a node that stores nothing.

    `monitor_loop(slow_s)` starts to monitor the running loop for code that blocks it for `slow_s` seconds or more. It is
    None where there are no threads, as in a simulation. `resident_bytes()` returns the memory that the operating system
    process uses, or None if that is not known. `has_children` says whether the node can start such processes.
    `start_child` takes the arguments of `Interpreter`, and replaces it, as in a simulation. `replace_backend` takes the back end
    of a pool, and returns the one to call in its place. `locate()` returns the host name and the process id, for operators.
    """

    network: Network
    clock: Clock
    entropy: Entropy
    disk: Disk | None = None
    monitor_loop: Callable[[float], LoopMonitor] | None = None
    resident_bytes: Callable[[], int | None] | None = None
    has_children: bool = False
    start_child: Callable[..., Child] | None = None
    replace_backend: Callable[[Any], Any] | None = None
    locate: Callable[[], tuple[str, int]] | None = None
