"""Entities: a key runs from its first message until it is idle. The shards of a class on a node share its `running_limit` equally.

A deletion is a message. An entity that runs handles it by retiring. For any other, the shard carries it out without starting the entity,
and later messages wait meanwhile. They also wait while the shard looks an entity up, for a call that must not create it.
The shard also answers a receiver's `CONFIRM` without a start, and imports a state.

A shard in which nothing has run for a while reports that, so that its owner can release it.
"""

from collections.abc import Iterator
from functools import partial
from itertools import islice
from math import inf

from quorate.core import CalleeExited, EncodeError, NotCallable, QuorateError, Timer, TooLarge, sleep
from quorate.core.goals import reachable
from quorate.core.processes.refusals import NO_ENTITY
from quorate.core.scheduling.pause import Pause
from quorate.registry.errors import ClaimLost, DoesNotStart
from quorate.registry.logs import failure_text
from quorate.registry.records.keys import PARTITIONS, partition_named
from quorate.registry.routing.messages import DELETE, IMPORT, RECONCILE
from quorate.registry.routing.outbox_calls import CONFIRM

from .activation import Activation, Handed
from .by_key import StatesByKey
from .fences import Fences
from .lease import RETRY_S
from .lifecycle import DELETED, Event, Stage
from .message import Message
from .shard import SAVED, Keys, Shard
from .storage import Sleepers

LOOK_S = 10.0  # after its idle time, within which an entity is stopped
LEAST_LOOK_S = 0.1
REST_S = 10.0  # without an entity, before a partition is released; or `idle_after_s`, if that is shorter
MOVED_REST_S = 300.0  # the same, after a move
LEAST_REST_S = 1.0  # since its last message, also in a drain: a partition in use moves faster than it starts
STOPPED_AT_ONCE = 50
STOPPED_FOR_ONE = 2  # that starts beyond the limit: more than one, because some may be busy


class OnDemand(Keys):
    def __init__(self, shard: Shard) -> None:
        super().__init__(shard)
        self._now = shard.site.now
        self._fences = Fences(shard.lease, shard.settle_all)
        self._used: dict[bytes, float] = {}  # when each got its last message; the latest is at the end
        self._timer: Timer | None = None
        self._rest: Timer | None = None
        self._needed_at = self._now()  # the last message to a key that does not run now
        self._deleting: set[bytes] = set()  # or importing
        self._looking_up: set[bytes] = set()
        self._found: set[bytes] = set()  # that exist, until their next start or deletion
        self._sleepers: Sleepers | None = None  # from the first idle stop of a `Durable`
        shard.site.partitions[shard.kind] += 1

    def close(self) -> None:
        self.shard.site.partitions[self.shard.kind] -= 1
        for timer in (self._timer, self._rest):
            if timer is not None:
                timer.cancel()

    def opened(self) -> None:
        """The messages for which it has started may be slow. After a move, it waits as long as its entities would have run.

        Otherwise it would be released before their next calls, which would then undo the move.
        """
        own = self.shard.site.directory.owners.get(self.shard.lease.name)
        has_moved = own is not None and own.after
        idle_s = self.shard.kind.idle_after_s or MOVED_REST_S
        self._report_later(max(REST_S, min(idle_s, MOVED_REST_S)) if has_moved else REST_S)

    def called(self, key: bytes, running: Activation | None) -> Activation | None:
        if running is None:
            return self._start(key) if key not in self.shard.waiting and self.shard.may_start(key) else None
        del self._used[key]
        self._used[key] = self._now()
        return running

    def settle(self, key: bytes) -> None:
        """A reminder or a parked state must not start an entity that has retired since."""
        if key in self._looking_up:
            return
        first = next(self._waiting(key), None)
        if first is not None:
            self._needed_at = self._now()
        if first is None:
            self.shard.refuse(key, lambda: DoesNotStart("it has retired"), lambda _: True)
        elif self._sleepers and self._sleepers.defers(first):
            self.shard.take(key, lambda message: message is first)
            self.settle(key)
        elif not first.origin.creates and key not in self._found:
            if key not in self._deleting:
                self._looking_up.add(key)
                self.shard.site.task(self._look_up(first))
        elif first.request.method == IMPORT:
            if key not in self._deleting:
                self._deleting.add(key)
                self.shard.take(key, lambda message: message is first)
                self.shard.site.task(self._import(first))
        elif first.request.method != DELETE:
            self._start(key)
        elif fence := self._fence_for(key):
            self._deleting.add(key)
            self.shard.take(key, lambda message: message is first)
            self.shard.site.task(self._delete(first, fence))

    def _waiting(self, key: bytes) -> Iterator[Message]:
        return (one for one in self.shard.waiting.get(key, ()) if getattr(one.caller, "current", True))

    async def _look_up(self, message: Message) -> None:
        """Answer a `CONFIRM`, or refuse a message unless its entity exists. It waits meanwhile, so it goes along if the shard moves."""
        shard, key = self.shard, message.key
        refusal: Exception | None = None
        confirmed: bool | None = None
        try:
            if message.request.method == CONFIRM:
                confirmed = await shard.storage().confirms(key, message.request.args)
            elif not await self._exists(key):
                refusal = NotCallable(NO_ENTITY, reason="no entity")
            await shard.lease.decided()  # the answer is right only if there was no other owner
        except QuorateError as error:
            text = f"{shard.describe(key)} does not start on {shard.site.node.name}: {failure_text(error)}"
            refusal = DoesNotStart(f"{text}; the call was not handled")
        finally:
            self._looking_up.remove(key)
        if shard.over or not shard.lease.valid():
            return
        if refusal is not None:
            shard.refuse(key, lambda: refusal, lambda one: one is message)
        elif confirmed is not None:
            if shard.take(key, lambda one: one is message):
                message.reply(confirmed)
                shard.answered(message)
        elif message in shard.waiting.get(key, ()):
            self._found.add(key)
        shard.settle(key)
        shard.steer()

    async def _exists(self, key: bytes) -> bool:
        """Whether an entity that does not run has a state of any sort, or a reminder."""
        shard, states = self.shard, self.shard.states
        assert isinstance(states, StatesByKey)
        if states.has(key) or any(one.request.method == RECONCILE for one in self._waiting(key)):
            return True
        return (storage := shard.stored()) is not None and await storage.has(key)

    def is_busy(self) -> bool:
        return bool(self._deleting)

    def _fence_for(self, key: bytes) -> int:
        """The fence for a start or a deletion. 0: the key is settled again later."""
        if fence := 0 if key in self._deleting else self._fences.take(key):
            self._found.discard(key)
        return fence

    def _start(self, key: bytes) -> Activation | None:
        shard, kind = self.shard, self.shard.kind
        if not (fence := self._fence_for(key)):
            return None
        if kind.idle_after_s is not None:
            if len(self._used) * shard.site.partitions[kind] >= kind.running_limit:
                self._stop_if_idle(list(islice(self._used, STOPPED_FOR_ONE)))
            if self._timer is None:
                self._look_later(kind.idle_after_s)
        self._used[key] = self._now()
        if self._sleepers is not None:
            self._sleepers.starts(key)
        return shard.activate(key, fence)[0]

    def began(self, activation: Activation) -> None:
        self.shard.started_well(activation.key)
        if self._sleepers is not None:
            self._sleepers.began(activation.key)

    def gone(self, activation: Activation) -> None:
        """Messages that wait start it again, unless they would always find it exiting. A deletion or an import may cure that."""
        shard, key, error = self.shard, activation.key, activation.error
        self._needed_at = max(self._needed_at, self._used.pop(key))
        if not self._used:
            self._report_later(self._usual_rest_s())
        self._fences.stopped(key, activation.fence, tidy=shard.is_open)
        if activation.stage is Stage.FAILED and not shard.over and shard.lease.valid():
            reachable("entities: a start has failed")
            shard.start_failed(activation)
            text = f"{activation} does not start on {shard.site.node.name}: {failure_text(error)}"
            deletions = (
                one.number for one in shard.waiting.get(key, ()) if one.request.method in (DELETE, IMPORT)
            )
            until = next(deletions, inf)
            count = shard.refuse(
                key, lambda: DoesNotStart(f"{text}; the call was not handled"), lambda one: one.number < until
            )
            trace = error if isinstance(error, Exception) else None
            activation.log.error("%s; %d messages to it were not handled", text, count, exc_info=trace)
        shard.settle(key)

    async def erase(self, activation: Activation) -> None:
        states = self.shard.states
        assert isinstance(states, StatesByKey)
        handled = activation.control and activation.control.cell.last_message()
        await states.delete(activation.key, activation.fence)
        activation.deleted()
        if (storage := self.shard.stored()) is not None:
            by_deletion = getattr(handled, "method", None) == DELETE
            await storage.erase(activation.key, activation.remains(), by_deletion=by_deletion)

    async def _delete(self, message: Message, fence: int) -> None:
        """Delete an entity that does not run. That uses up `fence`, so all earlier runs are deleted, and the next has a higher one."""
        shard, key, states = self.shard, message.key, self.shard.states
        assert isinstance(states, StatesByKey)
        try:
            had_checkpoint = states.has(key)
            if not await shard.lease.persist(partial(states.delete, key, fence)):
                raise ClaimLost(shard.describe(key), fence)
            had_more = (storage := shard.stored()) is not None and await storage.delete(key)
            message.reply(had_checkpoint or had_more)
        except QuorateError as error:
            why = "its node no longer owns its shard" if isinstance(error, ClaimLost) else str(error)
            text = f"{shard.describe(key)} may not have been deleted, or only in part: {why}"
            message.fail(CalleeExited(text, why))
        finally:
            self._deleting.remove(key)
        self._fences.stopped(key, fence, tidy=shard.is_open)
        shard.answered(message)
        shard.settle(key)

    async def _import(self, message: Message) -> None:
        try:
            message.reply(
                await self.shard.storage().import_state(message.key, message.request.args, runs=False)
            )
        except CalleeExited as error:
            message.fail(error)
        finally:
            self._deleting.remove(message.key)
        self.shard.answered(message)
        self.shard.settle(message.key)

    # An idle partition

    def rest_s(self) -> float | None:
        states = self.shard.states
        assert isinstance(states, StatesByKey)
        busy = self._used or self._deleting or self._looking_up or self._sleepers
        if busy or self._now() - self._needed_at < LEAST_REST_S or not states.at_rest():
            return None
        return self._usual_rest_s()

    def _usual_rest_s(self) -> float:
        idle_s = self.shard.kind.idle_after_s
        return REST_S if idle_s is None else max(LEAST_REST_S, min(REST_S, idle_s))

    def _report_later(self, wait_s: float) -> None:
        if self._rest is not None:
            self._rest.cancel()
        self._rest = None if self.shard.over else self.shard.site.clock.call_later(wait_s, self._report)

    def _report(self) -> None:
        self._rest = None
        if not self._used:
            self._report_later(self._usual_rest_s())
            self.shard.report_idle()

    # Idle entities

    def stop_resting(self) -> None:
        self.shard.site.stops.add(self._stop_idle, list(self.shard.active.values()))

    def _look_later(self, wait_s: float) -> None:
        self._timer = self.shard.site.clock.call_later(max(wait_s, LEAST_LOOK_S), self._look)

    def _look(self) -> None:
        idle_s, self._timer = self.shard.kind.idle_after_s, None
        if idle_s is not None and self._used:
            until = self._now() - idle_s
            idle = [key for key, at in islice(self._used.items(), STOPPED_AT_ONCE) if at <= until]
            oldest_s = next(iter(self._used.values())) - until  # until it can be idle
            self._look_later(max(self._period_s(idle_s), oldest_s) if len(idle) < STOPPED_AT_ONCE else 0.0)
            self._stop_if_idle(idle)

    def _period_s(self, idle_s: float) -> float:
        """Each partition has its own, or those that began together would always stop their entities in one wave."""
        return min(LOOK_S, idle_s) * (1 - partition_named(self.shard.lease.name).number / PARTITIONS / 2)

    def _stop_if_idle(self, keys: list[bytes]) -> None:
        """Those that are not at rest are looked at again later."""
        entities = [self.shard.active[key] for key in keys]
        for entity in entities:
            self.called(entity.key, entity)
        self.shard.site.stops.add(self._stop_idle, entities)

    def _stop_idle(self, entity: Activation) -> None:
        if self.shard.is_open and entity.rests and not isinstance(self.shard.lease.valid(), Pause):
            entity.hold()
            self.shard.stop(entity, self._save_idle(entity))

    async def _save_idle(self, entity: Activation) -> None:
        """If the state of an idle entity cannot be saved, its next start finds that state."""
        shard = self.shard
        try:
            handed = await entity.hand_over()
        except CalleeExited:
            raise
        except Exception as error:  # noqa: BLE001 -- whatever the user's class raises
            shard.lost(entity, error)
            return
        entity.step(Event.HANDED)
        try:
            while (why := await self._save(entity, handed)) is not None and self._may_wait(entity):
                await sleep(shard.site.clock, RETRY_S)
                if entity.stage is not Stage.HANDED:  # it was killed, and may have started again
                    return
        except (EncodeError, TooLarge) as error:
            if not shard.states.carry(entity, handed):
                shard.lost(entity, error)
                return
            why = error
        if why is not None and shard.lease.valid():
            reachable("entities: an idle entity stops, although its state is not saved")
            entity.log.warning(
                "%s is idle, and its state stays in memory, because it is not saved: %s", entity, why
            )
        self._let_sleep(entity)

    async def _save(self, entity: Activation, handed: Handed) -> object:
        """Returns why the store has not taken the state, or None."""
        saving = None if entity.stage in DELETED else self.shard.states.put_away(entity, handed)
        return None if saving is None else await saving

    def _may_wait(self, entity: Activation) -> bool:
        """A save is repeated until a next start or a move needs the state."""
        shard = self.shard
        is_needed = (
            entity.key in shard.waiting or any(entity.unbegun()) or not shard.is_open or shard.quiescing
        )
        return bool(shard.lease.valid()) and not is_needed

    def _let_sleep(self, entity: Activation) -> None:
        if self.shard.description.durable and not self.shard.over:
            self._sleepers = self.shard.storage().sleepers
            self._sleepers.stops(entity)
        entity.end(SAVED)
