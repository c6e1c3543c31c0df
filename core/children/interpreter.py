"""A fresh Python interpreter as a guarded child, with messages to and from it, and its log. Both sides are here.

It is no fork, because a fork of a process with threads inherits locks that nobody releases, half-imported modules, and the
connections of every pool. Messages travel on a pair of sockets (`child_frames.py`). Log records are lines of JSON on a pipe of their
own, so that any thread or fork of the child may write them.

A service manager sends SIGTERM to each process of a service, while the node may still want to finish the child's work. So the child
obeys a SIGTERM only when the parent has closed a third channel, which it does before it has the guard send one.
"""

import asyncio
import json
import logging
import os
import signal
import socket
import sys
import threading
import traceback
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from contextvars import Context
from typing import Any, Protocol

from quorate.core.host.fork_guard import FORK_GUARD
from quorate.core.host.orm import Watch, can_watch
from quorate.core.host.patches import Patches

from .child_frames import Parser, frames_of, read_message
from .guarded_child import PASSED, Ending, GuardedChild, python
from .program import IN_CHILD, SCRIPT, Location

LOG_S = 1.0  # for the handlers to write the last records of a child that has ended
_PROGRAM = "import sys; sys.path[:] = sys.argv[2:]; from {module} import {function}; {function}()"
_TURN_BYTES = 256 * 1024  # that are read, or written, in one turn of the loop


def as_received(message: Sequence[object]) -> Any:
    """Return a message as the other side gets it."""
    return Parser().feed(memoryview(b"".join(frames_of(message))))[0]


class ToParent(Protocol):
    """What the `main` of a child needs: a `Parent`, or a simulated one."""

    terminated: bool

    def load(self, location: Location) -> object: ...

    def take_charge(self) -> None: ...

    def ignore_sigterm(self) -> bool: ...

    def receive(self) -> Any: ...

    def send(self, message: Sequence[object]) -> None: ...

    def ask(self, message: Sequence[object]) -> Any: ...


class Interpreter(GuardedChild):
    """The parent's side. The child runs `main()`, which creates a `Parent`. `label` is for `ps`.

    Its log records get the attributes `fields`. They reach the handlers of this process in a thread, because those may block.
    """

    def __init__(
        self,
        main: Callable[[], object],
        label: str,
        fields: Mapping[str, object],
        lasts_s: Callable[[], float],
        *,
        grace_s: float,
        environment: Mapping[str, str],
    ) -> None:
        program = _PROGRAM.format(module=main.__module__, function=main.__name__)
        options = ["-u", *["-O"] * sys.flags.optimize, f"-Xutf8={sys.flags.utf8_mode}"]
        command = [python(), *options, "-c", program, label, *map(os.path.abspath, sys.path)]
        self._socket, theirs = socket.socketpair()
        self._socket.setblocking(False)
        self._exchanges = False
        self._greeted = False
        self._parser, self._buffer = Parser(), memoryview(bytearray(_TURN_BYTES))
        self._received: deque[Any] = deque()  # None is the last
        self._news: asyncio.Future[None] | None = None
        records, log = os.pipe()
        wanted, self._wants = socket.socketpair()
        try:
            for fd in (self._socket.fileno(), records, log, self._wants.fileno()):
                FORK_GUARD.add(fd)
            self._logging = threading.Thread(
                target=_handle_records, args=(records, fields), name="quorate-log", daemon=True
            )
            self._logging.start()
            variables = {**environment, IN_CHILD: "1"}
            super().__init__(
                command,
                lasts_s,
                grace_s=grace_s,
                environment=variables,
                fds=(theirs.fileno(), log, wanted.fileno()),
            )
        except BaseException:
            self._socket.close()
            self._wants.close()
            raise
        finally:
            theirs.close()
            wanted.close()
            os.close(log)

    def stop(self) -> None:
        self._stop_wanting()
        super().stop()

    def _stop_wanting(self) -> None:
        with suppress(OSError):  # unlike `close`, this also ends the copy of a fork that is about to `exec`
            self._wants.shutdown(socket.SHUT_WR)
        self._wants.close()

    async def exchange(self, message: Sequence[object]) -> Any:
        """Send a message, and return the child's next one. None: it has ended, or is about to.

        If this is cancelled, stop the child, because it may have received a part of the message.
        """
        if self.ending is not None:
            return None
        frames, self._exchanges = frames_of(message), True
        if not self._greeted:
            self._greeted = True
            frames = frames_of([sys.argv, _levels(), logging.root.manager.disable]) + frames
            Context().run(self._loop.add_reader, self._socket.fileno(), self._read)
        try:
            try:
                await self._write(frames)
            except OSError:
                return None
            while not self._received:
                self._news = self._loop.create_future()
                await self._news
            return None if self._received[0] is None else self._received.popleft()
        finally:
            self._exchanges = False
            if self.ending is not None:
                self._close()

    async def _write(self, frames: list[bytes]) -> None:
        for frame in frames:
            if len(frame) <= _TURN_BYTES:
                await self._loop.sock_sendall(self._socket, frame)
                continue
            for at in range(0, len(frame), _TURN_BYTES):
                await self._loop.sock_sendall(self._socket, memoryview(frame)[at : at + _TURN_BYTES])
                await asyncio.sleep(0)

    def _read(self) -> None:
        try:
            size_bytes = self._socket.recv_into(self._buffer)
        except BlockingIOError:
            return
        except OSError:
            size_bytes = 0
        try:
            self._received += self._parser.feed(self._buffer[:size_bytes])
        except ValueError:  # the user's code has written to the socket
            size_bytes = 0
            self.kill()
        if not size_bytes:
            self._loop.remove_reader(self._socket.fileno())
            self._received.append(None)
        if self._received and self._news is not None and not self._news.done():
            self._news.set_result(None)

    def _close(self) -> None:
        if self._socket.fileno() >= 0:
            self._loop.remove_reader(self._socket.fileno())
            self._socket.close()

    def _linger(self) -> None:
        self._logging.join(LOG_S)

    def _ended(self, ending: Ending) -> None:
        super()._ended(ending)
        self._wants.close()
        if not self._exchanges:
            self._close()
        with suppress(OSError):  # another process may have inherited the child's end
            self._socket.shutdown(socket.SHUT_RDWR)


def _loggers() -> list[logging.Logger]:
    known = list(logging.root.manager.loggerDict.values())
    return [logging.root, *[one for one in known if isinstance(one, logging.Logger)]]


def _levels() -> dict[str, int]:
    levels = {one.name: one.level for one in _loggers() if one.level or one is logging.root}
    return levels | ({SCRIPT: levels["__main__"]} if "__main__" in levels else {})


def _handle_records(fd: int, fields: Mapping[str, object]) -> None:
    with open(fd, "rb") as lines:
        for line in lines:
            try:
                record = logging.makeLogRecord({**fields, **json.loads(line)})
            except ValueError, TypeError:  # the child was killed while it wrote
                continue
            if record.name == SCRIPT:
                record.name = sys.modules["__main__"].__name__
            try:
                logging.getLogger(record.name).handle(record)
            except Exception:  # noqa: BLE001 -- the application's handlers and filters may raise anything
                traceback.print_exc()


class Parent:
    """The child's side. The parent's SIGTERM raises `SystemExit` in the main thread (not within `with`), and sets `terminated`.

    Any other SIGTERM is ignored. It is logged if there is a `stop_hint`, which tells its sender what to do instead.
    """

    def __init__(self) -> None:
        self.stop_hint = ""
        channel, log, self._wanted = map(int, os.environ.pop(PASSED).split())
        for fd in (channel, log, self._wanted):
            os.set_inheritable(fd, False)
        os.set_blocking(self._wanted, False)
        self._socket = socket.socket(fileno=channel)
        self._socket.setblocking(True)
        self._incoming = self._socket.makefile("rb")
        self._handler = _Forwarder(log, self)
        self._lock = threading.Lock()
        self._shields, self._main_thread = 0, threading.get_ident()
        self._owes_exit = self._owes_warning = self.terminated = False
        FORK_GUARD.add(channel)  # which also gives a fork the default for SIGTERM
        sys.argv[:], self._levels, self._disabled = self.receive()

    def load(self, location: Location) -> object:
        """Import what is at a location of the parent's program."""
        return location.load()

    def take_charge(self) -> None:
        """Replace the log handlers and the handler for SIGTERM, which the program's imports may have set. Watch the ORM."""
        for logger in _loggers():
            logger.handlers, logger.filters, logger.propagate, logger.disabled = [], [], True, False
        for name, level in self._levels.items():
            logging.getLogger(name).setLevel(level)
        logging.disable(self._disabled)
        logging.root.addHandler(self._handler)
        signal.signal(signal.SIGTERM, self._terminate)
        if can_watch():
            Patches().share(Watch(lambda: True))  # until the child ends

    def ignore_sigterm(self) -> bool:
        """Returns whether one has arrived before."""
        signal.signal(signal.SIGTERM, lambda *_: None)
        return self.terminated

    def receive(self) -> Any:
        if (message := read_message(self._incoming)) is None:
            raise SystemExit(1)  # the parent is dead
        return message

    def send(self, message: Sequence[object]) -> None:
        with self, self._lock:
            self._write(message)

    def ask(self, message: Sequence[object]) -> Any:
        """Send a message, and return the reply. Any thread may call this."""
        with self, self._lock:
            self._write(message)
            return self.receive()

    def _write(self, message: Sequence[object]) -> None:
        for frame in frames_of(message):
            self._socket.sendall(frame)

    def __enter__(self) -> None:
        """Put off the reaction to SIGTERM, which would leave half a message."""
        if threading.get_ident() == self._main_thread:
            self._shields += 1

    def __exit__(self, *_: object) -> None:
        if threading.get_ident() == self._main_thread:
            self._shields -= 1
            self._react()

    def _terminate(self, *_: object) -> None:
        if self._is_wanted():
            self._owes_warning = bool(self.stop_hint)
        elif not self.terminated:
            self._owes_exit = self.terminated = True
        self._react()

    def _is_wanted(self) -> bool:
        try:
            os.read(self._wanted, 1)
        except OSError as error:
            return isinstance(error, BlockingIOError)
        return False

    def _react(self) -> None:
        if self._owes_warning and not self._shields:
            self._owes_warning = False
            logging.getLogger("quorate.process").warning(
                "process %d ignores a SIGTERM that its node has not sent, so that a service that is stopping can finish "
                "its work. %s [advice]",
                os.getpid(),
                self.stop_hint,
            )
        if self._owes_exit and not self._shields:
            self._owes_exit = False
            raise SystemExit(128 + signal.SIGTERM)


class _Forwarder(logging.Handler):
    def __init__(self, fd: int, parent: Parent) -> None:
        super().__init__()
        self._fd = fd
        self._parent = parent

    def emit(self, record: logging.LogRecord) -> None:
        try:
            self.format(record)  # sets `exc_text`
            # Some formatters, such as structlog's, expect a dict as the message.
            message = record.msg if isinstance(record.msg, dict) and not record.args else record.getMessage()
            fields = vars(record) | {"msg": message, "args": None, "exc_info": None}
            line = json.dumps(fields, default=str, skipkeys=True).encode() + b"\n"
            with self._parent:
                while line:
                    line = line[os.write(self._fd, line) :]
        except Exception:  # noqa: BLE001 -- as in every handler
            self.handleError(record)
