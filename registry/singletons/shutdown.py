"""How a node gives up a singleton without a target, because the node stops or has lost its session.

A node that stops gives up the ownership, with the state as the checkpoint. A node that has lost its session
may not act any more. It stops the process, and parks the state here for the next owner. A node without a disk
has to pass on what is parked there before it stops. A voter stays while other nodes need it to save their states.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress

from quorate.consensus import StoreError
from quorate.core import CalleeExited, DecodeError, TooLarge, sleep, timeout
from quorate.registry.errors import ClaimLost
from quorate.registry.logs import log_about
from quorate.registry.records.keys import decode_name
from quorate.registry.records.singleton_records import OwnerRecord

from . import handoff
from . import ownership_machine as o
from .context import HostContext, some_singletons
from .instance import Instance
from .owner_store import OwnerStore
from .ownership_machine import Phase
from .runner_base import MOVED, RETRY_S, RunnerBase

log = logging.getLogger("quorate.registry")

PARKED = "this node has lost its session, so the state of %s is parked here for the next owner"
REMOVED = "removed"  # the exit reason of a singleton that was removed
SAVED_AT_ONCE = 100  # parked states
NAMED_UNSAVED = 100  # singletons in one line of the log
NOTICE_S = 0.5  # nodes that are stopped together know of each other after this long
LATE_S = 3.0  # the last voter of a majority waits this long for other nodes to begin to stop


# -- after the loss of the session ---------------------------------------------------------------------------


def park(runner: RunnerBase, effect: o.Park) -> None:
    """Interrupt the process, and park its state."""
    instance = runner.instance
    assert instance is not None
    control = instance.control
    unbegun = handoff.take_unbegun(instance)
    if control is not None:
        control.interrupt()
        if control.dependents is not None:
            control.dependents.end()
    runner.perform(runner.delivery.ended(unbegun))
    runner.later(_park(runner, instance, effect))


async def _park(runner: RunnerBase, instance: Instance, effect: o.Park) -> None:
    if instance.control is not None:
        if (effect.started or instance.begun) and not instance.over:
            await _keep_state(runner, instance)
        runner.host.node.kernel.stop_process(instance.control.pid, ClaimLost(runner.term, instance.fence))
        await instance.until_ended()
    runner.host.transport.submit(_parked, runner, instance)


async def _keep_state(runner: RunnerBase, instance: Instance) -> None:
    """Call `hand_over`, although the session is lost, and park what it returns.

    If the ownership has ended because it was just given up, nothing is parked, because the store has the
    state.
    """
    if instance.given_up is not None and await instance.given_up:
        return
    instance.check_use()
    assert instance.server is not None
    if runner.records.awaits_state(instance) or not instance.server._quorate_hands_over:
        return
    limit_s = runner.handing_s(runner.host.config.park_s)
    with suppress(TimeoutError):  # a move may be taking the state, or giving it back
        async with timeout(runner.host.clock, limit_s), instance.handing_over():
            pass
    # A checkpoint is whole, even if the message that waits for it is not.
    encoded, state = instance.saving or instance.encoded, None
    interrupted = instance.interrupted and instance.saving is None
    if encoded is None:
        try:
            handed = await instance.hand_over(runner.host.pacer, lambda: limit_s, runner.encode_handed)
            state, interrupted = handed.state, instance.interrupted
            encoded = handed.encoded()
        except Exception as error:  # noqa: BLE001 -- whatever the user's class raises
            handoff.log_lost_state(runner, instance, error, state)
            return
    if await runner.keep_own(instance, encoded, interrupted=interrupted):
        runner.report(PARKED)


def _parked(runner: RunnerBase, instance: Instance) -> None:
    if runner.instance is instance:
        runner.instance = None
    runner.perform(runner.machine.parked(instance.fence, runner.host.now()))
    runner.host.left_here(runner.name)
    runner.host.ownership_changed()


# -- when the node stops -------------------------------------------------------------------------------------


async def retire(runner: RunnerBase, effect: o.Retire) -> None:
    """Give up the ownership, with its state as the checkpoint. If the store does not take the state, park it."""
    instance = runner.instance
    if (
        instance is None
        or instance.control is None
        or not await handoff.take_state(runner, instance, Phase.RETIRING)
    ):
        return
    await handoff.terminate(instance)
    if instance.over or runner.machine.phase is not Phase.RETIRING:
        return  # its state is kept by what has ended it
    assert instance.encoded is not None
    given_up = instance.given_up = asyncio.get_running_loop().create_future()
    try:
        succeeded, own, revision = await _give_up(runner, instance, instance.encoded)
    except (StoreError, TooLarge, DecodeError) as error:
        given_up.set_result(False)
        if runner.host.parking.get(runner.name, instance.fence) is not None:
            why = str(error).replace("%", "%%")
            runner.report(f"the store did not take the state of %s, so it is parked here: {why}")
        runner.host.node.kernel.stop_process(instance.control.pid, MOVED)
        return
    given_up.set_result(succeeded)
    if not succeeded and await runner.keep_own(instance, instance.encoded):
        runner.report("the ownership of %s had already ended, so its state is parked here")
    runner.host.transport.submit(_retired, runner, instance, own, revision)


async def _give_up(
    runner: RunnerBase, instance: Instance, encoded: bytes
) -> tuple[bool, OwnerRecord | None, int]:
    """Call `OwnerStore.retire`. If that fails, park the state, and try once more.

    The transaction that stores the state also records that it is not missing. So the parked copy never counts in addition.
    """
    try:
        return await runner.records.retire(instance)
    except (StoreError, TooLarge, DecodeError):
        instance.handed = False  # otherwise it would also be saved when the process exits
        await runner.keep_own(instance, encoded)
    answer = await runner.records.retire(instance)
    if answer[0]:
        runner.host.parking.remove(runner.name, instance.fence)
    return answer


def _retired(runner: RunnerBase, instance: Instance, own: OwnerRecord | None, revision: int) -> None:
    if not runner.is_current(instance) or instance.pid is None or runner.machine.phase is not Phase.RETIRING:
        return
    unbegun = handoff.last_messages(runner, instance)
    runner.instance = None
    runner.perform(runner.delivery.ended(unbegun))
    runner.host.node.kernel.stop_process(instance.pid, MOVED)
    runner.perform(runner.machine.retired(instance.fence, own, revision, runner.host.now()))
    runner.host.ownership_changed()


# -- when the singleton is removed ---------------------------------------------------------------------------


async def remove(runner: RunnerBase, effect: o.Remove) -> None:
    """Stop the process when its jobs and the message in progress are done, or have taken too long. Its state is not kept."""
    instance = runner.instance
    if instance is None or instance.fence != effect.fence:
        return
    if instance.control is None:  # it has not started, and will not
        instance.ended()
        runner.send_message(runner.machine.exited, instance.fence)
        return
    host = runner.host
    await instance.not_retiring()  # the record may be gone before `retire` has its reply
    with suppress(CalleeExited):
        if instance.retired:  # so it is held already
            await instance.control.drained(host.clock, runner.patience_s())
        elif instance.begun:  # reentrant calls may wait for ever
            await instance.hold_beside_reentrant(
                host.clock, runner.patience_s, lambda: runner.is_current(instance)
            )
            await instance.unfinished(host.clock, runner.patience_s)
    instance.handed = False  # so that nothing is kept
    host.node.kernel.stop_process(instance.control.pid, REMOVED)


# -- before a node without a disk stops ----------------------------------------------------------------------


async def save_parked(host: HostContext, limit_s: float) -> None:
    """Wait until nothing is parked here any more, for at most `limit_s` seconds.

    If a singleton has an owner, that takes the state (see `earlier_states.py`). Otherwise the store does.
    """
    with suppress(TimeoutError):
        async with timeout(host.clock, limit_s):
            while names := host.parking.names():
                for start in range(0, len(names), SAVED_AT_ONCE):
                    some = names[start : start + SAVED_AT_ONCE]
                    await asyncio.gather(*[_save_latest(host, name) for name in some])
                await sleep(host.clock, RETRY_S)


async def _save_latest(host: HostContext, name: bytes) -> None:
    records = OwnerStore(host.store, host.groups, host.codec, name, host.pid, host.never_existed)
    for parked in host.parking.of(name)[-1:]:
        try:
            if await records.save_parked(parked):
                host.parking.remove(name, parked.fence)
        except (StoreError, DecodeError) as error:
            log_about(host.node, decode_name(name)).info(
                "cannot save the state of the singleton %r yet: %s", decode_name(name), error
            )


def report_unsaved(host: HostContext) -> None:
    """Log what is parked only in the memory of this node, which stops."""
    names = host.parking.names()
    if names and host.parking.in_memory:
        log.error(
            "%s stops and has no data directory, so the latest state of %s may be lost: neither the store nor another node has "
            "confirmed that it has it",
            host.node.name,
            some_singletons(names, NAMED_UNSAVED),
        )


# -- before a voter stops ------------------------------------------------------------------------------------


async def stay_for_others(host: HostContext, until: float) -> None:
    """Wait while other nodes may need this voter in order to save their states. `until` is the deadline.

    The voter first waits until the store lists it as stopping. Then it also knows of all voters that began to stop before it. So
    if a majority stops, at least one of them knows that it is needed.
    """
    if host.node.name not in host.store.status().voters or not (_guests(host) or _other_owners(host)):
        return

    async def pause(seconds: float) -> None:
        await sleep(host.clock, max(0.0, min(seconds, until - host.now())))

    async def wait_while(condition: Callable[[], object]) -> None:
        while condition() and host.store.session.valid() and host.now() < until:
            await pause(RETRY_S)

    await wait_while(lambda: not _is_stopping(host, host.node.name))
    late = host.now() + LATE_S

    def awaited() -> set[str]:
        needed, owners = _is_needed(host), _other_owners(host)
        if not needed or host.now() >= late:
            owners = {node for node in owners if _is_stopping(host, node)}
        return owners | _guests(host) if needed else owners

    await pause(NOTICE_S)
    if not awaited():
        return
    await wait_while(lambda: awaited() and host.now() < late)
    if (nodes := awaited()) and host.store.session.valid() and host.now() < until:
        log.warning(
            "%s waits at most %.0f s for %d other nodes to stop, because they need a majority of the voters to save the states of "
            "their singletons",
            host.node.name,
            until - host.now(),
            len(nodes),
        )
    await wait_while(awaited)
    await pause(RETRY_S)  # so that the last owner gets its reply


def _is_stopping(host: HostContext, node: str) -> bool:
    member = host.directory.members.get(node)
    return member is not None and member.stopping


def _is_needed(host: HostContext) -> bool:
    """Whether the voters that keep running are no majority."""
    voters, members = host.store.status().voters, host.directory.members
    return sum(node in members and not members[node].stopping for node in voters) <= len(voters) // 2


def _guests(host: HostContext) -> set[str]:
    """The nodes without a vote that can run singletons. They may have no disk, so they count before they begin to drain."""
    voters = host.store.status().voters
    return {node for node, member in host.directory.members.items() if member.exports and node not in voters}


def _other_owners(host: HostContext) -> set[str]:
    return {own.node for own in host.directory.owners.values()} - {host.node.name}
