"""The move of a singleton from one live node to another, in the order in which it happens.

    source                                        target                        store
    1 drain the mailbox, call `hand_over()`
    2 StateTransfer(fence, state)    ---------->  3 keep the state
    4                                <----------  StateReceived(session)
    5 `terminate`, then the commit   ---------------------------------------->  a new fence
    6 forward the waiting messages   ---------->  7 `take_over(state)`, then the messages

If `hand_over()` raises, or a message had to be cancelled, the process is stopped, and the singleton starts again from its checkpoint. If anything else
fails before 5, it takes its state back and continues; after a `terminate` of its own, a new process does. If the outcome of 5 is unknown, the source first renews its own
record, so that a late commit can only fail. The ownership machine decides each next step. If a topology forbids a link
between the two nodes, the move does not begin.

A state that fits into the store becomes the checkpoint in 5. A larger one is sent in parts (`routing/bulk.py`). The source writes it to
its disk before 5, and the store lists it as missing. The target writes it to its own disk while the singleton runs, and only then
removes it from that list. So unless a disk fails, it is always on one from which `earlier_states.py` gets it back.
"""

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial

from quorate.consensus import OutcomeUnknown, StoreError
from quorate.core import CalleeExited, DecodeError, EncodeError, Request, Subject, safe_repr, sleep, timeout
from quorate.registry.entities.held_process import Handed
from quorate.registry.entities.partition import Partition
from quorate.registry.entities.singleton import begin
from quorate.registry.entities.versions import require_readable, version_of
from quorate.registry.records.singleton_records import LARGE_BYTES, STATE_BYTES
from quorate.registry.routing.delivery_machine import Envelope
from quorate.registry.routing.messages import DiscardState, StateReceived, StateTransfer

from . import ownership_machine as o
from .instance import Instance
from .ownership_machine import Phase
from .process import start_failed
from .runner_base import MOVED, Handled, RunnerBase

log = logging.getLogger("quorate.registry")

LOOK_S = 0.1  # how often to look whether an earlier `hand_over` has ended
INTERRUPTED = "interrupted"  # the exit reason of a process whose message was cancelled in the middle


# -- 1: the source -------------------------------------------------------------------------------------------


async def hand_over(runner: RunnerBase, effect: o.HandOver) -> None:
    instance = runner.instance
    if not _may_link(runner):
        runner.send_message(runner.machine.prepare_failed, effect.fence, effect.attempt)
        return
    if instance is None or instance.control is None:
        return
    if isinstance(instance.server, Partition) and not await _has_turn(runner, instance.server, effect):
        return
    if not await take_state(runner, instance, Phase.LEAVING):
        return
    assert instance.encoded is not None
    machine, may_move = runner.machine, _may_move(runner, len(instance.encoded))
    runner.send_message(
        machine.handed_over if may_move else machine.cannot_move, effect.fence, effect.attempt
    )


async def _has_turn(runner: RunnerBase, partition: Partition, effect: o.HandOver) -> bool:
    """Wait for the turn of a partition, unless the node stops. Returns False if its move was called off meanwhile."""
    machine = runner.machine

    def wanted() -> bool:
        leaving = machine.phase is Phase.LEAVING and machine.attempt == effect.attempt
        return leaving and machine.where is not None and machine.where.host == machine.target

    await runner.host.departures.turn(partition.running(), lambda: wanted() and not machine.closing)
    if not wanted():
        runner.send_message(machine.stayed, effect.fence, effect.attempt)
    return wanted()


def _may_link(runner: RunnerBase) -> bool:
    """Whether this node may link with the target. If not, the singleton stays here, and is not interrupted."""
    node, target = runner.host.node, runner.machine.target
    forbidden = None if target is None else node.link_forbidden(target.node)
    if target is None or forbidden is None:
        return True
    runner.host.transport.reachable(target)  # if the target has refused, ask again for the next attempt
    before, runner.cannot_move = runner.cannot_move, str(forbidden)
    if before != runner.cannot_move:
        runner.log.warning("the singleton %r stays on %s: %s", runner.term, node.name, forbidden)
    return False


def _may_move(runner: RunnerBase, size: int) -> bool:
    """Whether a state of this size may move to another node. If not, the singleton stays here."""
    before, runner.cannot_move = runner.cannot_move, None
    if size > STATE_BYTES:
        runner.cannot_move = f"its state of {size} bytes is over the limit of {STATE_BYTES}; make it smaller"
        if before is None:
            runner.log.error(
                "the singleton %r stays on %s: %s", runner.term, runner.host.node.name, runner.cannot_move
            )
    elif size > LARGE_BYTES:
        runner.log.warning(
            "the state of the singleton %r has %d bytes, which blocks a node's event loop while it is encoded or "
            "decoded. Above %d bytes, the singleton cannot move to another node.",
            runner.term,
            size,
            STATE_BYTES,
        )
    return size <= STATE_BYTES


async def take_state(runner: RunnerBase, instance: Instance, phase: Phase) -> bool:
    """Hold the process and call its `hand_over`. Returns False if that failed; then the next step has begun already."""
    attempt, limit_s, turn = runner.machine.attempt, runner.patience_s(), instance.handing_over()
    # An earlier `hand_over` has its own time limit.
    while turn.locked() and not (instance.handed or instance.over):
        await sleep(runner.host.clock, LOOK_S)
    try:
        async with timeout(runner.host.clock, limit_s):
            await turn.acquire()
    except TimeoutError:
        runner.log.warning(
            "the singleton %r did not take its state back within %g s, so its process is killed",
            runner.term,
            limit_s,
        )
        if instance.pid is not None:
            # The state that it had handed over is kept.
            runner.host.node.kernel.stop_process(instance.pid, "kill")
        return False
    try:
        return await _held_and_handed(runner, instance, attempt, phase)
    finally:
        turn.release()


async def _held_and_handed(runner: RunnerBase, instance: Instance, attempt: int, phase: Phase) -> bool:
    host, control, machine = runner.host, instance.control, runner.machine
    assert control is not None

    def wanted() -> bool:
        return machine.phase is phase and machine.attempt == attempt

    stops = phase is Phase.RETIRING
    try:
        held = await instance.hold(host.clock, runner.patience_s, wanted, stops=stops)
        if not held and wanted():
            breaks = stops or machine.closing or await _only_reentrant(runner, instance, wanted)
            left = await instance.unfinished(host.clock, runner.patience_s) if breaks else ""
            held = breaks and not left
            if left and wanted():
                runner.log.warning(
                    "the singleton %r still has %s in progress after %g s, so they are cancelled",
                    runner.term,
                    left,
                    runner.patience_s(),
                )
                held = await instance.break_off(host.node, runner.gate(instance), host.config.park_s)
    except CalleeExited:
        return False
    if not wanted() and not (instance.interrupted and runner.gate(instance)()):
        return False  # the move was called off meanwhile, see `resume`
    if not held:
        runner.log.warning(
            "the singleton %r did not finish a message or a job within %g s, so it was not handed over",
            runner.term,
            runner.patience_s(),
        )
        host.transport.submit(_stayed, runner, instance, attempt)
        return False
    instance.check_use()
    try:
        handed = await instance.hand_over(
            host.pacer, lambda: runner.handing_s(runner.patience_s()), runner.encode_handed
        )
    except CalleeExited:
        return False
    except Exception as error:
        runner.log.error(
            "hand_over of the singleton %r failed, so its process is stopped", runner.term, exc_info=error
        )
        host.node.kernel.stop_process(control.pid, error)
        return False
    if instance.interrupted:
        await _end_interrupted(runner, instance, handed)
        return False
    instance.state, instance.handed = handed.state, True
    try:
        instance.encoded = handed.encoded()
    except EncodeError as error:
        runner.log.error(
            "the singleton %r was not handed over, because its state cannot be encoded: %s",
            runner.term,
            error,
        )
        host.transport.submit(_not_encodable, runner, instance, attempt, error)
        return False
    return True


async def _end_interrupted(runner: RunnerBase, instance: Instance, handed: Handed) -> None:
    """End the process as a crash would, because a message was cancelled in the middle. Its state is parked for `reconcile`."""
    assert instance.pid is not None
    try:
        instance.encoded = handed.encoded()
    except EncodeError as error:
        log_lost_state(runner, instance, error, handed.state)
    else:
        if not runner.gate(instance)():
            return  # the session is lost, so `shutdown.park` does both
        await runner.keep_own(instance, instance.encoded, interrupted=True)
    runner.host.node.kernel.stop_process(instance.pid, INTERRUPTED)


async def _only_reentrant(runner: RunnerBase, instance: Instance, wanted: Callable[[], bool]) -> bool:
    """Hold the process, and return whether only reentrant calls are in progress, which may never finish."""
    assert instance.control is not None
    limit_s = runner.host.config.park_s
    return instance.control.reentrant_calls > 0 and (
        await instance.hold_beside_reentrant(runner.host.clock, lambda: limit_s, wanted)
    )


def _stayed(runner: RunnerBase, instance: Instance, attempt: int) -> None:
    if runner.machine.phase is Phase.LEAVING and instance.control is not None:
        instance.go_on()
        runner.perform(runner.machine.stayed(instance.fence, attempt, runner.host.now()))
    elif runner.machine.phase is Phase.RETIRING and instance.pid is not None:
        runner.host.node.kernel.stop_process(instance.pid, "kill")


def _not_encodable(runner: RunnerBase, instance: Instance, attempt: int, error: Exception) -> None:
    if runner.machine.phase is Phase.RETIRING and instance.pid is not None:
        log_lost_state(runner, instance, error, instance.state)
        runner.host.node.kernel.stop_process(instance.pid, error)
    else:
        runner.perform(runner.machine.prepare_failed(instance.fence, attempt, runner.host.now()))


def log_lost_state(runner: RunnerBase, instance: Instance, error: Exception, state: object) -> None:
    """The last resort: log the state itself. So this record is never summarised."""
    log.error(
        "the state of the singleton %r (fence %d) since its last checkpoint is lost: %s. The state was %.10000r",
        runner.term,
        instance.fence,
        safe_repr(error),
        state,
        extra=Subject(runner.host.node.name, runner.term, instance.fence, instance.pid).fields(),
    )


# -- 2 to 4: the state travels -------------------------------------------------------------------------------


def prepare(runner: RunnerBase, effect: o.Prepare) -> None:
    """Send the state to the target."""
    host, instance = runner.host, runner.instance
    assert instance is not None and instance.encoded is not None
    transfer = StateTransfer(host.pid, effect.fence, effect.attempt, instance.encoded, instance.began)
    host.send_state(effect.target, runner.name, transfer)
    if not instance.is_small() and not runner.records.awaits_state(instance):
        runner.keep_interim(instance, instance.encoded)
    host.later(host.config.prepare_s, _check_progress, runner, effect, not instance.is_small())


def _check_progress(runner: RunnerBase, effect: o.Prepare, large: bool) -> None:
    """Call off the move if the target has not confirmed the state, unless parts are still arriving there."""
    host, machine = runner.host, runner.machine
    left_s = host.bulk.progress_at(effect.target.node) + host.config.prepare_s - host.now()
    if large and left_s > 0 and machine.phase is Phase.LEAVING and machine.attempt == effect.attempt:
        host.later(max(left_s, LOOK_S), _check_progress, runner, effect, large)
    else:
        runner.send_message(machine.prepare_failed, effect.fence, effect.attempt)


def abandon(runner: RunnerBase, effect: o.Abandon) -> None:
    """The target does not need the state any more."""
    runner.host.bulk.call_off(effect.target, runner.name, effect.fence)
    runner.send(effect.target, DiscardState(effect.fence, effect.attempt))


def receive(runner: RunnerBase, transfer: StateTransfer) -> None:
    """Another node wants to hand its singleton over to this node.

    That is refused while an earlier process of it is being parked here, because callers would have to wait for that.
    """
    host = runner.host
    want, session = host.directory.wants.get(runner.name), host.store.session.id
    busy = runner.machine.closing or runner.machine.phase is Phase.PARKING
    if busy or want is None or host.runnable(want.kind) is None:
        session = 0
    if session:
        try:
            state = host.decode_state(transfer.state)
            require_readable(host.runnable(want.kind) if want else None, version_of(state))
            runner.prepared = transfer, state
        except DecodeError as error:
            runner.log.error(
                "the singleton %r stays on %s, because its state cannot be decoded here: %s",
                runner.term,
                transfer.host.node,
                error,
            )
            session = 0
    runner.send(transfer.host, StateReceived(transfer.fence, transfer.attempt, session))


# -- 5: the store decides ------------------------------------------------------------------------------------


async def terminate(instance: Instance) -> None:
    """Run the singleton's `terminate` while this node is still the owner, so that it has ended when the next one starts."""
    assert instance.control is not None
    with suppress(CalleeExited):
        await instance.control.terminate(MOVED)


async def commit(runner: RunnerBase, effect: o.Commit) -> None:
    """Make the target the owner."""
    instance = runner.instance
    assert instance is not None
    instance.to_keep = None
    await terminate(instance)
    try:
        if not instance.is_small():
            await _write_large(runner, instance)
        own, revision = await runner.records.commit(
            instance, effect.target, effect.target_session, effect.attempt
        )
    except StoreError as error:
        runner.log.info(
            "the move of the singleton %r to %s failed, or is not confirmed: %s",
            runner.term,
            effect.target.node,
            error,
        )
        unknown = isinstance(error, OutcomeUnknown)
        runner.send_message(runner.machine.commit_failed, effect.fence, unknown=unknown)
        return
    runner.send_message(runner.machine.commit_answered, effect.fence, own, revision)


async def _write_large(runner: RunnerBase, instance: Instance) -> None:
    """Wait until the state is on this node's disk, or that has failed or takes too long. Raises `StoreError`."""
    encoded = instance.encoded
    assert encoded is not None
    instance.to_keep = runner.parked_state(instance, encoded)
    if not runner.records.awaits_state(instance):
        await runner.records.settle(instance)
        if runner.interim(instance) is None:  # a checkpoint was in doubt
            runner.keep_interim(instance, encoded)
        limit_s = runner.host.config.drain_s
        try:
            async with timeout(runner.host.clock, limit_s):
                await runner.host.parking.written()
        except TimeoutError:
            runner.log.warning(
                "the singleton %r moves before its state is on this node's disk, which did not take it within %g s",
                runner.term,
                limit_s,
            )


async def reclaim(runner: RunnerBase, effect: o.Reclaim) -> None:
    """Renew this node's own record, because the outcome of the commit is unknown."""
    instance = runner.instance
    assert instance is not None
    try:
        own, revision = await runner.records.reclaim(instance, effect.session)
    except StoreError as error:
        runner.log.info(
            "it is not known yet whether the singleton %r has moved, will retry: %s", runner.term, error
        )
        runner.send_message(runner.machine.reclaim_failed, effect.fence)
        return
    runner.send_message(runner.machine.reclaimed, own, revision)


def renewed(runner: RunnerBase, effect: o.Renewed) -> None:
    """The singleton is still here, under a new fence."""
    instance = runner.instance
    assert instance is not None and instance.server is not None
    interim = runner.interim(instance)
    if interim is not None:
        instance.took([instance.fence], interim.data)
    instance.holds[instance.fence] = None  # listed as missing by `reclaim`
    instance.own = effect.own
    instance.fence = runner.gained = effect.own.fence
    instance.server.fence = effect.own.fence
    if interim is not None:
        held = (*interim.holds, interim.fence)
        runner.host.parking.add(replace(interim, fence=instance.fence, holds=held, shared=interim.data))
        runner.later(runner.record_held(instance))
    runner.perform(runner.delivery.renewed(effect.own.fence))


async def resume(runner: RunnerBase, effect: o.Resume) -> None:
    """The move was called off: the process continues. If it has handed its state over, it takes it back first."""
    instance = runner.instance
    if instance is None or instance.control is None:
        return
    if instance.control.terminated:  # it starts again, with the state that it has handed over
        runner.host.node.kernel.stop_process(instance.control.pid, MOVED)
        return
    if instance.draining:
        instance.go_on()
    async with instance.handing_over():
        if instance.handed:
            state = instance.state
            try:
                await instance.control.run(partial(begin, state=state, control=instance.control))
            except Exception as error:  # noqa: BLE001 -- whatever the user's class raises is its own failure to start
                start_failed(runner, instance, error)
                return
            instance.handed, instance.state, instance.encoded = False, None, None
    if runner.is_current(instance) and runner.machine.phase is Phase.RUNNING:
        instance.go_on()


# -- 6: the messages follow ----------------------------------------------------------------------------------


def depart(runner: RunnerBase, effect: o.Depart) -> None:
    """The singleton has another owner: forward the waiting messages, and stop the process."""
    host, instance = runner.host, runner.instance
    assert instance is not None
    unbegun = last_messages(runner, instance)
    runner.log.debug(
        "the singleton %r has moved to %s with fence %d", runner.term, effect.to.host.node, effect.to.fence
    )
    runner.report(f"{host.node.name} has moved %s to {effect.to.host.node}", logging.INFO)
    runner.instance = None
    runner.routers = {
        router: None for router in runner.delivery.senders() if host.transport.reachable(router)
    }
    for router in runner.routers:
        host.transport.watch(router)
    runner.perform(runner.delivery.moved(effect.to, unbegun))
    if instance.to_keep is not None:  # until the new owner has it on disk
        host.given[runner.name] = instance.fence
        runner.settle_state(instance, runner.keep(instance.to_keep))
    host.moved.add(runner.name)
    if instance.pid is not None:
        host.node.kernel.stop_process(instance.pid, MOVED)
    host.ownership_changed()


def last_messages(runner: RunnerBase, instance: Instance) -> list[Envelope]:
    """Return the messages for the next owner. Calls whose reply was deferred fail: they must not run again there."""
    unbegun = take_unbegun(instance)
    for number in list(instance.unhandled):
        text = f"{runner.term!r} has moved before it replied to the call, so the outcome is unknown"
        runner.handled(number, None, CalleeExited(text, MOVED))
    return unbegun


def take_unbegun(instance: Instance) -> list[Envelope]:
    """Hold the process, and remove all messages that it has not begun to handle. Returns them in order."""
    numbers = list(instance.unhandled)
    if instance.control is not None:
        instance.control.hold()
        waiting = [message.caller for message in instance.control.take_mailbox() if type(message) is Request]
        if isinstance(instance.server, Partition):
            waiting += instance.server.unbegun()
        waiting_numbers = [caller.number for caller in waiting if isinstance(caller, Handled)]
        numbers = sorted([*instance.dropped, *waiting_numbers])
    return [envelope for number in numbers if (envelope := instance.unhandled.pop(number, None)) is not None]
