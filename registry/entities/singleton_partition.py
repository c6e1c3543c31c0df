"""A partition of singletons: it runs those of a `partitioned` class whose names are hashed to its number.

They are entities that the partition keeps running. The store says which ones exist, and whether they are paused or removed
(`sw/<name>`). Whenever that changes, or a process ends, `settle` does what is still missing for that name.

A removal is only a mark in that record. The owner stops the process, deletes all that it has stored, and the record last. So a later
owner completes the removal if this one dies, and the name is free only when nothing is left.
"""

import sys
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from quorate.consensus import Compare, Delete, Get, Op, Put, StoreError, TxnResult, created_at, unchanged
from quorate.core import (
    CalleeExited,
    Caller,
    DecodeError,
    MailboxFull,
    Pid,
    ProcessControl,
    Timer,
    safe_repr,
    sleep,
)
from quorate.registry.errors import ClaimLost, DoesNotStart, Removed, StaleFence, StateUnavailable
from quorate.registry.records.keys import FAILURES, JOBS, OWNERS, WANTS
from quorate.registry.records.singleton_records import (
    PATIENT_TRIES,
    STEADY_S,
    SingletonSpec,
    StartFailure,
    decode_jobs,
    decode_spec,
    encode_failure,
    encode_jobs,
    encode_spec,
)
from quorate.registry.routing.messages import RECONCILE
from quorate.registry.routing.route_machine import HELD_LIMIT

from .activation import Activation, Passed
from .durable import Durable
from .held_process import Handed
from .partition import RETIRED, RETRY_S, SAVED, SHORT_PART, SOON_S, Left, Partition
from .schedule import job_id
from .singleton import Parked
from .versions import Versioned

FIRST_DELAY_S = 0.1  # before a singleton is started again; it doubles each time ...
CRASHED_DELAY_S, FAILED_DELAY_S = 5.0, 30.0  # ... up to these, after a crash and after a failure to start
SHORT_JOB_S = 1.0


@dataclass(slots=True)
class Failing:
    """A singleton that has ended `exits` times in a row soon after its start, with the spec of `revision`.

    The last `tries` were failures to start.
    """

    revision: int
    exits: int = 0
    tries: int = 0
    error: str = ""
    timer: Timer | None = None  # until the next start

    @property
    def delay_s(self) -> float:
        return min(
            FAILED_DELAY_S if self.tries else CRASHED_DELAY_S, FIRST_DELAY_S * 2.0 ** min(self.exits - 1, 16)
        )


class PartitionedSingleton(Activation):
    """The process of one singleton in a partition. `created` is the revision at which its name was added."""

    __slots__ = ("created", "failed", "partition")

    created: int
    failed: bool  # that has been counted
    partition: "SingletonPartition"

    def job_done(self, job: str) -> float | None:
        item = self._around.store.peek(JOBS + self.key).value
        return None if item is None else decode_jobs(self._around.codec, item).get(job)

    async def set_job_done(self, job: str, until: float) -> None:
        """Tries until the store has it. Jobs that the class no longer has are forgotten."""
        around, path = self._around, JOBS + self.key
        jobs = {job_id(name, schedule) for name, schedule in around.kind._quorate_jobs.items()}
        before = around.store.peek(path).value
        while around.gate():
            known = {} if before is None else decode_jobs(around.codec, before)
            done = {one: time for one, time in known.items() if one in jobs} | {job: until}
            guard = [self._exists(), unchanged(path, before.mod_revision if before is not None else 0)]
            put = Put(path, encode_jobs(around.codec, done))
            try:
                result = await self.partition.write(guard, [put], [Get(path), Get(WANTS + self.key)])
            except StoreError as error:
                self.log.info("cannot record the job %s of the singleton %r yet: %s", job, self.term, error)
                await sleep(around.clock, RETRY_S)
                continue
            if result.succeeded:
                return
            before, want, _ = result.results
            if want is None or want.create_revision != self.created:
                break
        raise ClaimLost(self.term, self.fence)

    async def _erase(self) -> None:
        """Mark the singleton as removed. The partition deletes its state when it has stopped."""
        want = self.partition.spec(self.key)
        if want is not None:
            put = Put(WANTS + self.key, encode_spec(self._around.codec, replace(want, removed=True)))
            await self.partition.write([self._exists()], [put])
        self.deleted()

    def _exists(self) -> Compare:
        return created_at(WANTS + self.key, self.created)

    def is_unused(self) -> bool:
        """Whether it has handled no message, and has started nothing."""
        control = self.control
        assert control is not None and control.dependents is not None
        return self.begun and not control.used and not control.dependents.used


class SingletonPartition(Partition):
    """See the module."""

    activation = PartitionedSingleton

    def __init__(self) -> None:
        super().__init__()
        self._waiting: dict[bytes, list[Passed]] = {}  # messages to singletons that do not run
        self._failing: dict[bytes, Failing] = {}
        self._busy: set[bytes] = set()  # names that wait for the store, and are settled afterwards
        self._yielding: set[bytes] = set()  # names that wait for the state of an earlier owner

    def spec(self, key: bytes) -> SingletonSpec | None:
        """What this node's copy of the store says of a name, if it belongs here. Only this owner can delete the record."""
        item = self.around.store.peek(WANTS + key).value
        try:
            want = None if item is None else decode_spec(self.around.codec, item)
        except DecodeError:  # the directory logs that
            return None
        return want if want is not None and want.partition(key) == self.around.name else None

    def pid_of(self, key: bytes) -> Pid | None:
        return self._active[key].pid if key in self._active else None

    async def write(self, guard: list[Compare], then: list[Op], else_: list[Op] | None = None) -> TxnResult:
        """Run a transaction as the owner. Raises `ClaimLost` and `StoreError`."""
        around, fence = self.around, self.fence
        owner = OWNERS + around.name
        result = await around.groups.txn(
            around.session, [unchanged(owner, fence), *guard], then, [*(else_ or ()), Get(owner)]
        )
        if not result.succeeded and ((own := result.results[-1]) is None or own.mod_revision != fence):
            raise ClaimLost(self.name, fence)
        return result

    def settle(self, key: bytes) -> None:
        """Start, stop or delete a singleton, as its record says, and deal with the messages that wait for it."""
        if self._over or not self.around.gate():
            return
        if not self._open and not any(self._is_awaited(one.chain) for one in self._waiting.get(key, ())):
            return
        if key in self._busy or key in self._yielding or key in self._adopting:
            return
        want, running = self.spec(key), self._active.get(key)
        if want is None:
            if key in self._waiting:
                self._meanwhile(key, self._refuse_unknown(key, set(self._waiting[key])))
        elif running is not None:
            if (want.paused or want.removed) and running.stopping is None:
                running.stopping = self.around.task(self._stop(running, removed=want.removed))
        elif want.removed:
            self._refuse_removed(key, self._waiting.pop(key, []))
            self._meanwhile(key, self._delete(key, want))
        elif not want.paused:
            self._run(key, want)

    def _meanwhile(self, key: bytes, work: Coroutine[Any, Any, None]) -> None:
        """Leave a name alone while `work` runs. If that fails, `settle` begins it again."""

        async def working() -> None:
            try:
                await work
            except (ClaimLost, StoreError, StaleFence, StateUnavailable) as error:
                self.around.log(key, self.fence).info(
                    "cannot look up or delete %s yet, will retry: %s", self.around.describe(key), error
                )
                await sleep(self.around.clock, RETRY_S if isinstance(error, StoreError) else STEADY_S)
            self._busy.discard(key)
            self.settle(key)

        self._busy.add(key)
        self.around.task(working())

    # Messages

    def reachable(self, key: bytes) -> ProcessControl | None:
        return None if key in self._waiting else super().reachable(key)

    def _take(self, message: Passed) -> None:
        key = message.key
        if key in self._active and key not in self._waiting:
            super()._take(message)
            return
        waiting = self._waiting.setdefault(key, [])
        if len(waiting) < HELD_LIMIT:
            waiting.append(message)
        else:
            self.around.report("messages to %s were dropped, because too many wait", key, self.fence)
            message.fail(
                MailboxFull(
                    f"{HELD_LIMIT:,} messages wait for {self.around.describe(key)}; the call was not handled"
                )
            )
        self.settle(key)

    async def _refuse_unknown(self, key: bytes, early: set[Passed]) -> None:
        """Messages have arrived for a name that is unknown here. Refuse them, unless this node's copy was only behind."""
        await self.around.store.get(WANTS + key)
        if self.spec(key) is None:
            waiting = self._waiting.pop(key, [])
            self._refuse_removed(key, [message for message in waiting if message in early])
            if later := [message for message in waiting if message not in early]:
                self._waiting[key] = later

    def _refuse_removed(self, key: bytes, messages: list[Passed]) -> None:
        text = f"{self.around.describe(key)} was removed, so the call was not handled"
        self.around.backlog.add(lambda message: message.fail(Removed(text)), messages)

    def unbegun(self) -> list[Caller]:
        waiting, self._waiting = self._waiting, {}
        return [*super().unbegun(), *(message.caller for some in waiting.values() for message in some)]

    # Starting

    def _run(self, key: bytes, want: SingletonSpec) -> None:
        """Start a singleton, unless it has just failed. Calls wait for the first tries."""
        failing = self._failing.get(key)
        if failing is not None and failing.revision != want.revision:  # it was resumed
            self._forget_failures(key)
        elif failing is not None and failing.timer is not None:
            if failing.tries >= PATIENT_TRIES:
                self._refuse_calls(key, failing)
            return
        item = self.around.store.peek(WANTS + key).value
        assert item is not None
        if not self.fences.may_start(key, item.create_revision):
            return
        self.around.mark_used()
        singleton = self._activate(key)
        assert isinstance(singleton, PartitionedSingleton)
        singleton.partition, singleton.created, singleton.failed = self, item.create_revision, False
        for message in sorted(self._waiting.pop(key, []), key=lambda message: message.number):
            super()._take(message)
        self._start(singleton)

    def _has_begun(self, entity: Activation) -> None:
        super()._has_begun(entity)
        if not self.around.kind._quorate_runs:  # `run` may fail again
            self._started_well(entity.key)
        if entity.key in self._failing or self._has_record(entity.key):
            self.around.clock.call_later(STEADY_S, self._is_steady, entity)

    def _has_record(self, key: bytes) -> bool:
        return self.around.store.peek(FAILURES + key).value is not None

    def _started_well(self, key: bytes) -> None:
        if (failing := self._failing.get(key)) is not None:
            failing.tries, failing.error = 0, ""
        if self._has_record(key):
            self._record(Delete(FAILURES + key))

    def _is_steady(self, entity: Activation) -> None:
        if self._active.get(entity.key) is entity:
            self._forget_failures(entity.key)
            self._started_well(entity.key)

    def _not_started(self, entity: Activation, error: object) -> None:
        self._exited(entity, error)

    def _exited(self, entity: Activation, error: object = None) -> None:
        """A singleton has crashed, or has failed to start with `error`. It is started again after a delay."""
        assert isinstance(entity, PartitionedSingleton)
        around, key, want = self.around, entity.key, self.spec(entity.key)
        if unbegun := entity.take_unbegun():
            self._waiting.setdefault(key, []).extend(unbegun)
        if not entity.failed and not entity.retired and want is not None and not want.removed:
            entity.failed, failing = True, self._failing.setdefault(key, Failing(want.revision))
            failing.exits += 1
            if error is not None:
                self._report(key, failing, error)
            failing.timer = around.clock.call_later(failing.delay_s, self._try_again, key, failing)
        self.settle(key)

    def _report(self, key: bytes, failing: Failing, error: object) -> None:
        """Record a failure to start, and log it if it is new."""
        around, text, before = self.around, safe_repr(error), failing.error
        failing.tries, failing.error = failing.tries + 1, text
        if text != before:
            trace = error if isinstance(error, Exception) else None
            around.log(key, self.fence).error(
                "%s did not start: %s (it will be retried)", around.describe(key), text, exc_info=trace
            )
        record = StartFailure(around.node.name, text, failing.tries, failing.delay_s, failing.revision)
        self._record(Put(FAILURES + key, encode_failure(around.codec, record), around.session))

    def _try_again(self, key: bytes, failing: Failing) -> None:
        failing.timer = None
        self.around.starts.add(self.settle, [key])

    def _forget_failures(self, key: bytes) -> None:
        failing = self._failing.pop(key, None)
        if failing is not None and failing.timer is not None:
            failing.timer.cancel()

    def _record(self, op: Op) -> None:
        """Write or delete the record of a failure. It only informs, so this is not repeated."""

        async def record() -> None:
            with suppress(ClaimLost, StoreError):
                await self.write([], [op])

        self.around.task(record())

    def _refuse_calls(self, key: bytes, failing: Failing) -> None:
        text = (
            f"{self.around.describe(key)} does not start on {self.around.node.name}: {failing.error} ({failing.tries} tries, the "
            f"next one within {failing.delay_s:.1f} s); the call was not handled"
        )
        waiting = self._waiting.pop(key, [])
        self.around.backlog.add(
            lambda call: call.fail(DoesNotStart(text)), [one for one in waiting if one.is_call]
        )
        if casts := [one for one in waiting if not one.is_call]:
            self._waiting[key] = casts

    # Stopping

    def _idle_after_s(self) -> None:
        return None

    async def _stop(self, entity: Activation, *, removed: bool) -> None:
        """Stop a singleton that is paused or removed, after its jobs and the message in progress."""
        with suppress(CalleeExited):
            if entity.begun:
                await entity.hold(self.around.clock, self.around.patience_s, self.around.gate, stops=True)
            if removed or not entity.begun:
                self._end(entity, RETIRED if removed else SAVED)
            else:
                limit_s = self.around.patience_s()
                await self._leave(entity, limit_s * SHORT_PART, limit_s)

    def _is_unsaved(self, entity: Activation, handed: Handed) -> bool:
        """The state of an unused singleton must not replace one that an earlier owner may have left."""
        assert isinstance(entity, PartitionedSingleton)
        yields = entity.is_unused() and not entity.saved.in_doubt and self.around.may_lack()
        return not yields and super()._is_unsaved(entity, handed)

    def _gone(self, entity: Activation, reason: object) -> None:
        if entity.begun and not entity.ending and self._active.get(entity.key) is entity:
            self._exited(entity, entity.server._quorate_failure if entity.server is not None else None)
        elif unbegun := entity.take_unbegun():
            self._waiting.setdefault(entity.key, []).extend(unbegun)
        super()._gone(entity, reason)
        self.around.starts.add(self.settle, [entity.key])

    async def _delete(self, key: bytes, want: SingletonSpec) -> None:
        """Delete all that a removed singleton has stored."""
        around = self.around
        self._forget_failures(key)
        self._left.pop(key, None)
        await self.checkpoints.save(key, self.checkpoints.read(key), None)
        erased = around.owned.erase(key) if issubclass(around.kind, Durable) else None
        for pending in (erased, around.reminders.cancel(key, None)):
            if pending is not None:
                await pending.result()
        await self.write(
            [unchanged(WANTS + key, want.revision)],
            [Delete(records + key) for records in (WANTS, JOBS, FAILURES)],
        )

    # The partition itself

    def _take_unbegun(self) -> None:
        waiting, self._waiting = self._waiting, {}
        self._unbegun += [message for some in waiting.values() for message in some]  # to be sorted together
        super()._take_unbegun()
        self.around.starts.add(self.settle, self.around.names())

    async def reconcile(self, parked: Parked[Left]) -> None:
        """Singletons that are still unused are stopped, so that they begin again with what an earlier owner has left."""
        unused = [
            singleton
            for key in parked.state
            if isinstance(singleton := self._active.get(key), PartitionedSingleton)
            and singleton.rests()
            and singleton.is_unused()
        ]
        self._yielding = {singleton.key for singleton in unused}
        try:
            for singleton in unused:
                self._end(singleton)
            await self._until(lambda: self._yielding.isdisjoint(self._active), self.around.patience_s())
            await super().reconcile(parked)
        finally:
            self._yielding = set()
            self._take_unbegun()

    async def _quorate_hand_over(self) -> object:
        """The version of the class moves with the partition, so that a node with an older class can refuse the move."""
        left, version = await self.hand_over(), self.around.kind.state_version
        return Versioned(left, version) if version else left

    async def _until_at_rest(self, limit_s: float) -> None:
        """Wait for the jobs first. Messages are passed on meanwhile, because a job may call its own singleton."""
        clock, until = self.around.clock, self.around.clock.monotonic() + limit_s
        self._open = self.around.gate()
        try:
            await self._let_slow_jobs_end(limit_s / 2)
            await self._until(self._hold_jobs, until - clock.monotonic())
        finally:
            self._open = False
        for singleton in list(self._active.values()):
            if not singleton.begun:  # it has nothing to hand over, and may hang
                self._end(singleton)
        await super()._until_at_rest(until - clock.monotonic())

    async def _let_slow_jobs_end(self, limit_s: float) -> None:
        """Wait for the jobs that run. If some take long, the other singletons go on with theirs meanwhile."""
        await self._until(self._hold_jobs, min(SHORT_JOB_S, limit_s))
        if slow := [singleton for singleton in self._active.values() if singleton.runs_jobs]:
            for singleton in self._active.values():
                if singleton.begun and singleton.stopping is None and not singleton.runs_jobs:
                    singleton.go_on()
            await self._until(lambda: not any(one.runs_jobs for one in slow), limit_s - SHORT_JOB_S)

    def _hold_jobs(self) -> bool:
        """Let no further job begin. Returns whether none runs."""
        for singleton in self._active.values():
            singleton.hold_jobs()
        return not any(singleton.runs_jobs for singleton in self._active.values())

    async def _until(self, done: Callable[[], bool], limit_s: float) -> None:
        """Wait for `done()`, but at most `limit_s` seconds, and for less if the node begins to stop."""
        around, clock = self.around, self.around.clock
        until = clock.monotonic() + limit_s
        while around.gate() and not done() and (now := clock.monotonic()) < until:
            until = min(until, now + around.patience_s())
            await sleep(clock, SOON_S)

    async def ended(self) -> None:
        for key in list(self._failing):
            self._forget_failures(key)
        await super().ended()


SingletonPartition.state_version = sys.maxsize  # it starts with any: each singleton checks its own state
SingletonPartition._quorate_set_methods({RECONCILE: Partition._quorate_methods[RECONCILE]})
