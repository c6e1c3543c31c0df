"""The process of a singleton: how it starts, gets its messages, and exits."""

import contextvars
import logging
from functools import partial

from quorate.consensus import StoreError
from quorate.core import (
    DecodeError,
    Dependents,
    Down,
    NotCallable,
    Request,
    TooLarge,
    safe_repr,
    start_held,
)
from quorate.registry.entities.activation import Surroundings
from quorate.registry.entities.partition import Partition
from quorate.registry.entities.singleton import begin
from quorate.registry.entities.singleton_partition import SingletonPartition
from quorate.registry.errors import ClaimLost, NotASingleton
from quorate.registry.records.keys import PartitionName, holds_singletons
from quorate.registry.records.singleton_records import CHECKPOINT_BYTES, STEADY_S
from quorate.registry.routing.delivery_machine import Envelope
from quorate.registry.routing.messages import ENTITY, MESSAGE, Call, unpack_content

from .earlier_states import expire, first_state
from .instance import Instance, held_by
from .ownership_machine import Phase
from .runner_base import Handled, RunnerBase


async def start(runner: RunnerBase, instance: Instance) -> None:
    """Start the process, and have it take over the newest state that is available."""
    found = None
    try:
        state, found = await first_state(runner, instance)
        if not runner.is_current(instance) or runner.machine.phase is not Phase.RUNNING:
            instance.ended()
            return
        instance.jobs, checkpoint = runner.records.jobs(), instance.checkpoint
        _spawn(runner, instance)
        assert instance.control is not None
        if found is not None:
            instance.took(held_by(found), found.state)
        await instance.control.run(partial(begin, state=state, control=instance.control))
        instance.begun = True
        if found is not None and len(found.state) <= CHECKPOINT_BYTES:
            await runner.record_held(instance, found.state)
        elif found is not None:
            if instance.checkpoint is checkpoint:  # otherwise `take_over` has written a later state
                runner.keep_interim(instance, found.state)
            runner.later(runner.record_held(instance))  # callers do not wait for the disk
    except Exception as error:  # noqa: BLE001 -- whatever the user's class raises is its own failure to start
        runner.found = found  # kept, because its node may be gone at the next attempt
        start_failed(runner, instance, error)
        return
    runner.host.transport.submit(_started, runner, instance)


def _spawn(runner: RunnerBase, instance: Instance) -> None:
    """Create the process. Raises whatever its `__init__` raises, and `NotASingleton`."""
    host = runner.host
    want = host.directory.wants.get(runner.name)
    kind = host.runnable(want.kind) if want is not None else None
    if kind is None:
        known = want.kind if want is not None else "nothing"
        raise NotASingleton(
            f"the class of the singleton {runner.term!r} is not exported on {host.node.name}: {known}"
        )
    gate, lasts_s = runner.gate(instance), partial(host.store.session.lasts_s, instance.own.session)
    runs = kind
    if isinstance(runner.term, PartitionName):
        runs = SingletonPartition if holds_singletons(runner.name) else Partition
    factory = host.node.exports.factory_of(runs)
    server, control = contextvars.Context().run(start_held, host.node.kernel, runs, gate, lasts_s, factory)
    instance.server, instance.control = server, control
    server.name, server.fence, server._quorate_keeper = runner.term, instance.fence, runner
    if isinstance(server, Partition):
        server.belongs_to(
            Surroundings(
                host.node,
                kind,
                runner.name,
                host.store,
                host.groups,
                instance.own.session,
                gate,
                lasts_s,
                runner.patience_s,
                host.config.park_s,
                host.partitions.setdefault((kind, runs), set()),
                host.entity_backlog,
                host.pacer,
                host.transport.task,
                host.encode_state,
                host.decode_state,
                partial(host.entity_ref, runner.name),
                runner.may_lack,
                runner.states(instance.fence),
                runner.reminders(instance.fence),
                host.starts,
                lambda: host.directory.rosters.get(runner.name, ()),
                instance.mark_used,
                host.report,
            )
        )
    elif host.stores.has_reminders(runner.name):
        runner.reminders(instance.fence)
    host.node.watch(control.pid, lambda down: host.transport.submit(_down, runner, instance, down))
    for number, envelope in list(instance.unhandled.items()):
        deliver(runner, instance, number, envelope)


def deliver(runner: RunnerBase, instance: Instance, number: int, envelope: Envelope) -> None:
    """Put a message into the mailbox of the process."""
    assert instance.pid is not None
    instance.mark_used()
    reply = Handled(runner, number, envelope)
    try:
        content = unpack_content(runner.host.codec, envelope.message.body)
    except DecodeError as error:
        reply.fail(
            NotCallable(f"{runner.term!r} did not handle the message, because it cannot be decoded: {error}")
        )
        return
    if isinstance(content, Call):
        reply.sender = content.sender
        request = Request(content.method, content.args, content.kwargs, reply, content.chain, content.trace)
    else:
        request = Request(MESSAGE, (content.message,), {}, reply)
    if (
        isinstance(instance.server, Partition)
        and request.method == ENTITY
        and instance.server.accept(request)
    ):
        return
    runner.host.kernel.request(instance.pid, request)


def start_failed(runner: RunnerBase, instance: Instance, error: Exception) -> None:
    """The singleton could not take over. If the session was lost meanwhile, that determines what follows."""
    if instance.pid is None:
        instance.ended()
    if not runner.gate(instance)() or (instance.over and instance.pid is not None):
        return
    if runner.machine.wanted:  # otherwise it was removed, so nobody needs to know
        _count_failure(runner)
        _log_failure(runner, instance, error)
    if instance.pid is not None:
        runner.host.node.kernel.stop_process(instance.pid, error)
    else:
        runner.send_message(runner.machine.exited, instance.fence)


def _count_failure(runner: RunnerBase) -> None:
    known = runner.host.directory.failures.get(runner.name)  # possibly of another node
    runner.failed = max(runner.failed, known.tries if known is not None else 0) + 1


def _log_failure(runner: RunnerBase, instance: Instance, error: Exception) -> None:
    """Log a new error with its traceback, and the same one again each time that the number of tries has doubled."""
    text = safe_repr(error)
    new = text != runner.error
    runner.error = text
    if not new and runner.failed < runner.log_try:
        return
    runner.log_try = 2 * runner.failed
    runner.log.error(
        "the singleton %r did not start (fence %d): %s (attempt %d; it will be retried)",
        runner.term,
        instance.fence,
        text,
        runner.failed,
        exc_info=error if new else None,
    )


def _started(runner: RunnerBase, instance: Instance) -> None:
    if not runner.is_current(instance) or instance.control is None or instance.over:
        return
    host = runner.host
    runner.prepared = None
    runner.log.debug("the singleton %r runs here with fence %d", runner.term, instance.fence)
    runner.report(f"{host.node.name} runs %s", logging.INFO)
    failed = runner.failed or runner.name in host.directory.failures
    if failed and instance.server is not None and instance.server._quorate_runs:  # that may fail again
        host.clock.call_later(STEADY_S, host.transport.submit, _started_well, runner, instance)
    else:
        _started_well(runner, instance)
    if runner.machine.phase is Phase.RUNNING:
        instance.go_on()
    runner.perform(runner.machine.process_started(instance.fence, host.now()))
    expire(runner)
    host.ownership_changed()


def _started_well(runner: RunnerBase, instance: Instance) -> None:
    """Forget why the singleton did not start before."""
    if runner.is_current(instance) and not instance.over:
        runner.failed, runner.error = 0, ""
        failure = runner.records.failure()
        if failure is not None:
            runner.later(runner.persist(instance, lambda: runner.records.forget_failure(failure)))


def _down(runner: RunnerBase, instance: Instance, down: Down) -> None:
    """The process is dead. The ownership lasts until everything that the process started is dead too."""
    dependents = instance.control.dependents if instance.control is not None else None
    if dependents or isinstance(instance.server, Partition):
        runner.later(_last_down(runner, instance, dependents))
    else:
        _gone(runner, instance)


async def _last_down(runner: RunnerBase, instance: Instance, dependents: Dependents | None) -> None:
    if dependents is not None:
        await dependents.ended()
    if isinstance(instance.server, Partition):
        await instance.server.ended()
    runner.host.transport.submit(_gone, runner, instance)


def _gone(runner: RunnerBase, instance: Instance) -> None:
    instance.ended()
    if not runner.is_current(instance):
        return
    if instance.handed and instance.encoded is not None and runner.machine.phase is not Phase.PARKING:
        runner.settle_state(instance, _keep_handed(runner, instance, instance.encoded))
    else:
        failure = instance.server._quorate_failure if instance.server is not None else None
        if failure is not None and not runner.machine.steady(runner.host.now()):
            _count_failure(runner)
            runner.error = f"run: {safe_repr(failure)}"
        restarts = instance.restarts
        runner.perform(runner.machine.exited(instance.fence, runner.host.now(), restarts=restarts))


async def _keep_handed(runner: RunnerBase, instance: Instance, encoded: bytes) -> None:
    """The process exited after it had handed its state over, and before another node took it: keep the state."""
    if not runner.records.awaits_state(instance):
        try:
            await runner.records.save(instance, runner.term, encoded)
            runner.drop_interim(instance.fence)
        except (ClaimLost, StoreError, TooLarge):
            await runner.keep(runner.parked_state(instance, encoded))
    runner.send_message(runner.machine.exited, instance.fence)
