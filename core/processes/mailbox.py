"""Enforces mailbox limits, and lets senders wait for room.

The kernel has one `MailboxMonitor`. It keeps state only for mailboxes that are over their limit, so other processes
cost nothing. Limits never apply to `Down`, exit signals and other messages of the library.
"""

import asyncio
from collections import deque
from collections.abc import Iterable
from typing import Any, Protocol, SupportsIndex

from quorate.core.errors import Busy, MailboxFull
from quorate.core.runtime.safe_logger import SafeLogger
from quorate.core.values.pid import MAILBOX_FULL, Down, ExitSignal, HandlerGone, NodeLost, NodeUp, Pid

from .calls import Request
from .config import MailboxLimit

log = SafeLogger("quorate.process")

_NEVER_LOST = (Down, ExitSignal, HandlerGone, NodeUp, NodeLost)


class WeighedMailbox(deque[Any]):
    """A mailbox that knows the sizes of its large messages. It replaces the plain deque from the first of them until it is empty."""

    __slots__ = ("_sizes", "size_bytes")

    def __init__(self, messages: Iterable[Any]) -> None:
        super().__init__(messages)
        self.size_bytes = 0
        self._sizes: dict[int, int] = {}  # by the identity of the message

    def weigh_last(self, size_bytes: int) -> None:
        key = id(self[-1])
        self._sizes[key] = self._sizes.get(key, 0) + size_bytes
        self.size_bytes += size_bytes

    def popleft(self) -> Any:
        message = super().popleft()
        self.size_bytes -= self._sizes.pop(id(message), 0)
        return message

    def __delitem__(self, index: SupportsIndex) -> None:  # type: ignore[override]  # as in `deque`, no slices
        self.size_bytes -= self._sizes.pop(id(self[index]), 0)
        super().__delitem__(index)


class Receiver(Protocol):
    """A process, as `MailboxMonitor` sees it."""

    pid: Pid
    limit: MailboxLimit | None

    def begin_exit(self, reason: object) -> None: ...

    def describe(self) -> str: ...

    def waiting_bytes(self) -> int: ...


class _OverLimit:
    """The state of a mailbox that has reached its limit."""

    __slots__ = ("lost", "tell_at", "tell_at_bytes", "waiting")

    def __init__(self, tell_at: int, tell_at_bytes: int) -> None:
        self.lost = 0
        self.tell_at = tell_at  # size of the mailbox, or number of lost messages, for the next warning
        self.tell_at_bytes = tell_at_bytes
        self.waiting: list[asyncio.Future[None]] = []


class MailboxMonitor:
    """The mailboxes of a node that have reached their limits."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.over_limit: dict[int, _OverLimit] = {}
        self._loop = loop

    def admits(
        self,
        cell: Receiver,
        limit: MailboxLimit,
        message: object,
        size: int,
        error: type[MailboxFull] = MailboxFull,
    ) -> bool:
        """Whether another message may enter a mailbox that has reached its limit.

        If not, a call fails with `error`. With the policy "refuse", other messages raise `Busy`.
        """
        state = self.over_limit.get(cell.pid.serial)
        if state is None:
            tell_at = limit.messages if limit.policy == "warn" else 1
            state = self.over_limit[cell.pid.serial] = _OverLimit(tell_at, limit.size_bytes)
        if limit.policy == "warn":
            if size >= state.tell_at or cell.waiting_bytes() >= state.tell_at_bytes:
                state.tell_at = max(state.tell_at, 2 * size)
                state.tell_at_bytes = max(state.tell_at_bytes, 2 * cell.waiting_bytes())
                _report(cell, limit, f"{size} messages are waiting in its mailbox", size)
            return True
        if isinstance(message, _NEVER_LOST) or getattr(message, "_quorate_internal", False):
            return True
        if limit.policy == "kill":
            _report(cell, limit, f"{size} messages are waiting in its mailbox, so it is killed", size)
            cell.begin_exit(MAILBOX_FULL)
        else:
            state.lost += 1
            if state.lost >= state.tell_at:
                state.tell_at = 2 * state.lost
                what = "1 message was" if state.lost == 1 else f"{state.lost} messages were"
                done = "dropped" if limit.policy == "drop" else "refused"
                _report(cell, limit, f"its mailbox is full, and {what} {done}", size)
        self._tell_sender(cell, limit, message, error)
        return False

    def _tell_sender(
        self, cell: Receiver, limit: MailboxLimit, message: object, error: type[MailboxFull]
    ) -> None:
        full = (
            f"{limit.size_bytes} bytes"
            if cell.waiting_bytes() >= limit.size_bytes
            else f"{limit.messages} messages"
        )
        text = f"the mailbox of {cell.describe()} is full ({full}), so nothing was sent"
        if type(message) is Request and message.caller is not None:
            message.fail(error(text))
        elif limit.policy == "refuse":
            raise Busy(f"{text}; wait until it has handled some, then retry")

    def eased(self, cell: Receiver, size: int) -> None:
        """Handle the removal of messages from a mailbox. At half its limit, the senders that wait are woken."""
        limit = cell.limit
        if limit is None or (size <= limit.messages // 2 and cell.waiting_bytes() <= limit.size_bytes // 2):
            self.forget(cell.pid.serial)

    def forget(self, serial: int) -> None:
        state = self.over_limit.pop(serial, None)
        for future in () if state is None else state.waiting:
            if not future.done():
                future.set_result(None)

    async def room(self, serial: int) -> None:
        """Return when the mailbox of a process accepts messages, or the process is dead."""
        state = self.over_limit.get(serial)
        if state is not None:
            future: asyncio.Future[None] = self._loop.create_future()
            state.waiting.append(future)
            await future


def _report(cell: Receiver, limit: MailboxLimit, what: str, size: int) -> None:
    size_bytes = cell.waiting_bytes()
    log.warning(
        "%s: %s (limit %s, policy %s)",
        cell.describe(),
        what,
        f"{limit.size_bytes} bytes, and they have {size_bytes}"
        if size_bytes >= limit.size_bytes
        else limit.messages,
        limit.policy,
        extra={
            "quorate": {"event": "mailbox", "pid": cell.pid, "size": size, "limit": limit.messages}
            | {"policy": limit.policy}
        },
    )
