"""How one ownership of a singleton or a partition reads and writes its stored states and its reminders.

Operations run one at a time, in the order of their calls, each in a task that belongs to the node. A write is repeated until it
succeeds or the ownership ends, even if its caller is gone. So while the ownership lasts, a read never meets a write in doubt.

Before its first operation, an owner raises the fence in the store. After that, no late write of an earlier owner takes effect.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from typing import Any, Generic, TypeVar

from quorate.consensus import Get, KeyValue, Put, Store, unchanged
from quorate.core import Clock, Subject, TooLarge, pack, sleep, timeout, unpack
from quorate.registry.errors import ClaimLost, StaleFence, StateUnavailable
from quorate.registry.records.keys import IN_USE, OWNERS, STORED, decode_name
from quorate.registry.records.txn_groups import TxnGroups

from .coordination import CoordinationStates
from .port import Changes, Fence, StateStore

log = logging.getLogger("quorate.registry")

T = TypeVar("T")

ATTEMPT_S = 10.0
LOAD_S = 3.0  # for which a state that cannot be loaded is asked for again, before the start fails
FIRST_DELAY_S, MAX_DELAY_S = 0.1, 2.0
REPORT_S = 10.0  # between two warnings of a node about its state store
FINAL = (ClaimLost, StaleFence, StateUnavailable, TooLarge)  # errors that another attempt would raise again


@dataclass(frozen=True, slots=True)
class Stored:
    """Says that a singleton or partition has stored something. `store` is the name of the state store, once it has used one.

    The record outlives a removed singleton, until its states and reminders are deleted.
    """

    era: int = 0
    store: str = ""

    def encode(self) -> bytes:
        return pack([self.era, self.store])

    @classmethod
    def decode(cls, item: KeyValue | None) -> "Stored":
        return cls() if item is None else cls(*unpack(item.value)[:2])


def reminders_of(name: bytes) -> bytes:
    """The owner under which the coordination store keeps reminders. No encoded name begins like it."""
    return b"r" + name


class Stores:
    """The stores of one node. Reminders are in the coordination store, and so are states if `states` is None."""

    def __init__(
        self,
        store: Store,
        groups: TxnGroups,
        clock: Clock,
        task: Callable[[Coroutine[Any, Any, Any]], "asyncio.Task[Any]"],
        states: StateStore | None,
    ) -> None:
        self.store = store
        self.groups = groups
        self.clock = clock
        self.task = task
        self.reminders = CoordinationStates(store, groups)
        self.states: StateStore = states or self.reminders
        self._report_at = -inf

    def has_reminders(self, name: bytes) -> bool:
        """For a new owner: whether an earlier one may have set any. It would have raised the fence before."""
        return self.reminders.knows(reminders_of(name))

    async def delete(self, name: bytes, stored: Stored, revision: int) -> None:
        """Delete what a removed singleton has stored. All its fences are below `revision`. Raises what the stores raise."""
        if stored.store:
            # The coordination store forgets the era of a deleted owner, so the next one may have a lower era.
            last = await self.states.fence(name) if self.states is self.reminders else None
            await self.states.delete(name, Fence(stored.era if last is None else last.era, revision, 0))
        await self.reminders.delete(reminders_of(name), Fence(0, revision, 0))

    def report(self, name: bytes, error: Exception) -> None:
        if (now := self.clock.monotonic()) >= self._report_at:
            self._report_at = now + REPORT_S
            log.warning(
                "cannot read or write the stored state of %r, and perhaps of others; will retry: %s",
                decode_name(name),
                _text(error),
                extra=Subject(None, decode_name(name)).fields(),
            )


class Pending(Generic[T]):
    """An operation that goes on whether or not anybody awaits its result."""

    __slots__ = ("_task",)

    def __init__(self, task: "asyncio.Task[T | Exception]") -> None:
        self._task = task

    async def result(self) -> T:
        outcome = self._task.result() if self._task.done() else await asyncio.shield(self._task)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome


class Owned:
    """See the module. `fence()` is that of the ownership, and `lasts()` says whether it may still act.

    Results raise `ClaimLost` once it may not; a write may have happened then.
    """

    def __init__(
        self, stores: Stores, name: bytes, fence: Callable[[], int], lasts: Callable[[], bool]
    ) -> None:
        self.name = name
        self.lasts = lasts
        self._stores = stores
        self._ownership = fence
        self._turn = asyncio.Lock()
        self._writes = 0
        self._record = stores.store.peek(STORED + name).value
        self._in_use = stores.store.peek(IN_USE + name).value
        self._has_states = False  # the fence in the state store is raised
        self._error: Exception | None = None  # of the last attempt

    # States

    def load(self, key: bytes) -> Pending[tuple[int, dict[bytes, bytes]]]:
        """Read a state, and the era for its changes. The result also raises `StateUnavailable` and `StaleFence`."""

        return self.run(partial(self._load, key), patience_s=LOAD_S)

    def erase(self, key: bytes) -> Pending[None]:
        """Delete a state."""

        async def attempt() -> None:
            era, parts = await self._load(key)
            await self.save(key, era, dict.fromkeys(parts))

        return self.run(attempt)

    async def _load(self, key: bytes) -> tuple[int, dict[bytes, bytes]]:
        states, seen = self._stores.states, self._stores.store.peek(STORED + self.name).value
        if seen is not None and self._record is not None and seen.mod_revision > self._record.mod_revision:
            self._record, self._has_states = seen, False  # see `Sweeper.accept_state_store`
        while True:
            if not self._has_states:
                await self._claim_states()
            parts = await states.load(self.name, key)
            if parts or await states.fence(self.name) is not None:
                return self._stored().era, parts
            self._has_states = False  # the database was emptied

    async def save(self, key: bytes, era: int, changes: Changes) -> None:
        """Change a state that was loaded. For use inside `run`."""
        if Stored.decode(self._stores.store.peek(STORED + self.name).value).era > era:
            raise StaleFence(
                "a state store was accepted after this state had been loaded, so nothing was stored"
            )
        await self._stores.states.save(self.name, key, self._fence(era), changes)

    async def _claim_states(self) -> None:
        await self._delete_removed()
        states = self._stores.states
        last, stored = await states.fence(self.name), self._stored()
        first = not stored.store
        if not first and (stored.store != states.name or last is None or last.era < stored.era):
            raise StateUnavailable(
                f"its state was kept in {stored.store}, but the state store of this node ({states.name}) does not have it. Give "
                "all nodes the same `states`. If the state was moved or is lost, call singletons.accept_state_store() on this node"
            )
        if first and last is not None:  # it may be that of an earlier cluster
            era = last.era + (last > (last.era, self._ownership(), self._writes))
            if era > stored.era:
                await self._write_record(replace(stored, era=era))  # only the present owner can
        await self.save(b"", self._stored().era, {})
        if first:
            await self._write_record(Stored(self._stored().era, states.name))
        self._has_states = True

    # Reminders

    async def load_reminders(self) -> dict[bytes, bytes]:
        """Read all reminders. For use inside `run`."""
        await self._delete_removed()
        if self._in_use is None:
            await self._write_record(self._stored())
        await self.save_reminders({})
        return await self._stores.reminders.load(reminders_of(self.name), b"")

    async def save_reminders(self, changes: Changes) -> None:
        """Change reminders after they were loaded. For use inside `run`."""
        await self._stores.reminders.save(reminders_of(self.name), b"", self._fence(0), changes)

    # Both

    def run(self, attempt: Callable[[], Awaitable[T]], *, patience_s: float = inf) -> Pending[T]:
        """Await `attempt()` after all earlier operations, and again until it succeeds, for at most `patience_s` seconds."""
        return Pending(self._stores.task(self._run(attempt, self._stores.clock.monotonic() + patience_s)))

    async def _run(self, attempt: Callable[[], Awaitable[T]], until: float) -> T | Exception:
        clock, delay_s = self._stores.clock, FIRST_DELAY_S
        async with self._turn:
            while self.lasts():
                if self._error is not None and clock.monotonic() > until:
                    error, self._error = self._error, None
                    return StateUnavailable(
                        f"cannot load its state from {self._stores.states.name}: {_text(error)}"
                    )
                try:
                    async with timeout(clock, ATTEMPT_S):
                        result = await attempt()
                except FINAL as error:
                    return error
                except Exception as error:  # noqa: BLE001 -- whatever the client of a database raises
                    self._error = error
                    self._stores.report(self.name, error)
                else:
                    self._error = None
                    return result
                await sleep(clock, delay_s)
                delay_s = min(2 * delay_s, MAX_DELAY_S)
        return ClaimLost(decode_name(self.name), self._ownership())

    def _fence(self, era: int) -> Fence:
        self._writes += 1
        return Fence(era, self._ownership(), self._writes)

    def _stored(self) -> Stored:
        return Stored.decode(self._record)

    async def _delete_removed(self) -> None:
        """If an earlier singleton of this name was removed, and what it has stored is still there, delete that."""
        if self._record is not None and self._in_use is None:
            await self._stores.delete(self.name, self._stored(), self._ownership())
            await self._write_record(Stored(self._stored().era))

    async def _write_record(self, stored: Stored) -> None:
        """Raises `ClaimLost`, and `StoreError`."""
        stores, fence = self._stores, self._ownership()
        keys = STORED + self.name, IN_USE + self.name, OWNERS + self.name
        while True:
            revision = 0 if self._record is None else self._record.mod_revision
            result = await stores.groups.txn(
                stores.store.session.id,
                [unchanged(keys[0], revision), unchanged(keys[2], fence)],
                [Put(keys[0], stored.encode()), Put(keys[1], b"")],
                map(Get, keys),
            )
            self._record, self._in_use, *own = result.results
            if result.succeeded:
                return
            if own[0] is None or own[0].mod_revision != fence:
                raise ClaimLost(decode_name(self.name), fence)


def _text(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return f"no reply within {ATTEMPT_S:g} s"
    return f"{type(error).__name__}: {error}"
