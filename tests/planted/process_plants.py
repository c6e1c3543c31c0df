"""Bugs in the registry, in singletons, and between the processes of two nodes. A context manager each.

As in `store_plants.py`: each is one slip in one place. `test_plants.py` checks that each does what its name says, and
nothing else.
"""

import asyncio
import itertools
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any
from unittest.mock import patch
from weakref import WeakKeyDictionary

from quorate.consensus import NoQuorum, OutcomeUnknown
from quorate.core import Dependents, Peer, SignalLane, WhenFull
from quorate.core.distribution.peer_state import PeerState
from quorate.core.distribution.pending_calls import PendingCalls
from quorate.core.distribution.remote import RemoteProcesses
from quorate.core.processes.calls import PendingCall
from quorate.core.scheduling.call_context import current_process
from quorate.durable.objects.runtime import DurableRuntime
from quorate.durable.reminders import state_reminders
from quorate.durable.transactions.journal import Journal
from quorate.durable.transactions.transaction_machine import Transaction
from quorate.registry import Claim
from quorate.registry.groups.copies import Copies
from quorate.registry.groups.group_machine import Page
from quorate.registry.names.merge_runs import MergeRuns
from quorate.registry.names.registration import RegistrationRequest
from quorate.registry.names.strong import StrongNames
from quorate.registry.objects.runtime import Runtime
from quorate.registry.pending import Pending
from quorate.registry.records.parking import ParkedState, Parking
from quorate.registry.singletons.shards.activation import Activation, Handed
from quorate.registry.singletons.shards.fences import Fences
from quorate.registry.singletons.shards.lifecycle import DELETED
from quorate.registry.singletons.shards.policy import ON_DEMAND
from quorate.registry.singletons.shards.shard import Shard
from quorate.registry.singletons.shards.site import Site

Planted = AbstractContextManager[Any]
LATER_S = 0.2


# -- names and singletons --------------------------------------------------------------------------------------


def registration_without_quorum() -> Planted:
    """A registry that gets no answer takes a name for its own if its copy of the store shows nobody there."""
    register = StrongNames.register

    async def eager(
        self: StrongNames, key: bytes, asked: RegistrationRequest, timeout_s: float | None
    ) -> Claim:
        try:
            return await register(self, key, asked, timeout_s)
        except NoQuorum, OutcomeUnknown:
            if self._store.peek(key).value is not None:
                raise
            return self._hold(key, asked, 0, self._store.status().revision + 1, self._store.session.id)

    return patch.object(StrongNames, "register", eager)


def name_stays_with_the_dead() -> Planted:
    """A process dies, its claim ends, and nobody takes its name away."""

    def give_up(self: StrongNames, key: bytes, claim: Claim) -> None:
        self._forget(key, claim)

    return patch.object(StrongNames, "_give_up", give_up)


def replacement_does_not_wait() -> Planted:
    """A replacer deletes the owner's record itself. The former claim is valid until its node sees that."""
    patient = StrongNames.replace

    async def hasty(
        self: StrongNames, key: bytes, asked: RegistrationRequest, timeout_s: float | None
    ) -> Claim:
        owner = self.living(self._store.peek(key).value)
        if owner is not None and owner.pid != asked.pid:
            await self._delete(key, owner.fence, timeout_s)
        return await patient(self, key, asked, timeout_s)

    return patch.object(StrongNames, "replace", hasty)


def members_outlive_their_exit() -> Planted:
    """A copy that catches up after a lost link gets the new rows, but not the removals."""
    apply = Copies.apply

    async def forgetful(self: Copies, peer: Any, page: Page) -> None:
        await apply(self, peer, page if peer.visible else page._replace(removed=[]))

    return patch.object(Copies, "apply", forgetful)


def conflict_without_merge() -> Planted:
    """The loser of a conflict takes its merge for done."""

    async def done(self: MergeRuns, *_: object) -> bool:
        return True

    return patch.object(MergeRuns, "run", done)


def acts_after_its_lease() -> Planted:
    """A claim is valid until somebody says that it is lost: nobody looks at the clock before an act."""

    def valid(self: Claim) -> bool:
        return not self._over and not self._leaving

    return patch.object(Claim, "valid", valid)


def gate_left_open() -> Planted:
    """A singleton's handler goes on whatever has become of its node's session."""

    def gate(self: Site, session: int) -> Callable[[], bool]:
        return lambda: True

    return patch.object(Site, "gate", gate)


def background_work_goes_on() -> Planted:
    """A task that a singleton has started belongs to nobody: it goes on beside the next owner."""

    def start(self: Dependents, steps: Coroutine[Any, Any, Any], create: Callable[..., Any]) -> Any:
        return create(steps)

    return patch.object(Dependents, "start", start)


def large_state_forgotten() -> Planted:
    """A node keeps only small states of singletons that have left it."""
    add = Parking.add

    def thrifty(self: Parking, state: ParkedState) -> None:
        if len(state.data) <= 256 * 1024:
            add(self, state)

    return patch.object(Parking, "add", thrifty)


def handoff_loses_state() -> Planted:
    """A singleton that has handed its state over goes on with its messages until the new owner is there."""
    collect = Shard.collect

    async def hasty(self: Shard, *, may_stay: bool = False) -> Handed | None:
        cargo = await collect(self, may_stay=may_stay)
        if (one := self.active.get(b"")) is not None and one.control is not None and self.lease.valid():
            one.control.release()
        return cargo

    return patch.object(Shard, "collect", hasty)


# -- states ------------------------------------------------------------------------------------------------------


@contextmanager
def cancelled_retire_stops_saving() -> Iterator[None]:
    """An entity stops saving when its deletion has begun, but ends only if the caller of `retire` waits to the end."""
    retire, deleted, require_kept = Activation.retire, Activation.deleted, Journal.require_kept
    left_over: list[Journal] = []  # of the entities whose `retire` was cancelled too late

    async def reply_all_the_same(self: Journal, one: Transaction) -> None:
        """A second safeguard would fail the later calls."""
        if self not in left_over:
            await require_kept(self, one)

    def only_stop_saving(self: Activation) -> None:
        if self.shard.policy is not ON_DEMAND:
            deleted(self)
        elif self.server is not None:
            self.runtime.retired()

    async def in_the_caller(self: Activation, fence: int) -> None:
        control = self.control
        if self.shard.policy is not ON_DEMAND or control is None or self._retiring or self.stage in DELETED:
            return await retire(self, fence)
        self._require(fence)
        over = asyncio.get_running_loop().create_future()
        self._retiring = Pending(over)
        control.suspend()
        try:
            await self.shard.erase(self)
            deleted(self)
        except asyncio.CancelledError:
            journal = getattr(self.runtime, "journal", None)
            if journal is not None and journal.retired is not None:
                left_over.append(journal)
            raise
        finally:
            self._retiring = None
            over.set_result(None)
            control.resume()
        self.shard.site.task(self._end_retired(control))
        return None

    with (
        patch.object(Activation, "retire", in_the_caller),
        patch.object(Activation, "deleted", only_stop_saving),
        patch.object(Journal, "require_kept", reply_all_the_same),
    ):
        yield


def restart_keeps_its_fence() -> Planted:
    """Each start of an object in a partition has the fence of the partition."""
    return patch.object(Fences, "take", lambda self, key, created=0: self._lease.fence)


def no_hand_over_erases() -> Planted:
    """The None of the default `hand_over` counts as a state."""
    usual = Activation.last_save
    return patch.object(Activation, "last_save", lambda self: usual(self) if self.key else None)


def idle_entity_erased() -> Planted:
    """An entity that has nothing to hand over saves None."""
    usual = Activation.last_save
    return patch.object(Activation, "last_save", lambda self: None if self.key else usual(self))


@contextmanager
def job_recorded_before_its_state() -> Iterator[None]:
    """A run of a job is recorded without waiting for its changes to be saved."""
    write = Journal.write

    def write_later(self: Journal, one: Transaction) -> None:
        """A block that is written immediately hardly ever arrives after the record."""
        work = self.host.work
        if one.blocks and work is not None and current_process() in work.runners:
            self.settle(one)
            self.save_later()
        else:
            write(self, one)

    with patch.object(DurableRuntime, "save", Runtime.save), patch.object(Journal, "write", write_later):
        yield


def reply_kept_in_memory() -> Planted:
    """The reply to a call with a key is not written with the changes of that call."""
    change = Journal.change

    def changing(self: Journal, part: bytes, data: bytes | None) -> object:
        if part.startswith(b"\0once"):
            return self.parts.set(part, data)
        return change(self, part, data)

    return patch.object(Journal, "change", changing)


def due_reminder_displaced() -> Planted:
    """A reminder that is set again no longer counts, even if it has not been handled to its end."""
    return patch.object(state_reminders, "replacing", lambda reminder, *_, **__: {reminder.name: reminder})


# -- signals between nodes -------------------------------------------------------------------------------------


class Remembering:
    """A signal lane that keeps what was sent last."""

    def __init__(self, lane: SignalLane) -> None:
        self._lane = lane
        self.last: bytes | None = None

    def send_signal(
        self,
        payload: bytes,
        sender: int = 0,
        receiver: int | None = None,
        attachments: Sequence[bytes] = (),
        when_full: WhenFull = WhenFull.WAIT,
    ) -> bool:
        full = self._lane.send_signal(payload, sender, receiver, attachments, when_full)
        self.last = self.last if attachments else payload
        return full

    def when_room(self, sender: int, receiver: int | None, callback: Callable[[], object]) -> None:
        self._lane.when_room(sender, receiver, callback)

    def hold_incoming(self, held: bool) -> None:
        self._lane.hold_incoming(held)

    def fail(self, reason: str) -> None:
        self._lane.fail(reason)


def duplicate_after_reconnect() -> Planted:
    """What was sent last over a link that was lost is sent again over the next one: it might not have arrived."""
    link_up = RemoteProcesses.link_up
    lanes: WeakKeyDictionary[RemoteProcesses, dict[str, Remembering]] = WeakKeyDictionary()

    def again(self: RemoteProcesses, peer: Peer, lane: SignalLane, told: Callable[[], object]) -> None:
        known = lanes.setdefault(self, {})
        before, known[peer.name] = known.get(peer.name), Remembering(lane)
        link_up(self, peer, known[peer.name], told)
        if before is not None and before.last is not None:
            lane.send_signal(before.last, when_full=WhenFull.OWED)

    return patch.object(RemoteProcesses, "link_up", again)


@contextmanager
def reordered_after_reconnect() -> Iterator[None]:
    """What is sent while there is no link is kept, and sent behind newer messages when there is one again."""
    send, link_up = RemoteProcesses.send, RemoteProcesses.link_up
    kept: WeakKeyDictionary[RemoteProcesses, dict[str, list[tuple[Any, object]]]] = WeakKeyDictionary()

    def keeping(self: RemoteProcesses, to: Any, message: object, *rest: Any) -> None:
        if to.node in self.peers:
            send(self, to, message, *rest)
        else:
            kept.setdefault(self, {}).setdefault(to.node, []).append((to, message))

    def flushing(self: RemoteProcesses, peer: Peer, lane: SignalLane, told: Callable[[], object]) -> None:
        link_up(self, peer, lane, told)

        def flush() -> None:
            for to, message in kept.get(self, {}).pop(peer.name, []):
                send(self, to, message)

        self.kernel.clock.call_later(LATER_S, flush)

    with patch.object(RemoteProcesses, "send", keeping), patch.object(RemoteProcesses, "link_up", flushing):
        yield


def late_reply_delivered() -> Planted:
    """The number of a call that was given up is used for the next one, which gets the answer to the first."""

    usual = PendingCalls.add

    def add(self: PendingCalls, peer: PeerState, pending: PendingCall) -> int:
        self._ids = [next(number for number in itertools.count(1) if number not in self._peers)]
        return usual(self, peer, pending)

    return patch.object(PendingCalls, "add", add)


def lost_down() -> Planted:
    """The end of a link is told to callers and to linked processes, and forgotten for monitors."""
    link_down = RemoteProcesses.link_down

    def forgetful(
        self: RemoteProcesses, lost: Peer, told: Callable[[], object], unsent: SignalLane | None = None
    ) -> None:
        peer = self.peers.get(lost.name)
        if peer is not None and peer.link_number == lost.link_number:
            peer.monitors.clear()
        link_down(self, lost, told, unsent)

    return patch.object(RemoteProcesses, "link_down", forgetful)
