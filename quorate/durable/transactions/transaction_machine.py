"""Decides what the transactions of one object write and undo, and when their effects leave. `journal.py` is its shell.

All transactions change the same parts in memory, and each remembers what its parts were. A commit turns those parts into a `Write`.
Writes end in order, and several may be under way. An effect or a reply waits for the last write before it.

Only the transaction that has the *turn* changes the user's state. Others read what is committed.

* No effect leaves before the store has the changes that precede it, and none leaves after an undo.
* A commit has no change of another message.
* After a failed write, nothing more is written, and all later replies fail.
"""

from collections.abc import Callable, Coroutine, Iterator
from contextvars import Context
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any

from quorate.core.goals import reachable
from quorate.durable.stores.hints import EXPIRY
from quorate.durable.stores.losses import NO_PART

from .parts import BOOKKEEPING, FORMER, IMPORTED, LIFE, VERSION, Changes, Parts, table_and_key

LARGE_BYTES, PART_BYTES = 64 * 1024, 64  # of a write that a store might refuse for its size

Effect = Callable[[], object]
Waiter = Callable[[Exception | None], object]  # gets the reason why the store lacks the state, if any


class Kind(Enum):
    EXCLUSIVE = auto()  # a message that is handled in turn, or a block of `quorate.transaction()`
    REENTRANT = auto()  # a `@reentrant` call
    ENDLESS = auto()  # a `@reentrant` stream, or the code outside of messages. No save can wait for its end


class Phase(Enum):
    WAITING = auto()  # for the turn
    OPEN = auto()
    STALLED = auto()  # its `def` method has returned a coroutine, which has not begun, and may never
    OVER = auto()


@dataclass(eq=False, slots=True)
class Work:
    """What a transaction has done since its last commit."""

    before: Changes = field(default_factory=dict)  # what its parts were
    after: Changes = field(default_factory=dict)  # what the same parts are now, whoever has changed them last
    effects: list[Effect] = field(default_factory=list)
    undos: list[Effect] = field(default_factory=list)
    savepoints: tuple["Savepoint", ...] = ()  # of the blocks that are open


@dataclass(eq=False, slots=True, weakref_slot=True)
class Transaction:
    """One message while it is handled. It may commit more than once."""

    kind: Kind
    serves: tuple["Transaction", ...] = ()  # reentrant calls whose work it does
    phase: Phase = Phase.OPEN
    undoable: bool = True  # of an inner block: no task from outside of it has made a change
    edits: int = 0  # since its last commit, other than marks
    before_write: Callable[["Transaction"], object] | None = None  # see `Way.commits_midway`
    returned: bool = False  # its method has ended, and its `Way` records that
    blocks: int = 0  # of `quorate.transaction()` that are open in it
    sealed: bool = False  # its last block has committed, so it may change nothing more
    retires: bool = False  # its commit deletes the object
    failed: bool = False  # it was undone, so its tasks may change nothing any more
    eager: bool = False  # it runs a coroutine without a task
    unbegun: tuple[Coroutine[Any, Any, Any], ...] = ()  # to close if it never goes on after `STALLED`
    task: object = None  # that runs it
    sender: object = None  # the process of that task


@dataclass(eq=False, slots=True)
class Write:
    """Changes for the store. If it stores them, run the `effects`. Then call the `waiters` in any case."""

    changes: Changes
    effects: list[Effect]
    waiters: list[Waiter] = field(default_factory=list)


@dataclass(eq=False, slots=True)
class Effects:
    """A `Waiter` for effects that have no write of their own, so that they follow the replies of earlier messages."""

    effects: list[Effect]

    def __call__(self, failure: Exception | None) -> None:
        for effect in self.effects if failure is None else ():
            Context().run(effect)


@dataclass(eq=False, frozen=True, slots=True)
class Savepoint:
    """How far a `Work` had come. It notes only the parts that change afterwards."""

    work: Work
    before: Changes  # what those parts were
    added: set[bytes]  # those that were not in the work yet
    effects: int = 0
    undos: int = 0
    edits: int = 0
    retires: bool = False


class Life(Enum):
    LIVING = auto()
    RETIRING = auto()
    RETIRED = auto()


class TransactionMachine:
    """The transactions of one start of an object."""

    __slots__ = (
        "_apart",
        "_doubtful",
        "_drops",
        "_retirers",
        "background",
        "failure",
        "first",
        "holder",
        "life",
        "parts",
        "reversible",
        "turns",
        "unsaved",
        "writes",
    )

    def __init__(self, parts: Parts) -> None:
        self.parts = parts
        self.background = Transaction(Kind.ENDLESS)  # has the changes that no message is midway through
        self.turns: tuple[Transaction, ...] = ()  # the first has the turn, and the others wait for it
        self.holder: Transaction | None = None  # that first one
        self.unsaved: dict[Transaction, Work] = {}
        self.writes: tuple[Write, ...] = ()  # under way
        self.failure: Exception | None = None  # why the store will never have what is in memory
        self.life = Life.LIVING
        self.first: dict[bytes, bytes] = {}  # see `change_with_next`
        self._apart: Changes = {}
        self.reversible: Changes | None = None  # any other change deletes the part `FORMER`
        self._retirers: tuple[Transaction, ...] = ()  # they know that their changes are dropped
        self._drops = False  # the retirement drops changes of other code
        self._doubtful: tuple[Effect, ...] = ()  # they leave only if the retirement fails

    # The turn

    def ask_turn(self, one: Transaction) -> None:
        one.phase = Phase.WAITING if self.turns else Phase.OPEN
        self.turns += (one,)
        self.holder = self.turns[0]

    def end(self, one: Transaction) -> Transaction | None:
        """A transaction is over, after its commit or its abort. Returns the one that gets the turn by this."""
        one.phase, one.task, one.unbegun = Phase.OVER, None, ()
        if one in self.turns:
            at = self.turns.index(one)
            self.turns = self.turns[:at] + self.turns[at + 1 :]
            self.holder = self.turns[0] if self.turns else None
            if self.turns and not at:
                self.turns[0].phase = Phase.OPEN
                self._drops |= self.life is not Life.LIVING
                return self.turns[0]
        return None

    def pass_turn(self, one: Transaction, heir: Transaction) -> None:
        """If it has the turn, give that and its work to another transaction."""
        if self.holder is one:
            self.holder, self.turns = heir, (heir, *self.turns[1:])
            if one in self.unsaved:
                self.unsaved[heir] = self.unsaved.pop(one)

    def is_saving(self) -> bool:
        """Whether a write under way has a part of the user."""
        return any(part[0] for write in self.writes for part in write.changes)

    def may_run_ahead(self) -> bool:
        """Whether another message may run before the writes under way have ended. It would fail with them, so none follows a large one."""
        if not self.writes or self.turns or self.failure is not None or self.life is not Life.LIVING:
            return False
        changes = self.writes[-1].changes
        size_bytes = PART_BYTES * len(changes)
        return size_bytes < LARGE_BYTES and (
            size_bytes + sum(map(len, changes)) + sum(map(len, filter(None, changes.values()))) < LARGE_BYTES
        )

    # Changes

    def change(self, one: Transaction, part: bytes, data: bytes | None) -> None:
        if self.life is not Life.LIVING and one not in self._retirers:
            self._drops = True
        before, name = self.parts.set(part, data), table_and_key(part)[0] if 0 in part else part
        for other, theirs in self.unsaved.items():
            if other is not one and part in theirs.before:
                theirs.after[part] = data
        if before != data:
            work = self.unsaved.get(one) or self.unsaved.setdefault(one, Work())
            for savepoint in work.savepoints:
                savepoint.before.setdefault(part, before)
                if part not in work.before:
                    savepoint.added.add(part)
            work.before.setdefault(part, before)
            work.after[part] = data
            if name:
                one.edits += 1

    def change_apart(self, part: bytes, data: bytes | None) -> None:
        """Make a change that belongs to no transaction. It goes with the next write, and no undo takes it back."""
        self.parts.set(part, data)
        self._apart[part] = data
        self.first.pop(part, None)
        for work in self.unsaved.values():
            if part in work.before:
                del work.before[part], work.after[part]
            for savepoint in work.savepoints:
                savepoint.before.pop(part, None)

    def change_with_next(self, part: bytes, data: bytes) -> None:
        """Make a change when a part of the user is next stored, so that a read stores nothing. `VERSION` goes with any part."""
        self.first[part] = data

    def end_way_back(self) -> Changes:
        """Delete what upgrades have replaced. Returns what the caller has to write."""
        self.reversible, gone = None, [FORMER] if self.parts.has_replies() else [FORMER, EXPIRY]
        for part in gone:
            self.change_apart(part, None)
        return {part: self._apart.pop(part) for part in gone}

    def work_of(self, one: Transaction) -> Work:
        return self.unsaved.get(one) or self.unsaved.setdefault(one, Work())

    def uncommitted(self) -> Changes:
        """What the parts were that the open transaction has changed."""
        work = self.unsaved.get(self.turns[0]) if self.turns else None
        return {} if work is None else work.before

    def is_midway(self, *kinds: Kind) -> bool:
        """Whether a transaction of one of these kinds has unsaved work."""
        return any(one.kind in kinds for one in self.unsaved)

    # Commit and undo

    def settle(self, one: Transaction) -> None:
        """Commit without a write: the work is whole, and goes with a later write."""
        one.edits = 0
        if (work := self.unsaved.pop(one, None)) is None:
            return
        self.work_of(self.background).effects += work.effects
        self._apart |= work.after

    def saved_with(self, one: Transaction) -> list[Transaction]:
        """The transactions whose work a commit of this one saves."""
        own = [one] if one in self.unsaved and one is not self.background else []
        return [self.background, *own] if self.background in self.unsaved else own

    def commit(self, saved: list[Transaction]) -> Write:
        """Commit the result of `saved_with`. If the result has no changes, its effects may leave now."""
        changes, self._apart, parts = self._apart, {}, self.parts
        effects: list[Effect] = []
        for each in saved:
            work = self.unsaved.pop(each)
            each.edits = 0
            changes |= work.after
            if self._drops and each not in self._retirers:
                self._doubtful += tuple(work.effects)
            else:
                effects += work.effects
        if self.failure is not None:
            return Write({}, [])
        if changes and self.life is not Life.RETIRED:
            if self.reversible is not None and not all(
                part == NO_PART or part.startswith(BOOKKEEPING) or self.reversible.pop(part, False) == data
                for part, data in changes.items()
            ):
                changes |= self.end_way_back()
            if self.first or not parts.values:
                self._mark(changes)
            write = Write(changes, effects)
            self.writes += (write,)
            return write
        if self.writes and effects:
            self.writes[-1].waiters.append(Effects(effects))
        return Write({}, [] if self.writes else effects)

    def _mark(self, changes: Changes) -> None:
        """Add the marks that wait for a change. A state that was emptied loses its own, so that nothing is left of it."""
        parts, marks = self.parts, Changes()
        for mark in list(self.first):
            if any(part[0] or mark == VERSION for part, data in changes.items() if data is not None):
                marks[mark] = self.first.pop(mark)
        for part, data in marks.items():
            self._set(part, data)
        if not parts.has_content() and not self.unsaved:
            for mark in (LIFE, IMPORTED) if parts.own_tables else ():
                if parts.set(mark, None) is not None:
                    marks[mark] = None
            if len(parts.own_tables) == 1 == len(parts.rows(b"")) and (version := parts.set(VERSION, None)):
                self.first[VERSION], marks[VERSION] = version, None
        changes.update(marks)

    def _set(self, part: bytes, data: bytes | None) -> None:
        self.parts.set(part, data)
        for work in self.unsaved.values():
            if part in work.after:
                work.after[part] = data

    def savepoint(self, one: Transaction) -> Savepoint:
        """Call `release` in any case."""
        work = self.work_of(one)
        savepoint = Savepoint(work, {}, set(), len(work.effects), len(work.undos), one.edits, one.retires)
        work.savepoints += (savepoint,)
        return savepoint

    def release(self, savepoint: Savepoint) -> None:
        """No undo will return to it any more."""
        work = savepoint.work
        work.savepoints = tuple(other for other in work.savepoints if other is not savepoint)

    def undo(self, one: Transaction, since: Savepoint | None = None) -> list[Effect]:
        """Take its work back, to its last commit or to a later savepoint. It stays open. Returns what has to be called."""
        work = self.work_of(one)
        if since is None or since.work is not work:
            since = Savepoint(self.unsaved.pop(one), work.before.copy(), set(work.before))
        for part, data in since.before.items():
            if part in work.before:  # or an inner block has taken it back
                self._set(part, data)
                if part in since.added:
                    del work.before[part], work.after[part]
        undos = work.undos[since.undos :]
        del work.effects[since.effects :], work.undos[since.undos :]
        one.edits, one.retires = since.edits, since.retires
        return undos[::-1]

    def undo_early(self, one: Transaction, count: int) -> Iterator[None]:
        """Take back so many parts in each step. A whole `undo` has to follow."""
        while (work := self.unsaved.get(one)) is not None and len(work.before) > count:
            for _ in range(count):
                part, data = work.before.popitem()
                del work.after[part]
                self._set(part, data)
            yield

    def abandon(self) -> None:
        """Nothing that is unsaved may be saved."""
        if (self.unsaved or self._apart) and self.life is not Life.RETIRED:
            reachable("states: the changes of an aborted message are dropped")
            text = "the state has unsaved changes of a message that was aborted"
            self.failure = self.failure or RuntimeError(text)

    def written(self, error: Exception | None) -> Write:
        """The oldest write has ended. Its waiters get `failure`."""
        write, self.writes = self.writes[0], self.writes[1:]
        self.failure = self.failure or error
        if self.failure is not None:
            write.effects = []
        return write

    # Retirement

    def begin_retirement(self, one: Transaction | None) -> None:
        if self.life is Life.LIVING:
            self.life = Life.RETIRING
        if one is not None:
            self._retirers += (*one.serves, one)
        self._drops |= any(other not in (self.background, *self._retirers) for other in self.unsaved)

    def call_off_retirement(self) -> None:
        if self.life is Life.RETIRING:
            if self._doubtful:
                self.work_of(self.background).effects += self._doubtful
            self.life, self._retirers, self._drops, self._doubtful = Life.LIVING, (), False, ()

    def retired(self) -> None:
        self.life = Life.RETIRED

    def may_lose(self, one: Transaction) -> bool:
        """Whether its reply may depend on changes that a retirement drops."""
        return self._drops and one not in self._retirers
