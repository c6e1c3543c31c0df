"""The reminders that the coordination store keeps: those of classes without a model. `due/delivery.py` delivers them.

The owner of a singleton or a partition loads them when it starts. Each change is a write of its own, but the beginnings and ends of
deliveries that wait for the store together share one.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from inspect import isawaitable
from typing import Any

from quorate.core import Clock, TooLarge, call_method, pack, slices, unpack
from quorate.registry.due.delivery import DELIVERED, UNDER_WAY, Deliveries
from quorate.registry.due.reminder import (
    AT_ONCE,
    OWED,
    Changed,
    Following,
    Reminder,
    ReminderStatus,
    loses_a_call,
    replacing,
    statuses_of,
)
from quorate.registry.states.owned import Owned, Pending

SHARED = 2 * UNDER_WAY  # beginnings and ends of deliveries in one write, at most


Steps = dict[Reminder, Following | None]  # ends of deliveries, and beginnings (None)


def statuses_in(parts: Mapping[bytes, bytes], key: bytes) -> list[ReminderStatus]:
    """The reminders of one entity, from the stored ones of its partition."""
    return statuses_of(Reminder.decode(part, data) for part, data in parts.items() if unpack(part)[0] == key)


class Reminders:
    """The reminders of one ownership, a `Place`. Changes count when the store has them, and raise `ClaimLost` and `TooLarge`."""

    def __init__(self, owned: Owned, clock: Clock, deliveries: Deliveries) -> None:
        self.deliveries = deliveries
        self._owned = owned
        self._clock = clock
        self._by_key: dict[bytes, dict[str, Reminder]] = {}
        self._loading: Pending[None] | None = None
        self._loaded = False
        self._shared: tuple[Steps, Pending[None]] | None = None  # the write that further steps may join

    @property
    def is_empty(self) -> bool:
        """Whether the coordination store is known to have none."""
        return not self._by_key and (self._loading is None or self._loaded)

    def load(self) -> Pending[None]:
        """Begin to deliver the reminders of earlier owners."""
        if self._loading is None:
            self._loading = self._owned.run(self._load)
        return self._loading

    async def of(self, key: bytes) -> Mapping[str, Reminder]:
        if self._loading is not None:
            await self._loading.result()
        own = self._by_key.get(key, {})
        return {name: reminder for name, reminder in own.items() if reminder.is_listed}

    async def statuses(self, key: bytes) -> list[ReminderStatus]:
        """All reminders of an entity, also those that were given up."""
        await self.of(key)
        return statuses_of(self._by_key.get(key, {}).values())

    async def all_of(self, key: bytes) -> list[Reminder]:
        """All reminders of an entity, after the changes that have begun."""
        await self.of(key)
        if key in self._by_key:
            await self._change(key, dict).result()
        return list(self._by_key.get(key, {}).values())

    async def set(self, reminder: Reminder, *, starts: bool, timed: bool) -> bool:
        """See `replacing`. Returns whether that `loses_a_call`."""
        loses = False

        def changes() -> Changed:
            nonlocal loses
            own = self._by_key.get(reminder.key, {})
            new = replacing(reminder, own.get, self._clock.wall(), starts=starts, timed=timed)
            loses = loses_a_call(reminder, own.get(reminder.name), new)
            return new

        await self.load().result()
        await self._change(reminder.key, changes).result()
        return loses

    async def adopt(self, key: bytes, reminders: Sequence[Reminder]) -> None:
        """Store reminders as they are, unless their names are taken."""
        await self.load().result()
        await self._change(
            key, lambda: {one.name: one for one in reminders if one.name not in self._by_key.get(key, ())}
        ).result()

    async def forget(self, key: bytes, reminders: Sequence[Reminder]) -> None:
        """Delete reminders that another place has adopted."""
        async for some in slices(reminders, AT_ONCE):
            deleted: Changed = {one.name: None for one in some}
            await self._change(key, deleted.copy).result()

    def cancel(self, key: bytes, name: str | None) -> Pending[None] | None:
        """Begin to cancel one reminder of an entity, or all (None). Returns None if there never were any.

        If a reminder cancels itself by name, its delivery is still owed, because the changes of its method are not saved yet.
        """
        caller = DELIVERED.get()
        spared = caller if caller is not None and caller.runs else None

        def changes() -> Changed:
            own = self._by_key.get(key, {})
            if name is None:
                return dict.fromkeys(own)
            names = [one for one in (name + OWED, name) if one in own]
            if any(own[one] is spared for one in names):
                return {name + OWED: spared, name: None}
            return dict.fromkeys(names)

        return None if self._loading is None else self._change(key, changes)

    # For deliveries

    async def begin(self, reminder: Reminder) -> None:
        await self._record(reminder, None)

    async def call(self, server: Any, method: str, args: Sequence[object]) -> None:
        if isawaitable(result := call_method(server._quorate_methods[method], server, tuple(args), {})):
            await result

    async def handled(self, reminder: Reminder, following: Following) -> None:
        await self._record(reminder, following)

    def cut_off(self, reminder: Reminder, following: Following) -> None:
        self._change(
            reminder.key,
            lambda: (
                {reminder.name: following(self._clock.wall())} if self.deliveries.is_current(reminder) else {}
            ),
        )

    # Internal

    async def _load(self) -> None:
        ahead, now = None, self._clock.wall()
        async for some in slices((await self._owned.load_reminders()).items(), AT_ONCE):
            for part, data in some:
                reminder = Reminder.decode(part, data)
                self._put(reminder.key, reminder.name, reminder)
                ahead = reminder if reminder.is_ahead(now) else ahead
                if reminder.begun:
                    self.cut_off(reminder, partial(self.deliveries.interrupted, reminder))
        self._loaded = True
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

    def _change(self, key: bytes, changes: Callable[[], Mapping[str, Reminder | None]]) -> Pending[None]:
        """Store `changes()`, which is called after all earlier changes were made."""

        async def attempt() -> None:
            if new := changes():
                parts = {pack([key, name]): one.encode(name) if one else None for name, one in new.items()}
                await self._owned.save_reminders(parts)
            for name, reminder in new.items():
                self._put(key, name, reminder)

        self._shared = None  # later steps must not overtake this change
        return self._owned.run(attempt)

    def _put(self, key: bytes, name: str, reminder: Reminder | None) -> None:
        own = self._by_key.setdefault(key, {})
        earlier = own.pop(name, None)
        if earlier is not None and earlier is not reminder and earlier.name == name:
            self.deliveries.remove(earlier)
        if reminder is not None:
            own[name] = reminder
            if reminder.name != name:  # it is owed now, and already on its way
                reminder.name, reminder.every_s = name, None
            elif reminder is not earlier:
                self.deliveries.add(reminder, self)
        elif not own:
            del self._by_key[key]
