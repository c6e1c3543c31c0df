"""Processes that pass their messages to a callback of the library.

A proxy has a pid and can be sent to, called and monitored like any other process. It has no mailbox: each message is
passed synchronously, in the order of arrival, to a function of the library. That function forwards messages and has
calls answered. It never runs users' code, except by `Cell.serve` of another process.
"""

from collections.abc import Callable, Mapping
from contextvars import Context
from functools import lru_cache
from typing import Any

from quorate.core.errors import MailboxFull
from quorate.core.processes.calls import Request
from quorate.core.processes.cell import Cell
from quorate.core.processes.config import MailboxLimit
from quorate.core.processes.kernel import Kernel
from quorate.core.processes.status import ALIVE
from quorate.core.values.pid import Pid

Accept = Callable[[object], object]
_NO_HANDLERS: Mapping[type, Accept] = frozendict()
_NO_VALUES = Context()  # all proxies share it, because no code runs in it
_limits = lru_cache(maxsize=16)(MailboxLimit)  # thousands of proxies have the same


class Proxy(Cell):
    """A process without code of its own. `accept` gets each message, and each call or cast as a `Request`.

    A type of message in `handlers` goes to its function there instead. The proxy ignores exit signals. It exits with its node, or
    by `stop_process`.
    """

    __slots__ = ("_accept", "_error", "_waiting", "_waiting_bytes", "handlers")

    def __init__(
        self,
        kernel: Kernel,
        pid: Pid,
        accept: Accept,
        label: str,
        waiting: Callable[[], int],
        limit: MailboxLimit | None,
        error: type[MailboxFull],
        waiting_bytes: Callable[[], int],
    ) -> None:
        super().__init__(kernel, pid, _NO_VALUES, label)
        self._accept = accept
        self.handlers: Mapping[type, Callable[[Any], object]] = _NO_HANDLERS
        self._waiting = waiting
        self._waiting_bytes = waiting_bytes
        self._error = error
        self.limit = limit

    def accept(self, message: object) -> None:
        if self.state == ALIVE:
            limit = self.limit
            if (
                limit is None
                or ((size := self._waiting()) < limit.messages and self._waiting_bytes() < limit.size_bytes)
                or self.kernel.mailboxes.admits(self, limit, message, size, self._error)
            ):
                self.handlers.get(type(message), self._accept)(message)
        elif type(message) is Request:
            self.refuse(message)

    def exit_signal(self, source: Pid, reason: object, *, linked: bool) -> None:
        if linked and self.links is not None:
            self.links.pop(source, None)

    def begin_shutdown(self) -> None:
        self.finish()

    def finish(self) -> None:
        """The callbacks refer to what holds this proxy. Without them, neither has to wait for the garbage collector."""
        super().finish()
        self._accept, self._waiting, self._waiting_bytes = bool, int, int

    def status(self) -> str:
        return "idle"

    def waiting(self) -> int:
        return self._waiting()

    def waiting_bytes(self) -> int:
        return self._waiting_bytes()

    def eased(self) -> None:
        """Report that fewer messages are waiting than before."""
        if self.kernel.mailboxes.over_limit:
            self.kernel.mailboxes.eased(self, self._waiting())


def start_proxy(
    kernel: Kernel,
    accept: Accept,
    label: str,
    *,
    waiting: Callable[[], int] = lambda: 0,
    limit: int = 0,
    error: type[MailboxFull] = MailboxFull,
    waiting_bytes: Callable[[], int] = lambda: 0,
    limit_bytes: int = 256 * 1024 * 1024,
) -> Proxy:
    """Start a proxy on this node. `accept` must not raise.

    `waiting` returns how many messages the callback has not handled yet, and `waiting_bytes` their size. While there are `limit`
    or more (0: no limits), or `limit_bytes`, the proxy refuses messages as a full mailbox does, and calls raise `error`. Call
    `eased` when there are fewer.
    """
    limits = _limits(limit, "refuse", limit_bytes) if limit else None
    cell = Proxy(kernel, kernel.new_pid(), accept, label, waiting, limits, error, waiting_bytes)
    kernel.adopt(cell)
    return cell
