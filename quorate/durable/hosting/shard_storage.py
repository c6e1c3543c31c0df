"""What one ownership of a shard has stored: its way to the state store, its reminders, and the times at which it wakes its objects."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import datetime
from functools import partial
from math import inf
from typing import Any, Protocol, cast

from quorate.consensus import Op
from quorate.core import QuorateError, Request
from quorate.durable.objects import plain_calls
from quorate.durable.objects.asked_reminders import checked_reminder
from quorate.durable.objects.kept_replies import DAY_S, expire_stored
from quorate.durable.outbox.post import Post
from quorate.durable.outbox.rows import after_deletion
from quorate.durable.outbox.stored import confirms, report_removal
from quorate.durable.reminders.delivery import Deliveries, Due
from quorate.durable.reminders.reminder import Reminder
from quorate.durable.reminders.shared_reminders import Reminders
from quorate.durable.reminders.stock import ReminderStock
from quorate.durable.reminders.waker import Wake, Waker
from quorate.durable.stores.hints import EXPIRING
from quorate.durable.stores.owned import Owned, Stores
from quorate.durable.stores.records import Stored
from quorate.registry.objects.runtime import AskedReminder, Runtime
from quorate.registry.records.keys import STORED
from quorate.registry.routing.messages import WAKE
from quorate.registry.singletons.shards.activation import Activation
from quorate.registry.singletons.shards.lease import GuardedRecord
from quorate.registry.singletons.shards.lifecycle import Stage
from quorate.registry.singletons.shards.shard import Shard
from quorate.registry.timetable import Timetable
lazy from quorate.durable.entities.imports import carry_out

from .activation import StoredActivation
from .sleepers import Sleepers


class SharedParts(Protocol):
    """What the shards of a node share."""

    stores: Stores
    post: Post
    reminders: ReminderStock
    wakes: Timetable[Wake]


class OwnedStorage:
    """The `ShardStorage`. Each part is made at its first use, because a node may have tens of thousands of shards."""

    __slots__ = (
        "_node",
        "_owned",
        "_reminders",
        "_shard",
        "_site",
        "_sleepers",
        "_waker",
        "post",
        "was_durable",
    )

    def __init__(self, shard: Shard, node: SharedParts) -> None:
        self._shard, self._site, self._node = shard, shard.site, node
        self.post = node.post
        self._owned: Owned | None = None
        self._reminders: Reminders | None = None
        self._waker: Waker | None = None
        self._sleepers: Sleepers | None = None
        self.was_durable = not shard.description.durable and bool(self._record().store)

    def open(self) -> None:
        if self._node.stores.has_reminders(self._shard.lease.name):
            self.reminders()
        if not self._shard.policy.alone:
            self.read_hints()

    def activation(self, key: bytes, fence: int, record: GuardedRecord) -> Activation:
        if self._shard.description.durable or self.was_durable:
            return StoredActivation(self._shard, key, fence, record, self)
        return Activation(self._shard, key, fence, record)

    def gone(self, key: bytes) -> None:
        if self._waker is not None:
            self._waker.gone(key)

    def stop(self) -> None:
        for part in self._reminders, self._waker:
            if part is not None:
                part.stop()
        if self._sleepers is not None:
            self._sleepers.close()
        self._owned = self._reminders = self._waker = None  # they refer to this object

    def idle_s(self) -> float:
        if self._owned is not None and not self._owned.at_rest:
            return 0.0
        if self._reminders is not None and not self._reminders.is_empty:
            return 0.0
        if self._waker is None:
            return 0.0 if self._node.stores.has_hints(self._shard.lease.name) else inf
        if not self._waker.is_settled:
            return 0.0
        hint = self._waker.next_hint()
        return inf if hint is None else hint.left_s(self._site.clock.wall())

    @property
    def sleepers(self) -> Sleepers:
        if self._sleepers is None:
            self._sleepers = Sleepers(self._site.clock, self.post, self._site.stops)
        return self._sleepers

    # The states

    def _record(self) -> Stored:
        return Stored.decode(self._site.store.peek(STORED + self._shard.lease.name).value)

    def may_have_states(self) -> bool:
        """Whether the class is `Durable`, or was."""
        stored = self._record()
        return (
            self._shard.description.durable or stored.store == self._node.stores.homes.of(stored).states.name
        )

    def owned(self) -> Owned:
        """The way to the state store."""
        if self._owned is None:
            shard, lease = self._shard, self._shard.lease
            self._owned = Owned(
                self._node.stores, lease, lambda: not shard.over and bool(lease.valid()), self._watcher
            )
        return self._owned

    def last_marks(self) -> Sequence[Op]:
        return () if self._owned is None else self._owned.last_mark()

    async def parts(self, key: bytes) -> dict[bytes, bytes]:
        return (await self.owned().load(key).result())[1] if self.may_have_states() else {}

    async def has(self, key: bytes) -> bool:
        if self._node.stores.has_reminders(self._shard.lease.name) and await self.reminders().statuses(key):
            return True
        return bool(await self.parts(key))

    async def confirms(self, key: bytes, args: Sequence[Any]) -> bool:
        return await confirms(await self.parts(key), *args)

    async def import_state(self, key: bytes, args: tuple[Any, ...], *, runs: bool) -> object:
        return await carry_out(self._shard, self.owned, key, args, runs=runs)

    async def erase(self, key: bytes, kept: dict[bytes, bytes] | None, *, by_deletion: bool) -> bool:
        """Reminders go last: if the node dies in between, one that makes the object retire does so again."""
        found, erased = list[bool](), None
        if self.may_have_states():
            edit = after_deletion if by_deletion else None
            erased = self.owned().erase(key, partial(found.append, True), kept=kept, edit=edit)
        for pending in (erased, self.reminders().cancel(key, None)):
            if pending is not None:
                await pending.result()
        return bool(found)

    async def delete(self, key: bytes) -> bool:
        had_reminders = bool(await self.reminders().of(key))
        return await self.erase(key, None, by_deletion=True) or had_reminders

    async def remove(self, key: bytes) -> None:
        await report_removal(self._site.node, key, await self.parts(key))
        await self.erase(key, {}, by_deletion=False)

    # What is due

    def is_due(self, key: bytes) -> bool:
        """Whether the time of an object's hint has come."""
        return self._waker is not None and self._waker.is_due(key)

    def read_hints(self) -> None:
        """The state store may have hints that this owner does not know."""
        if not self._shard.over and self._node.stores.has_hints(self._shard.lease.name):
            self._watcher().open()

    def _watcher(self) -> Waker:
        if self._waker is None:
            self._waker = Waker(
                self.owned(), self._node.stores, self._node.wakes, self._shard.active.__contains__, self._wake
            )
            if self._shard.over:  # a write has ended after the shard
                self._waker.stop()
        return self._waker

    def _wake(self, wake: Wake) -> None:
        if wake.in_vain:
            text = "the state of %s has unsent messages, which wait until the class is a Durable again"
            self._site.report(text, wake.key or self._shard.lease.name, self._shard.lease.fence)
        elif wake.key.startswith(EXPIRING):
            self._site.task(self._expire_replies(wake))
        elif not self._shard.over:
            self._shard.deliver(wake.key, Request(WAKE, (), {}, wake))

    async def _expire_replies(self, wake: Wake) -> None:
        """This is no message, so it neither starts the object nor keeps it running. It is repeated while the hint stays."""
        one = self._shard.active.get(key := wake.key.removeprefix(EXPIRING))
        with suppress(QuorateError, RuntimeError):  # the object or `Owned` reports why it cannot save
            is_open = self._shard.is_open and self._shard.lease.valid() is True
            if is_open and (one is None or not self._shard.description.durable):
                writes = partial(
                    expire_stored, self._site.clock.wall(), getattr(self._shard.kind, "once_for_s", DAY_S)
                )
                await self.owned().revise(key, writes).result()
            elif is_open and isinstance(one, StoredActivation) and one.durable and one.stage is Stage.RUNNING:
                await one.durable.expire_replies()
        wake.waker.again(wake, wake.next_delay_s())

    def owed_reminders(self) -> list[Reminder]:
        return [] if self._reminders is None else self._reminders.deliveries.owed()

    def reminders(self) -> Reminders:
        """Those of earlier owners are delivered from the first call on."""
        if self._reminders is None:
            site, runs = (
                self._site,
                self._shard.active.__contains__ if self._shard.description.durable else None,
            )
            name, kind = self._shard.lease.name, self._shard.kind.__qualname__
            deliveries = Deliveries(
                name, kind, site.clock, site.due, self._remind, self._shard.log, self._moves, site.failures
            )
            self._reminders = Reminders(self.owned(), self._node.reminders, deliveries, runs)
        return self._reminders

    def _remind(self, due: Due) -> None:
        if not self._shard.over:
            self._shard.deliver(due.reminder.key, due.request(self._shard.kind))

    def _moves(self) -> bool:
        return not (self._shard.is_open or self._shard.over) and bool(self._shard.lease.valid())

    # For objects that are no `Durable` (`PlainServices`)

    async def set_reminder(self, runtime: Runtime, asked: AskedReminder) -> None:
        reminder = checked_reminder(runtime.server, asked)
        await self.reminders().set(reminder, starts=runtime.is_starting(), timed=asked.is_timed)

    async def cancel_reminder(self, key: bytes, name: str) -> None:
        if (cancelled := self.reminders().cancel(key, name)) is not None:
            await cancelled.result()

    async def list_reminders(self, key: bytes) -> dict[str, datetime]:
        return {name: reminder.at for name, reminder in (await self.reminders().of(key)).items()}

    async def deliver(
        self, server: Any, method: Callable[..., Any], fields: Sequence[Any], failures: int
    ) -> Any:
        return await plain_calls.deliver(self.post, server, method, fields, failures)

    async def remind(self, server: Any, due: Due) -> None:
        await plain_calls.remind(server, due)


def storage_of(shard: Shard) -> OwnedStorage:
    """`Shard.storage`, with all that it offers on this floor."""
    return cast("OwnedStorage", shard.storage())


def stored_by(shard: Shard) -> OwnedStorage | None:
    """Likewise for `Shard.stored`."""
    return cast("OwnedStorage | None", shard.stored())
