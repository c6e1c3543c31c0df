"""What the handlers of one node hold and await: the facts of `search_machine.py`.

Nothing is recorded for a call. The facts are read from mailboxes and futures when a search asks for them. The generators yield None
after each small step without a result, and the loop may turn between any two steps.
"""

from asyncio import Task
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from operator import indexOf
from typing import Any

from quorate.core.distribution.pending_calls import BY_DIGEST, PendingCalls, digest_of
from quorate.core.errors import CallError
from quorate.core.processes.calls import BY_NUMBER, PendingCall, Request, Ticket, ticket_of
from quorate.core.processes.kernel import Kernel
from quorate.core.processes.turns import BY_TURN, TurnWait
from quorate.core.scheduling.task_driver import TaskDriver, is_of_the_library, suspended_frames
from quorate.core.servers.channel import BY_INLET, Inlet
from quorate.core.servers.reentrancy import ReentrantCall
from quorate.core.servers.server_cell import ServerCell
from quorate.core.values.pid import Pid
from quorate.core.values.text import safe_repr

from .awaiters import tasks_awaiting
from .search_machine import Awaits, Fact, Handler, Holds

STEP_ITEMS = 25  # messages or calls that one step passes over
NAME_LIMIT = 100  # characters


@dataclass(frozen=True, slots=True)
class Turn:
    """The transaction in progress of a server, while blocks wait for it."""

    pid: Pid


Running = ServerCell | ReentrantCall | Turn


class Handlers:
    """The layers above add to two tables. `finders` return the call of a ticket, by its kind. `namers` return the names of a process."""

    def __init__(self, kernel: Kernel, remote_calls: PendingCalls) -> None:
        self._kernel = kernel
        self._remote_calls = remote_calls
        self.finders: dict[str, Callable[[Ticket], object]] = {
            BY_NUMBER: lambda ticket: kernel.deadlines.of_processes.get(ticket.number),
            BY_INLET: self._reader_of,
            BY_TURN: self._turn_wait,
        }
        self.namers: list[Callable[[Pid], Iterable[object]]] = []

    def blocked(self, up_to: int) -> Iterator[Fact | None]:
        """What the servers hold that have messages waiting, and await a call with a number `up_to` this one."""
        listed: set[Running] = set()
        for index, call in enumerate(list(self._kernel.deadlines.of_processes.values()), 1):
            if call.number > up_to:
                return
            cell = None if call.waiter is None else self._kernel.cells.get(call.waiter[1])
            if (
                self._kernel.occupants
                or self._kernel.turn_waits
                or (isinstance(cell, ServerCell) and cell.mailbox and cell not in listed)
            ):
                for one in list(self._awaiting(call)):
                    if one not in listed and _keeps_waiting(one):
                        listed.add(one)
                        yield from self._held(one, self._handler(one))
                yield None
            elif not index % STEP_ITEMS:
                yield None

    def behind(self, tickets: Iterable[Ticket]) -> Iterator[Fact | None]:
        """Which handlers await these calls of this node, and what they hold. A handler that holds nothing is in no cycle."""
        by_digest: dict[bytes, PendingCall] | None = None
        holds: dict[Handler, bool] = {}
        for ticket in tickets:
            yield None
            if ticket.creation != self._kernel.creation:
                continue
            call: object = None
            if ticket.kind == BY_DIGEST:
                if by_digest is None:
                    by_digest = {}
                    yield from self._index(by_digest)
                call = by_digest.get(ticket.key)
            elif ticket.kind in self.finders:
                call = self.finders[ticket.kind](ticket)
            awaiting = filter(_may_hold, self._awaiting(call))
            for running, handler in [(one, self._handler(one)) for one in awaiting]:
                if handler not in holds:
                    holds[handler] = False
                    for fact in self._held(running, handler):
                        holds[handler] |= fact is not None
                        yield fact
                if holds[handler]:
                    yield Awaits(handler, ticket)

    def refuse(self, victim: Holds, error: CallError) -> Iterator[None]:
        """Take a call out of its mailbox and fail it, if it is still there."""
        if victim.ticket.kind == BY_TURN:
            if (wait := self._turn_wait(victim.ticket)) is not None:
                wait.refuse(error)
            return
        cell = self._kernel.find(victim.handler.pid)
        if not isinstance(cell, ServerCell):
            return
        current, refuse = cell.last_message(), cell.refuser()
        if refuse is not None and type(current) is Request and self._ticket(current) == victim.ticket:
            refuse(error)
            return
        for request in _calls_of_processes(cell):
            if request is not None and self._ticket(request) == victim.ticket and cell.mailbox:
                try:  # not `remove`, which would compare users' messages
                    del cell.mailbox[indexOf(map(id, cell.mailbox), id(request))]
                except ValueError:
                    return
                cell.as_sender(request.fail, error)
                return
            yield None

    def _index(self, by_digest: dict[bytes, PendingCall]) -> Iterator[None]:
        for index, reply_id in enumerate(self._remote_calls.numbers(), 1):
            if (call := self._remote_calls.get(reply_id)) is not None and call.number:
                by_digest[digest_of(reply_id)] = call
            if not index % STEP_ITEMS:
                yield None

    def _reader_of(self, ticket: Ticket) -> PendingCall | None:
        inlet = self._kernel.cells.get(ticket.number)
        return inlet.wait_of(ticket) if isinstance(inlet, Inlet) else None

    def _turn_wait(self, ticket: Ticket) -> TurnWait | None:
        return self._kernel.turn_waits.get(ticket.number, {}).get(ticket.key)

    def _awaiting(self, call: object) -> Iterator[Running]:
        for task in _tasks_behind(call):
            driver, cell = task.get_coro(), self._kernel.occupants.get(task)
            process = driver.process if isinstance(driver, TaskDriver) else None
            if isinstance(process, ServerCell | ReentrantCall):
                yield process
            if isinstance(cell, ServerCell) and cell.refuser():
                yield cell
            if isinstance(server := cell or process, ServerCell):
                waits = self._kernel.turn_waits.get(server.pid.serial)
                if waits and next(iter(waits.values())).holder() is task:
                    yield Turn(server.pid)

    def _held(self, running: Running, handler: Handler) -> Iterator[Holds | None]:
        if isinstance(running, Turn):
            kernel, serial = self._kernel, running.pid.serial
            for key in list(kernel.turn_waits.get(serial, ())):
                turn = Ticket(kernel.name, kernel.creation, BY_TURN, key, serial)
                yield Holds(handler, turn, "quorate.transaction()", begun=False)
            return
        current = _message_of(running)
        if type(current) is Request and current.chain and (ticket := self._ticket(current)):
            waits = isinstance(running, ServerCell) and running.refuser() is not None
            yield Holds(handler, ticket, _method_of(current) if waits else handler.method, begun=not waits)
        for request in _calls_of_processes(running) if isinstance(running, ServerCell) else ():
            if request is not None and (ticket := self._ticket(request)):
                yield Holds(handler, ticket, _method_of(request), begun=False)
            else:
                yield None

    def _ticket(self, request: Request) -> Ticket | None:
        return ticket_of(request.caller, self._kernel.pid)

    def _handler(self, running: Running) -> Handler:
        message, cell = _message_of(running), self._kernel.find(running.pid)
        if not isinstance(cell, ServerCell):  # it was abandoned
            return Handler(str(running.pid), "its exit", running.pid)
        if isinstance(running, Turn):
            return Handler(self._name(cell), "a transaction", cell.pid, BY_TURN)
        if running is cell and cell.refuser() is not None:
            method = "a transaction"
        elif type(message) is Request and not message.method.startswith("("):
            method = _method_of(message)
        else:
            method = _running_method(type(cell.server), running.driver)
        reentry = repr(self._ticket(running.request)) if isinstance(running, ReentrantCall) else ""
        return Handler(self._name(cell), method, cell.pid, reentry)

    def _name(self, cell: ServerCell) -> str:
        names = [cell.name, *(next(iter(namer(cell.pid)), None) for namer in self.namers)]
        if cell.control is not None and cell.control.dependents is not None:
            names.insert(0, cell.subject().name)  # that of a child would be the name of its singleton
        return (
            f"{cell.label} {safe_repr(next((one for one in names if one is not None), cell.pid), NAME_LIMIT)}"
        )


def _tasks_behind(call: object) -> "Iterator[Task[Any]]":
    if isinstance(call, PendingCall) and not call.future.done():
        yield from tasks_awaiting(call.future)
    elif isinstance(call, TurnWait) and isinstance(call.task, Task):
        yield call.task
        yield from tasks_awaiting(call.task)


def _keeps_waiting(running: Running) -> bool:
    """Whether anything that has not begun waits for it."""
    if isinstance(running, ServerCell):
        return bool(running.mailbox or running.refuser())
    return isinstance(running, Turn)


def _message_of(running: Running) -> object:
    if isinstance(running, Turn):
        return None
    return running.request if isinstance(running, ReentrantCall) else running.last_message()


def _may_hold(running: Running) -> bool:
    message = _message_of(running)
    return bool(_keeps_waiting(running) or (type(message) is Request and message.chain))


def _calls_of_processes(cell: ServerCell) -> Iterator[Request | None]:
    for index, message in enumerate(list(cell.mailbox or ()), 1):
        if type(message) is Request and message.chain:
            yield message
        elif not index % STEP_ITEMS:
            yield None


def _method_of(request: Request) -> str:
    """Without the suffix of a variant, such as that of a stream."""
    return request.method.partition(" (")[0][:NAME_LIMIT]


def _running_method(kind: type, steps: Any) -> str:
    """The outermost method of the user's class in a suspended coroutine. The message of a hook or a reminder does not name it."""
    for frame in suspended_frames(steps):
        if not is_of_the_library(frame) and hasattr(kind, frame.f_code.co_name):
            return frame.f_code.co_name
    return "a handler"
