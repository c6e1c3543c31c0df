"""The reminders that the coordination store keeps. `delivery.py` delivers them.

They are those of plain singletons and entities, and those that a `Durable` without a model has left, up to release 0.7.0 (`stores/reminder_place.py`).
The owner of a singleton or a partition loads them all. The beginnings and ends of deliveries that wait together share one write.
"""

from asyncio import sleep
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial

from quorate.core import TooLarge, pack, slices
from quorate.durable.stores.owned import Owned
from quorate.durable.transactions.journal import Journal
from quorate.registry.pending import Pending

from .delivery import UNDER_WAY, Deliveries
from .moves import SleepingStates, StateRows, move
from .own_writes import OwnWrites
from .reminder import AT_ONCE, Changed, Following, Reminder
from .stock import ReminderStock

CARRIED = 16  # entities whose reminders are carried together
SHARED = 2 * UNDER_WAY  # beginnings and ends of deliveries in one write, at most


Steps = dict[Reminder, Following | None]  # ends of deliveries, and beginnings (None)


class Reminders(OwnWrites):
    """The reminders of one ownership. Changes count when the store has them.

    `runs(key)` says whether an object runs. It is None if the class has no states to which reminders could be carried.
    """

    def __init__(
        self, owned: Owned, stock: ReminderStock, deliveries: Deliveries, runs: Callable[[bytes], bool] | None
    ) -> None:
        super().__init__(stock.stores.clock, deliveries)
        self.stock = stock
        self._owned = owned
        self._runs = runs if owned.keeps_hints else None
        self._unread = stock.stores.has_reminders(owned.name)  # earlier owners may have left some
        self._loading: Pending[None] | None = None
        self._shared: tuple[Steps, Pending[None]] | None = None  # the write that further steps may join
        self._carried = set[bytes]()  # keys that `carry` is at, until anything else changes their reminders
        if self._unread:
            stock.load_later(self)

    @property
    def is_empty(self) -> bool:
        """Whether the coordination store is known to have none."""
        return not (self._by_key or self._unread)

    def load(self) -> Pending[None]:
        """Begin to deliver the reminders of earlier owners."""
        if self._loading is None:
            self._loading = self._owned.run(self._load)
        return self._loading

    def stop(self) -> None:
        self.deliveries.stop()
        self.stock.forget(self)

    async def set(self, reminder: Reminder, *, starts: bool, timed: bool) -> None:
        self.load()  # the change follows it, and no later `cancel` comes between
        await super().set(reminder, starts=starts, timed=timed)

    def cancel(self, key: bytes, name: str | None) -> Pending[None] | None:
        if self._unread:
            self.load()
        return None if self._loading is None else super().cancel(key, name)

    # From and to the states

    async def gather(self, journal: Journal) -> None:
        """Move the reminders of a starting `Durable` into its state."""
        if await self._stored(journal.key):
            await self._change(journal.key, dict).result()  # after the changes that have begun
            await move(self, StateRows(journal.parts, journal.save_apart), await self._stored(journal.key))

    async def carry(self) -> bool:
        """Move the reminders of sleeping entities into their states. Returns whether none are left."""
        async for keys in slices(list(self._by_key), CARRIED):
            if not (self.stock.belong_in_states() and self._owned.lasts()):
                return False
            self._carried = set(keys)
            few = [own for key in keys if len(own := self._by_key.get(key, {})) <= AT_ONCE]
            await move(
                self, SleepingStates(self._owned, self._sleeps), [one for own in few for one in own.values()]
            )
        return not self._by_key

    def _sleeps(self, one: Reminder) -> bool:
        assert self._runs is not None
        is_current = self._by_key.get(one.key, {}).get(one.name) is one
        return is_current and one.key in self._carried and not self._runs(one.key)

    async def adopt(self, reminders: Sequence[Reminder]) -> Sequence[Reminder]:
        """Store reminders of one object, unless their names are taken."""
        await self.load().result()
        key, now = reminders[0].key, self._clock.wall()
        ended = [self.deliveries.interrupted(one, now) if one.begun else one for one in reminders]
        await self._change(
            key, lambda: {one.name: one for one in ended if one.name not in self._by_key.get(key, ())}
        ).result()
        return reminders

    async def forget(self, reminders: Sequence[Reminder]) -> None:
        async def attempt() -> None:
            await self._owned.save_reminders({pack([one.key, one.name]): None for one in reminders})
            for one in reminders:
                self._put(one.key, one.name, None)

        self._shared = None
        await self._owned.run(attempt).result()

    # For deliveries

    async def begin(self, reminder: Reminder) -> None:
        await self._record(reminder, None)

    async def handled(self, reminder: Reminder, following: Following) -> None:
        await self._record(reminder, following)

    # Internal

    async def _stored(self, key: bytes) -> list[Reminder]:
        if self._unread:
            await self.load().result()
        return list(self._by_key.get(key, {}).values())

    async def _load(self) -> None:
        if not self._unread:
            await self._decode(await self._owned.load_reminders())
            return
        async with self.stock.reading:
            parts = await self._owned.load_reminders()
            async with self.stock.decoding:
                await self._decode(parts)
                await sleep(0)  # or many small ones would share a turn
        self._unread = False

    async def _decode(self, parts: Mapping[bytes, bytes]) -> None:
        ahead, now = None, self._clock.wall()
        async for some in slices(parts.items(), AT_ONCE):
            for part, data in some:
                reminder = Reminder.decode(part, data)
                self._put(reminder.key, reminder.name, reminder)
                ahead = reminder if reminder.is_ahead(now) else ahead
                if reminder.begun:
                    self.cut_off(reminder, partial(self.deliveries.interrupted, reminder))
        if ahead is not None:
            self.deliveries.warn_of_clock(ahead)

    async def _record(self, reminder: Reminder, following: Following | None) -> None:
        """Store a step of a delivery, in a write that has not begun if there is one.

        So it may overtake writes of states. It depends on none, because a method returns when its changes are saved.
        """
        if self._shared is None or len(self._shared[0]) >= SHARED:
            first: Steps = {}
            self._shared = first, self._owned.run(partial(self._store, first))
        steps, write = self._shared
        steps[reminder] = following
        try:
            await write.result()
        except TooLarge:  # it may fit alone
            await self._owned.run(partial(self._store, {reminder: following})).result()

    async def _store(self, steps: Steps) -> None:
        if self._shared is not None and self._shared[0] is steps:
            self._shared = None
        now = self._clock.wall()
        new = {
            one: replace(one, begun=True) if following is None else following(now)
            for one, following in steps.items()
            if self.deliveries.is_current(one)
        }
        if new:
            await self._owned.save_reminders(
                {pack([one.key, one.name]): to.encode(one.name) if to else None for one, to in new.items()}
            )
        for one, later in new.items():
            if steps[one] is None:
                one.begun = True
            else:
                self._put(one.key, one.name, later)

    def _change(self, key: bytes, changes: Callable[[], Changed]) -> Pending[None]:
        loading = self._loading

        async def attempt() -> None:
            if loading is not None:
                await loading.result()  # it has ended, but without the stored ones `changes` would be wrong
            if new := changes():
                parts = {pack([key, name]): one.encode(name) if one else None for name, one in new.items()}
                await self._owned.save_reminders(parts)
            for name, reminder in new.items():
                self._put(key, name, reminder)

        self._shared = None  # later steps must not overtake this change
        self._carried.discard(key)
        return self._owned.run(attempt)

    def _put(self, key: bytes, name: str, reminder: Reminder | None) -> None:
        if not self._by_key and self._runs is not None and self._owned.lasts():
            self.stock.carry_later(self)
        super()._put(key, name, reminder)
