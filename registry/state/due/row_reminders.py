"""The reminders of a running `Durable` without a model, as rows of its state.

They have the same rows and hints as those of a class with a model. But the transactions of the object never see these rows, so a
crash can neither undo nor prevent their writes. The part `DUE` is always exact, so no entity is started before its time.
"""

from asyncio import Future, get_running_loop
from collections.abc import Callable

from quorate.core import slices
from quorate.registry.state.stores.hints import Hint
from quorate.registry.state.stores.owned import Pending
from quorate.registry.state.transactions.journal import Journal

from .delivery import Deliveries
from .own_writes import OwnWrites
from .reminder import AT_ONCE, Changed, Following, Reminder
from .rows import TABLE, encode_row, part_of, reminders_in
from .times import Times


class RowReminders(OwnWrites):
    """Memory has a change before the store. If the store refuses it, the object crashes."""

    __slots__ = ("_journal", "_last_write", "_times")

    def __init__(self, journal: Journal, deliveries: Deliveries) -> None:
        super().__init__(journal.clock, deliveries)
        self._journal = journal
        self._times = Times()
        self._last_write: Pending[None] | None = None

    def earliest(self) -> Hint | None:
        return self._times.earliest()

    async def start(self) -> None:
        """Go on with the stored reminders."""
        journal, now, ahead = self._journal, self._clock.wall(), None
        changed: Changed = {}
        async for some in slices(await reminders_in(journal.parts, journal.key), AT_ONCE):
            for stored in some:
                reminder = self.deliveries.interrupted(stored, now) if stored.begun else stored
                ahead = reminder if reminder.is_ahead(now) else ahead
                reminder = reminder.by_clock(now)
                self._put(journal.key, stored.name, reminder)
                if reminder is not stored:
                    changed[stored.name] = reminder
        if ahead is not None:
            self.deliveries.warn_of_clock(ahead)
        journal.set_aside(TABLE)
        async for written in slices(changed.items(), AT_ONCE):  # a store limits the size of a write
            await self._write(dict(written)).result()
        await self._write({}).result()

    def stop(self) -> None:
        for reminder in self._by_key.pop(self._journal.key, {}).values():
            self.deliveries.remove(reminder, stays=True)

    async def begin(self, reminder: Reminder) -> None:
        reminder.begun = True
        await self._write({reminder.name: reminder}).result()

    def cut_off(self, reminder: Reminder, following: Following) -> None:
        """The ownership of a singleton ends with its process. The next start finds the delivery without its end."""
        if self._journal.key or self._journal.host.alive():
            super().cut_off(reminder, following)

    async def _stored(self, key: bytes) -> list[Reminder]:
        found = list(self._by_key.get(key, {}).values())
        await self._write({}).result()
        return found

    def _change(self, key: bytes, changes: Callable[[], Changed]) -> Pending[None]:
        new = changes()
        for name, reminder in new.items():
            self._put(key, name, reminder)
        return self._write(new)

    def _put(self, key: bytes, name: str, reminder: Reminder | None) -> None:
        super()._put(key, name, reminder)
        self._times.follow(name, reminder)

    def _write(self, changed: Changed) -> Pending[None]:
        """Without changes, the result is that of the last write."""
        if changed or self._last_write is None:
            ended: Future[Exception | None] = get_running_loop().create_future()
            rows = {part_of(name): encode_row(name, one) if one else None for name, one in changed.items()}
            hint = self._times.earliest()
            self._journal.save_aside(rows, None if hint is None else hint.encode(), ended.set_result)
            self._last_write = Pending(ended)
        return self._last_write
