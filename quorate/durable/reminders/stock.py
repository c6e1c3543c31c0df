"""The reminders that the ownerships of one node have in the coordination store.

All are loaded within one budget. If the cluster keeps reminders in its states (`stores/reminder_place.py`), those of sleeping entities
are carried there in the background. An object that runs takes its own along at its next start (`moves.py`).
"""

from asyncio import Lock, Semaphore, gather
from collections.abc import Iterator
from contextlib import suppress
from typing import Protocol

from quorate.core import QuorateError
from quorate.durable.stores.owned import Stores
from quorate.durable.stores.reminder_place import IN_STATES
from quorate.registry.pending import Pending

UNASKED = 12  # ownerships that load concurrently although no message waits for it
READING = 16  # in all
CARRYING = 2
LOOK_S = 5.0  # between two looks for reminders to carry


class Holder(Protocol):
    def load(self) -> Pending[None]: ...

    async def carry(self) -> bool:
        """Returns whether none are left. Raises what `Owned` raises."""
        ...


class ReminderStock:
    """A holder loads its reminders while it has `reading`, and needs `decoding` too for the part that computes."""

    def __init__(self, stores: Stores) -> None:
        self.stores = stores
        self.reading = Semaphore(READING)
        self.decoding = Lock()
        self._unloaded: dict[Holder, None] = {}
        self._loaders = 0
        self._to_carry: dict[Holder, None] = {}
        self._looks = False

    def belong_in_states(self) -> bool:
        """Whether the nodes of all releases expect the reminders of a `Durable` in its state."""
        return self.stores.store.peek(IN_STATES).value is not None

    def load_later(self, holder: Holder) -> None:
        self._unloaded[holder] = None
        if self._loaders < UNASKED:
            self._loaders += 1
            self.stores.task(self._load())

    def carry_later(self, holder: Holder) -> None:
        self._to_carry[holder] = None
        self._look_later()

    def forget(self, holder: Holder) -> None:
        self._unloaded.pop(holder, None)
        self._to_carry.pop(holder, None)

    async def _load(self) -> None:
        while self._unloaded:
            holder = next(iter(self._unloaded))
            del self._unloaded[holder]
            with suppress(QuorateError):  # a message that needs them gets the error
                await holder.load().result()
        self._loaders -= 1

    def _look_later(self) -> None:
        if self._to_carry and not self._looks:
            self._looks = True
            self.stores.clock.call_later(LOOK_S, self._look)

    def _look(self) -> None:
        if self._to_carry and self.belong_in_states():
            self.stores.task(self._carry_all())
        else:
            self._looks = False
            self._look_later()

    async def _carry_all(self) -> None:
        holders = iter(list(self._to_carry))
        await gather(*(self._carry(holders) for _ in range(CARRYING)))
        self._looks = False
        self._look_later()

    async def _carry(self, holders: Iterator[Holder]) -> None:
        for holder in holders:
            with suppress(QuorateError):  # its reminders are delivered from where they are
                if holder in self._to_carry and await holder.carry():
                    self._to_carry.pop(holder, None)
