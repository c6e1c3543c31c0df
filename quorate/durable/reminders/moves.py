"""Moves reminders between the coordination store (`shared_reminders.py`) and the rows of states.

They are stored in the new place before they are deleted in the old one. After a crash in between, both places have them. An object
repeats the move before it handles a message, so none runs twice. If both places have a name, the coordination store wins: its reminder is
the same, or was set later by a release that does not know the other place.
"""

from asyncio import Future, gather, get_running_loop
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import groupby
from typing import NamedTuple, Protocol

from quorate.core import QuorateError, slices
from quorate.durable.stores.hints import DUE
from quorate.durable.stores.owned import Owned, Save
from quorate.durable.stores.port import Changes
from quorate.durable.stores.remains import LEFT, MAIL
from quorate.durable.transactions.parts import Parts
from quorate.registry.pending import Pending

from .reminder import AT_ONCE, Reminder
from .rows import encode_row, part_of, reminders_in


class Source(Protocol):
    async def forget(self, reminders: Sequence[Reminder]) -> None: ...


class Target(Protocol):
    async def adopt(self, reminders: Sequence[Reminder]) -> Sequence[Reminder]:
        """Store them durably. Returns those that their source may forget."""
        ...


async def move(source: Source, target: Target, reminders: Sequence[Reminder]) -> None:
    """Raises what `Owned` raises."""
    async for some in slices(reminders, AT_ONCE):  # a store limits the size of a write
        if adopted := await target.adopt(some):
            await source.forget(adopted)


class StateRows(NamedTuple):
    """The state of an object that delivers no reminders yet. `save` writes changes, and applies them to `parts`."""

    parts: Parts
    save: Callable[[Changes], Awaitable[None]]

    @staticmethod
    async def load(owned: Owned, key: bytes) -> "StateRows":
        """The library's parts of a state that no journal has."""
        (token, stored), parts = await owned.load(key).result(), Parts()
        async for some in slices(stored, AT_ONCE):
            for part in some:
                if part.startswith(b"\0"):
                    parts.set(part, stored[part])

        async def save(changes: Changes) -> None:
            for part, data in changes.items():
                parts.set(part, data)
            ended: Future[Exception | None] = get_running_loop().create_future()
            owned.save(Save(key, token, changes, lambda _, error: ended.set_result(error)))
            await Pending[None](ended).result()

        return StateRows(parts, save)

    async def adopt(self, reminders: Sequence[Reminder]) -> Sequence[Reminder]:
        """The part `DUE` is in the same write, and takes its hint along."""
        rows = {part_of(one.name): encode_row(one.name, one) for one in reminders}
        if hints := [one.hint.encode() for one in reminders if not one.given_up]:
            rows[DUE] = min(self.parts.get(DUE) or hints[0], *hints)
        await self.save(rows)
        return reminders

    async def forget(self, reminders: Sequence[Reminder]) -> None:
        await self.save({part_of(one.name): None for one in reminders})


class SleepingStates(NamedTuple):
    """The states of entities that do not run. A reminder `sleeps` until it changes, or its entity starts."""

    owned: Owned
    sleeps: Callable[[Reminder], bool]

    async def adopt(self, reminders: Sequence[Reminder]) -> Sequence[Reminder]:
        by_key = groupby(filter(self.sleeps, reminders), lambda one: one.key)
        copied = await gather(*(self._copy(key, list(own)) for key, own in by_key))
        return [one for own in copied for one in own if self.sleeps(one)]

    async def _copy(self, key: bytes, own: list[Reminder]) -> Sequence[Reminder]:
        """A start that begins meanwhile reads the state after this write, or else there is none."""
        with suppress(QuorateError):  # `Owned` reports it
            rows = await StateRows.load(self.owned, key)
            if all(map(self.sleeps, own)) and not rows.parts.get(LEFT):
                return await rows.adopt(own)
        return ()


async def empty_former_state(owned: Owned, key: bytes, target: Target) -> None:
    """For a class that is no longer a `Durable`. Unsent messages keep their hint. Raises what `Owned` raises, and `DecodeError`."""
    rows = await StateRows.load(owned, key)
    await move(rows, target, await reminders_in(rows.parts, key))
    if rows.parts.get(DUE) and not rows.parts.rows(MAIL):
        await rows.save({DUE: None})
