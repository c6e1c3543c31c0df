"""The real clock, randomness and network, and access to the few files outside a data directory.

Only this module, `real_disk.py`, `fork_guard.py`, `loop_monitor.py` and `watchdog_process.py` access the machine. A
simulation cannot replay them from a seed, so they contain no decisions of the library.
"""

import asyncio
import math
import os
import random
import re
import secrets
import shutil
import socket
import ssl
import sys
import tempfile
import time
from collections.abc import Callable
from contextvars import Context
from functools import lru_cache, partial
from pathlib import Path
from typing import Any
from uuid import UUID as UUID  # noqa: PLC0414 -- exports the type alone; its module also draws random numbers
from zoneinfo import ZoneInfo

from .fork_guard import FORK_GUARD
from .loop_monitor import RealLoopMonitor
from .ports import Clock, Disk, Entropy, Network, Runtime, Server, Timer
from .real_disk import RealDisk, sync_fd

SOCKET_BUFFER_BYTES = 128 * 1024
"""Kernel buffer per direction. It is small, so that a bulk transfer cannot put seconds of data ahead of a ping."""


TLS_HANDSHAKE_S = 10.0
"""Time limit of a TLS handshake (asyncio's default is 60 s). The protocol's own deadlines begin only after it."""


def _monotonic_source() -> Callable[[], float]:
    """A monotonic clock that keeps counting while the machine sleeps, if the system has one."""
    candidates = ["CLOCK_BOOTTIME"]
    if sys.platform == "darwin":  # only there does it count sleep
        candidates.append("CLOCK_MONOTONIC")
    for name in candidates:
        clock_id = getattr(time, name, None)
        if clock_id is not None:
            try:
                time.clock_gettime(clock_id)
            except OSError:  # a sandbox that does not allow this clock
                continue
            return partial(time.clock_gettime, clock_id)
    return time.monotonic


class RealClock:
    """Time from the kernel, timers from the running loop.

    `monotonic` is `CLOCK_BOOTTIME` on Linux. Timers are the loop's: they do not count suspended time, and uvloop rounds
    them to milliseconds. So code that acts on a deadline has to check `monotonic` when its timer fires.
    """

    def __init__(self) -> None:
        self._monotonic = _monotonic_source()
        self.monotonic = self._monotonic  # type: ignore[method-assign]  # a direct call, for speed

    def monotonic(self) -> float:
        return self._monotonic()

    def wall(self) -> float:
        return time.time()

    def call_later(self, delay_s: float, callback: Callable[..., object], *args: Any) -> Timer:
        if math.isnan(delay_s):
            raise ValueError("a delay must be a number of seconds, not nan")
        return asyncio.get_running_loop().call_later(delay_s, callback, *args, context=Context())


class RealEntropy:
    """Jitter from a generator seeded by the operating system, and tokens from the operating system itself."""

    def __init__(self) -> None:
        self._random = random.Random(secrets.randbits(128))

    def random(self) -> float:
        return self._random.random()

    def token(self, size_bytes: int) -> bytes:
        return secrets.token_bytes(size_bytes)


class _Newcomer(asyncio.Protocol):
    """The first protocol of an accepted connection. It registers the socket, then hands over to the real protocol."""

    def __init__(self, factory: Callable[[], asyncio.Protocol]) -> None:
        self._factory = factory

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        FORK_GUARD.add(transport.get_extra_info("socket").fileno())
        protocol = self._factory()
        transport.set_protocol(protocol)
        protocol.connection_made(transport)


class RealServer:
    """A listening socket of asyncio or uvloop."""

    def __init__(self, server: asyncio.Server, port: int) -> None:
        self._server = server
        self._port = port

    def port(self) -> int:
        return self._port

    def close(self) -> None:
        loop = asyncio.get_running_loop()
        if not isinstance(loop, asyncio.SelectorEventLoop):
            self._server.close()
            return
        # Stop accepting now, and close one turn later. Before Python 3.12, a connection that was accepted in the turn
        # before the close is lost and never closed (https://github.com/python/cpython/issues/109564).
        for listening in self._server.sockets:
            loop.remove_reader(listening.fileno())
        loop.call_soon(self._server.close)

    async def wait_closed(self) -> None:
        # Since Python 3.12, asyncio's `wait_closed` also waits for the accepted connections, but those stay open here.
        # asyncio closes the listening socket immediately, uvloop two turns of the loop later.
        for _ in range(3):
            await asyncio.sleep(0)


class RealNetwork:
    """TCP on the running loop, of asyncio or uvloop."""

    async def create_server(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        *,
        ssl_context: ssl.SSLContext | None = None,
    ) -> Server:
        """Listen on every address that `host` resolves to. With port 0, each address may get a different port."""
        server = await asyncio.get_running_loop().create_server(
            partial(_Newcomer, factory),
            host,
            port,
            ssl=ssl_context,
            ssl_handshake_timeout=None if ssl_context is None else TLS_HANDSHAKE_S,
            # On Windows the option would let two processes listen on one port.
            reuse_address=sys.platform != "win32",
            start_serving=False,
        )
        sockets = server.sockets
        chosen: int = sockets[0].getsockname()[1]
        for listening in sockets:
            _tune(listening)  # inherited by the connections that it accepts
            FORK_GUARD.add(listening.fileno())
        await server.start_serving()
        return RealServer(server, chosen)

    async def create_connection(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        *,
        ssl_context: ssl.SSLContext | None = None,
    ) -> asyncio.Transport:
        transport, _ = await asyncio.get_running_loop().create_connection(
            factory,
            host,
            port,
            ssl=ssl_context,
            ssl_handshake_timeout=None if ssl_context is None else TLS_HANDSHAKE_S,
        )
        connection = transport.get_extra_info("socket")
        _tune(connection)
        FORK_GUARD.add(connection.fileno())
        return transport


def _tune(connection: Any) -> None:
    """Disable Nagle's algorithm and set small buffers. Errors are ignored, since the connection also works without."""
    for level, option, value in (
        (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
        (socket.SOL_SOCKET, socket.SO_SNDBUF, SOCKET_BUFFER_BYTES),
        (socket.SOL_SOCKET, socket.SO_RCVBUF, SOCKET_BUFFER_BYTES),
    ):
        try:
            connection.setsockopt(level, option, value)
        except (OSError, AttributeError):
            continue


def real_runtime(data_dir: str | Path | None = None) -> Runtime:
    """The real ports. Without `data_dir`, the node stores nothing on disk."""
    network: Network = RealNetwork()
    clock: Clock = RealClock()
    entropy: Entropy = RealEntropy()
    disk: Disk | None = None if data_dir is None else RealDisk(data_dir)
    watch = partial(RealLoopMonitor, clock)
    return Runtime(network=network, clock=clock, entropy=entropy, disk=disk, monitor_loop=watch)


def file_mode(path: str | Path) -> int:
    """Permission bits of a file, such as 0o600. Raises `OSError`."""
    return os.stat(path).st_mode & 0o7777


def has_trusted_owner(path: str | Path) -> bool:
    """Whether a file belongs to the user of this process, or to root. Raises `OSError`."""
    return sys.platform == "win32" or os.stat(path).st_uid in (0, os.geteuid())


def belongs_to_root(path: str | Path) -> bool:
    """Whether a file belongs to root. Raises `OSError`."""
    return os.stat(path).st_uid == 0


def read_file(path: str | Path) -> bytes:
    """The content of a file. Raises `OSError`."""
    return Path(path).read_bytes()


def write_file(path: str | Path, data: bytes) -> None:
    """Write a file atomically, creating its directories and replacing an existing file. Raises `OSError`.

    The file is not synced, so use this only for output, not for data that a node depends on.
    """
    target = Path(path)
    target.parent.mkdir(parents=True, exist_ok=True)
    temporary = target.with_name(f".{target.name}.{secrets.token_hex(8)}")
    try:
        temporary.write_bytes(data)
        temporary.replace(target)
    finally:
        temporary.unlink(missing_ok=True)


def create_private_file(path: str | Path, data: bytes) -> None:
    """Create a file atomically, with mode 0600. Raises `FileExistsError`, `OSError`.

    If several processes do this concurrently, one succeeds, and the others can read its bytes immediately.
    """
    target = Path(path)
    temporary = target.with_name(f".{target.name}.{secrets.token_hex(8)}")
    try:
        _create_file(temporary, data)
        try:
            os.link(temporary, target)  # unlike a rename, refuses to replace
        except FileExistsError:
            raise
        except OSError:  # a file system without hard links: still exclusive, but not atomic
            _create_file(target, data)
    finally:
        temporary.unlink(missing_ok=True)


def _create_file(path: Path, data: bytes) -> None:
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | getattr(os, "O_BINARY", 0), 0o600)
    try:
        rest = memoryview(data)
        while rest:
            rest = rest[os.write(fd, rest) :]
        sync_fd(fd, True)
    except BaseException:
        path.unlink()
        raise
    finally:
        os.close(fd)


def make_temporary_dir(prefix: str) -> Path:
    """Create a temporary directory that only this user can access. Raises `OSError`."""
    return Path(tempfile.mkdtemp(prefix=prefix))


def remove_tree(path: str | Path) -> None:
    """Remove a directory and its content. Files that cannot be removed stay."""
    shutil.rmtree(path, ignore_errors=True)


ZONE_KEY = re.compile(r"[A-Z][\w+-]{0,31}(/[A-Z][\w+-]{0,31}){0,2}", re.ASCII)
"""The form of a key in the IANA database. No other file in its directory has such a name."""


@lru_cache(maxsize=1024)
def load_time_zone(key: str) -> ZoneInfo:
    """The time zone with a key that a peer has sent. Its small file is read only once. Raises `ValueError`."""
    if not ZONE_KEY.fullmatch(key):
        raise ValueError(f"{key[:100]!r} is not the key of a time zone")
    try:
        return ZoneInfo(key)
    except (KeyError, ValueError, OSError) as error:
        raise ValueError(f"this node lacks the time zone {key!r}; install or update tzdata") from error
