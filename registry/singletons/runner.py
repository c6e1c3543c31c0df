"""Runs one singleton on this node.

`ownership_machine` decides whether the singleton may run here, and `delivery_machine` decides where its
messages go. This class passes events to them and carries out their decisions. All callbacks run one at a
time, through `SingletonTransport.submit`; coroutines report their results in the same way.
"""

from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from quorate.consensus import StoreError
from quorate.core import EncodeError, NotCallable, Pid, TooLarge, encode_error, sleep
from quorate.registry.records.parking import ParkedState
from quorate.registry.records.singleton_records import OwnerRecord, StartFailure
from quorate.registry.routing import delivery_machine as d
from quorate.registry.routing.delivery_machine import CONFIRMED, Envelope, Flush
from quorate.registry.routing.messages import (
    CallAnswer,
    DiscardState,
    NoParkedState,
    ParkedStateOffer,
    StateReceived,
    StateTransfer,
)

from . import earlier_states, handoff, process, shutdown
from . import ownership_machine as o
from .instance import Instance
from .ownership_machine import Phase
from .runner_base import RunnerBase


class SingletonRunner(RunnerBase):
    """See the module."""

    __slots__ = ()

    @property
    def owned(self) -> bool:
        """Whether a process of the singleton runs here, or is about to."""
        return self.instance is not None

    # Events; these run inside `SingletonTransport.submit`

    def owner_changed(self, own: OwnerRecord | None, revision: int) -> None:
        if own is not None and own.host != self.host.pid:
            self.failed = 0  # the store keeps the number of failures
        self.perform(self.machine.owner_changed(own, revision, self.host.now()))
        self.caught_up_to(revision)
        if own is None or own.host == self.host.pid:
            return
        if self.prepared is not None and own.fence > self.prepared[0].fence:
            self.prepared = None
        if own.fence > self.gained:
            self.found = None  # the other owner may have left a later state

    def want_changed(self) -> None:
        directory = self.host.directory
        want, wanted = directory.wants.get(self.name), directory.is_wanted(self.name)
        paused = want is not None and want.paused
        if not wanted:
            self.failed, self.error, self.log_try = 0, "", 1
        self.perform(self.machine.want_changed(self.host.now(), wanted=wanted, paused=paused))
        if paused and self.instance is not None and not self.machine.started:
            self.later(self._stop_start(self.instance, lambda: self.machine.paused))

    def place_changed(self) -> None:
        where, revision = self.host.directory.place(self.name)
        rests_until = self.host.directory.rests_until(self.name)
        self.perform(self.machine.assigned(where, revision, self.host.now(), rests_until=rests_until))
        if self.instance is not None and not self.machine.started and self._is_elsewhere():
            self.later(self._stop_start(self.instance, self._is_elsewhere))

    def _is_elsewhere(self) -> bool:
        """Whether the singleton is assigned to another live node."""
        where, _ = self.host.directory.place(self.name)
        return where is not None and where.host not in (None, self.host.pid)

    def session_opened(self, session: int) -> None:
        self.perform(self.machine.session_opened(session, self.host.now()))

    def session_lost(self, session: int) -> None:
        self.prepared = None
        self.perform(self.machine.session_lost(session, self.host.now()))

    def caught_up_to(self, revision: int) -> None:
        """This node knows all changes of owners up to this revision."""
        own = self.machine.own
        if own is not None and own.host == self.host.pid and own.fence > self.gained:
            # This host will gain it soon; until then, messages to it have to wait.
            revision = min(revision, own.fence - 1)
        self.perform(self.delivery.caught_up_to(revision))

    def host_down(self, host: Pid) -> None:
        if self.routers:
            self.routers.pop(host, None)
        earlier_states.host_down(self, host)
        if effects := self.delivery.host_down(host):
            self.perform(effects)
        machine = self.machine
        if machine.phase is Phase.LEAVING and machine.target == host:
            self.send_message(machine.prepare_failed, machine.fence, machine.attempt)

    def close(self) -> None:
        self.perform(self.machine.close(self.host.now()))
        if self.instance is not None and not self.machine.started:
            self.later(self._stop_start(self.instance, lambda: True))

    async def _stop_start(self, instance: Instance, wanted: Callable[[], bool]) -> None:
        """Kill the process if it is still starting after the time limit, and is `wanted` elsewhere or not at all."""
        limit_s = self.patience_s()
        await sleep(self.host.clock, limit_s)
        if self.is_current(instance) and not self.machine.started and instance.pid is not None and wanted():
            self.log.warning(
                "the singleton %r did not start within %g s, so its process is killed", self.term, limit_s
            )
            self.host.node.kernel.stop_process(instance.pid, "kill")

    def message_arrived(self, item: object) -> None:
        """Handle a message from a router or another host."""
        if isinstance(item, (Envelope, Flush)):
            self.perform(self.delivery.arrived(item))
            return
        now = self.host.now()
        match item:
            case StateTransfer():
                handoff.receive(self, item)
            case StateReceived(session=0):
                self.perform(self.machine.prepare_failed(item.fence, item.attempt, now))
            case StateReceived():
                self.perform(self.machine.prepared(item.fence, item.attempt, item.session, now))
            case DiscardState():
                if self.prepared is not None and (self.prepared[0].fence, self.prepared[0].attempt) == (
                    item.fence,
                    item.attempt,
                ):
                    self.prepared = None
            case ParkedStateOffer():
                earlier_states.offered(self, item)
            case NoParkedState():
                earlier_states.answered(self, item.fence, None)

    # Effects

    def perform(self, effects: "list[o.Effect] | list[d.Effect]") -> None:
        for effect in effects:
            _ACTIONS[type(effect)](self, effect)

    def wait(self, effect: o.Wait) -> None:
        due = self.host.now() + effect.delay_s
        if due < self._wakes_at:
            self._wakes_at = due
            self.host.clock.call_later(effect.delay_s, self._wake)

    def _wake(self) -> None:
        """Timers may fire slightly early. Then the machine asks to be woken again."""
        self._wakes_at = float("inf")
        self.send_message(self.machine.woken)

    async def acquire(self, effect: o.Acquire) -> None:
        try:
            own, revision = await self.records.acquire(effect.session, effect.assigned_revision)
        except StoreError as error:
            self.log.info("cannot become the owner of the singleton %r yet, will retry: %s", self.term, error)
            self.send_message(self.machine.acquire_failed, effect.op)
            return
        self.send_message(self.machine.acquired, effect.op, own, revision)

    def start(self, effect: o.Start) -> None:
        instance = self.instance = Instance(effect.own)
        self.gained = effect.own.fence
        self.perform(self.delivery.gained(effect.own.fence))
        self.later(process.start(self, instance))

    def ended(self, effect: o.Ended) -> None:
        instance, self.instance = self.instance, None
        unhandled = list(instance.unhandled.values()) if instance is not None else []
        self.perform(self.delivery.ended(unhandled))
        self.host.ownership_changed()

    async def release(self, effect: o.Release) -> None:
        try:
            parked = self.host.parking.get(self.name, effect.fence)
            if parked is not None and parked.interim:  # other nodes delete the states that it contains
                await self.host.parking.written()
            failure = self._failure() if self.failed else None
            listed = self._still_needed(parked) if parked is not None else []
            own, revision = await self.records.release(
                effect.fence, self.machine.session, parked=parked, listed=listed, failure=failure
            )
        except StoreError as error:
            self.log.info("cannot release the singleton %r yet, will retry: %s", self.term, error)
            self.send_message(self.machine.release_failed, effect.op)
            return
        self.send_message(self.machine.released, effect.op, own, revision)

    def _still_needed(self, parked: ParkedState) -> list[int]:
        """If this state is not on disk: the states in it that may be."""
        unwritten = partial(self.host.parking.is_unwritten, self.name)
        return [fence for fence in parked.holds if not unwritten(fence)] if unwritten(parked.fence) else []

    def _failure(self) -> StartFailure:
        """Return the record of the start that has just failed. If the singleton has failed with it, log that."""
        directory, retry_s = self.host.directory, self.machine.retry_s(self.host.now())
        failure = directory.next_failure(self.name, self.host.pid, self.error, self.failed, retry_s)
        if directory.has_failed(self.name, failure) and not directory.has_failed(self.name):
            self.report("%s started on no node for a long time; see `quorate singletons`")
        return failure

    def accept(self, effect: d.Accept) -> None:
        """Pass the message to the process that runs here."""
        instance = self.instance
        assert instance is not None
        self._numbers += 1
        instance.unhandled[self._numbers] = effect.envelope
        if instance.control is not None:
            process.deliver(self, instance, self._numbers, effect.envelope)

    def lost(self, effect: d.Lost) -> None:
        """Notify the router that messages may be lost. It does not confirm that they have arrived."""
        self.routers.pop(effect.router, None)
        self.send(effect.router, effect)

    def forward(self, effect: d.Forward) -> None:
        """Send the message to the owner on another node."""
        item = effect.item
        if isinstance(item, Flush):  # it may have waited here since before the singleton left
            if item.token == CONFIRMED:
                self.routers.pop(item.router, None)
            if not self.host.transport.reachable(effect.to):  # the router would repeat it in vain
                self.lost(d.Lost(item.router, effect.via))
                return
        elif self.host.transport.reachable(item.router):
            # This may be its first message, which came after the singleton had left.
            self.routers[item.router] = None
            self.host.transport.watch(item.router)
        try:
            self.host.transport.send(effect.to, self.name, item)
        except (EncodeError, TooLarge) as error:
            self.log.error(
                "a message to the singleton %r was not forwarded to %s: %s", self.term, effect.to, error
            )
            if isinstance(item, Envelope) and item.message.call:
                answer = NotCallable(
                    f"{self.term!r} has moved, and the call was not forwarded to {effect.to.node}: {error}"
                )
                self.delivery.answered(item.router, item.message.sequence)
                self.send(
                    item.router, CallAnswer(item.message.sequence, *encode_error(self.host.codec, answer))
                )


def _later(
    step: Callable[[SingletonRunner, Any], Coroutine[Any, Any, None]],
) -> Callable[[SingletonRunner, Any], None]:
    """A step that takes time, and runs concurrently with everything else."""
    return lambda runner, effect: runner.later(step(runner, effect))


def _settling(
    step: Callable[[SingletonRunner, Any], Coroutine[Any, Any, None]],
) -> Callable[[SingletonRunner, Any], None]:
    """`_later`, for a step that saves the state or parks it."""

    def act(runner: SingletonRunner, effect: Any) -> None:
        if runner.instance is not None:
            runner.settle_state(runner.instance, step(runner, effect))

    return act


_ACTIONS: dict[type, Callable[[SingletonRunner, Any], object]] = {
    o.Wait: SingletonRunner.wait,
    o.Acquire: _later(SingletonRunner.acquire),
    o.Start: SingletonRunner.start,
    o.Ended: SingletonRunner.ended,
    o.Release: _later(SingletonRunner.release),
    # a move
    o.HandOver: _later(handoff.hand_over),
    o.Prepare: handoff.prepare,
    o.Commit: _later(handoff.commit),
    o.Reclaim: _later(handoff.reclaim),
    o.Renewed: handoff.renewed,
    o.Resume: _later(handoff.resume),
    o.Abandon: handoff.abandon,
    o.Depart: handoff.depart,
    # stopping without a move
    o.Park: shutdown.park,
    o.Retire: _settling(shutdown.retire),
    o.Remove: _later(shutdown.remove),
    # messages
    d.Accept: SingletonRunner.accept,
    d.Forward: SingletonRunner.forward,
    d.Bounce: lambda runner, e: runner.send(e.parcel.router, e),
    d.Flushed: lambda runner, e: runner.send(e.router, e),
    d.Lost: SingletonRunner.lost,
}
