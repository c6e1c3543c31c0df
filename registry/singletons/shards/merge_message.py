"""The message that has an object `reconcile` a parked state. The shell of `merge_machine.py`.

No other message or job begins meanwhile. The memory of a `Durable`, or of a class without `hand_over`, has nothing to keep. So those
handle the message like any other, without the machine.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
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
)
from quorate.core.goals import reachable
from quorate.core.runtime.safe_logger import LOSS
from quorate.core.servers.replies import for_the_caller
from quorate.registry.errors import ClaimLost
from quorate.registry.objects.runtime import Runtime
from quorate.registry.objects.singleton import Parked
from quorate.registry.objects.versions import require_readable, version_of
from quorate.registry.records.singleton_records import CHECKPOINT_BYTES
from quorate.registry.records.state_events import Step
from quorate.registry.routing.messages import RECONCILE

from .activation import Activation, Handed
from .holdings import has_calls, has_ties, holds_anything, works_beside_messages
from .interruptions import INTERRUPTED, REFUSED_S, is_interruption
from .merge_machine import MergeMachine, Past, Phase
from .shard import SAVED, Shard

LOOK_S = 0.02
HELD_S = 2.0  # for which a merge holds an object's messages, so that short calls can end
JOB_S = 0.1  # in place of `HELD_S` beside a job, which may run for hours
AGAIN_S = 2.0  # for a second `take_over`
CHECKPOINT_S = 10.0  # for which a checkpoint waits for `reconcile`, which may need a lock of its caller
POSTPONED_S = 4.0
PAST_S = 1.5 * REFUSED_S  # for which the node remembers how an attempt has ended
HALF_MERGED = (
    "reconcile of %s has failed, and cannot be undone. It gets the state with the fence %d again. If it had changed nothing yet, "
    "nothing is wrong. Otherwise that change counts twice, so do all that can fail before the first change [notice]"
)
IN_MEMORY = "%s has merged a parked state only in its memory, so a crash loses that too. Make a checkpoint at the end of reconcile [advice]"
UNREADABLE = "the state that %s left on %s cannot be decoded here, so it waits for a node that can: %s"

Reconcile = Callable[[], Awaitable[None]]


class MergeRefused(CallError):
    """`reconcile` has raised an error of its own. Only this counts towards setting a state aside."""


class _Postponed(CallError):
    """The merge cannot be prepared now."""


def read_state(shard: Shard, data: bytes | None) -> object:
    """Decode an object's state. Raises `DecodeError` if that has a type or a version which this node lacks."""
    state = shard.site.decode_state(data)
    require_readable(shard.kind, version_of(state))
    return state


class MergeMessage:
    """For the object with this `key`. It stands in for the `caller`, which hears of the result."""

    def __init__(self, shard: Shard, key: bytes, parked: Parked[Any], caller: Caller) -> None:
        self._shard = shard
        self._key = key
        self._parked = parked
        self._caller = caller
        self._machine: MergeMachine | None = None  # of the latest attempt
        self._is_refused = False

    @property
    def current(self) -> bool:
        """False if the object has got the state in another way, or was deleted."""
        return self._is_recorded or getattr(self._caller, "current", True)

    @property
    def _is_recorded(self) -> bool:
        return self._machine is not None and self._machine.is_recorded

    def send(self) -> None:
        if not self._shard.over:
            request = Request(RECONCILE, (self._parked, self._handle), {}, self)
            self._shard.deliver(self._key, request, urgent=self._shard.description.keeps_changes)

    def reply(self, value: object) -> None:
        self._caller.reply(value)

    def fail(self, error: Exception) -> None:
        if isinstance(error, _Postponed):
            self._shard.site.later(POSTPONED_S, self.send)
        elif self._is_recorded:
            self._caller.reply(None)
        else:
            self._caller.fail(MergeRefused(str(error)) if self._is_refused else error)

    async def _handle(self, reconcile: Reconcile) -> None:
        """Runs in the object's process."""
        one = self._shard.active[self._key]
        is_held = self._shard.states.holds(one, self._parked.fence)  # by the state that it has started with
        is_due = self.current and not (self._is_recorded or is_held)
        has_changes = not one.is_fresh
        one.is_fresh = False
        if not is_due:
            return
        if not one.keeps_changes:
            await self._reconcile(reconcile)
            self._report(is_merged=True)
            return
        attempt = await _Attempt.prepared(self._shard, one, self._parked.fence, has_changes=has_changes)
        machine = self._machine = attempt.machine
        own = None if has_changes else self._as_own_memory(one)
        try:
            await attempt.run(lambda: self._reconcile(reconcile))
        finally:
            if machine.has_begun:
                self._report(is_merged=machine.is_recorded or machine.phase is Phase.DONE)
        if machine.phase is not Phase.DONE or one.is_deleted:
            return
        if not machine.is_recorded:
            one.log.warning(IN_MEMORY, one)
        if machine.is_whole or (own is not None and own.outcome == self._shard.states.last(one)):
            one.note_saved()
        elif own is not None:
            one.note_saved(besides=own)

    def _as_own_memory(self, one: Activation) -> Handed | None:
        """The parked state, if it is what an interruption has left since the save with which the object has just started."""
        parked, site = self._parked, self._shard.site
        if not parked.interrupted:
            return None
        with suppress(EncodeError):
            if site.encode_state(parked.base, "base") == (self._shard.states.last(one) or site.no_state):
                return Handed(parked.state, site.encode_state(parked.state, "state"), interrupted=True)
        return None

    async def _reconcile(self, reconcile: Reconcile) -> None:
        try:
            await reconcile()
        except BaseException as error:
            is_stopped = isinstance(error, asyncio.CancelledError | GeneratorExit)
            self._is_refused = not (is_stopped or is_interruption(error))
            if self._machine is None:
                self._report(is_merged=False)
            raise

    def _report(self, *, is_merged: bool) -> None:
        shard, parked = self._shard, self._parked
        if not shard.description.reconciles:
            return
        shard.site.reports.counts[shard.kind, "reconcile"] += 1
        if is_merged:
            shard.note(self._key, Step.MERGED, f"left on {parked.node}")
            text = "%s has merged the state that was parked on %s (fence %d)"
            shard.log(self._key).info(text, shard.describe(self._key), parked.node, parked.fence)
        else:
            why = "reconcile has failed" if self._is_refused else "the merge was interrupted"
            shard.note(self._key, Step.UNMERGED, why)


class _Attempt:
    """Carries out the steps of one `MergeMachine`. See `Merging`."""

    def __init__(self, shard: Shard, one: Activation, fence: int, machine: MergeMachine) -> None:
        self.fence = fence
        self.machine = machine
        self.handed: Handed | None = None
        self._shard = shard
        self._one = one
        self._runtime, self._control = _parts_of(one)
        self._state: object = None  # what `hand_over` has returned
        self._held_checkpoints = 0

    @classmethod
    async def prepared(cls, shard: Shard, one: Activation, fence: int, *, has_changes: bool) -> "_Attempt":
        """Jobs and reentrant calls may need other messages, so this waits only briefly for their ends."""
        runtime, control = _parts_of(one)
        past = shard.site.merge_pasts.get((shard.lease.name, one.key, fence), Past.NONE)
        one.hold_jobs()
        if Past.FAILED in past or not has_ties(runtime, control):
            await _await_calls(shard, one)
        if Past.FAILED in past and control.reentrant_calls:
            one.log.warning("a merge of %s has failed, so the next one cancels its calls in progress", one)
            control.cell.break_off_reentrant()
            await _await_calls(shard, one)
        if Past.FAILED in past and control.reentrant_calls:  # they could still reply after the save
            past &= ~Past.FAILED
        machine = MergeMachine.begin(past, holds=holds_anything(runtime, control), has_changes=has_changes)
        return cls(shard, one, fence, machine)

    async def run(self, reconcile: Reconcile) -> None:
        one, machine = self._one, self.machine
        one.merging = self
        one.note_saved(is_saved=False)
        try:
            while machine.phase not in (Phase.DONE, Phase.POSTPONED, Phase.RESTART):
                await self._step(reconcile)
                if one.is_deleted:
                    machine.deleted()
        except BaseException as error:
            self._failed(error)
            raise
        if machine.phase is Phase.POSTPONED:
            self._leave_running()
            raise CallRejected(_Postponed(f"the cluster is unavailable, so the merge of {one} is postponed"))
        self._remember(machine.past)
        if machine.phase is Phase.RESTART:
            self._restart()
            return
        self._leave_running()

    async def _step(self, reconcile: Reconcile) -> None:
        match self.machine.phase:
            case Phase.SAVE | Phase.SAVE_MERGED:
                await self._save()
            case Phase.TAKE_BACK | Phase.GO_ON:
                await self._take_over()
            case Phase.MARK | Phase.MARK_MERGED:
                await self._mark()
            case _:
                await self._merge(reconcile)

    async def _merge(self, reconcile: Reconcile) -> None:
        await reconcile()
        self.handed = None
        self.machine.returned(holds=self._holds(), is_awaited=self._held_checkpoints > 0)

    def _holds(self) -> bool:
        return holds_anything(self._runtime, self._control)

    async def _save(self) -> None:
        """Raises the errors of the store."""
        one, machine = self._one, self.machine
        try:
            async with self._shard.site.lease_time().timeout(one.hand_over_s()):
                handed = await one.call_hand_over()
        except Exception as error:  # noqa: BLE001 -- whatever the user's class raises
            self._allow_tasks()
            await self._runtime.start_work(held=True)
            if is_interruption(error):
                machine.unavailable()
            else:
                _warn_unsaved(one, error)
                machine.not_saved(has_handed_over=False)
            return
        if one.is_deleted:
            return
        self.handed, self._state = handed, handed.state
        if machine.has_returned:
            self._shard.states.hold(one, self.fence)
        try:
            await self._shard.states.secure(one, handed, has_merged=machine.has_returned)
        except (EncodeError, TooLarge) as error:
            _warn_unsaved(one, error)
            is_repeat = machine.phase is Phase.SAVE and not machine.runs_hooks
            if is_repeat and self._shard.states.carry(one, handed):
                machine.carried()
            else:
                machine.not_saved(has_handed_over=True)
        else:
            self.handed = None
            machine.saved()

    async def _take_over(self) -> None:
        """A state that is not saved waits for `take_over` without a limit."""
        is_saved = self.handed is None
        self._allow_tasks()
        try:
            async with self._shard.site.lease_time().timeout(AGAIN_S) if is_saved else nullcontext():
                await self._runtime.start(self._state, self._control, held=True)
        except TimeoutError:
            if not is_saved:
                raise
            self.machine.take_over_hangs()
        else:
            self.handed = self._state = None
            self.machine.took_over(holds=self._holds())

    def _allow_tasks(self) -> None:
        assert self._control.dependents is not None
        self._control.dependents.allow()

    async def _mark(self) -> None:
        try:
            await self._shard.lease.outlasting(self._shard.holder.mark_merge)
        except StoreError:
            if self.machine.has_returned:
                raise
            self.machine.unavailable()
        else:
            self.machine.marked()

    # The end

    def _leave_running(self) -> None:
        self._one.merging = None
        self._shard.resume_jobs(self._one)

    def _restart(self) -> None:
        """The message waits for the next start. An entity needs it for that, even if the merge is done."""
        one = self._one
        one.merging = None
        one.write_off()
        self._control.cell.mark_exiting(SAVED)
        if one.is_entity or not self.machine.is_recorded:
            raise CallRejected(NoProcess(f"{one} starts again for a merge"))

    def _failed(self, error: BaseException) -> None:
        """The object exits, as after any message that fails. A declared error of `reconcile` leaves it running, unless it can be undone."""
        one, machine, control = self._one, self.machine, self._control
        reason: object = error
        if not control.gate_open() or isinstance(error, asyncio.CancelledError):
            reachable("shards: a merge is cut off")
            reason = INTERRUPTED
            control.cell.mark_exiting(reason)
        elif isinstance(error, CallRejected) or for_the_caller(None, error) is not None:
            if machine.phase is Phase.CHECKPOINT or (
                machine.phase is Phase.RECONCILE and not machine.runs_hooks
            ):
                self._leave_running()
                if machine.phase is Phase.RECONCILE:
                    one.log.warning(HALF_MERGED, one, self.fence, extra=LOSS)
                return
            control.cell.mark_exiting(reason)
        self._remember(machine.past)
        is_dropped = machine.keeps_memory and one.drops_memory(reason)  # its class has chosen that
        if machine.may_double and not is_dropped:
            one.log.warning(HALF_MERGED, one, self.fence, extra=LOSS)

    def _remember(self, past: Past) -> None:
        site, attempt = self._shard.site, (self._shard.lease.name, self._one.key, self.fence)
        if not past:
            site.merge_pasts.pop(attempt, None)
            return
        if attempt not in site.merge_pasts:
            site.later(PAST_S, site.merge_pasts.pop, attempt, None)
        site.merge_pasts[attempt] = past

    # For the activation

    async def admit_checkpoint(self, state: object, *, by_reconcile: bool) -> bool:
        """See `Merging`."""
        machine = self.machine
        if by_reconcile:
            handed = Handed(state, self._shard.site.encode_state(state, "checkpoint"))
            if len(handed.encoded()) > CHECKPOINT_BYTES:
                return False  # it is refused. To keep that state would only make the object's next checkpoint fail too
            # `reconcile` may assign the merged state only after its checkpoint.
            is_alone = not works_beside_messages(self._runtime, self._control)
            self.handed = handed if is_alone and machine.keeps_memory else None
        elif machine.holds_checkpoints:
            await self._hold_checkpoint()
        contains = machine.checkpoints(by_reconcile=by_reconcile)
        if contains:
            self._shard.states.hold(self._one, self.fence)
        return contains

    async def _hold_checkpoint(self) -> None:
        one, site = self._one, self._shard.site
        time, began = site.lease_time(), site.now()
        self._held_checkpoints += 1
        try:
            while one.merging is self and not time.is_over(began, CHECKPOINT_S):
                await sleep(site.clock, LOOK_S)
        finally:
            self._held_checkpoints -= 1
        if self.machine.phase is not Phase.RECONCILE:  # it would replace the merged state with an earlier one
            raise ClaimLost(one.term, one.fence)


def _parts_of(one: Activation) -> tuple[Runtime, ProcessControl]:
    assert one.runtime is not None and one.control is not None
    return one.runtime, one.control


async def _await_calls(shard: Shard, one: Activation) -> None:
    site = shard.site
    time, began, limit_s = site.lease_time(), site.now(), JOB_S if any(one.jobs()) else HELD_S
    while has_calls(*_parts_of(one)) and not time.is_over(began, limit_s):
        await sleep(site.clock, LOOK_S)


def _warn_unsaved(one: Activation, error: Exception) -> None:
    one.log.warning("the state of %s cannot be saved, so it is merged only in memory: %r", one, error)
