"""A child process that runs only while a lease lasts. This is the node's side of `guard.py`."""

import asyncio
import errno
import math
import os
import signal
import socket
import subprocess
import sys
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from contextvars import Context
from typing import NamedTuple

from quorate.core.host.fork_guard import FORK_GUARD
from quorate.core.host.lifelines import LIFELINES, ROLL

from . import guard

PASSED = "QUORATE_FDS"  # in the environment
KILL_S = 0.05  # the guard kills this long before the lease can end
RENEW_S = (0.005, 0.25)  # the least and the most time between two deadlines that it is sent


class Ending(NamedTuple):
    """How a child has ended. `code` is its exit code, the negative number of a signal, or the `errno` if it has not started."""

    why: str
    code: int

    @property
    def cut_short(self) -> bool:
        """Whether the node, the guard, or a SIGTERM for the whole service has ended it."""
        return self.why not in (guard.EXITED, guard.REFUSED) or self.code == -signal.SIGTERM

    @property
    def overdue(self) -> bool:
        """Whether it was killed because it did not stop in time."""
        return self == (guard.STOPPED, guard.KILLED)

    def __str__(self) -> str:
        match self.why:
            case guard.REFUSED:
                return f"cannot be started: {os.strerror(self.code)}"
            case guard.EXPIRED:
                return "was killed, because the lease was not renewed in time"
            case guard.UNGUARDED:
                return "was killed, because its guard process has died"
            case _ if self.code < 0:
                return f"was ended by signal {-self.code} ({signal.strsignal(-self.code)})"
            case _:
                return f"has exited with code {self.code}"


class Launch(NamedTuple):
    """What a guard is started with. `orders`, `report`, `roll` (-1: none) and the two lists are file descriptors."""

    orders: int
    report: int
    roll: int
    passed: Sequence[int]
    lifelines: Sequence[int]
    grace_s: float
    command: Sequence[str]
    variables: Mapping[str, str]
    stdin: bool

    @property
    def fds(self) -> list[int]:
        return [fd for fd in (self.orders, self.report, self.roll, *self.passed, *self.lifelines) if fd >= 0]

    def arguments(self, node: int) -> list[str]:
        """Those of `Guard`, for the node with this process id."""
        lists = [node, self.orders, self.report, self.roll], self.passed, self.lifelines
        return [*(" ".join(map(str, one)) for one in lists), str(self.grace_s), *self.command]


Starter = Callable[[], Callable[[], object]]
"""Starts a guard, and returns a function that waits for the exit of its backstop. Both may block."""


def python() -> str:
    """The interpreter of this program. In a server that embeds Python, `sys.executable` may be the server."""
    beside = os.path.join(sys.exec_prefix, "bin", f"python3.{sys.version_info.minor}")
    embedded = not os.path.basename(sys.executable).lower().startswith("py")
    return beside if embedded and os.path.exists(beside) else sys.executable


def unleased() -> float:
    """The `lasts_s` of a child that only prepares itself, until `Leased.lease`. It may start before its node has a session."""
    return math.inf


class Leased(ABC):
    """Sends the deadlines of a lease to the guard of a child, real or simulated. `now()` is the guard's clock."""

    def __init__(self, lasts_s: Callable[[], float], now: Callable[[], float]) -> None:
        self._loop = asyncio.get_running_loop()
        self._lasts_s = lasts_s
        self._now = now
        self._stops = False
        self._timer: asyncio.TimerHandle | None = None
        self._over = asyncio.Event()
        self.ending: Ending | None = None

    @property
    def running(self) -> bool:
        """Whether it has neither ended, nor been told to."""
        return self.ending is None and not self._stops

    def lease(self, lasts_s: Callable[[], float]) -> None:
        """From now on, let a child that is `running` and `unleased` run only while this lease lasts."""
        self._lasts_s = lasts_s
        self._renew()

    def stop(self) -> None:
        """Send SIGTERM to the command and all that it has started, and SIGKILL after `grace_s`."""
        self._stops = True
        self._renew()

    def kill(self) -> None:
        self._lasts_s = lambda: 0.0
        self.stop()

    async def ended(self) -> Ending:
        """Wait until nothing is left of the command."""
        await self._over.wait()
        assert self.ending is not None
        return self.ending

    def _renew(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self.ending is not None:
            return
        now = self._now()  # first, so that a pause between the two readings makes the deadline earlier
        left_s = self._lasts_s() - KILL_S
        self._order(now + left_s, self._stops)
        least_s, most_s = RENEW_S
        again_s = min(max(left_s / 8, least_s), most_s) if left_s > 0 else most_s
        self._timer = self._loop.call_later(again_s, self._renew, context=Context())

    @abstractmethod
    def _order(self, deadline: float, stops: bool) -> None:
        """Tell the guard when to kill the child, and whether to stop it."""

    def _ended(self, ending: Ending) -> None:
        self.ending = ending
        self._renew()
        self._over.set()


class GuardedChild(Leased):
    """Runs a command for as long as `lasts_s()`, the seconds that are left of a lease, is positive. Use it on one event loop.

    `environment` is added to that of this process. The command shares stdout and stderr with it, and with `stdin` also that.
    It inherits copies of `fds`, whose numbers are in `PASSED`. What it leaves running when it exits is ended as by `stop`.
    A thread starts the guard and waits for it, so nothing blocks the loop. Raises `OSError`.
    """

    def __init__(
        self,
        command: Sequence[str],
        lasts_s: Callable[[], float],
        *,
        grace_s: float,
        environment: Mapping[str, str],
        stdin: bool = False,
        fds: Sequence[int] = (),
    ) -> None:
        super().__init__(lasts_s, guard.now)
        with ExitStack() as own, ExitStack() as lent:
            # The end for reading stays open here too, so that a write never raises SIGPIPE.
            orders, self._orders = (_kept(own, fd) for fd in os.pipe())
            os.set_blocking(self._orders, False)
            self._reports, report = os.pipe()
            _kept(own, self._reports)
            _kept(lent, report)
            passed, lifelines = [_kept(lent, os.dup(fd)) for fd in fds], _copies_of_lifelines(lent)
            self._pocket: socket.socket | None = None
            if lasts_s is unleased:
                self._pocket, held = (own.enter_context(one) for one in socket.socketpair())
                FORK_GUARD.add(self._pocket.fileno())
                lifelines.append(_kept(lent, held.detach()))
                with suppress(OSError):  # then the node cannot have a watchdog either
                    ROLL.open()
            variables = {**os.environ, **environment, **({PASSED: " ".join(map(str, passed))} if fds else {})}
            launch = Launch(orders, report, ROLL.fd(), passed, lifelines, grace_s, command, variables, stdin)
            self._own, self._lent = own.pop_all(), lent.pop_all()
        self._renew()
        try:
            start = self._starter(launch)
            threading.Thread(target=self._attend, args=[start], name="quorate-guard", daemon=True).start()
        except (OSError, RuntimeError) as error:  # the latter: too many threads, or the interpreter exits
            self._lent.close()
            self._ended(Ending(guard.REFUSED, getattr(error, "errno", None) or errno.EAGAIN))

    def _starter(self, launch: Launch) -> Starter:
        """Called once, on the loop, when the guard's first order waits for it. Raises `OSError`."""

        def start() -> Callable[[], object]:
            return subprocess.Popen(
                [python(), "-P", "-S", guard.__file__, *launch.arguments(os.getpid())],
                stdin=None if launch.stdin else subprocess.DEVNULL,
                env=launch.variables,
                pass_fds=launch.fds,
                start_new_session=True,
            ).wait

        return start

    def lease(self, lasts_s: Callable[[], float]) -> None:
        """The guard gets the lifelines that are newer than it. It never reads them: they stay open while they are in its socket."""
        assert self._pocket is not None
        try:
            with ExitStack() as copies:
                if lifelines := _copies_of_lifelines(copies):
                    socket.send_fds(self._pocket, [b"."], lifelines)
        except OSError:
            self.kill()
            raise
        super().lease(lasts_s)

    def _order(self, deadline: float, stops: bool) -> None:
        with suppress(BlockingIOError):
            os.write(self._orders, guard.ORDER.pack(deadline, stops))

    def _attend(self, start: Starter) -> None:
        """In the thread. The guard reports when nothing is left. Without a report, the pipe ends when the backstop has exited too."""
        # The guard inherits this, so a signal for the whole service does not end it while it starts.
        signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGTERM, signal.SIGINT, signal.SIGHUP))
        try:
            with self._lent:
                wait = start()
        except (OSError, ValueError) as error:
            ending = Ending(guard.REFUSED, getattr(error, "errno", None) or errno.EINVAL)
        else:
            words = os.read(self._reports, 4096).split()
            wait()
            self._linger()
            ending = (
                Ending(words[0].decode(), int(words[1])) if words else Ending(guard.UNGUARDED, guard.KILLED)
            )
        try:
            self._loop.call_soon_threadsafe(self._ended, ending, context=Context())
        except RuntimeError:  # the loop is closed
            self._close_own()

    def _linger(self) -> None:
        """In the thread, before the end is announced."""

    def _ended(self, ending: Ending) -> None:
        super()._ended(ending)
        self._close_own()

    def _close_own(self) -> None:
        self._own.close()


def _kept(stack: ExitStack, fd: int) -> int:
    stack.callback(os.close, fd)
    FORK_GUARD.add(fd)
    return fd


def _copies_of_lifelines(stack: ExitStack) -> list[int]:
    copies: list[int] = []
    for fd in tuple(LIFELINES):
        try:
            copies.append(_kept(stack, os.dup(fd)))
        except OSError as error:
            if error.errno != errno.EBADF:  # otherwise another node has just closed it
                raise
    return copies
