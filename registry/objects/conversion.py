"""Gives a `Durable` the checkpoint of its time as a `Singleton`, once.

The checkpoint stays in the store, so that the deploy can be rolled back. A mark in the state says that `take_over` has had it.
The mark is saved in the same write as the copy:

    \\0checkpoint    INHERITED or OWN, then the digest of the checkpoint that was taken, if any

A `Durable` may also make checkpoints of its own, and gets those at each start. Releases up to 0.3 stored no mark. So if a state
without a mark has a checkpoint, only the code of its class tells whether that was copied, or is its own.
"""

from collections.abc import Awaitable, Callable
from hashlib import blake2b
from inspect import isfunction, unwrap
from types import CodeType
from typing import Any

from msgpack import ExtType, packb, unpackb

from quorate.core import Code, current_log
from quorate.registry.logs import LOGGER
from quorate.registry.records.singleton_records import CHECKPOINT_BYTES
from quorate.registry.transactions.journal import Journal

from .singleton import Singleton

MARK = b"\0checkpoint"
INHERITED, OWN = b"-", b"+"  # who has written any other checkpoint: a `Singleton`, or the `Durable`
LARGE = (
    b"large"  # in place of a digest. Such a state is only on a disk, and the store has an older checkpoint
)


def makes_checkpoints(kind: type[Singleton[Any]]) -> bool:
    """Whether a class defines `hand_over`, or one of its methods mentions `checkpoint`."""
    members = {name: one for base in reversed(kind.__mro__) for name, one in vars(base).items()}
    methods = [unwrap(one) for name, one in members.items() if isfunction(one) and name != "checkpoint"]
    codes = [method.__code__ for method in methods if isfunction(method)]
    for code in codes:
        codes += [inner for inner in code.co_consts if isinstance(inner, CodeType)]
    return kind._quorate_hands_over or any("checkpoint" in code.co_names for code in codes)


class Conversion:
    """One start of a `Durable` that has a checkpoint. Create it before the state is changed."""

    def __init__(self, server: Singleton[Any], journal: Journal, *, has_own: bool) -> None:
        self._server = server
        self._journal = journal
        self._has_own = has_own
        self._has_run = journal.parts.version() is not None
        self._digest = _digest(server._quorate_host().last_save().data)

    async def take_over(self, checkpoint: object, begin: Callable[[object], Awaitable[None]]) -> None:
        """Call `begin` with the checkpoint, or with None if the state has had it."""
        mark = mark_of(self._journal)
        if mark[1:] == self._digest or mark == INHERITED + LARGE:
            await begin(None)
        elif mark.startswith(OWN) or (not mark and self._has_run and self._has_own):
            await begin(checkpoint)
        elif not mark and self._has_run:
            self._warn(
                "has a stored state, so its old checkpoint counts as copied, and take_over gets None from now on. "
                "The checkpoint stays in the store"
            )
            self._journal.change(MARK, INHERITED + self._digest)
            await begin(None)
        else:
            await self._convert(checkpoint, begin, mark)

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
        else:
            journal.machine.change_with_next(MARK, INHERITED + self._digest)
            self._warn(
                "has not copied its old checkpoint into self.state in take_over. After the first change of self.state, "
                "take_over gets None"
            )

    def _warn(self, text: str) -> None:
        current_log(LOGGER).warning("%s %r %s", type(self._server).__qualname__, self._server.name, text)


def mark_of(journal: Journal) -> bytes:
    """Empty if the state has none."""
    upcoming = journal.machine.first.get(MARK) if journal.parts.has_content() else None
    return upcoming or journal.parts.get(MARK) or b""


async def before_own_checkpoint(journal: Journal, state: object) -> None:
    """Record that the next start has to get this checkpoint, even if it equals the old one. Raises as `StoredState.save` does."""
    mark = mark_of(journal)
    taken = mark[1:]
    if taken and taken == _digest(journal.codec.encode(state, "checkpoint", limited=False)):
        taken = b""
    if mark != OWN + taken:
        await journal.save_apart({MARK: OWN + taken})


def verbatim(data: bytes | None) -> object:
    """A checkpoint without its version. Its types stay encoded, so its bytes do not depend on the present classes."""
    value = None if data is None else unpackb(data, strict_map_key=False)
    if isinstance(value, ExtType) and value.code == Code.MESSAGE:
        name, fields, *_ = unpackb(value.data, strict_map_key=False)
        if name == "quorate.Versioned":
            return fields["state"]
    return value


def _digest(data: bytes | None) -> bytes:
    if data is not None and len(data) > CHECKPOINT_BYTES:
        return LARGE
    return blake2b(packb(verbatim(data)) or b"", digest_size=16).digest()
