"""Partitioned singletons: a shard keeps those running whose names are hashed to it.

The store says which ones exist, and whether they are paused or removed (`sw/<name>`). Whenever that changes, or a process ends, `settle`
does what is still missing for that name.

A removal is only a mark in that record. The owner stops the process, deletes all that it has stored, and the record last. So a later
owner completes the removal if this one dies, and the name is free only when nothing is left.
"""

from collections.abc import Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from quorate.consensus import Compare, Delete, Op, Put, StoreError, created_at, unchanged
from quorate.consensus.store import ReadsRemotely
from quorate.core import DecodeError, NoProcess, Timer, TooLarge, backoff_s, sleep
from quorate.core.goals import reachable
from quorate.registry.errors import ClaimLost, DoesNotStart, StaleFence, StateUnavailable
from quorate.registry.logs import failure_text
from quorate.registry.records.keys import FAILURES, JOBS, WANTS
from quorate.registry.records.singleton_records import (
    PATIENT_TRIES,
    STEADY_S,
    SingletonSpec,
    StartFailure,
    decode_spec,
    encode_failure,
    encode_spec,
)

from .activation import Activation
from .by_key import StatesByKey
from .fences import Fences
from .lease import RETRY_S
from .lifecycle import Stage
from .message import Message
from .retirement import still_retired
from .shard import SAVED, Keys, Shard
from .solo import tidy_jobs

FIRST_DELAY_S = 0.1  # before a singleton is started again; it doubles each time ...
CRASHED_DELAY_S, FAILED_DELAY_S = 5.0, 30.0  # ... up to these, after a crash and after a failure to start


@dataclass(slots=True)
class Failing:
    """A singleton that has ended `exits` times in a row soon after its start, with the spec of `revision`.

    The last `tries` were failures to start.
    """

    revision: int
    exits: int = 0
    tries: int = 0
    error: str = ""
    after_start: bool = False  # the last failure came from its own work, after `take_over`
    timer: Timer | None = None  # until the next start

    @property
    def delay_s(self) -> float:
        return backoff_s(self.exits - 1, FIRST_DELAY_S, FAILED_DELAY_S if self.tries else CRASHED_DELAY_S)


class Residents(Keys):
    def __init__(self, shard: Shard) -> None:
        super().__init__(shard)
        self._site = shard.site
        self._fences = Fences(shard.lease, self.opened)
        self._created: dict[bytes, int] = {}  # of those that run: the revision at which the name was added
        self._began_at: dict[bytes, float] = {}
        self._failing: dict[bytes, Failing] = {}
        self._busy: set[bytes] = set()  # names that wait for the store, and are settled afterwards

    def opened(self) -> None:
        self.shard.settle_all()
        self._site.starts.add(self.shard.settle, self._site.directory.rosters.get(self.shard.lease.name, ()))

    def close(self) -> None:
        for key in list(self._failing):
            self._forget_failures(key)

    def is_halted(self, key: bytes) -> bool:
        spec, failing = self._spec(key), self._failing.get(key)
        return spec is None or spec.paused or (failing is not None and failing.tries > 0)

    def exists(self, activation: Activation) -> Sequence[Compare]:
        return [created_at(WANTS + activation.key, self._created.get(activation.key, 0))]

    def _spec(self, key: bytes) -> SingletonSpec | None:
        """What this node's copy of the store says of a name, if it belongs here. Only this owner can delete the record."""
        if (item := self._site.store.peek(WANTS + key).value) is None:
            return None
        spec = self._site.directory.partitioned.get(key)
        if spec is None or spec.revision != item.mod_revision:
            try:
                spec = decode_spec(self._site.codec, item)
            except DecodeError:  # the directory logs that
                return None
        return spec if spec.partition(key) == self.shard.lease.name else None

    def settle(self, key: bytes) -> None:
        """Start, stop or delete a singleton, as its record says, and deal with the messages that wait for it."""
        if key in self._busy:
            return
        shard, spec, running = self.shard, self._spec(key), self.shard.active.get(key)
        if spec is None:
            if key in shard.waiting:
                self._meanwhile(key, self._refuse_unknown(key, shard.waiting[key][-1]))
        elif running is None and spec.removed:
            self._refuse_removed(key, None)
            reachable("partitions: what a removed singleton has stored is deleted")
            self._meanwhile(key, self._delete(key, spec))
        elif running is None:
            if not spec.paused:
                self._run(key, spec)
        elif (spec.paused or spec.removed) and running.stage is Stage.STARTING:
            running.end(shard.policy.retired_reason if spec.removed else SAVED)
        elif (spec.paused or spec.removed) and running.stage is Stage.RUNNING:
            shard.stop(running, shard.stop_alone(running, saves=not spec.removed))

    def _meanwhile(self, key: bytes, work: Coroutine[Any, Any, None]) -> None:
        """Leave a name alone while `work` runs. If that fails, `settle` begins it again."""

        async def working() -> None:
            try:
                await work
            except (ClaimLost, StoreError, StaleFence, StateUnavailable, TooLarge) as error:
                text = "cannot look up or delete %s yet, will retry: %s"
                self.shard.log(key).info(text, self.shard.describe(key), error)
                await sleep(self._site.clock, RETRY_S if isinstance(error, StoreError) else STEADY_S)
            self._busy.discard(key)
            self.shard.settle(key)

        self._busy.add(key)
        self._site.task(working())

    # Removal

    async def _refuse_unknown(self, key: bytes, last: Message) -> None:
        """Messages have arrived for a name that is unknown here. Refuse them, unless this node's copy was only behind."""
        store = self._site.store
        await (store.get_all([WANTS + key]) if isinstance(store, ReadsRemotely) else store.get(WANTS + key))
        if self._spec(key) is None:
            self._refuse_removed(key, last)

    def _refuse_removed(self, key: bytes, last: Message | None) -> None:
        text = f"{self.shard.describe(key)} was removed, so the call was not handled"
        self.shard.refuse(key, lambda: NoProcess(text), lambda one: last is None or one.number <= last.number)

    async def erase(self, activation: Activation) -> None:
        """Mark the singleton as removed. Its state is deleted when it has stopped."""
        if (spec := self._spec(activation.key)) is not None:
            put = Put(WANTS + activation.key, encode_spec(self._site.codec, replace(spec, removed=True)))
            guards = [still_retired(self.shard.lease, activation.key)] if activation.dormant else []
            lease = self.shard.lease
            await lease.outlasting(partial(lease.txn, [*self.exists(activation), *guards], [put]))
        activation.deleted()

    async def _delete(self, key: bytes, spec: SingletonSpec) -> None:
        """Delete all that a removed singleton has stored."""
        shard = self.shard
        assert isinstance(shard.states, StatesByKey)
        self._forget_failures(key)
        await shard.states.delete(key, spec.revision)
        if (storage := shard.stored()) is not None:
            await storage.remove(key)
        deletions = [Delete(records + key) for records in (WANTS, JOBS, FAILURES)]
        await shard.lease.txn([unchanged(WANTS + key, spec.revision)], deletions)

    # Starts, and their failures

    def _run(self, key: bytes, spec: SingletonSpec) -> None:
        """Start a singleton, unless it has just failed. Calls wait for the first tries."""
        failing = self._failing.get(key)
        if failing is not None and failing.revision != spec.revision:  # it was resumed
            self._forget_failures(key)
        elif failing is not None and failing.timer is not None:
            if failing.tries >= PATIENT_TRIES:
                self._refuse_calls(key, failing)
            return
        item = self._site.store.peek(WANTS + key).value
        assert item is not None
        if fence := self._fences.take(key, item.create_revision):
            self._created[key] = item.create_revision
            self.shard.mark_used()
            self.shard.activate(key, fence)

    def began(self, activation: Activation) -> None:
        key = activation.key
        tidy_jobs(activation)
        self._began_at.setdefault(key, self._site.now())
        failing = self._failing.get(key)
        if not (self.shard.description.runs or (failing is not None and failing.after_start)):
            self._end_failures(key)  # otherwise its own work may fail again
        may_fail = self.shard.may_fail_soon(key)
        if not may_fail:
            self.shard.started_well(key)
        if may_fail or failing is not None or self._has_record(key):
            self._site.clock.call_later(STEADY_S, self._is_steady, activation)

    def _has_record(self, key: bytes) -> bool:
        return self._site.store.peek(FAILURES + key).value is not None

    def _end_failures(self, key: bytes) -> None:
        if (failing := self._failing.get(key)) is not None:
            failing.tries, failing.error = 0, ""
        if self._has_record(key):
            self._record(Delete(FAILURES + key))

    def _is_steady(self, activation: Activation) -> None:
        if self.shard.active.get(activation.key) is activation:
            self._forget_failures(activation.key)
            self._end_failures(activation.key)
            self.shard.started_well(activation.key)

    def gone(self, activation: Activation) -> None:
        """One that has crashed, or has failed to start, is started again after a delay."""
        shard, key, spec = self.shard, activation.key, self._spec(activation.key)
        del self._created[key]
        now = self._site.now()
        ran_s = now - self._began_at.pop(key, now)
        self._fences.stopped(key, activation.fence, tidy=shard.is_open)
        acts = not shard.over and shard.lease.valid()
        has_failed = activation.stage is not Stage.STOPPED and not activation.is_undone
        if acts and has_failed and spec is not None and not spec.removed:
            reachable("partitions: a singleton has crashed or failed to start")
            failing = self._failing.setdefault(key, Failing(spec.revision))
            failing.exits = 1 if activation.is_blameless else failing.exits + 1
            if activation.error is not None and (activation.stage is Stage.FAILED or ran_s < STEADY_S):
                self._report(activation, failing)
            failing.timer = self._site.clock.call_later(failing.delay_s, self._try_again, key, failing)
        self._site.starts.add(shard.settle, [key])

    def _report(self, activation: Activation, failing: Failing) -> None:
        """Record a failure to start, and log it if it is new."""
        site, error, before = self._site, activation.error, failing.error
        failing.tries, failing.error = failing.tries + 1, failure_text(error)
        failing.after_start = activation.stage is not Stage.FAILED
        self.shard.start_failed(activation)
        if failing.error != before:
            trace = error if isinstance(error, Exception) else None
            text = "%s did not start: %s (it will be retried)"
            activation.log.error(text, activation, failing.error, exc_info=trace)
        record = StartFailure(site.node.name, failing.error, failing.tries, failing.delay_s, failing.revision)
        self._record(
            Put(FAILURES + activation.key, encode_failure(site.codec, record), self.shard.lease.session)
        )

    def _try_again(self, key: bytes, failing: Failing) -> None:
        failing.timer = None
        self._site.starts.add(self.shard.settle, [key])

    def _forget_failures(self, key: bytes) -> None:
        failing = self._failing.pop(key, None)
        if failing is not None and failing.timer is not None:
            failing.timer.cancel()

    def _record(self, op: Op) -> None:
        """Write or delete the record of a failure. It only informs, so this is not repeated."""

        async def record() -> None:
            with suppress(ClaimLost, StoreError):
                await self.shard.lease.txn([], [op])

        self._site.task(record())

    def _refuse_calls(self, key: bytes, failing: Failing) -> None:
        text = (
            f"{self.shard.describe(key)} does not start on {self._site.node.name}: {failing.error} ({failing.tries} tries, the "
            f"next one within {failing.delay_s:.1f} s); the call was not handled"
        )
        self.shard.refuse(key, lambda: DoesNotStart(text), lambda message: message.origin.waits)
