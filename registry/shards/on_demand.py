"""Entities: a key runs from its first message until it is idle. The shards of a class on a node share its `running_limit` equally."""

import asyncio
from itertools import islice

from quorate.core import CalleeExited, EncodeError, Timer, TooLarge, safe_repr
from quorate.registry.errors import DoesNotStart

from .activation import Activation, HandOverTooSlow
from .by_key import StatesByKey
from .fences import Fences
from .lifecycle import DELETED, Event, Stage
from .shard import SAVED, Keys, Shard

LOOK_S = 10.0  # between two searches for idle entities, at most
LEAST_LOOK_S = 0.1
STOPPED_AT_ONCE = 50
STOPPED_FOR_ONE = 2  # that starts beyond the limit: more than one, because some may be busy


class OnDemand(Keys):
    def __init__(self, shard: Shard) -> None:
        super().__init__(shard)
        self._now = shard.site.now
        self._fences = Fences(shard.lease, shard.settle_all)
        self._used: dict[bytes, float] = {}  # when each got its last message; the latest is at the end
        self._timer: Timer | None = None
        shard.site.partitions[shard.kind] += 1

    def close(self) -> None:
        self.shard.site.partitions[self.shard.kind] -= 1
        if self._timer is not None:
            self._timer.cancel()

    def called(self, key: bytes, running: Activation | None) -> Activation | None:
        if running is None:
            return self._start(key) if key not in self.shard.waiting and self.shard.may_start(key) else None
        del self._used[key]
        self._used[key] = self._now()
        return running

    def settle(self, key: bytes) -> None:
        """A reminder or a parked state must not start an entity that has retired since."""
        waiting = self.shard.waiting.get(key, ())
        if any(getattr(message.caller, "current", True) for message in waiting):
            self._start(key)
        elif waiting:
            self.shard.refuse(key, lambda: DoesNotStart("it has retired"), lambda _: True)

    def _start(self, key: bytes) -> Activation | None:
        shard, kind = self.shard, self.shard.kind
        if not (fence := self._fences.take(key)):
            return None
        if kind.idle_after_s is not None:
            if len(self._used) * shard.site.partitions[kind] >= kind.running_limit:
                self._stop_if_idle(list(islice(self._used, STOPPED_FOR_ONE)))
            if self._timer is None:
                self._look_later(kind.idle_after_s)
        self._used[key] = self._now()
        return shard.activate(key, fence)[0]

    def gone(self, activation: Activation) -> None:
        """Messages that wait start it again, unless they would always find it exiting."""
        shard, key, error = self.shard, activation.key, activation.error
        del self._used[key]
        self._fences.stopped(key, activation.fence, tidy=shard.is_open)
        if activation.stage is Stage.FAILED and not shard.over and shard.lease.valid():
            text = f"{activation} does not start on {shard.site.node.name}: {safe_repr(error)}"
            count = shard.refuse(
                key, lambda: DoesNotStart(f"{text}; the call was not handled"), lambda _: True
            )
            trace = error if isinstance(error, Exception) else None
            activation.log.error("%s; %d messages to it were not handled", text, count, exc_info=trace)
        shard.settle(key)

    async def erase(self, activation: Activation) -> None:
        """Reminders go last: if the node dies in between, one that makes the entity retire does so again."""
        shard, key, server = self.shard, activation.key, activation.server
        assert isinstance(shard.states, StatesByKey) and server is not None
        await shard.states.delete(key, activation.fence)
        activation.deleted()
        for pending in (server._quorate_erase(), shard.reminders().cancel(key, None)):
            if pending is not None:
                await pending.result()

    # Idle entities

    def _look_later(self, wait_s: float) -> None:
        self._timer = self.shard.site.clock.call_later(max(min(LOOK_S, wait_s), LEAST_LOOK_S), self._look)

    def _look(self) -> None:
        idle_s, self._timer = self.shard.kind.idle_after_s, None
        if idle_s is not None and self._used:
            until = self._now() - idle_s
            idle = [key for key, at in islice(self._used.items(), STOPPED_AT_ONCE) if at <= until]
            self._look_later(idle_s if len(idle) < STOPPED_AT_ONCE else 0.0)
            self._stop_if_idle(idle)

    def _stop_if_idle(self, keys: list[bytes]) -> None:
        """Those that are not at rest are looked at again later."""
        entities = [self.shard.active[key] for key in keys]
        for entity in entities:
            self.called(entity.key, entity)
        self.shard.site.stops.add(self._stop_idle, entities)

    def _stop_idle(self, entity: Activation) -> None:
        if self.shard.is_open and entity.rests:
            entity.hold()
            self.shard.stop(entity, self._save_idle(entity))

    async def _save_idle(self, entity: Activation) -> None:
        """An idle entity goes on if its state cannot be saved."""
        shard = self.shard
        try:
            handed = await entity.hand_over(None)
        except CalleeExited:
            raise
        except Exception as error:
            if shard.lease.valid() and not isinstance(error, HandOverTooSlow):
                entity.log.warning(
                    "%s is idle, but goes on, because hand_over failed", entity, exc_info=error
                )
                entity.go_on()
            else:
                shard.lost(entity, error)
            return
        entity.step(Event.HANDED)
        try:
            saving = None if entity.stage in DELETED else shard.states.put_away(entity, handed)
            why = None if saving is None else await saving
        except (EncodeError, TooLarge) as error:
            why = error
        if why is not None and shard.lease.valid():
            entity.log.warning("%s is idle, but goes on, because its state is not saved: %s", entity, why)
            await asyncio.wait([entity.take_over(handed.state)])
        elif isinstance(why, EncodeError | TooLarge):
            shard.lost(entity, why)
        else:
            entity.end(SAVED)
