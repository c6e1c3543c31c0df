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
import stat
import sys
import tempfile
import time
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from contextvars import Context
from functools import cache, lru_cache, partial
from pathlib import Path
from typing import Any, BinaryIO
from uuid import UUID as UUID  # noqa: PLC0414 -- exports the type alone; its module also draws random numbers
from zoneinfo import ZoneInfo

from quorate.core.runtime.background import own_task
from quorate.core.runtime.ports import Clock, Disk, Entropy, Network, Runtime, Server, ServerTLS, Timer

from .fork_guard import FORK_GUARD
from .green import green_threads
from .hurry import PatientTimer
from .loop_monitor import RealLoopMonitor
from .patches import at_exit_of_forks, attribute_kept
from .real_disk import RealDisk, sync_fd

SOCKET_BUFFER_BYTES = 128 * 1024
"""Kernel buffer per direction. It is small, so that a bulk transfer cannot put seconds of data ahead of a ping."""

_ACCEPTS_AT_ONCE = 16  # in one turn of the loop
_ACCEPT_PAUSE_S = 0.1  # if the process has too many open files
_HELLOS_AT_ONCE = 4  # in one turn of the loop; the reply to each takes milliseconds
_HELLO_BYTES = 5 + 2**14  # the largest TLS record
_HELLO_PAUSE_S = 0.05  # between looks at an incomplete ClientHello
_TLS_HANDSHAKE = b"\x16"  # the first byte from a TLS client
_TLS_ALERT = bytes.fromhex("15030300020246")  # fatal: protocol version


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

    is_real = True  # so the nodes of a loop share its turns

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
        if (connection := socket_of(transport)) is not None:
            FORK_GUARD.add(connection.fileno())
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
        # Stop accepting now, and close one turn later. Otherwise, a connection that was accepted in the turn
        # before the close is lost and never closed (https://github.com/python/cpython/issues/109564).
        for listening in self._server.sockets:
            loop.remove_reader(listening.fileno())
        loop.call_soon(self._server.close)

    async def wait_closed(self) -> None:
        # asyncio's `wait_closed` also waits for the accepted connections, but those stay open here.
        # asyncio closes the listening socket immediately, uvloop two turns of the loop later.
        for _ in range(3):
            await asyncio.sleep(0)


class TLSServer:
    """Listening sockets whose connections begin with a TLS handshake.

    asyncio's own server hides a connection until that handshake is over, so strangers could use up all files. This one
    accepts by itself, and limits the handshakes. A connection is silent until its whole ClientHello has arrived, and
    costs no TLS state until then.
    """

    def __init__(
        self, sockets: list[socket.socket], factory: Callable[[], asyncio.Protocol], tls: ServerTLS
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._sockets = sockets
        self._port: int = sockets[0].getsockname()[1]
        self._factory = factory
        self._tls = tls
        self._unfinished: dict[socket.socket, bool] = {}  # whether it is silent, in order of arrival
        self._admission = asyncio.Semaphore(_HELLOS_AT_ONCE)
        self._tasks: set[asyncio.Task[None]] = set()
        for listening in sockets:
            listening.setblocking(False)
            _tune(listening)
            FORK_GUARD.add(listening.fileno())
            self._watch(listening)

    def port(self) -> int:
        return self._port

    def close(self) -> None:
        sockets, self._sockets = self._sockets, []
        for listening in sockets:
            self._loop.remove_reader(listening.fileno())
            listening.close()
        for connection in list(self._unfinished):
            self._drop(connection, "hung_up")

    async def wait_closed(self) -> None:
        if self._tasks:
            await asyncio.wait(self._tasks)

    def _watch(self, listening: socket.socket) -> None:
        if listening in self._sockets:
            self._loop.add_reader(listening.fileno(), self._accept, listening)

    def _accept(self, listening: socket.socket) -> None:
        for _ in range(_ACCEPTS_AT_ONCE):
            try:
                connection, _ = listening.accept()
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError:
                self._loop.remove_reader(listening.fileno())
                self._loop.call_later(_ACCEPT_PAUSE_S, self._watch, listening)
                return
            connection.setblocking(False)
            FORK_GUARD.add(connection.fileno())
            if len(self._unfinished) >= self._tls.limit:
                self._make_room()
            self._unfinished[connection] = True
            task = own_task(self._secure(connection), name="quorate TLS handshake", loop=self._loop)
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    def _make_room(self) -> None:
        """Drop the oldest silent connection, or the oldest other one if those are the majority.

        A peer is first silent and then not, so a flood of either kind must leave room for the other.
        """
        silent = 2 * sum(self._unfinished.values()) >= len(self._unfinished)
        self._drop(next(one for one, kind in self._unfinished.items() if kind == silent), "overloaded")

    def _drop(self, connection: socket.socket, reason: str, error: OSError | None = None) -> None:
        """End a handshake. Its task then reads the end of the stream, and closes the socket."""
        if connection in self._unfinished:
            del self._unfinished[connection]
            self._tls.refused(reason, error)
            with suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    async def _secure(self, connection: socket.socket) -> None:
        timer = PatientTimer(RealClock(), self._tls.timeout_s, self._drop, connection, "timeout")
        try:
            if await self._begins_tls(connection):
                await self._loop.connect_accepted_socket(
                    partial(_Newcomer, self._factory), connection, ssl=self._tls.context()
                )
        except OSError as error:
            self._drop(connection, "tls" if isinstance(error, ssl.SSLError) else "hung_up", error)
        finally:
            timer.cancel()
            self._unfinished.pop(connection, None)

    async def _begins_tls(self, connection: socket.socket) -> bool:
        """Wait for the ClientHello, and then for its turn. Unless this returns True, the socket is closed."""
        begins = False
        try:
            if await self._has_hello(connection):
                self._unfinished[connection] = False
                async with self._admission:
                    await asyncio.sleep(0)
                begins = connection in self._unfinished
            return begins
        finally:
            if not begins:
                connection.close()

    async def _has_hello(self, connection: socket.socket) -> bool:
        readable = asyncio.Event()
        self._loop.add_reader(connection.fileno(), readable.set)
        try:
            await readable.wait()
        finally:
            self._loop.remove_reader(connection.fileno())
        while connection in self._unfinished:
            data = connection.recv(_HELLO_BYTES, socket.MSG_PEEK)
            if data[:1] != _TLS_HANDSHAKE:
                connection.recv(4096)  # unread bytes would reset the connection, and the alert with it
                connection.send(_TLS_ALERT)
                self._drop(connection, "no_tls" if data else "hung_up")
            elif len(data) - 5 >= int.from_bytes(data[3:5]) >= 4 + int.from_bytes(data[6:9]):
                return True  # the first record is complete, and contains the whole message
            else:
                await asyncio.sleep(_HELLO_PAUSE_S)  # the socket stays readable, so there is no event
        return False


async def _bind(host: str, port: int) -> list[socket.socket]:
    found = await asyncio.get_running_loop().getaddrinfo(
        host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
    )
    with ExitStack() as opened:
        sockets = [
            opened.enter_context(socket.create_server(address, family=family))
            for family, _, _, _, address in dict.fromkeys(found)
        ]
        opened.pop_all()
    return sockets


class RealNetwork:
    """TCP on the running loop, of asyncio or uvloop."""

    async def create_server(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        *,
        tls: ServerTLS | None = None,
    ) -> Server:
        """Listen on every address that `host` resolves to. With port 0, each address may get a different port."""
        if tls is not None:
            bound = await _bind(host, port)
            try:
                return TLSServer(bound, factory, tls)
            except NotImplementedError:
                for one in bound:
                    one.close()
                raise OSError(
                    "a node with TLS cannot listen on this event loop, which is the default on Windows. Run it with "
                    "asyncio.Runner(loop_factory=asyncio.SelectorEventLoop)"
                ) from None
        server = await asyncio.get_running_loop().create_server(
            partial(_Newcomer, factory),
            host,
            port,
            # On Windows the option would let two processes listen on one port.
            reuse_address=sys.platform != "win32",
            start_serving=False,
        )
        sockets = server.sockets
        chosen: int = sockets[0].getsockname()[1]
        for listening in sockets:
            _tune(listening)  # inherited by the connections that it accepts
            FORK_GUARD.add(listening.fileno())
        try:
            await server.start_serving()
        except BaseException:
            server.close()
            raise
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
            factory, host, port, ssl=ssl_context
        )
        if (connection := socket_of(transport)) is not None:
            _tune(connection)
            FORK_GUARD.add(connection.fileno())
        return transport


async def start_tls(
    transport: asyncio.Transport, protocol: asyncio.Protocol, context: ssl.SSLContext, host: str
) -> asyncio.Transport:
    """Begin TLS as a client, also inside other TLS. Raises `OSError`, and then the transport is closed."""
    secured = None
    try:
        with suppress(TypeError):  # a `Network` with transports of its own
            secured = await asyncio.get_running_loop().start_tls(
                transport, protocol, context, server_hostname=host
            )
    finally:
        if secured is None:
            transport.abort()
    if secured is None or secured.is_closing():
        raise ConnectionError("TLS could not be begun")
    return secured


def socket_module_kept() -> AbstractContextManager[None]:
    """For the import of PySyncObj, which replaces `inet_ntop` with a function that works only on Windows."""
    return attribute_kept(socket, "inet_ntop")


def socket_of(transport: asyncio.BaseTransport) -> socket.socket | None:
    """None if the connection is lost already. uvloop then has no socket, or one whose methods raise `ValueError`."""
    connection: socket.socket | None = transport.get_extra_info("socket")
    return None if connection is None or connection.fileno() < 0 else connection


def _tune(connection: Any) -> None:
    """Disable Nagle's algorithm and set small buffers. Errors are ignored, since the connection also works without."""
    for level, option, value in (
        (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
        (socket.SOL_SOCKET, socket.SO_SNDBUF, SOCKET_BUFFER_BYTES),
        (socket.SOL_SOCKET, socket.SO_RCVBUF, SOCKET_BUFFER_BYTES),
    ):
        try:
            connection.setsockopt(level, option, value)
        except OSError, AttributeError:
            continue


def real_runtime(data_dir: str | Path | None = None) -> Runtime:
    """The real ports. Without `data_dir`, the node stores nothing on disk."""
    network: Network = RealNetwork()
    clock: Clock = RealClock()
    entropy: Entropy = RealEntropy()
    disk: Disk | None = None if data_dir is None else RealDisk(data_dir)
    watch = None if green_threads() else partial(RealLoopMonitor, clock)  # it needs a real thread
    return Runtime(
        network,
        clock,
        entropy,
        disk,
        monitor_loop=watch,
        resident_bytes=resident_bytes,
        has_children=can_guard(),
        locate=lambda: (socket.gethostname().encode(errors="replace").decode(), os.getpid()),
    )


def can_guard() -> bool:
    """Whether this system has process groups, and an interpreter to start."""
    return os.name == "posix" and bool(sys.executable) and not getattr(sys, "frozen", False)


def resident_bytes() -> int | None:
    """The resident size of this process. None where there is no `/proc`, or no descriptor is left to read it."""
    try:
        with open("/proc/self/statm", "rb") as file:
            return int(file.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    except OSError:
        return None


def tls_context(cert: str, key: str, ca: str, *, server: bool) -> ssl.SSLContext:
    """A context for mutual TLS 1.3 that trusts only `ca`, and does not check host names. Raises `OSError`."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    if server:
        context.num_tickets = 0  # sessions are never resumed
    context.load_verify_locations(ca)
    context.load_cert_chain(cert, key, password="")  # with None, OpenSSL would ask on the terminal
    return context


def file_stamp(path: str | Path) -> tuple[int, ...]:
    """A value that changes when a file is written or replaced. Empty if the file cannot be reached."""
    try:
        found = os.stat(path)
    except OSError:
        return ()
    return found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns


@cache
def let_forks_exit(new_loop: Callable[[], asyncio.AbstractEventLoop]) -> None:
    """Keep a forked child from crashing at its exit, even after the parent's uvloop was closed.

    libuv resolves addresses in a pool of threads, and joins them when the process exits. A child has inherited the list of
    those threads, but not the threads. Its first request replaces the list, so it makes one that needs no name server.
    """

    def renew_threads() -> None:
        with suppress(OSError, RuntimeError):  # the child has no descriptors left, or still runs a loop
            occupy_standard_descriptors()
            with closing(new_loop()) as loop:
                numeric = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
                loop.run_until_complete(loop.getnameinfo(("127.0.0.1", 0), numeric))

    at_exit_of_forks(renew_threads)


def make_private(fd: int) -> None:
    """Take away other users' access to an open file. Pipes and devices are left as they are. Raises `OSError`."""
    mode = os.fstat(fd).st_mode
    if stat.S_ISREG(mode) and mode & 0o077:
        os.fchmod(fd, mode & 0o700)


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


def read_at_most(path: str | Path, limit_bytes: int) -> bytes | None:
    """The content of a file or a pipe, or None as soon as it is known to be over the limit. Raises `OSError`."""
    chunks: list[bytes] = []
    left = limit_bytes + 1
    with Path(path).open("rb") as file:
        if os.fstat(file.fileno()).st_size > limit_bytes:  # a pipe has the size 0
            return None
        while left and (chunk := file.read(min(left, 2**20))):  # `read` allocates all that it is asked for
            chunks.append(chunk)
            left -= len(chunk)
    return b"".join(chunks) if left else None


@contextmanager
def private_path(data: bytes) -> Generator[str]:
    """A temporary path with this content, for this user alone. On Linux it stays in memory. Raises `OSError`."""
    if sys.platform == "linux" and hasattr(os, "memfd_create") and os.path.isdir("/proc/self/fd"):
        with open(os.memfd_create("quorate"), "wb") as file:
            file.write(data)
            file.flush()
            yield f"/proc/self/fd/{file.fileno()}"
    else:
        with tempfile.TemporaryDirectory() as directory:
            _create_file(path := Path(directory, "file"), data)
            yield str(path)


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


def create_private_file(path: str | Path, data: bytes, share: Callable[[int], None] | None = None) -> None:
    """Create a file atomically, with mode 0600. Raises `FileExistsError`, `OSError`.

    If several processes do this concurrently, one succeeds, and the others can read its bytes immediately.
    `share` gets the descriptor of the empty file, to change its owner or its mode.
    """
    target = Path(path)
    temporary = target.with_name(f".{target.name}.{secrets.token_hex(8)}")
    try:
        _create_file(temporary, data, share)
        try:
            os.link(temporary, target)  # unlike a rename, refuses to replace
        except FileExistsError:
            raise
        except OSError:  # a file system without hard links: still exclusive, but not atomic
            _create_file(target, data, share)
    finally:
        temporary.unlink(missing_ok=True)


def open_to_read(path: Path) -> BinaryIO:
    """Open a file or a pipe. Raises `OSError`."""
    return path.open("rb")


@contextmanager
def replacing_private_file(path: Path) -> Generator[BinaryIO]:
    """Write a file atomically and durably, with mode 0600, in place of an existing one. Raises `OSError`."""
    temporary = path.with_name(f".{path.name}.{secrets.token_hex(8)}")
    try:
        with open(temporary, "xb", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
            yield file
            file.flush()
            sync_fd(file.fileno(), True)
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)
    if sys.platform != "win32":  # cannot sync directories
        directory = os.open(path.parent, os.O_RDONLY)
        try:
            sync_fd(directory, True)
        finally:
            os.close(directory)


def _create_file(path: Path, data: bytes, share: Callable[[int], None] | None = None) -> None:
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | getattr(os, "O_BINARY", 0), 0o600)
    try:
        if share is not None:
            share(fd)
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


def occupy_standard_descriptors() -> None:
    """libuv aborts the process when it closes a descriptor below 3. One is free in daemons, and in Celery's embedded beat."""
    while (fd := os.open(os.devnull, os.O_RDWR)) < 3:
        os.set_inheritable(fd, True)
    os.close(fd)


def append_line(path: str, text: str) -> None:
    """Append to a file that processes share, in one write. The first newline ends a line that a kill has cut short."""
    with open(path, "ab", buffering=0) as file:
        file.write(f"\n{text}\n".encode())
