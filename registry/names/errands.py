"""The single threads and commands of a lock's block, and who waits for each. One that the block does not wait for may be shared."""

import asyncio
from asyncio.subprocess import Process
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Protocol

from quorate.core.runtime.lifelines import suspend_proofs
from quorate.core.servers.offshoots import Offshoots, ThreadCall


class Waiter:
    """Stands for a task, also after its end. Its waits can pass to the task that has waited for it."""

    def __init__(self) -> None:
        self._heir: Waiter | None = None

    def last_heir(self) -> "Waiter":
        waiter = self
        while waiter._heir is not None:
            waiter = waiter._heir
        return waiter

    def pass_to(self, heir: "Waiter") -> None:
        if heir.last_heir() is not self:
            self._heir = heir


class _Block(Protocol):
    """See `BlockWork`."""

    closed: bool

    def current_waiter(self) -> Waiter | None: ...
    def keep(self, errand: "Errand") -> None: ...


class BlockOffshoots(Offshoots):
    """They delay a takeover only while their block lasts."""

    def __init__(self, block: _Block, changed: Callable[[], None]) -> None:
        super().__init__(changed)
        self._block = block

    def delays_takeover(self) -> bool:
        return not self._block.closed


class Errand(BlockOffshoots):
    """One command, or one thread with its commands."""

    def __init__(self, block: _Block, changed: Callable[[], None]) -> None:
        super().__init__(block, changed)
        self.call: ThreadCall | None = None
        self.pid: int | None = None  # of the latest command
        self.task = asyncio.current_task()  # that has started it
        self.open_waits = 0
        self._starter = block.current_waiter()
        self._waiters: dict[object, set[Waiter]] = {}  # by the process or its stream
        self._was_cancelled = False

    def add_thread(self, call: ThreadCall) -> None:
        super().add_thread(call)
        self.call = call
        self._block.keep(self)

    def note_command(self, pid: int) -> None:
        self.pid = pid
        if self.call is None:
            self._block.keep(self)

    def delays_takeover(self) -> bool:
        return super().delays_takeover() and bool(self.threads or self._waiters)

    def is_awaited_by(self, waiter: Waiter) -> bool:
        """Whether it waits for the command, or its wait for the command or the thread was cancelled."""
        if self.call is not None:
            return (
                self.call.wait_cancelled and self._starter is not None and self._starter.last_heir() is waiter
            )
        return any(one.last_heir() is waiter for some in self._waiters.values() for one in some)

    def follow(self, process: Process) -> None:
        """Observe the waits of this one object, because uvloop does not show them. `communicate` consists of these."""
        for source, name in (
            (process, "wait"),
            (process.stdin, "drain"),
            (process.stdout, "_wait_for_data"),
            (process.stderr, "_wait_for_data"),
        ):
            if (wait := getattr(source, name, None)) is not None:
                setattr(source, name, partial(self._wait, source, wait))

    async def _wait(self, source: object, wait: Callable[..., Awaitable[Any]], *args: Any) -> Any:
        waiter = self._block.current_waiter()
        if waiter is None:
            return await wait(*args)
        self._waiters[source] = {waiter, *(one.last_heir() for one in self._waiters.get(source, ()))}
        self.open_waits += 1
        self._block.keep(self)
        suspend_proofs(self.has_outside_work)
        try:
            result = await wait(*args)
        except asyncio.CancelledError:
            self._was_cancelled = True
            raise
        finally:
            self.open_waits -= 1
        if not (self._was_cancelled and isinstance(source, Process)):  # a cleanup may leave descendants
            self._waiters.pop(source, None)
        return result
