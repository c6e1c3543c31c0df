"""A shard: what is placed, owned, fenced and moved. It holds activations by key, and gives them their messages.

A plain singleton is a shard with the one key `b""`. What differs between the kinds is in its `Policy`; `policy.py` has the table.
Its owner knows fences and bytes, but no user class, and drives it in this order:

    start ─> open ─> quiesce ─> collect ─> terminate ─> take_unbegun ─> end
               ^        │          │
               └────────┴─ resume ─┘          after the loss of the lease: interrupt ─> collect ─> end

A message is in the mailbox of its activation, or else it waits here, in order, until there is one. While the node drains, it has to pass
the `Intake` first.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice
from math import inf
from typing import Any, Protocol

from quorate.consensus import Compare, Op, StoreError
from quorate.core import (
    CalleeExited,
    Caller,
    EncodeError,
    GenServer,
    MailboxFull,
    Pid,
    ProcessControl,
    Request,
    SubjectLogger,
    TooLarge,
    start_proxy,
)
from quorate.core.goals import reachable
from quorate.core.runtime.safe_logger import LOSS
from quorate.registry.description import description_of
from quorate.registry.errors import ClaimLost, StaleFence, StateUnavailable
from quorate.registry.logs import log_about
from quorate.registry.objects.runtime import runtime_of
from quorate.registry.objects.singleton import Singleton
from quorate.registry.records.keys import decode_name
from quorate.registry.records.singleton_records import CHECKPOINT_BYTES
from quorate.registry.records.state_events import Drop, Step
from quorate.registry.routing.messages import IF_EXISTS, WAKE
from quorate.registry.routing.route_machine import HELD_LIMIT, HELD_LIMIT_BYTES

from .activation import LOOK_S, Activation, Handed, States
from .intake import Intake, Work, work_of
from .lease import GuardedRecord, Lease
from .lifecycle import DELETED, Event, Stage
from .message import LIBRARY, URGENT, Message, Origin
from .pacer import Countdown
from .quiescence import Alone, Patience, Quiescence
from .storage import ShardStorage
from .stragglers import Stragglers

_CANCELLED = "%s still has %s in progress after %.0f s, so they are cancelled"
SAVED = "saved"  # the exit reason of an object that was stopped after it had handed its state over
ADVISED_BYTES = CHECKPOINT_BYTES * 4 // 5  # of a saved state
STOP_PATIENCES = 1.7  # for all activations to hand over and to save


class Holder(Protocol):
    """Keeps the checkpoint of a shard, and knows what earlier owners may have left."""

    @property
    def record(self) -> GuardedRecord: ...

    def hold(self, fence: int) -> None:
        """The singleton's memory contains the state with this fence, which it is merging."""

    async def checkpoint(self, data: bytes) -> None: ...

    async def secure(self, data: bytes, *, has_merged: bool) -> None:
        """`checkpoint`, for a state of any size."""

    def last_save(self) -> bytes | None: ...

    async def mark_merge(self) -> None:
        """Record that this ownership may have merges of which the store does not know. Raises as `Lease.txn` does."""

    def may_lack_merges(self) -> bool:
        """Whether the state of such an ownership is missing. See `custody/merge_marks.py`."""
        ...

    def may_lack(self) -> bool:
        """Whether an earlier owner may have left a state that no later one has received."""
        ...


class Keys:
    """Decides which keys of a shard run."""

    def __init__(self, shard: "Shard") -> None:
        self.shard = shard

    async def begin(self) -> None:
        """The shard has its state."""

    def opened(self) -> None:
        """The shard handles messages from now on."""

    def settle(self, key: bytes) -> None:
        """Messages wait for this key, or its record has changed."""

    def called(self, key: bytes, running: Activation | None) -> Activation | None:
        """A message for this key has arrived. Returns its activation, which may be a new one."""
        return running

    def began(self, activation: Activation) -> None:
        """It has taken over."""

    def gone(self, activation: Activation) -> None:
        """Nothing is left of it. Its unhandled messages wait."""

    def is_halted(self, key: bytes) -> bool:
        """Whether a key that does not run may stay so for any length of time."""
        return False

    def exists(self, activation: Activation) -> Sequence[Compare]:
        """What a write has to check, besides the ownership."""
        return ()

    async def erase(self, activation: Activation) -> None:
        """Carry out `retire`, and call `activation.deleted` as soon as there is no way back."""
        raise NotImplementedError

    def is_busy(self) -> bool:
        """Whether a message is in progress without an activation. `Shard.answered` is called at its end."""
        return False

    def rest_s(self) -> float | None:
        """If the shard needs no owner for its keys now: for how long it usually rests before it is released."""
        return None

    def stop_resting(self) -> None:
        """Stop the keys that run only until they are idle, if they have nothing to do now."""

    def close(self) -> None:
        """The shard ends."""


@dataclass(frozen=True, slots=True)
class Policy:
    """A row of the table in `policy.py`."""

    noun: str
    keys: Callable[["Shard"], Keys]
    states: Callable[["Shard", Holder], States]
    alone: bool
    patience: Patience
    retired_reason: str


class Shard:
    """`on_end` is called when nothing is left of it. `used` says whether anything has happened in it since its start."""

    __slots__ = (
        "__weakref__",
        "_chained",
        "_change",
        "_class_name",
        "_finishing",
        "_intake",
        "_jobs_held",
        "_let_in",
        "_may_stay",
        "_numbers",
        "_on_end",
        "_on_idle",
        "_process",
        "_quiescing",
        "_served",
        "_storage",
        "_stragglers",
        "_to_serve",
        "_waiting_bytes",
        "active",
        "begun",
        "crash",
        "description",
        "exceptions",
        "factory",
        "failure",
        "has_lost_state",
        "holder",
        "is_blameless",
        "is_open",
        "is_undone",
        "keys",
        "kind",
        "lasts_s",
        "lease",
        "over",
        "policy",
        "site",
        "states",
        "turn",
        "unsavable",
        "used",
        "waiting",
    )

    def __init__(
        self,
        lease: Lease,
        kind: type[Singleton[Any]],
        policy: Policy,
        holder: Holder,
        on_end: Callable[[], object],
    ) -> None:
        self.lease = lease
        self.site = lease.site
        self.lasts_s = lease.lasts_s  # bound once, for all activations
        self.kind = kind
        self.description = description_of(kind)
        self._class_name = lease.site.class_of(lease.name)
        self.factory = lease.site.node.exports.factory_of(kind)
        self.policy = policy
        self.active: dict[bytes, Activation] = {}
        self.waiting: dict[bytes, list[Message]] = {}  # for keys that do not run
        self._waiting_bytes: dict[bytes, int] = {}
        self.begun = self.is_open = self.over = self.used = False
        self.failure: object = None  # why it has not taken its state over
        self.crash: object = None  # what `run` has raised, if that has ended the shard
        self.unsavable: str | None = None  # why the last `collect` was given up
        self.is_undone = self.is_blameless = False  # as in `Activation`, for an object that is alone
        self.has_lost_state = False  # since the last `collect` began, an object could not hand over
        self._may_stay = False  # see `collect`
        self.turn = asyncio.Lock()  # separates handing the state over from taking one in
        self.exceptions = 0  # see `Doors`
        self._on_end: Callable[[], object] | None = on_end
        self._on_idle: Callable[[], object] | None = None
        self._numbers = 0
        self._chained: dict[Message, None] = {}  # unanswered calls for which other processes wait
        self._let_in: dict[bytes, list[Message]] = {}  # see `steer`
        # The keys that have answered calls beside stragglers, and whether they still may.
        self._served: dict[bytes, bool] | None = None
        self._to_serve: dict[bytes, None] | None = None  # keys for which messages have arrived meanwhile
        self._intake: Intake | None = None  # from the beginning of a drain
        self._stragglers: Stragglers | None = None  # while it quiesces
        self.holder = holder
        self._quiescing = self._jobs_held = self._finishing = False
        self._change: asyncio.Future[None] | None = None
        self._storage: ShardStorage | None = None
        self._process: Pid | None = None
        self.states = policy.states(self, holder)
        self.keys = policy.keys(self)
        self.stored()

    def describe(self, key: bytes) -> str:
        """An object in the words of the log."""
        if key:
            return f"the {self.policy.noun} {decode_name(key)!r} ({self.kind.__qualname__})"
        return (
            f"the {self.policy.noun if self.policy.alone else 'partition'} {decode_name(self.lease.name)!r}"
        )

    def log(self, key: bytes, fence: int = 0, pid: Pid | None = None) -> SubjectLogger:
        """The logger for records about an object."""
        term = decode_name(key or self.lease.name)
        return log_about(self.site.node, term, fence or self.lease.fence, pid, kind=self.kind.__qualname__)

    def note(self, key: bytes, step: Step, why: str) -> None:
        """Tell operators what has become of an object's unsaved state."""
        self.site.reports.note((self.lease.name, key), step, why)

    def advise_on_size(self, key: bytes, before_bytes: int, size_bytes: int) -> None:
        """Warn when the saved state of an object has grown close to its limit."""
        if before_bytes < ADVISED_BYTES <= size_bytes <= CHECKPOINT_BYTES:
            text = (
                "the state of %s has %d bytes, and cannot be saved above %d. Make it smaller, or keep what grows in a Table of "
                "a Durable [advice]"
            )
            self.log(key).warning(text, self.describe(key), size_bytes, CHECKPOINT_BYTES)

    def dropped(
        self, key: bytes, reason: Drop, text: str, *args: object, level: int = logging.WARNING
    ) -> None:
        """Report that a state of an object is dropped. `text` has the object as its first argument."""
        address = self.lease.name, key
        log = self.active[key].log if key in self.active else self.log(key)
        self.site.reports.dropped(address, reason, log, text, self.describe(key), *args, level=level)

    def pid_of(self, key: bytes) -> Pid | None:
        """The process of an object. A shard with many has one for itself too, which does nothing."""
        if key or self.policy.alone:
            return self.active[key].pid if key in self.active else None
        if self._process is None and not self.over:
            self._process = start_proxy(self.site.kernel, lambda _: None, self.describe(b"")).pid
        return self._process

    # For the owner

    async def start(self, state: object) -> None:
        """Take a state over. Afterwards, the shard has `begun`, or it ends."""
        await self.states.take(state)
        await self.lease.decided()
        if self.lease.valid() and not self.over:
            await self.keys.begin()
            self.begun = not self.over and all(one.stage is Stage.RUNNING for one in self.active.values())

    def open(self) -> None:
        """Handle messages, and run jobs."""
        if not self.over and self.states.cargo is None:
            self._quiescing, self._stragglers = False, None
            self._may_stay = False
            self.admit(messages=True, jobs=not self._finishing)
            self.keys.opened()

    async def quiesce(self, wanted: Callable[[], bool], *, stops: bool) -> bool:
        """Hold jobs and messages once none is in progress. Returns whether `collect` may follow, or has to.

        What takes too long is cancelled, unless one object is the shard, and it need not stop in any case.
        """
        self._quiescing, began = True, self.site.now()
        rest = Quiescence(self.lease, self, self.policy.patience, wanted)
        stragglers = self._stragglers = Stragglers()
        at_rest = await rest.wait(stops=stops)
        if not (at_rest or self.policy.alone):
            await rest.beside_stragglers()
        stragglers.close()
        if at_rest or not wanted():
            return wanted()
        if self.policy.alone and not (stops or self.lease.hurried):
            only_reentrant = rest.reentrant_calls() and await rest.beside_reentrant(self.site.config.park_s)
            if not only_reentrant:
                return False
        if not self.policy.alone and self.lease.deadline() is not None:
            self.admit(
                messages=False, jobs=False
            )  # the other states must not wait for the drain's last moment
            self.site.stops.add(self._leave_if_idle, list(self.active.values()))
        left = await rest.unfinished()
        if not left or not wanted():
            return wanted()
        reachable("shards: work in progress is cancelled for a stop")
        deadline = self.lease.deadline()
        self.log(b"").warning(
            _CANCELLED,
            self.describe(b""),
            left,
            self.site.now() - (began if deadline is None else min(began, deadline.began)),
        )
        self._quiescing = False
        return await rest.break_off() or not self.policy.alone

    async def collect(self, *, may_stay: bool = False) -> Handed | None:
        """Have all activations hand over, some in each turn of the loop. Returns the cargo, or None if the shard ends instead.

        If it `may_stay`, an object whose state cannot be saved keeps it here. Then the result is None too, and `unsavable` says why.
        """
        site, alone = self.site, self.policy.alone
        self._quiescing = self.is_open = self.has_lost_state = False
        self._may_stay, self.unsavable = may_stay, self.states.immovable() if may_stay else None
        self.note_use()

        def limit_s() -> float:
            return STOP_PATIENCES * self.lease.patience_s() + site.kernel.config.exit_deadline_s

        countdown = Countdown(site.pacer, limit_s())
        while self.keys.is_busy() or any(
            not alone or one.stage is not Stage.HANDED for one in self.active.values()
        ):
            if self.unsavable is not None:
                return None
            if staying := [one for one in self.active.values() if one.stage <= Stage.RUNNING]:
                begun: asyncio.Future[None] = site.kernel.loop.create_future()
                site.stops.add(self._leave_for_collect, staying)
                site.stops.add(begun.set_result, [None])
                await asyncio.shield(begun)
            elif countdown.left_s > 0:
                await countdown.wait(self._next_change(), LOOK_S)
                countdown.shorten(limit_s())
            else:
                self._kill_stragglers()
                break
        return None if self.unsavable is not None else self.states.collected()

    def _kill_stragglers(self) -> None:
        """Their copies are kept."""
        late = list(self.active.values())
        for one in late:
            one.leave_copy()
        text = "%d objects of %r have not stopped in time, so they are killed"
        if self.description.hands_over and not self.description.copies:
            self.has_lost_state = True
            text += ", and their states since their last checkpoints are lost"
        extra = LOSS if self.has_lost_state else None
        self.log(b"").error(text, len(late), decode_name(self.lease.name), extra=extra)
        self.site.stops.add(lambda one: one.end("kill"), late)

    def _leave_for_collect(self, one: Activation) -> None:
        if self.unsavable is None:
            self._leave(one)

    async def resume(self, reason: object) -> None:
        """The move was called off: take back what was handed over. Afterwards, the shard can `open`, or it ends."""
        if any(one.control is not None and one.control.terminated for one in self.active.values()):
            reachable("shards: a move is called off after terminate")
            self.end(reason)  # the next ownership begins with the cargo
        elif self.states.cargo is not None and not self.over:
            await self.states.take_back()

    async def terminate(self, reason: object) -> None:
        """Run `terminate` in what is left, so that it has ended when the next owner starts."""
        for control in [one.control for one in self.active.values() if one.control is not None]:
            await self.lease.decided()
            with suppress(CalleeExited):
                await control.terminate(reason)
            if control.dependents is not None:
                control.dependents.end()

    async def finish(self, reason: object) -> None:
        """End the shard when its jobs and the messages in progress are done, or have taken too long. No state is kept."""
        self.write_off()
        if (one := self.active.get(b"")) is not None:
            await one.not_retiring()
        if one is None or one.stage not in DELETED:  # otherwise it ends by itself
            rest = Quiescence(self.lease, self, self.policy.patience, lambda: not self.over)
            await rest.beside_reentrant()  # reentrant calls may wait for ever
            await rest.unfinished()
            if one is not None:
                one.step(Event.STOP)
            self.end(reason)

    def write_off(self) -> None:
        """The shard was removed, so the end of its objects drops nothing."""
        for one in self.active.values():
            one.write_off()

    def interrupt(self) -> None:
        """The lease is lost: cancel all work."""
        self._quiescing = self.is_open = False
        for one in list(self.active.values()):
            one.interrupt()

    def renew(self) -> None:
        """The lease has a new fence."""
        for one in self.active.values():
            one.renew(self.lease.fence)

    def when_idle(self, act: Callable[[], object]) -> None:
        """Have `act` called now and then, while no key has run for a while."""
        self._on_idle = act

    def idle_s(self) -> float:
        """For how long it has nothing to do, unless a message arrives. 0 if it has work, or cannot tell."""
        busy = self.active or self.waiting or self.turn.locked()
        if busy or self.over or not self.begun:
            return 0.0
        return inf if (storage := self.stored()) is None else storage.idle_s()

    def last_marks(self) -> Sequence[Op]:
        """See `ShardStorage`."""
        return () if self._storage is None else self._storage.last_marks()

    async def mark_merge(self) -> None:
        await self.holder.mark_merge()

    def mark_used(self) -> None:
        self.used = True

    def note_use(self) -> bool:
        """Bring `used` up to date: an object may have acted by itself, with a timer, a task or a child."""
        self.used = self.used or any(one.used for one in self.active.values())
        return self.used

    def take_unbegun(self) -> list[Caller]:
        """Begin no further message, and remove all that wait. Returns their callers, in order."""
        self._quiescing = self.is_open = False
        waiting, self.waiting, self._chained = self.waiting, {}, {}
        messages = [message for some in waiting.values() for message in some]
        messages += [message for one in self.active.values() for message in one.take_unbegun()]
        messages += () if self._intake is None else self._intake.take_all()
        return [message.caller for message in sorted(messages, key=lambda message: message.number)]

    def end(self, reason: object, *, failure: object = None, crash: object = None) -> None:
        """Stop all activations, without a `hand_over`."""
        if not self.over:
            self.over, self.failure, self.crash = True, failure, crash
            self._quiescing = self.is_open = False
            self.keys.close()
        activations = list(self.active.values())
        for one in activations[:1]:
            one.end(reason)
        if activations[1:]:
            self.site.stops.add(lambda one: one.end(reason), activations[1:])
        self._changed()

    async def ended(self) -> None:
        while self._on_end is not None:
            await asyncio.shield(self._next_change())

    def dismantle(self) -> None:
        """It has ended without any work, a while ago. Its parts refer to it, and a node rarely collects old cycles."""
        del self.keys, self.states, self.holder
        self._intake = None

    def _next_change(self) -> "asyncio.Future[None]":
        if self._change is None:
            self._change = self.site.kernel.loop.create_future()
        return self._change

    def _changed(self) -> None:
        change, self._change = self._change, None
        if change is not None:
            change.set_result(None)
        if self.over and not self.active and (on_end := self._on_end) is not None:
            if self._storage is not None:
                self._storage.stop()
            if self._process is not None:
                self.site.kernel.stop_process(self._process, SAVED)
            # They refer to this shard.
            self._on_end = self._on_idle = self._storage = self._stragglers = None
            on_end()

    # While the node drains

    def look(self, *, finishing: bool = False) -> Work:
        """Have the intake measure the messages in progress, and return what is left to do. `finishing`: no node can take the shard."""
        deadline = self.lease.deadline()
        if deadline is None or self.over:
            return Work.NONE
        intake = self._intake = self._intake or Intake(self._work_awaits, self._is_kept)
        if finishing and not self._finishing:
            self._finishing = True
            intake.close(self._numbers)
            self.admit(jobs=False)
        for one in intake.look(self.active.values(), self.site.now(), deadline):
            self._sift(one, intake)
        starts = self.begun and not all(map(self.keys.is_halted, self.waiting))
        most = Work.BACKGROUND if starts or self.keys.is_busy() else Work.NONE
        for one in list(self.active.values()):
            most = max(most, work := work_of(one))
            if work is Work.MESSAGE and self._finishing and not self._quiescing and _handles_its_last(one):
                one.hold()  # messages to its pid, such as those of its timers, may never end
        return most

    def admit_casts(self) -> bool:
        """Begin the casts that other processes have sent since the intake was closed, and that would be lost. Returns whether there are any."""
        messages = [] if self._intake is None or self.over else self._intake.admit(self._is_last_cast)
        for message in messages:
            self._enter(message)
            if self.is_open and message.key in self.active:
                self._admit(self.active[message.key])
        return bool(messages)

    def _is_last_cast(self, message: Message) -> bool:
        """An object that casts to itself runs a loop."""
        origin, one = message.origin, self.active.get(message.key)
        if origin.waits or origin.router is None or origin.sender == 0 or self._is_kept(message):
            return False
        return one is None or one.pid is None or one.pid.serial != origin.sender

    def latest_start(self) -> float:
        """See `Doors`."""
        self.look()
        watch = self._stragglers if self.lease.deadline() is None else self._intake
        return -inf if watch is None else watch.latest_start()

    def _is_kept(self, message: Message) -> bool:
        site, router = self.site, message.origin.router
        if not isinstance(router, Pid) or router == site.pid:
            return False
        return site.transport.linked(router) and not site.is_stopping(router.node)

    def _sift(self, one: Activation, intake: Intake) -> None:
        """Have the messages in a mailbox pass the intake again."""
        if one.stage is not Stage.RUNNING:
            return
        for message in sorted(
            [*one.take_unbegun(), *intake.take(one.key)], key=lambda message: message.number
        ):
            self._chained.pop(message, None)
            for passing in intake.arrived(message):
                self._enter(passing)
        self._admit(one)
        self.steer()

    def _work_awaits(self, call: Message) -> bool:
        """Whether a message or a job in progress on a node that stops waits for this call."""
        here, origin = self.site.pid, call.origin
        pids = list(call.request.chain)
        if origin.router == here and origin.sender:  # jobs and reentrant calls are in no chain
            pids.append(Pid(here.node, here.creation, origin.sender))
        callers = filter(None, map(self._activation_of, pids))
        return origin.waits and (any(map(work_of, callers)) or self._comes_from_a_drain(call))

    def _comes_from_a_drain(self, call: Message) -> bool:
        """Whether a process on another node that stops waits for this call. A reentrant call is known only by its router."""
        site, chain, router = self.site, call.request.chain, call.origin.router
        pids = (*chain, router) if chain and isinstance(router, Pid) else chain
        return any(pid.node != site.pid.node and site.is_stopping(pid.node) for pid in pids)

    def _leave_if_idle(self, one: Activation) -> None:
        if self._quiescing and one.stage is Stage.RUNNING and one.control and one.control.cell.at_rest():
            self._leave(one)

    # Messages

    def reachable(self, key: bytes) -> ProcessControl | None:
        """The process of an object, for a call that takes the direct way."""
        if not self.is_open or (self._intake is not None and self._intake.restricts(key)):
            return None
        self.used = True
        one = self.keys.called(key, self.active.get(key)) if key else self.active.get(key)
        return None if one is None or one.dormant else one.control

    def deliver(
        self, key: bytes, request: Request, origin: Origin = LIBRARY, *, urgent: bool = False
    ) -> None:
        """Pass on a message. Its caller gets the reply, or is among those of `take_unbegun`."""
        self.used = True
        self._numbers += 1
        if request.method.endswith(IF_EXISTS):
            method, origin = request.method.removesuffix(IF_EXISTS), origin._replace(creates=False)
            request = Request(
                method, request.args, request.kwargs, request.caller, request.chain, request.trace
            )
        message = Message(key, request, URGENT if urgent else self._numbers, origin)
        if self.site.listener is not None:
            self.site.listener.arrived(self.lease.name, message)
        for passing in (message,) if self._intake is None else self._intake.arrived(message):
            self._enter(passing)
            if self._finishing and self.is_open and key in self.active:
                self._admit(self.active[key])
        if request.chain or key in self._let_in:
            self.steer()
        if self._stragglers is not None and not self.is_open and key not in self._let_in:
            is_served = bool(self._served and self._served.get(key))
            if is_served:
                self._hold_served(key)
            if is_served or self._stragglers.may_pass(message):
                self._serve_soon(key)

    def _enter(self, message: Message) -> None:
        one = self.active.get(key := message.key)
        if one is None and not self._has_room(message):
            return
        if message.request.chain:
            self._chained[message] = None
        if one is None:
            self.waiting.setdefault(key, []).append(message)
            self.settle(key)
        else:
            if message.request.method != WAKE:  # it is repeated, and must not keep an idle entity running
                self.keys.called(key, one)
            one.accept(message)

    def _has_room(self, message: Message) -> bool:
        """Count a message that has to wait, or refuse it. A key that is about to start takes all, because a move may bring a whole mailbox."""
        key, size_bytes = message.key, self._waiting_bytes.get(message.key, 0)
        fits = size_bytes < HELD_LIMIT_BYTES and len(self.waiting.get(key, ())) < HELD_LIMIT
        if fits or not self.keys.is_halted(key):
            self._waiting_bytes[key] = size_bytes + message.origin.size_bytes
            return True
        held = f"{HELD_LIMIT:,} messages" if size_bytes < HELD_LIMIT_BYTES else f"{HELD_LIMIT_BYTES:,} bytes"
        self.site.report("messages to %s were dropped, because too many wait", key, self.lease.fence)
        message.refuse(MailboxFull(f"{held} wait for {self.describe(key)}; the call was not handled"))
        return False

    def answered(self, message: Message) -> None:
        self._chained.pop(message, None)
        self.steer()
        if self._change is not None and not self.active:
            self._changed()

    def refuse(self, key: bytes, error: Callable[[], Exception], chosen: Callable[[Message], bool]) -> int:
        """Fail the chosen ones of the messages that wait for a key. Returns their number."""
        refused = self.take(key, chosen)
        for message in refused:
            self._chained.pop(message, None)
        self.site.starts.add(lambda message: message.refuse(error()), refused)
        return len(refused)

    def take(self, key: bytes, chosen: Callable[[Message], bool]) -> list[Message]:
        """Remove the chosen ones of the messages that wait for a key, and return them."""
        waiting = self._take_waiting(key)
        if others := [message for message in waiting if not chosen(message)]:
            self.waiting[key] = others
            self._waiting_bytes[key] = sum(message.origin.size_bytes for message in others)
        return [message for message in waiting if chosen(message)]

    def _take_waiting(self, key: bytes) -> list[Message]:
        self._waiting_bytes.pop(key, None)
        return self.waiting.pop(key, [])

    def members(self) -> Collection[Activation]:
        """See `Doors`. One that still starts has nothing to hand over, and may hang."""
        return [one for one in self.active.values() if one.stage is not Stage.STARTING]

    def admit(self, *, messages: bool | None = None, jobs: bool | None = None) -> None:
        """See `Doors`."""
        if self.over or not self.lease.valid():
            messages = False
        if jobs is not None:
            self._jobs_held = not jobs
        for one in self.active.values() if jobs else ():
            if one.stage is Stage.RUNNING:
                one.release_jobs()
        if messages is not None:
            self.is_open = messages
        for one in list(self.active.values()):
            self._admit(one, self._let_in.get(one.key) if self._quiescing else None)
        self.steer()
        if messages:
            self.settle_all()

    def _admit(self, one: Activation, calls: list[Message] | None = None) -> None:
        """Hold or release an activation. These `calls` are let in either way."""
        if one.stage is not Stage.RUNNING:
            return
        if self.is_open:
            one.release()
        elif calls:  # the move waits for them, so they wait for no other sender
            one.release(partial(_precedes_any, calls))
        elif passing := self._passing(one.key):
            self._served = self._served or {}
            self._served[one.key] = True
            one.release(passing.__contains__)
        else:
            one.hold()
        if self._jobs_held:
            one.hold_jobs()

    def resume_jobs(self, one: Activation) -> None:
        """A merge has held the jobs of an activation."""
        if one.stage is Stage.RUNNING and not self._jobs_held:
            one.release_jobs()

    def held_up(self) -> None:
        """See `Doors`. A stop without a drain has no time for further calls."""
        if self._stragglers is None or self.policy.alone:
            return
        if self.lease.hurried and self.lease.deadline() is None:
            self._stragglers = None
        else:
            self._stragglers.look(self.members(), self.site.now())
        self.steer()
        self._serve([*self.active, *self.waiting])

    def shut(self) -> None:
        """See `Doors`."""
        served, self._served = self._served or {}, None
        self.exceptions += bool(served)
        for key in () if self.is_open else served:
            if key not in self._let_in:
                self._hold_served(key)

    def _hold_served(self, key: bytes) -> None:
        if (one := self.active.get(key)) is not None and one.stage is Stage.RUNNING:
            one.hold()
            if self._served:
                self._served[key] = False

    def _passing(self, key: bytes) -> set[Message]:
        """The messages of a key that may begin while the shard waits for its stragglers."""
        if self._stragglers is None or not self._quiescing:
            return set()
        return self._stragglers.passing(key, self._unbegun(key))

    def _serve_soon(self, key: bytes) -> None:
        """A message has arrived. Those that arrive together are sifted together."""
        if self._to_serve is not None:
            self._to_serve[key] = None
            return
        self._to_serve = {key: None}
        self.site.transport.submit(self._serve_arrived)

    def _serve_arrived(self) -> None:
        keys, self._to_serve = self._to_serve or {}, None
        self._serve(keys)

    def _serve(self, keys: Iterable[bytes]) -> None:
        for key in keys if self._quiescing and not self.is_open else ():
            if key in self.active:
                self._admit(self.active[key], self._let_in.get(key))
            elif self._passing(key) and self.may_start(key):
                self.keys.settle(key)

    def steer(self) -> None:
        """While the shard quiesces, let in the calls that are `_awaited`."""
        if self.is_open or not self._quiescing:
            return
        before, awaited = self._let_in, self._awaited()
        self._let_in = awaited
        self.exceptions += any(key not in self.active or _is_held(self.active[key]) for key in awaited)
        for key in before | awaited:
            if key in self.active:
                self._admit(self.active[key], awaited.get(key))
            elif key in awaited and self.may_start(key):
                self.keys.settle(key)

    def _awaited(self) -> dict[bytes, list[Message]]:
        """By key: the calls for which an activation of this shard waits.

        The calls of other shards that quiesce count too, while another key keeps this shard here. Otherwise two shards could wait
        for each other. Any other call is served as far as the `Stragglers` allow.
        """
        awaited: dict[bytes, list[Message]] = {}
        busy = list(islice(filter(work_of, self.active.values()), 2)) if self._chained else []
        for call in self._chained:
            callers = list(filter(None, map(self._activation_of, call.request.chain)))
            own = (one for one in callers if one.shard is self)
            if any(one.key != call.key or (one.control and one.control.reentrant_calls) for one in own) or (
                any(one.key != call.key for one in busy)
                and (any(one.shard.quiescing for one in callers) or self._comes_from_a_drain(call))
            ):
                awaited.setdefault(call.key, []).append(call)
        return awaited

    def _unbegun(self, key: bytes) -> Iterable[Message]:
        return self.active[key].unbegun() if key in self.active else self.waiting.get(key, ())

    @property
    def quiescing(self) -> bool:
        return self._quiescing

    def _activation_of(self, pid: Pid) -> Activation | None:
        server = getattr(self.site.kernel.find(pid), "server", None)
        one = runtime.keeper if (runtime := runtime_of(server)) else None
        return one if isinstance(one, Activation) else None

    # For the keys and the activations

    def report_idle(self) -> None:
        if self._on_idle is not None and self.is_open:
            self.site.transport.submit(self._on_idle)

    def may_start(self, key: bytes) -> bool:
        """In jeopardy, it may not, and all keys are settled afterwards."""
        if (answer := not self.over and self.lease.valid()) is True:
            return not self.states.blocks(key)
        if answer:
            answer.then(self._resumed)
        return False

    def _resumed(self) -> None:
        self.settle_all()
        if self.is_open:
            self.keys.opened()

    def settle(self, key: bytes) -> None:
        """Start or stop a key, if that is due and can be done now."""
        if self.is_open and self.may_start(key):
            self.keys.settle(key)

    def settle_all(self) -> None:
        """`settle` the keys for which messages wait."""
        if self.waiting:
            self.site.starts.add(self.settle, list(self.waiting))
        self.steer()

    def activate(self, key: bytes, fence: int) -> tuple[Activation, "asyncio.Future[Any] | None"]:
        """Start an activation, and give it the messages that wait. Also returns the future of `Activation.start`."""
        storage, record = self._storage, self.states.record(key)
        one: Activation = (
            Activation(self, key, fence, record)
            if storage is None
            else storage.activation(key, fence, record)
        )
        self.active[key] = one
        if key:
            self.site.fitness.starts(one)
        for message in self._take_waiting(key) if self.waiting else ():
            one.returned(message)
        return one, one.start()

    def began(self, one: Activation) -> None:
        self.site.fitness.began(one, self._class_name)
        self.states.began(one)
        self.keys.began(one)
        if self._intake is not None and self._intake.risky:
            self._sift(one, self._intake)  # less time is left than when its messages passed
        self._admit(one)
        if self._quiescing:
            self.steer()
        if self._change is not None:
            self._changed()

    def start_failed(self, one: Activation) -> None:
        """Count an entity or a partitioned singleton against this node, unless a failure of the cluster explains its error."""
        error = one.error
        if not isinstance(error, BaseException) or isinstance(
            error, ClaimLost | StaleFence | StateUnavailable | StoreError
        ):
            return
        has_state = one.found_state or self.states.last(one) is not None
        self.site.fitness.failed(self._class_name, one.key, self.site.now(), has_state=has_state)

    def may_fail_soon(self, key: bytes) -> bool:
        """Whether an object that has just begun has work of its own, whose early error counts as a failed start."""
        control = self.active[key].control if key in self.active else None
        continues = self.kind.handle_continue is not GenServer.handle_continue
        return self.description.runs or continues or (control is not None and bool(control.dependents))

    def started_well(self, key: bytes) -> None:
        self.site.fitness.started_well(self._class_name, key, self.site.now())

    def gone(self, one: Activation) -> None:
        del self.active[one.key]
        if one.key:
            self.site.fitness.gone(one, self._class_name)
        if unbegun := sorted(one.take_unbegun(), key=lambda message: message.number):
            self.waiting[one.key] = unbegun
        if self._storage is not None:
            self._storage.gone(one.key)
        self.keys.gone(one)
        self.steer()
        self._changed()

    def stop(self, one: Activation, steps: Coroutine[Any, Any, object]) -> None:
        """Have an activation stop by these steps. Until then, nothing else stops or releases it."""

        async def stopping() -> None:
            with suppress(CalleeExited):  # its last checkpoint counts
                await steps
            self._changed()

        one.step(Event.STOP)
        self.site.task(stopping())

    async def stop_alone(self, one: Activation, *, saves: bool) -> None:
        """Stop an activation after its jobs and the message in progress, while the shard goes on."""
        if not saves:
            one.write_off()
        began = self.site.now()
        rest = Quiescence(self.lease, Alone(one), self.policy.patience, lambda: bool(self.lease.valid()))
        if not await rest.wait(stops=True) and (left := await rest.unfinished()):
            one.log.warning(_CANCELLED, one, left, self.site.now() - began)
            if saves:
                await rest.break_off()
        if saves:
            await self._put_away(one)
        else:
            self.end_retired(one)

    def _leave(self, one: Activation) -> None:
        """Stop an activation that is held. The usual one needs no task for that."""
        if one.stage is Stage.STARTING:
            one.end(SAVED)
        if one.stage is not Stage.RUNNING:
            return
        one.hold()
        one.step(Event.STOP)
        try:
            handed = one.hand_over_now()
            if handed is None:
                self.stop(one, self._put_away(one))
            elif (saving := self._handed(one, handed)) is not None:
                self.stop(one, self._end_after(one, saving))
        except BaseException as error:  # noqa: BLE001 -- whatever the user's class raises; the others have to stop
            self.lost(one, error)
            if isinstance(error, KeyboardInterrupt):
                self.site.kernel.scheduler.pass_on(error)

    async def _put_away(self, one: Activation) -> None:
        try:
            saving = self._handed(one, await one.hand_over())
        except CalleeExited:
            raise
        except Exception as error:  # noqa: BLE001 -- whatever the user's class raises
            self.lost(one, error)
        else:
            if saving is not None:
                await self._end_after(one, saving)

    def _handed(self, one: Activation, handed: Handed) -> Coroutine[Any, Any, object] | None:
        """Returns the save that is still needed. One that is alone stays until the move is certain."""
        one.step(Event.HANDED)
        try:
            saving = None if one.stage in DELETED else self.states.put_away(one, handed)
        except (EncodeError, TooLarge) as error:
            stays = self._may_stay and self.lease.valid()
            is_carried = self.states.carry(one, handed)
            if stays:
                reachable("partitions: one stays, because a state cannot be saved")
                self.unsavable = self.states.immovable() or f"{one} cannot be saved: {error}"
                self._changed()
            if not (is_carried or stays):
                raise
            if is_carried and not stays:
                one.log.warning(
                    "%s stops with a state that is kept for its next start, but is not saved: %s", one, error
                )
            if not is_carried:  # only this instance can take it
                one.take_over(handed.state)
                return None
            saving = None
        if saving is None and not (self.policy.alone and one.stage is Stage.HANDED):
            one.end(SAVED)
        return saving

    async def _end_after(self, one: Activation, saving: Awaitable[object]) -> None:
        await saving
        one.end(SAVED)

    def lost(self, one: Activation, error: BaseException) -> None:
        """Stop an activation that could not hand over."""
        reachable("shards: hand_over has failed")
        if one.copy is not None:
            one.log.error("%s could not hand over, so it goes back to its last copy", one, exc_info=error)
        else:
            reason = Drop.UNSAVABLE if isinstance(error, EncodeError | TooLarge) else Drop.HAND_OVER
            text = "hand_over of %s failed, so its state since its last checkpoint is lost"
            address = self.lease.name, one.key
            self.site.reports.dropped(address, reason, one.log, text, one, level=logging.ERROR, error=error)
            self.has_lost_state = True
        one.end(error if self.policy.alone else SAVED)

    def exists(self, one: Activation) -> Sequence[Compare]:
        return self.keys.exists(one)

    async def erase(self, one: Activation) -> None:
        await self.keys.erase(one)

    def end_retired(self, one: Activation) -> None:
        one.end(self.policy.retired_reason)

    # Stored state

    def storage(self) -> ShardStorage:
        """The way to store something."""
        if self._storage is None:
            self._storage = self.site.storage.get().of_shard(self)
            if not self.over:
                self._storage.open()
        return self._storage

    def stored(self) -> ShardStorage | None:
        """`storage`, or None if the class is no `Durable`, and no owner of the shard has stored anything."""
        has_any = (
            self._storage is not None
            or self.description.durable
            or self.site.storage.has_any(self.lease.name)
        )
        return self.storage() if has_any else None


def _is_held(one: Activation) -> bool:
    return one.stage is Stage.RUNNING and one.control is not None and one.control.held


def _handles_its_last(one: Activation) -> bool:
    """Whether nothing is left of its backlog, and nothing runs beside the message that may need another one."""
    return not (one.has_messages() or any(one.jobs()) or (one.control and one.control.reentrant_calls))


def _precedes_any(calls: list[Message], message: Message) -> bool:
    return any(map(message.precedes, calls))
