"""Gives a `Durable` the checkpoint of its time as a `Singleton`, once.

The checkpoint stays in the store, so that the deploy can be rolled back. A mark in the state says that `take_over` has had it.
The mark is saved in the same write as the copy:

    \\0checkpoint    INHERITED or OWN, then the digest of the checkpoint that was taken, if any
    \\0uncopied      in place of a mark: the digest of a checkpoint that `take_over` had not copied when the state began.
                    BLANK precedes it if there was nothing to copy. UNKNOWN replaces it if a start has found no way to tell
    \\0copied1       the digest of an own checkpoint with which `take_over` has changed the state, up to release 0.7.0

A *blank* checkpoint has only zeros, empty values and defaults of the model, so its copy may change nothing. It counts as copied
if `take_over` has used `self.state`, and has not kept it in an attribute. If `take_over` has done neither, each start gets it.

A `Durable` may also make checkpoints of its own, and gets those at each start. The mark says so before the first one is stored.
If `take_over` then changes the state, that may be a second copy, a reset or an intended rewind. No value tells which,
so the start is refused unless `own_checkpoints` is True.
With `own_checkpoints = "formerly"`, the last one counts as inherited.

A stored state may have a checkpoint, but no mark. If the cluster already marked each copy when it was made, the checkpoint is the
object's own. If the state began later, that also needs the record `STORED` to be older than the checkpoint. Each `Durable` writes that
record, but so does a `Singleton` with reminders, hence a warning.
An older checkpoint may also have been copied long ago: a state does not record when its parts were written.
The class can say which, by `own_checkpoints` or by defining `hand_over`. Otherwise `take_over` gets it, and must not change the state.
"""

from asyncio import Lock
from collections.abc import Awaitable, Callable, Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from hashlib import blake2b
from numbers import Number
from typing import Any, Literal, cast

from msgpack import ExtType, packb

from quorate.core import Code, current_log
from quorate.core.values.frozendicts import raw
from quorate.core.values.message_types import field_names_of
from quorate.durable.transactions.journal import Journal
from quorate.registry.logs import LOGGER
from quorate.registry.objects.singleton import Singleton
from quorate.registry.objects.versions import unmarked
from quorate.registry.records.singleton_records import CHECKPOINT_BYTES

from .host import DurableHost

MARK, UNCOPIED, COPIED = b"\0checkpoint", b"\0uncopied", b"\0copied1"
INHERITED, OWN = b"-", b"+"  # who has written any other checkpoint: a `Singleton`, or the `Durable`
BLANK, UNKNOWN = b"0", b"?"
LARGE = (
    b"large"  # in place of a digest. Such a state is only on a disk, and the store has an older checkpoint
)
# Short, because callers see only the beginning of a failed start's error.
CURE = "In the class, set own_checkpoints = True if it makes checkpoints, or own_checkpoints = False if it was a Singleton"
OWN_CURE = (
    'Set own_checkpoints = True if that is meant for each start, or "formerly" if the class makes none now'
)


class Conversion:
    """One start of a `Durable` that has a checkpoint. Create it before the state is changed."""

    def __init__(
        self, server: Singleton[Any], journal: Journal, *, has_own: bool | Literal["formerly"] | None
    ) -> None:
        self._server = server
        self._journal = journal
        self._has_stopped = has_own == "formerly"  # to make checkpoints
        self._has_own = False if self._has_stopped else has_own
        self._has_run = journal.parts.version() is not None
        self._digest = _digest(server._quorate_runtime.host().last_save().data)
        self._attributes = dict(vars(server))
        self._is_blank = False
        self._uses_state = False
        self._had_content = journal.parts.has_content()

    def state_used(self) -> None:
        """The object has read or assigned `self.state`."""
        self._uses_state = True

    async def take_over(self, checkpoint: object, begin: Callable[[object], Awaitable[None]]) -> None:
        """Call `begin` with the checkpoint, or with None if the state has had it."""
        mark, server = mark_of(self._journal), cast(Any, self._server)
        if not mark.startswith(OWN) and not self._journal.parts.has_content():
            # Decided now, because `take_over` may take values out of the checkpoint.
            self._is_blank = _is_blank(unmarked(checkpoint), list(_pieces(server.state)))
        self._uses_state = False
        if mark[1:] == self._digest or mark == INHERITED + LARGE:
            await begin(None)
        elif mark.startswith(INHERITED) or not (mark or self._has_run):
            await self._convert(checkpoint, begin, mark)
        elif self._has_own:
            await begin(checkpoint)
        elif self._has_stopped and not (self._had_content or self._journal.parts.get(COPIED)):
            await self._convert(checkpoint, begin, b"")
        elif (mark and not self._has_stopped) or (self._has_own is None and self._is_own()):
            await self._pass_own(checkpoint, begin)
        elif self._has_own is None:
            await self._pass_in_doubt(checkpoint, begin)
        else:
            self._count_as_copied()
            await begin(None)

    def _is_own(self) -> bool:
        """Whether a checkpoint without a mark counts as the object's own."""
        host, uncopied = (
            cast("DurableHost", self._server._quorate_runtime.host()),
            self._journal.parts.get(UNCOPIED),
        )
        if uncopied not in (None, self._digest):
            return uncopied == BLANK + self._digest
        if not host.has_checkpoint_since_marks():
            return False
        if uncopied is None and self._had_content:
            return True
        if self._is_blank or not host.had_states_before_checkpoint():
            return False
        self._journal.host.warn(
            f"takes its old checkpoint for its own, and gets it at each start. {CURE} [notice]", loss=True
        )
        return True

    def _count_as_copied(self) -> None:
        if self._journal.parts.get(COPIED) != self._digest:
            self._warn(
                "has a stored state, so its old checkpoint counts as copied, and take_over gets None from now on. "
                "The checkpoint stays in the store"
            )
        self._journal.change(MARK, INHERITED + self._digest)
        self._journal.change(COPIED, None)

    async def _pass_own(self, checkpoint: object, begin: Callable[[object], Awaitable[None]]) -> None:
        """Raises `RuntimeError` before anything is saved that may overwrite later changes."""
        with self._unchanged(f"take_over has changed self.state, perhaps back to its checkpoint. {OWN_CURE}"):
            await begin(checkpoint)

    @contextmanager
    def _unchanged(self, refusal: str) -> Generator[None, None, None]:
        """Raise `RuntimeError` if the block changes the user's parts without a new checkpoint: before each commit, and at its end."""
        journal, one = self._journal, self._journal.current()
        assert one is not None
        since = journal.savepoint(one)

        def check_changes(*_: object) -> None:
            work = journal.machine.work_of(one)
            before = since.before if work is since.work else work.before
            changed = any(part[0] and journal.parts.get(part) != data for part, data in before.items())
            if changed and self._server._quorate_runtime.checkpoint_at is None:
                raise RuntimeError(refusal)

        one.before_write = check_changes
        try:
            try:
                yield
            finally:  # `Exit` commits too
                journal.collect(one)
                check_changes()
        finally:
            one.before_write = None
            journal.machine.release(since)

    async def _pass_in_doubt(self, checkpoint: object, begin: Callable[[object], Awaitable[None]]) -> None:
        """Raises `RuntimeError` before anything is saved that may be a second copy."""
        journal, server = self._journal, self._server
        if type(server).take_over is Singleton.take_over:
            self._keep_doubt()
            return
        if journal.parts.get(UNCOPIED) == self._digest:
            raise RuntimeError(f"self.state may or may not contain the old checkpoint. {CURE}")
        with self._unchanged(f"take_over may have copied its checkpoint twice, and is undone. {CURE}"):
            await begin(checkpoint)
        if server._quorate_runtime.checkpoint_at is not None:
            return
        if self._has_nothing_to_copy(checkpoint):
            self._mark_blank()
        else:
            self._keep_doubt()
            journal.host.warn(
                f"has got a checkpoint in take_over that self.state may already contain. {CURE} [notice]",
                loss=True,
            )

    def _keep_doubt(self) -> None:
        """A move may make the checkpoint look newer."""
        if self._journal.parts.get(UNCOPIED) is None:
            self._journal.change(UNCOPIED, UNKNOWN)

    async def _convert(
        self, checkpoint: object, begin: Callable[[object], Awaitable[None]], mark: bytes
    ) -> None:
        journal = self._journal
        if mark[1:]:
            self._warn(
                "has run as a Singleton again, which did not see self.state. Its new checkpoint goes to take_over. "
                "Set Node(version=...), so that a rolling deploy moves nothing back to old nodes"
            )
        journal.change(MARK, mark or INHERITED)  # `take_over` may save a part of the copy, and then fail
        await begin(checkpoint)
        if mark_of(journal).startswith(OWN) or type(self._server).take_over is Singleton.take_over:
            return
        if (one := journal.writer()) is not None:
            journal.collect(one)
        if journal.parts.has_content():
            journal.change(MARK, INHERITED + self._digest)
        elif self._has_own:  # it stays in memory
            journal.change(MARK, None)
        elif self._has_nothing_to_copy(checkpoint):
            self._mark_blank()
        elif self._has_own is None:
            journal.change(MARK, None)
            journal.machine.change_with_next(UNCOPIED, self._digest)
            journal.host.warn(
                f"has not copied its old checkpoint into self.state in take_over. If self.state changes and no new checkpoint "
                f"follows, its next start may be refused, or get it again. {CURE} [notice]"
            )
        else:
            journal.machine.change_with_next(MARK, INHERITED + self._digest)
            self._warn(
                "has not copied its old checkpoint into self.state in take_over. After the first change of self.state, "
                "take_over gets None"
            )

    def _has_nothing_to_copy(self, checkpoint: object) -> bool:
        """Whether it is blank, and `take_over` has neither changed the state nor kept a piece of it in an attribute."""
        if not self._is_blank or self._journal.parts.has_content():
            return False
        own = {name: value for name, value in vars(self._server).items() if not name.startswith("_quorate")}
        assigned = [value for name, value in own.items() if value is not self._attributes.get(name)]
        filled = [value for value in own.values() if isinstance(value, (dict, list, set)) and value]
        return not any(_is_among(piece, assigned + filled) for piece in _pieces(unmarked(checkpoint)))

    def _mark_blank(self) -> None:
        if self._has_own is None and not self._uses_state:
            self._journal.change(MARK, None)
            self._journal.machine.change_with_next(UNCOPIED, BLANK + self._digest)
            return
        self._journal.machine.change_with_next(MARK, INHERITED + self._digest)
        if self._has_own is None:
            self._journal.host.warn(
                "has an old checkpoint with only empty or default values, which counts as copied. After the first change of "
                "self.state, take_over gets None. If the class makes checkpoints itself, set own_checkpoints = True [notice]"
            )

    def _warn(self, text: str) -> None:
        current_log(LOGGER).warning("%s %r %s", type(self._server).__qualname__, self._server.name, text)


def _is_blank(value: Any, defaults: list[object]) -> bool:
    if members := _members(value):
        return all(_is_blank(member, defaults) for member in members)
    is_plain = isinstance(value, (Number, Mapping, Sequence, set, frozenset))
    return value is None or (is_plain and not value) or _is_among(value, defaults)


def _members(value: object) -> list[object]:
    """The values of a dict, a tuple or a class with fields."""
    if isinstance(value, (dict, tuple)):
        return list(value.values() if isinstance(value, dict) else value)
    return [getattr(value, name, None) for name in field_names_of(type(value)) or ()]


def _pieces(value: object) -> Iterator[object]:
    """A value, and its members at any depth, except None."""
    if value is not None:
        yield value
    for member in _members(value):
        yield from _pieces(member)


def _is_among(value: object, others: list[object]) -> bool:
    """False is not 0 here, and an array equals nothing."""
    alike = (other for other in others if isinstance(other, bool) == isinstance(value, bool))
    return any((other == value) is True for other in alike)


def mark_of(journal: Journal) -> bytes:
    """Empty if the state has none."""
    upcoming = journal.machine.first.get(MARK) if journal.parts.has_content() else None
    return upcoming or journal.parts.get(MARK) or b""


def own_mark(journal: Journal, state: object) -> bytes:
    """The mark by which the next start gets this checkpoint, even if it equals the old one."""
    taken = mark_of(journal)[1:]
    if taken and taken == _digest(journal.codec.encode(state, "checkpoint", limited=False)):
        taken = b""
    return OWN + taken


async def save_mark(journal: Journal, mark: bytes) -> None:
    """An empty mark deletes it. Raises as `Journal.written` does."""
    if mark != mark_of(journal) or journal.parts.get(COPIED):
        await journal.save_apart({MARK: mark or None, UNCOPIED: None, COPIED: None})


async def make_checkpoint(
    journal: Journal, order: Lock, state: object, store: Callable[[object], Awaitable[None]]
) -> None:
    """Call `store` for a checkpoint of the `Durable` itself, when its mark is durable."""
    if journal.machine.failure is not None:  # in `terminate` after a crash, when no mark can be saved
        mark = mark_of(journal)
        if not mark[1:] or mark == own_mark(journal, state):
            await store(state)
            return
    must_mark = not mark_of(journal).startswith(OWN) or journal.parts.get(COPIED)
    if order.locked() or must_mark:  # the program may change it during the wait
        failed = "cannot be stored, so nothing was stored"
        data = journal.codec.encode(state, "checkpoint", limited=False, stored=True, failed=failed)
        state = journal.codec.decode(data, limited=False)
    async with order:
        if state is not None:
            await save_mark(journal, own_mark(journal, state))
        await store(state)
        if state is None and mark_of(journal) == OWN:
            await save_mark(journal, b"")


def verbatim(data: bytes | None) -> object:
    """A checkpoint without its version. Its types stay encoded, so its bytes do not depend on the present classes."""
    value = None if data is None else raw(data)
    if isinstance(value, ExtType) and value.code == Code.MESSAGE:
        name, fields, *_ = raw(value.data)
        if name == "quorate.Versioned":
            return fields["state"]
    return value


def _digest(data: bytes | None) -> bytes:
    if data is not None and len(data) > CHECKPOINT_BYTES:
        return LARGE
    return blake2b(packb(verbatim(data)) or b"", digest_size=16).digest()
