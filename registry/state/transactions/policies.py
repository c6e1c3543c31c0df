"""The rules of a `Durable` with a model, and of one without. A start chooses one of these two journals.

|                     | is about                               | `ModelJournal`                  | `PlainJournal`                     |
|---------------------|----------------------------------------|---------------------------------|------------------------------------|
| `changes_in_place`  | a change in place                      | is saved; arguments are copies  | is not saved, and warns            |
| `undoes_each_error` | a declared error                       | undoes the message              | keeps its changes                  |
| `survives_errors`   | any other error                        | the object goes on              | the object restarts                |
| `has_own_writes`    | reminders and `retire`                 | belong to the transaction       | are writes of their own            |
| `holds_outputs`     | casts, publications and calls          | must not precede the commit     | leave immediately                  |
| `has_blocks`        | `run`, jobs, tasks, `@reentrant` calls | change it in a `transaction()`  | leave it whole at each `await`     |
"""

from asyncio import Event, get_running_loop, sleep
from contextlib import suppress
from contextvars import Context
from typing import Any
from weakref import ref

from quorate.core import QuorateError
from quorate.core.scheduling.call_context import CURRENT_PID

from .journal import EXCLUSIVE, OPEN, RUNNING, SEALED, Journal
from .transaction_machine import Effect, IsolatedMachine, Kind, SharedMachine, Transaction
from .way import running_way


class ModelJournal(Journal):
    __slots__ = ("_pause",)

    machine_kind = IsolatedMachine
    changes_in_place = undoes_each_error = survives_errors = holds_outputs = has_blocks = True
    has_own_writes = False
    one_commit = "Save all its changes together, in `async with quorate.transaction(last=True):`"

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._pause: Transaction | None = None  # keeps the turn from writers while readers wait to begin

    def begin(self, kind: Kind, serves: tuple[Transaction, ...] = ()) -> Transaction:
        one = Transaction(kind, serves)
        RUNNING.set((ref(self), one))
        if kind is EXCLUSIVE:
            one.sender = CURRENT_PID.get()
            self.machine.ask_turn(one)
            if one.phase is OPEN:
                self.view.began()
        return one

    def must_wait(self) -> bool:
        machine = self.machine
        if machine.turns or machine.background in machine.unsaved:
            return True
        return bool(machine.writes) and not self.runs_ahead and machine.is_saving()

    async def earlier_commits(self, one: Transaction) -> None:
        machine = self.machine
        if machine.background in machine.unsaved:  # of a stream that yields unsaved
            self.write(machine.background)
        if one.kind is EXCLUSIVE:
            if machine.failure is not None or (machine.writes and machine.is_saving()):
                await self.written()
            return
        if self._pause is not None and not machine.is_saving():
            await sleep(0)  # earlier readers are about to begin
        while machine.failure is not None or machine.is_saving():
            await (self._written_in_pause() if self._pause is None else self.written())

    async def _written_in_pause(self) -> None:
        """It does not wait for the turn, whose holder may wait for the reader."""
        self._pause = pause = Transaction(EXCLUSIVE)
        self.machine.ask_turn(pause)
        try:
            await self.written()
            while self.machine.is_saving():
                await self.written()
        finally:
            self._pause = None
            self.end(pause)

    def require_writer(self, what: str) -> None:
        if self.writer() is None:
            raise RuntimeError(
                f"{self.host} cannot use {what} here, so nothing happened. In run, jobs, tasks and @reentrant methods, "
                "put it inside `async with quorate.transaction():`"
            )
        if (one := RUNNING.get()[1]) is not None and one.sealed:
            raise RuntimeError(f"{self.host} cannot use {what} {SEALED}")

    def has_content(self) -> bool:
        return bool(self.committed.names())

    def held_copy(self, reply: object) -> object:
        return self.view.detached(reply)

    def hold_reply(self, one: Transaction, answer: Effect, undo: Effect, *, is_own: bool) -> None:
        self.after_commit(answer)
        self.on_undo(undo)
        if (is_own or self.writer() is None) and not one.retires:
            self.write(one)


class PlainJournal(Journal):
    __slots__ = ()

    machine_kind = SharedMachine
    changes_in_place = undoes_each_error = survives_errors = holds_outputs = has_blocks = False
    has_own_writes = True
    one_commit = "Let the method make all its changes after its last await; its return saves them"

    def begin(self, kind: Kind, serves: tuple[Transaction, ...] = ()) -> Transaction:
        RUNNING.set((ref(self), one := Transaction(kind, serves)))
        return one

    def must_wait(self) -> bool:
        return bool(self.machine.writes) and self.machine.is_saving()

    async def earlier_commits(self, one: Transaction) -> None:
        """`@reentrant` calls see the changes of each other, so no wait would help them."""
        machine = self.machine
        if one.kind is EXCLUSIVE and (
            machine.failure is not None or (machine.writes and machine.is_saving())
        ):
            await self.written()

    def require_writer(self, what: str) -> None:
        """All code may write."""

    def has_content(self) -> bool:
        return self.parts.has_content()

    def held_copy(self, reply: object) -> object:
        reply = self.view.detached(reply)
        with suppress(QuorateError):
            reply = self.codec.decode(self.codec.encode(reply))
        return reply

    def hold_reply(self, one: Transaction, answer: Effect, undo: Effect, *, is_own: bool) -> None:
        if one not in self.machine.unsaved and not self.machine.depends(one):
            self.when_written(lambda error: answer() if error is None else None)
            return
        self.after_commit(answer)
        self.on_undo(undo)
        if is_own:
            self.write(one)
        else:  # the code may go on to wait for the caller that it has answered
            get_running_loop().call_soon(self._write_if_unsaved, one, context=Context())

    def _write_if_unsaved(self, one: Transaction) -> None:
        if one in self.machine.unsaved:
            self.write(one)

    def _write_all(self, one: Transaction) -> None:
        if one.edits and (way := running_way()) is not None and way.message is None:  # a reminder
            way.begun = True
        self.machine.read(one, None)
        self.write(one)

    def _save_unasked(self) -> None:
        midway = self.machine.is_midway(EXCLUSIVE, Kind.REENTRANT)
        if midway and self.host.alive():  # the changes of a message belong together
            self._timer = None
            self.save_later()
        else:
            super()._save_unasked()

    async def write_when_whole(self, one: Transaction) -> None:
        """All unsaved changes go along, so a message that is midway decides when."""
        machine, sign = self.machine, Transaction(Kind.ENDLESS)
        while midway := [each for each in machine.unsaved if each.kind is EXCLUSIVE]:
            machine.read(sign, None)
            machine.read(midway[0], None)
            self.save_later()
            self._next_write = self._next_write or Event()
            await self._next_write.wait()
            if not machine.depends(sign):
                return
        self._write_all(one)
