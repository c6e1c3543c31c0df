"""The reminders of plain singletons and entities. Each change is a write of its own, and no error of a message undoes it."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping

from quorate.core import Clock
from quorate.registry.pending import Pending

from .delivery import Deliveries, running_reminder
from .reminder import (
    OWED,
    Changed,
    Following,
    Reminder,
    ReminderStatus,
    loses_a_call,
    lost_call_error,
    replacing,
    statuses_of,
)


class OwnWrites(ABC):
    """A `Place`, whose subclass stores the changes. They raise `ClaimLost` and `TooLarge`."""

    __slots__ = ("_by_key", "_clock", "deliveries")

    def __init__(self, clock: Clock, deliveries: Deliveries) -> None:
        self.deliveries = deliveries
        self._clock = clock
        self._by_key: dict[bytes, dict[str, Reminder]] = {}

    async def of(self, key: bytes) -> Mapping[str, Reminder]:
        return {one.name: one for one in await self._stored(key) if one.is_listed}

    async def statuses(self, key: bytes) -> list[ReminderStatus]:
        """All reminders of an entity, also those that were given up."""
        return statuses_of(await self._stored(key))

    async def set(self, reminder: Reminder, *, starts: bool, timed: bool) -> None:
        """See `replacing`. If that `loses_a_call`, this changes nothing, and raises `ValueError`."""
        loses = False

        def changes() -> Changed:
            nonlocal loses
            own = self._by_key.get(reminder.key, {})
            new = replacing(reminder, own.get, self._clock.wall(), starts=starts, timed=timed)
            loses = loses_a_call(reminder, own.get(reminder.name), new)
            return {} if loses else new

        await self._change(reminder.key, changes).result()
        if loses:  # not in `changes`, whose errors would count as those of the store
            raise lost_call_error(reminder)

    def cancel(self, key: bytes, name: str | None) -> Pending[None] | None:
        """Begin to cancel one reminder of an entity, or all (None). May return None if there never were any.

        If a reminder cancels itself by name, its delivery is still owed, because the changes of its method are not saved yet.
        """
        spared = running_reminder()

        def changes() -> Changed:
            own = self._by_key.get(key, {})
            if name is None:
                return dict.fromkeys(own)
            names = [one for one in (name + OWED, name) if one in own]
            if any(own[one] is spared for one in names):
                return {name + OWED: spared, name: None}
            return dict.fromkeys(names)

        return self._change(key, changes)

    # For deliveries

    @abstractmethod
    async def begin(self, reminder: Reminder) -> None: ...

    async def handled(self, reminder: Reminder, following: Following) -> None:
        await self._replace(reminder, following).result()

    def cut_off(self, reminder: Reminder, following: Following) -> None:
        self._replace(reminder, following)

    # For subclasses

    @abstractmethod
    async def _stored(self, key: bytes) -> list[Reminder]: ...

    @abstractmethod
    def _change(self, key: bytes, changes: Callable[[], Changed]) -> Pending[None]:
        """Store and `_put` the result of `changes()`, which is called after all earlier changes were put."""

    def _replace(self, reminder: Reminder, following: Following) -> Pending[None]:
        def changes() -> Changed:
            current = self.deliveries.is_current(reminder)
            return {reminder.name: following(self._clock.wall())} if current else {}

        return self._change(reminder.key, changes)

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
