"""The message that has an object `reconcile` a parked state, so that a failure midway loses neither state.

If `reconcile` raises or is cut off, nobody knows how much of the parked state the object's memory has. To keep that memory would count
changes twice, and to drop it would lose the object's own. So a merge stands between two saves:

1. The object's state is saved, unless the object has only just started.
2. `reconcile` runs, while no other message or job does.
3. The merged state is saved, unless `reconcile` has done that. This write also records the merge.

After a failure in 2 or 3, the object stops, and its memory is dropped. The store then has either the merged state, or that of 1,
and in the second case the parked state is offered again.

A save takes the steps of a move that is called off, because `hand_over` may release what only `take_over` acquires.
An object with `terminate` or timers starts again instead: a second `take_over` would double what only an exit releases.

Those steps would end the work of a *busy* object: its tasks, timers, calls, streams and running jobs. So that one omits 1 and 3.
It marks its ownership instead, so that no later owner repeats a merge that was cut off (`custody/merge_marks.py`).
If its merge fails, its memory is kept as an interrupted state, with a notice. For a while after that, it takes all steps, or each try would leave one more.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from quorate.consensus import StoreError
from quorate.core import (
    Caller,
    CallError,
    CallRejected,
    EncodeError,
    NoProcess,
    ProcessControl,
    Request,
    TooLarge,
    sleep,
    timeout,
)
from quorate.core.goals import reachable
from quorate.core.servers.replies import for_the_caller
from quorate.registry.objects.singleton import Parked
from quorate.registry.records.state_events import Step
from quorate.registry.routing.messages import RECONCILE

from .activation import Activation, Merging
from .interruptions import INTERRUPTED, REFUSED_S, is_interruption
from .shard import SAVED, Shard

LOOK_S = 0.02
HELD_S = 2.0  # for which a merge holds an object's messages, so that short calls can end
JOB_S = 0.1  # in place of `HELD_S` beside a job, which may run for hours
POSTPONED_S = 4.0
CAREFUL_S = 1.5 * REFUSED_S  # after a failed merge, for which even a busy object is saved
AGAIN_S = (
    2.0  # for a second `take_over`, which may wait for what the first holds. Then the object starts again
)
NOT_REFUSED = "the merge was interrupted"  # other nodes compare this text
HALF_MERGED = (
    "reconcile of %s has failed, and cannot be undone. It gets the state with the fence %d again. If it had changed nothing yet, "
    "nothing is wrong. Otherwise that change counts twice, so do all that can fail before the first change [notice]"
)

Reconcile = Callable[[], Awaitable[None]]


class MergeInterrupted(CallError):
    """The merge has failed, but not by a bug of `reconcile`. It is tried again, however often that happens."""


class _Postponed(CallError):
    """The merge cannot be prepared now."""


class _Restarts(Exception):
    """The state is saved, and needs a new instance."""


class MergeMessage:
    """For the object with this `key`. It stands in for the `caller`, which hears of the result."""

    def __init__(self, shard: Shard, key: bytes, parked: Parked[Any], caller: Caller) -> None:
        self._shard = shard
        self._key = key
        self._parked = parked
        self._caller = caller
        self._address = shard.lease.name, key
        self._merging: Merging | None = None
        self._is_refused = False  # `reconcile` has raised an error of its own
        self._has_begun = False  # `reconcile` was called

    @property
    def current(self) -> bool:
        """False if the object has got the state in another way, or was deleted."""
        return self._is_saved or getattr(self._caller, "current", True)

    @property
    def _is_saved(self) -> bool:
        return self._merging is not None and self._merging.is_saved

    def send(self) -> None:
        if not self._shard.over:
            request = Request(RECONCILE, (self._parked, self._handle), {}, self)
            self._shard.deliver(self._key, request, urgent=self._shard.description.keeps_changes)

    def reply(self, value: object) -> None:
        self._note(Step.MERGED, f"left on {self._parked.node}")
        self._caller.reply(value)

    def fail(self, error: Exception) -> None:
        if isinstance(error, _Postponed):
            self._shard.site.later(POSTPONED_S, self.send)
        elif self._is_saved:
            self.reply(None)
        elif self._is_refused or not self._shard.description.keeps_changes:
            self._note(Step.UNMERGED, "reconcile has failed")
            self._caller.fail(error)
        else:
            self._note(Step.UNMERGED, NOT_REFUSED)
            self._caller.fail(MergeInterrupted(NOT_REFUSED))

    def _note(self, step: Step, why: str) -> None:
        if self._has_begun and self._shard.description.reconciles:
            self._shard.note(self._key, step, why)
            self._shard.site.reports.counts[self._shard.kind, "reconcile"] += 1

    # In the object's process

    async def _handle(self, reconcile: Reconcile) -> None:
        one = self._shard.active[self._key]
        assert one.control is not None
        has_changes = not one.is_fresh
        one.is_fresh = False
        is_due = self.current and not self._is_saved
        if is_due and one.keeps_changes:
            await self._come_to_rest(one, one.control)
            await self._merge(one, one.control, reconcile, has_changes=has_changes)
        elif is_due:
            await self._reconcile(reconcile)
        self._shard.resume_jobs(one)

    async def _come_to_rest(self, one: Activation, control: ProcessControl) -> None:
        """Jobs and reentrant calls may need other messages, so this waits only briefly."""
        one.hold_jobs()
        await self._await_calls(one, control)
        if control.reentrant_calls and self._address in self._shard.site.failed_merges:
            one.log.warning("a merge of %s has failed, so the next one cancels its calls in progress", one)
            control.cell.break_off_reentrant()
            await self._await_calls(one, control)

    async def _await_calls(self, one: Activation, control: ProcessControl) -> None:
        site = self._shard.site
        until = site.now() + (JOB_S if any(one.jobs()) else HELD_S)
        while _has_calls(one, control) and site.now() < until:
            await sleep(site.clock, LOOK_S)

    def _may_save(self, one: Activation, control: ProcessControl) -> bool:
        site = self._shard.site
        assert one.runtime is not None and control.dependents is not None
        if self._address in site.failed_merges:
            return not control.reentrant_calls
        has_tasks = len(control.dependents) > one.runtime.own_dependents()
        return not (has_tasks or _has_calls(one, control) or site.kernel.uses_timers(control.pid))

    async def _merge(
        self, one: Activation, control: ProcessControl, reconcile: Reconcile, *, has_changes: bool
    ) -> None:
        merging = self._merging = one.merging = Merging(self._parked.fence, is_expendable=not has_changes)
        try:
            if has_changes and self._may_save(one, control):
                await self._save(one, control, merging)
            if not (merging.is_expendable and self._may_save(one, control)):
                await self._mark(one)
            merging.is_unclear = True
            await self._reconcile(reconcile)
            merging.is_unclear = False
            merging.has_returned = True
            is_due = merging.is_expendable and not merging.is_saved and self._may_save(one, control)
            if (is_due or merging.holds_checkpoint) and not one.is_deleted:
                await self._save(one, control, merging)
            if not merging.is_saved and not one.is_deleted:  # it may have become busy meanwhile
                await self._shard.holder.mark_merge()
        except _Postponed as postponed:
            one.merging = None
            self._shard.resume_jobs(one)
            raise CallRejected(postponed) from None
        except _Restarts:
            one.merging = None
            one.write_off()
            control.cell.mark_exiting(SAVED)
            # The message waits for the next start. An entity needs it for that, even if the merge is done.
            if one.is_entity or not merging.is_saved:
                raise CallRejected(NoProcess(f"{one} starts again for a merge")) from None
        except BaseException as error:
            if not control.gate_open() or isinstance(error, asyncio.CancelledError):
                reachable("shards: a merge is cut off")
                control.cell.mark_exiting(INTERRUPTED)
            elif isinstance(error, CallRejected) or for_the_caller(None, error) is not None:
                if self._is_refused:  # a declared error leaves the object as it is
                    one.merging = None
                    self._shard.resume_jobs(one)
                else:
                    control.cell.mark_exiting(error)
            is_undone = one.merging is not None and merging.is_expendable and not merging.is_partly_saved
            if merging.is_unclear and not is_undone:
                one.log.warning(HALF_MERGED, one, self._parked.fence)
            if one.merging is not None and not merging.is_expendable:
                site = self._shard.site
                site.failed_merges.add(self._address)
                site.later(CAREFUL_S, site.failed_merges.discard, self._address)
            raise
        one.merging = None

    async def _mark(self, one: Activation) -> None:
        try:
            await self._shard.holder.mark_merge()
        except StoreError as error:
            raise _Postponed(f"the store is unavailable, so the merge of {one} is postponed") from error

    async def _reconcile(self, reconcile: Reconcile) -> None:
        self._has_begun = True
        try:
            await reconcile()
        except BaseException as error:
            is_stopped = isinstance(error, asyncio.CancelledError | GeneratorExit)
            self._is_refused = not (is_stopped or is_interruption(error))
            raise

    async def _save(self, one: Activation, control: ProcessControl, merging: Merging) -> None:
        """Raises the errors of the store and of `take_over`. A state that can never be saved is merged all the same."""
        shard, runtime, dependents = self._shard, one.runtime, control.dependents
        assert runtime is not None and dependents is not None
        try:
            async with timeout(shard.site.clock, one.hand_over_s()):
                handed = await one.call_hand_over()
        except Exception as error:
            dependents.allow()
            await runtime.start_work(held=True)
            if is_interruption(error) and not merging.has_returned:
                raise _Postponed(f"hand_over of {one} was interrupted, so the merge is postponed") from error
            _warn_unsaved(one, error)
            return
        if one.is_deleted:
            return
        merging.handed = handed
        try:
            await shard.states.secure(one, handed, merging.fence if merging.has_returned else None)
        except (EncodeError, TooLarge) as error:
            _warn_unsaved(one, error)
        else:
            merging.handed = None
            merging.is_expendable = True
            merging.is_saved = merging.has_returned
            if shard.description.terminates or shard.site.kernel.uses_timers(control.pid):
                raise _Restarts
        dependents.allow()
        try:
            async with timeout(shard.site.clock, AGAIN_S if merging.handed is None else None):
                await runtime.start(handed.state, control, held=True)
        except TimeoutError:
            if merging.handed is not None:
                raise
            raise _Restarts from None


def _has_calls(one: Activation, control: ProcessControl) -> bool:
    """Whether a job, a reentrant call or a stream is in progress, or a reply is deferred."""
    return bool(any(one.jobs()) or control.reentrant_calls or control.cell.owed_answers())


def _warn_unsaved(one: Activation, error: Exception) -> None:
    one.log.warning("the state of %s cannot be saved, so it is merged only in memory: %r", one, error)
