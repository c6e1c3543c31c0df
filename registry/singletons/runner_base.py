"""What all steps in a singleton's life on one node share: its two state machines, its process and its records.

The steps are functions in `process.py`, `earlier_states.py`, `handoff.py` and `shutdown.py`. `runner.py`
calls them for the effects of the state machines.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from dataclasses import replace
from functools import partial
from typing import Any

from quorate.consensus import StoreError
from quorate.core import NoProcess, Pid, Ref, Request, SubjectLogger, encode_value, sleep
from quorate.registry.entities.held_process import INTERRUPTED
from quorate.registry.entities.partition import Partition
from quorate.registry.entities.reminders import Due, Reminders
from quorate.registry.entities.schedule import job_id
from quorate.registry.entities.singleton import LastSave, Parked
from quorate.registry.errors import ClaimLost, Removed
from quorate.registry.logs import log_about
from quorate.registry.records.keys import PartitionName, decode_name
from quorate.registry.records.parking import ParkedState
from quorate.registry.records.singleton_records import decode_checkpoint
from quorate.registry.routing import delivery_machine as d
from quorate.registry.routing.delivery_machine import Delivery, Envelope
from quorate.registry.routing.messages import (
    REMINDER,
    CallAnswer,
    ParkedStateOffer,
    StateTransfer,
    encode_failure,
)
from quorate.registry.states.owned import Owned

from . import ownership_machine as o
from .context import HostContext
from .instance import Instance
from .owner_store import OwnerStore, revision_of
from .ownership_machine import Ownership

RETRY_S = 0.2
WRITE_AGAIN_S = 5.0  # after the disk has failed
LOOK_S = 0.01  # how often to look whether this node has seen its own write
MOVED = "handed_over"  # the exit reason of a process whose singleton runs elsewhere now


class RunnerBase:
    """One singleton on one node. There may be tens of thousands, so each has few objects for the garbage collector."""

    __slots__ = (
        "_delivery",
        "_numbers",
        "_wakes_at",
        "cannot_move",
        "error",
        "failed",
        "found",
        "gained",
        "host",
        "instance",
        "log_try",
        "machine",
        "name",
        "prepared",
        "records",
        "routers",
        "term",
    )

    def __init__(self, host: HostContext, name: bytes) -> None:
        self.host = host
        self.name = name
        self.term = decode_name(name)
        self.machine = Ownership(host.pid)
        self._delivery = Delivery(host.pid, host.latest_router)
        self.records = OwnerStore(host.store, host.groups, host.codec, name, host.pid, host.never_existed)
        self.instance: Instance | None = None
        self.routers: dict[Pid, None] = {}
        """Routers that have sent messages to an ownership that has moved, and may not know yet that these have arrived."""
        self.prepared: tuple[StateTransfer, object] | None = None
        """The state that another node has sent so that the singleton can move here, encoded and decoded."""
        self.found: StateTransfer | ParkedStateOffer | None = None
        """The state with which a failed start began. The next start begins with it too."""
        self.failed = 0
        """The number of failed starts in a row, on all nodes."""
        self.error = ""
        """The error of the last failed start."""
        self.log_try = 1
        """While a start fails with the same error, the number of the next failed start to log."""
        self.cannot_move: str | None = None
        """Why the singleton stays here although it is assigned to another node."""
        self.gained = 0
        """The last fence for which this node has had a process."""
        self._numbers = 0
        self._wakes_at = float("inf")

    @property
    def delivery(self) -> Delivery:
        """What is known of the messages to this singleton, and of all links that were lost."""
        self.report_lost_links()
        return self._delivery

    @property
    def fence(self) -> int:
        """That of the present ownership; 0 if there is none."""
        return self.machine.fence if self.instance is None else self.instance.fence

    @property
    def log(self) -> SubjectLogger:
        """The logger for records about this singleton."""
        want, pid = self.host.directory.wants.get(self.name), self.instance and self.instance.pid
        return log_about(self.host.node, self.term, self.fence, pid, kind=want and want.kind)

    def report(self, text: str, level: int = logging.WARNING) -> None:
        """See `HostContext.report`."""
        self.host.report(text, self.name, self.fence, level)

    def report_lost_links(self) -> None:
        """See `LostLinks`."""
        for host in self.host.lost_links.take(self.name):
            self.host_down(host)

    def host_down(self, host: Pid) -> None:
        """Messages to this host or router, or from there, may be lost."""
        raise NotImplementedError

    def perform(self, effects: "list[o.Effect] | list[d.Effect]") -> None:
        """Carry out what one of the state machines has decided."""
        raise NotImplementedError

    def send_message(self, event: Callable[..., list[o.Effect]], *args: Any, **kwargs: Any) -> None:
        """Pass an event and the time to the ownership machine, in turn with everything else."""
        self.host.transport.submit(lambda: self.perform(event(*args, self.host.now(), **kwargs)))

    def settle_state(self, instance: Instance, work: Coroutine[Any, Any, object]) -> None:
        """`later`, for work that saves or parks the state of an ownership, which may end meanwhile."""
        state = self.name, instance.fence
        self.host.in_hand.add(state)

        async def settled() -> None:
            try:
                await work
            finally:
                self.host.in_hand.discard(state)

        self.later(settled())

    def later(self, work: Coroutine[Any, Any, object]) -> None:
        """Run a coroutine concurrently with everything else. It reports its result through `send_message` or `submit`."""
        self.host.transport.task(work)

    def send(self, to: Pid, item: object) -> None:
        self.host.send(to, self.name, item)

    def gate(self, instance: Instance) -> Callable[[], bool]:
        """Return a function that says whether the session under which this instance runs is alive."""
        return self.host.gate(instance.own.session)

    def is_current(self, instance: Instance) -> bool:
        return self.instance is instance and self.machine.fence == instance.fence

    def patience_s(self) -> float:
        """How long a message in progress, or `hand_over`, may take. There is less time when the node stops."""
        return self.host.config.park_s if self.machine.closing else self.host.config.drain_s

    def handing_s(self, patience_s: float) -> float:
        """How long `hand_over` may take. A partition has to wait for its entities first, and for what they have started."""
        if isinstance(self.term, PartitionName):
            return 3 * patience_s + self.host.kernel.config.exit_deadline_s
        return patience_s

    def encode_handed(self, state: object) -> bytes:
        """Encode the result of `hand_over`. Raises `EncodeError`."""
        return self.host.encode_state(state, f"the result of hand_over of {self.term!r}")

    def handled(self, number: int, value: object, error: Exception | None) -> None:
        """The process has handled a message: reply to the caller, if there is one."""
        envelope = self.instance.unhandled.pop(number, None) if self.instance is not None else None
        if envelope is None or not envelope.message.call:
            return
        codec = self.host.codec
        kind, body = encode_value(codec, value) if error is None else encode_failure(codec, error)
        self.delivery.answered(envelope.router, envelope.message.sequence)
        self.send(envelope.router, CallAnswer(envelope.message.sequence, kind, body))

    async def persist(self, instance: Instance, write: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Write to the store, and retry until that succeeds or this ownership has ended."""
        while self.gate(instance)():
            try:
                await write()
                return
            except StoreError as error:
                self.log.info(
                    "cannot write a record of the singleton %r yet, will retry: %s", self.term, error
                )
                await sleep(self.host.clock, RETRY_S)

    async def keep(self, parked: ParkedState) -> bool:
        """Keep a state here until a later owner has it. Returns False if the store has it already, or a later one."""
        if parked.data == (parked.checkpoint or self.host.no_state):
            self.drop_interim(parked.fence)
            return False
        self.host.parking.add(parked)
        self.host.transport.submit(self.host.left_here, self.name)
        await self.host.parking.written()
        return True

    async def keep_own(self, instance: Instance, encoded: bytes, *, interrupted: bool = False) -> bool:
        """`keep` the state of an ownership, unless that is unused and an earlier state is missing, which counts instead.

        A state that was `interrupted` can only go to `reconcile`. If the class has none, it is dropped.
        """
        if self.records.awaits_state(instance):
            return False
        if isinstance(instance.server, Partition) and not self.parks() and encoded == self.encode_handed({}):
            return False
        parked = replace(self.parked_state(instance, encoded), interrupted=interrupted)
        if interrupted and instance.server is not None and not instance.server._quorate_reconciles:
            if parked.data != parked.checkpoint:
                self.report(f"{INTERRUPTED}; define reconcile() to merge them")
            return False
        return await self.keep(parked)

    def keep_interim(self, instance: Instance, encoded: bytes) -> None:
        """Begin to write a large state that the ownership may continue with. See `ParkedState`."""
        kept = self.host.parking.get(self.name, instance.fence)
        if kept is not None and not kept.interim:
            return  # the ownership has ended meanwhile
        history = self.records.history()
        # Without those that the store has recorded. Otherwise each crash would add one.
        holds = tuple([fence for fence in instance.holds if fence >= history.fence or history.lacks(fence)])
        parked = replace(self.parked_state(instance, encoded), in_doubt=None, holds=holds, interim=True)
        self.host.parking.add(parked)
        self.later(self.host.parking.written())

    def interim(self, instance: Instance) -> ParkedState | None:
        """The interim state of this ownership, unless a checkpoint has followed it."""
        kept = self.host.parking.get(self.name, instance.fence)
        current = kept is not None and kept.interim and kept.revision == revision_of(instance.checkpoint)
        return kept if current else None

    def drop_interim(self, fence: int) -> None:
        """The store has a later state of this ownership."""
        kept = self.host.parking.get(self.name, fence)
        if kept is not None and kept.interim:
            self.host.parking.remove(self.name, fence)
            self.later(self.host.parking.written())

    async def record_held(self, instance: Instance, state: bytes | None = None) -> None:
        """`OwnerStore.record_held`, as soon as the interim state is on disk, because other nodes then delete their copies."""
        parking = self.host.parking
        while parking.is_unwritten(self.name, instance.fence):
            await parking.written()
            if not parking.is_unwritten(self.name, instance.fence):
                break
            await sleep(self.host.clock, WRITE_AGAIN_S)
            if not self.is_current(instance):
                return
        await self.persist(instance, lambda: self.records.record_held(instance, state))

    def parked_state(self, instance: Instance, encoded: bytes) -> ParkedState:
        item = instance.checkpoint
        checkpoint = decode_checkpoint(self.host.codec, item).data if item is not None else None
        return ParkedState(
            self.name,
            instance.fence,
            self.host.node.name,
            encoded,
            revision_of(item),
            checkpoint,
            instance.in_doubt,
            tuple(instance.holds),
            instance.shared,
        )

    def may_lack(self) -> bool:
        """Whether an earlier owner may have left a state that no later one has received."""
        return self.parks() and not all(map(self.host.left_nothing, self.records.history().missing))

    def parks(self) -> bool:
        """Whether its owners may leave states: the class of the singleton, or of the entities, defines `hand_over`."""
        want = self.host.directory.wants.get(self.name)
        kind = None if want is None else self.host.runnable(want.kind)
        return kind is None or kind._quorate_hands_over

    # Services for the singleton

    key = b""

    def states(self, fence: int) -> Owned:
        """The way to the stored state of this ownership. Raises `ClaimLost`."""
        instance = self._acting(fence)
        if instance.owned is None:
            gate = self.gate(instance)
            instance.owned = Owned(
                self.host.stores,
                self.name,
                lambda: instance.fence,
                lambda: self.instance is instance and not instance.over and gate(),
            )
        return instance.owned

    def reminders(self, fence: int) -> Reminders:
        """The reminders of this ownership. Those of earlier owners are delivered from the first call on. Raises `ClaimLost`."""
        instance, host = self._acting(fence), self.host
        if instance.reminders is None:
            deliver = partial(self._remind, instance)
            instance.reminders = Reminders(self.states(fence), host.clock, host.starts, deliver)
            if host.stores.has_reminders(self.name):
                instance.reminders.load()
        return instance.reminders

    def _acting(self, fence: int) -> Instance:
        instance = self.instance
        if instance is None or instance.fence != fence or instance.over or not instance.may_save:
            raise ClaimLost(self.term, fence)
        return instance

    def _remind(self, instance: Instance, delivery: Due) -> None:
        if instance.over or instance.pid is None:
            return
        instance.began = None
        if isinstance(instance.server, Partition):
            instance.server.remind(delivery)
        else:
            self.host.kernel.request(instance.pid, Request(REMINDER, (delivery,), {}, delivery))

    def ref(self) -> Ref[Any]:
        """The singleton's own reference, which follows it."""
        return self.host.ref(self.name)

    def dropped(self, parked: Parked[Any]) -> None:
        """The singleton does not use the state of an earlier owner."""
        self.report(f"%s dropped the state that was parked on {parked.node}; define reconcile() to merge it")

    def job_done(self, job: str) -> float | None:
        """See `Memory`."""
        return None if self.instance is None else self.records.job_done(self.instance, job)

    async def set_job_done(self, job: str, until: float) -> None:
        """See `Memory`. Tries until the store has it."""
        instance = self.instance
        while instance is not None and self.gate(instance)():
            try:
                jobs = type(instance.server)._quorate_jobs if instance.server is not None else {}
                kept = [job_id(name, schedule) for name, schedule in jobs.items()]
                await self.records.save_job(instance, job, until, kept)
                return
            except StoreError as error:
                self.log.info("cannot record the job %s of the singleton %r yet: %s", job, self.term, error)
                await sleep(self.host.clock, RETRY_S)
        raise ClaimLost(self.term, self.machine.fence)

    def last_save(self) -> LastSave:
        """The last checkpoint, or the large state that stands in for it."""
        instance = self.instance
        if instance is None:
            raise ClaimLost(self.term, self.fence)
        if (interim := self.interim(instance)) is not None:
            return LastSave(interim.data)
        item = instance.checkpoint
        return LastSave(None if item is None else decode_checkpoint(self.host.codec, item).data)

    async def retire(self, fence: int) -> None:
        """See `Singleton.retire`. Returns when this node has begun to stop the process."""
        instance = self.instance
        if instance is None or instance.fence != fence or not self.gate(instance)():
            raise ClaimLost(self.term, fence)

        async def remove() -> None:
            await self.records.remove(self.term, fence)
            instance.deleted()

        await instance.delete(remove, self.host.transport.task)
        while self.machine.wanted and self.is_current(instance):
            await sleep(self.host.clock, LOOK_S)

    async def checkpoint(self, fence: int, state: object, merged: int | None = None) -> None:
        """See `Singleton.checkpoint`. If `reconcile` calls this, `merged` is the fence of the state that it merges."""
        instance = self.instance
        if instance is None or instance.fence != fence or not instance.may_save or not self.gate(instance)():
            raise ClaimLost(self.term, fence)
        instance.began = None
        data = self.host.encode_state(state, "checkpoint")
        instance.saving = data if instance.does_one_thing() else None
        offer = instance.reconciling.get(merged) if merged is not None else None
        if offer is not None:
            instance.merged(offer, self.records.history())
        try:
            await self.records.save(instance, self.term, data)
        except asyncio.CancelledError:
            if self.gate(instance)():  # the singleton itself cancelled it, and continues
                instance.saving = None
            raise
        except Exception:
            instance.saving = None
            raise
        instance.saving = None  # the caller continues in this very step, or never if the gate has closed
        self.drop_interim(fence)
        if instance.encoded is not None:  # it is taking its state back after a move was called off
            instance.encoded = data


class Handled:
    """Sends the process's reply to one message to the router that the message came from, if a caller waits."""

    __slots__ = ("is_call", "number", "router", "runner", "sender")

    def __init__(self, runner: RunnerBase, number: int, envelope: Envelope) -> None:
        self.runner = runner
        self.number = number
        self.is_call = envelope.message.call
        self.router = envelope.router
        self.sender: int | None = None  # see `Call`

    def reply(self, value: object) -> None:
        self.runner.host.transport.submit(self.runner.handled, self.number, value, None)

    def fail(self, error: Exception) -> None:
        if not isinstance(error, NoProcess) or isinstance(error, Removed):
            self.runner.host.transport.submit(self.runner.handled, self.number, None, error)
        elif self.runner.instance is not None:  # the process exited before it handled this message
            self.runner.instance.dropped.append(self.number)
