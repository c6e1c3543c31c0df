"""The single threads and commands of a lock's block, and who waits for each.

A block may start a command that serves the whole program, such as a tunnel. So a command is the block's own work only while the
block waits for it. Neither `Popen` nor uvloop shows that, so each command that a block has started reports the waits for it.
"""

import asyncio
from asyncio.subprocess import SubprocessStreamProtocol
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from contextvars import Context
from functools import partial, update_wrapper
from subprocess import Popen
from typing import Any, Protocol

from quorate.core.deadlocks.awaiters import tasks_awaiting
from quorate.core.servers.offshoots import Offshoots, ThreadCall, current_thread_call

_POPEN_WAITS = ("wait", "communicate")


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

    loop: asyncio.AbstractEventLoop
    closed: bool

    def current_waiter(self) -> Waiter | None: ...
    def keep(self, errand: "Errand | Command") -> None: ...
    def note_cancelled_wait(self, command: "Command") -> None: ...
    def advance(self) -> None: ...


class BlockOffshoots(Offshoots):
    """They delay a takeover only while their block lasts."""

    def __init__(self, block: _Block) -> None:
        super().__init__(block.advance)
        self._block = block

    def delays_takeover(self) -> bool:
        return not self._block.closed


class Errand(BlockOffshoots):
    """One call in a thread. Each command gets a home of its own."""

    def __init__(self, block: _Block) -> None:
        super().__init__(block)
        self.call: ThreadCall | None = None
        self.task = asyncio.current_task()  # that has started it
        self._starter = block.current_waiter()
        self._was_awaited = False  # by its starter

    def add_thread(self, call: ThreadCall) -> None:
        super().add_thread(call)
        self.call = call
        self._block.keep(self)
        self._block.loop.call_soon(self._note_wait)

    def home_of_command(self) -> Offshoots:
        return Command(self._block, in_thread=self.call is not None)

    def _note_wait(self) -> None:
        """`asyncio.wait` cancels nothing, and leaves no trace after it has returned."""
        self._was_awaited = any(one is self.task for one in self.waiting_tasks())

    def waiting_tasks(self) -> "Iterable[asyncio.Task[Any]]":
        """Those that wait for the thread now."""
        future = None if self.call is None else self.call.future
        return () if future is None else tasks_awaiting(future, starter=self.task)

    def was_left_by(self, waiter: Waiter) -> bool:
        """Whether its wait for the thread has ended before the thread."""
        if self.call is None or self._starter is None or self._starter.last_heir() is not waiter:
            return False
        return self.call.wait_cancelled or (self._was_awaited and bool(self.threads))


class Command(BlockOffshoots):
    """One command with its descendants."""

    def __init__(self, block: _Block, *, in_thread: bool) -> None:
        super().__init__(block)
        self._in_thread = in_thread  # it was started there
        self.pid = 0
        self.waiting_threads: list[ThreadCall] = []
        self.cancellations: dict[str, BaseException] = {}  # the latest error of each kind of wait

    def note_command(self, pid: int, command: "Popen[Any] | None") -> None:
        self.pid = pid
        if command is not None:
            for name in _POPEN_WAITS:
                _replace(command, name, partial(self._wait_in_thread, command, getattr(command, name)))
        if self._in_thread:
            self._on_loop(self._block.keep, self)
        else:
            self._block.keep(self)

    def follow(self, transport: Any, protocol: object) -> Any:
        """Observe the waits of asyncio's `Process`. Returns the transport to give it."""
        if not isinstance(protocol, SubprocessStreamProtocol):
            return transport
        takes_requests = partial(_has_room, transport.get_pipe_transport(0))
        for stream, method in (
            ("stdin", "drain"),
            ("stdout", "_wait_for_data"),
            ("stderr", "_wait_for_data"),
        ):
            source = getattr(protocol, stream)
            if (wait := getattr(source, method, None)) is not None:
                _replace(source, method, partial(self._wait, stream, wait, takes_requests))
            if (read := getattr(source, "read", None)) is not None:
                _replace(source, "read", partial(self._read, read))
        return _Transport(transport, partial(self._wait, "exit", transport._wait, lambda: False))

    async def _read(self, read: Callable[[int], Awaitable[bytes]], n: int = -1) -> Any:
        """A read of the whole output waits for the command's end. `communicate` does that."""
        return await (read(n) if n >= 0 else self._wait("exit", read, lambda: False, n))

    async def _wait(
        self, kind: str, wait: Callable[..., Awaitable[Any]], shared: Callable[[], bool], *args: Any
    ) -> Any:
        """`shared`: the wait may be for one answer of a helper that serves others too, such as a browser's driver."""
        try:
            return await wait(*args)
        except asyncio.CancelledError as error:
            if not self._block.closed and not shared():
                self.cancellations[kind] = error
                self._block.note_cancelled_wait(self)
            raise

    def _wait_in_thread(
        self, command: "Popen[Any]", wait: Callable[..., Any], /, *args: Any, **options: Any
    ) -> Any:
        call = current_thread_call()
        if call is not None:
            self.waiting_threads.append(call)
            self._on_loop(self._block.advance)
        try:
            return wait(*args, **options)
        finally:
            if call is not None:
                self.waiting_threads.remove(call)
            if command.returncode is not None:
                for name in _POPEN_WAITS:
                    vars(command).pop(name, None)  # they are a cycle of references

    def _on_loop(self, function: Callable[..., None], *args: object) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self._block.loop.call_soon_threadsafe(function, *args, context=Context())


class _Transport:
    """A command's transport with another `_wait`. That of uvloop takes no attributes."""

    def __init__(self, transport: object, wait: Callable[[], Awaitable[int]]) -> None:
        self._transport = transport
        self._wait = wait

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)


def _replace(target: object, method: str, observer: Callable[..., Any]) -> None:
    """Libraries inspect what they are given. So the observer has the method's name and signature, and must be `async` if that is."""
    setattr(target, method, update_wrapper(observer, getattr(target, method)))


def _has_room(pipe: asyncio.WriteTransport | None) -> bool:
    return pipe is not None and not pipe.is_closing() and not pipe.get_write_buffer_size()
