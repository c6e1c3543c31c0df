"""A partition: the process that runs the entities whose keys are hashed to one number.

The cluster owns, moves and fences a partition as it does any singleton, so all entities in it have one owner at a time. The
partition starts an entity for its first message, and passes all messages on. It stops an entity that is idle, and all of them
before it moves. The partitions of a class on one node share its `running_limit` equally.

The state of an entity is either in its process or in the store. It is saved before the process is stopped. Only if the store does
not take it, it stays with the partition (`Left`), until the next owner saves it. If somebody has changed the entity since, it is
dropped. So no change is ever made twice.
"""

import asyncio
import logging
from collections.abc import Iterable
from contextlib import suppress
from contextvars import Context
from functools import partial
from inspect import isawaitable
from itertools import islice
from typing import Any, ClassVar

from quorate.consensus import StoreError
from quorate.core import (
    CalleeExited,
    Caller,
    CallerError,
    EncodeError,
    Exit,
    Pid,
    ProcessControl,
    Request,
    Timer,
    TooLarge,
    current_log,
    safe_repr,
    sleep,
    start_held,
    timeout,
)
from quorate.registry.errors import ClaimLost, DoesNotStart
from quorate.registry.logs import LOGGER
from quorate.registry.routing.messages import RECONCILE, REMINDER

from .activation import Activation, Passed, Surroundings
from .checkpoints import Checkpoints, require_small
from .fences import Fences
from .held_process import INTERRUPTED, Handed, HandOverTooSlow
from .pacer import Countdown
from .reminders import Due
from .singleton import LastSave, Parked, Singleton, begin, gated
from .versions import require_readable, version_of

SAVED = "saved"  # the exit reason of an entity that was stopped after its state was saved
RETIRED = "retired"
LOOK_S = 10.0  # between two searches for idle entities, at most
LEAST_LOOK_S = 0.1
STOPPED_AT_ONCE = 50
STOPPED_FOR_ONE = 2  # that starts beyond the limit: more than one, because some may be busy
SAVED_AT_ONCE = 50
SOON_S = 0.02  # how often to look whether something has ended
RETRY_S = 0.2
CLOSED_S = 2.0  # while a move waits for reentrant calls, messages are held for this long ...
OPEN_S = 4.0  # ... and then passed on for this long
LIMITS = 1.45  # time limits of `hand_over` to stop all entities, after 1.25 for their messages; the caller allows 3
SHORT_PART = 0.25  # of a time limit: to work off the mailboxes, to cancel a message, and to save a state

Left = dict[bytes, list[Any]]
"""States that are not saved, by the keys of their entities. See `Checkpoints.left`."""


class Partition(Singleton[Left]):
    """See the module."""

    activation: ClassVar[type[Activation]] = Activation
    around: Surroundings
    checkpoints: Checkpoints
    fences: Fences

    def __init__(self) -> None:
        self._active: dict[bytes, Activation] = {}  # by key; the one used last is at the end
        # Messages are passed on. Otherwise, only those that a message in progress waits for.
        self._open = False
        self._unbegun: list[Passed] = []
        self._left: Left = {}
        self._adopting: set[bytes] = set()  # the entities whose states are being saved for their last owner
        self._timer: Timer | None = None
        self._over = False  # the partition has exited, so no entity starts any more

    def belongs_to(self, around: Surroundings) -> None:
        """Called before everything else."""
        self.around = around
        around.siblings.add(self)
        self.checkpoints = Checkpoints(
            around.store, around.groups, around.name, around.session, lambda: self.fence, around.may_lack
        )
        self.fences = Fences(around, lambda: self.fence, self._take_unbegun)

    def running(self) -> int:
        """The number of entities that run."""
        return len(self._active)

    # Messages

    def accept(self, request: Request) -> bool:
        """Take a message for an entity. Returns False if it is none."""
        match request.args:
            case (bytes() as key, str() as method, (tuple() | list()) as args, dict() as kwargs) if (
                caller := request.caller
            ):
                self._take(Passed(key, method, tuple(args), kwargs, caller, request.chain, request.trace))
                return True
        return False

    def reachable(self, key: bytes) -> ProcessControl | None:
        """The process of an entity, for a call that takes the direct way. None unless all earlier messages have reached it."""
        entity = self._active.pop(key, None) if self._open and not self._unbegun else None
        if entity is None:
            return None
        self._active[key], entity.used_at = entity, self.around.clock.monotonic()
        return entity.control

    def remind(self, delivery: Due) -> None:
        """Take a reminder for an entity."""
        self._take(Passed(delivery.reminder.key, REMINDER, (delivery,), {}, delivery, ()))

    def _take(self, message: Passed) -> None:
        opened = self._open or self._is_awaited(message.chain)
        if self._over or not (self.around.gate() and opened) or message.key in self._adopting:
            self._unbegun.append(message)
            return
        if not self._open:  # it must not overtake those of its sender that are held
            earlier = {
                one: None for one in self._unbegun if one.key == message.key and one.may_share_sender(message)
            }
            self._unbegun = [one for one in self._unbegun if one not in earlier]
            for one in sorted(earlier, key=lambda one: one.number):
                self._pass_on(one)
        self._pass_on(message)

    def _pass_on(self, message: Passed) -> None:
        if type(message.caller) is Due and not message.caller.current:
            message.reply(None)  # it must not start an entity that has retired
            return
        entity = self._active.pop(message.key, None)
        if entity is not None:
            self._active[message.key] = entity
            entity.accept(message)
        elif not self.fences.may_start(message.key):
            self._unbegun.append(message)
            return
        else:
            self._make_room()
            entity = self._activate(message.key)
            entity.accept(message)
            self._start(entity)
        entity.used_at = self.around.clock.monotonic()

    def _is_awaited(self, chain: tuple[Pid, ...]) -> bool:
        """Whether an entity of this partition waits for the message."""
        return bool(chain) and any(entity.pid in chain for entity in self._active.values())

    def _take_again(self, messages: Iterable[Passed]) -> None:
        for message in messages:
            self._take(message)

    # Starting

    def _activate(self, key: bytes) -> Activation:
        fence = self.fences.present
        entity = self._active[key] = self.activation(self.around, self.checkpoints, fence, key, self)
        return entity

    def _deactivate(self, entity: Activation) -> None:
        del self._active[entity.key]
        self.fences.stopped(entity.key, entity.fence)
        if self._open:
            self.fences.tidy()

    def _start(self, entity: Activation) -> None:
        """Start the process of an entity. It handles no message until it has taken its state over."""
        around, last = self.around, entity.saved.state
        if entity.key in self._left:  # it was stopped, and its state was not saved
            last, entity.saved.in_doubt = self._left[entity.key][0], True
        kernel, factory = around.node.kernel, around.node.exports.factory_of(around.kind)
        try:
            state = None if last is None else around.decode_state(last)
            require_readable(around.kind, version_of(state))
            server, control = Context().run(
                start_held, kernel, around.kind, around.gate, around.lasts_s, factory
            )
        except (Exception, Exit, asyncio.CancelledError) as error:  # noqa: BLE001 -- whatever the user's class raises is its own failure to start
            self._deactivate(entity)
            self._not_started(entity, error)
            return
        entity.server, entity.control = server, control
        server.name, server.fence, server._quorate_keeper = entity.term, entity.fence, entity
        control.on_exit = entity.exited
        if self._timer is None and (idle_s := self._idle_after_s()) is not None:
            self._timer = around.clock.call_later(self._look_s(idle_s), self._look)
        if not around.kind._quorate_starts_plainly:
            steps: object = begin(server, state, control)
            entity.open_mailbox()
        else:
            try:
                steps = control.run_now(lambda server: server.take_over(state))
            except (Exception, Exit, asyncio.CancelledError) as error:  # noqa: BLE001 -- as above
                self._not_started(entity, error)
                kernel.stop_process(control.pid, error)
                return
            entity.open_mailbox()
            if not isawaitable(steps):
                self._has_begun(entity)
                entity.go_on()
                return
            steps = gated(steps, control)
        control.submit(lambda _: steps).add_done_callback(partial(self._began, entity))

    def _has_begun(self, entity: Activation) -> None:
        entity.begun = True
        self._left.pop(entity.key, None)

    def _began(self, entity: Activation, taking: "asyncio.Future[Any]") -> None:
        error = None if taking.cancelled() else taking.exception()
        if error is None:
            self._has_begun(entity)
            if entity.stopping is None:
                entity.go_on()
        elif not isinstance(error, CalleeExited):  # otherwise `_gone` will be called
            assert entity.control is not None
            self._not_started(entity, error)
            self.around.node.kernel.stop_process(entity.control.pid, error)

    def _not_started(self, entity: Activation, error: object) -> None:
        """An entity could not take over: its callers get the reason. The next message tries again."""
        unbegun = entity.take_unbegun()
        text = f"{self.around.describe(entity.key)} does not start on {self.around.node.name}: {safe_repr(error)}"
        trace = error if isinstance(error, Exception) else None
        entity.log.error("%s; %d messages to it were not handled", text, len(unbegun), exc_info=trace)
        for message in unbegun:
            message.fail(DoesNotStart(f"{text}; the call was not handled"))

    def entity_exited(self, entity: Activation, reason: object) -> None:
        """The process of an entity is dead. It is over when everything that it has started is, too."""
        if entity.retiring or (entity.control is not None and entity.control.dependents):
            self.around.task(self._last_down(entity, reason))
        else:
            self._gone(entity, reason)

    async def _last_down(self, entity: Activation, reason: object) -> None:
        if entity.control is not None and entity.control.dependents is not None:
            await entity.control.dependents.ended()
        await entity.not_retiring()
        self._gone(entity, reason)

    def _gone(self, entity: Activation, reason: object) -> None:
        """Nothing is left of an entity. Messages that wait start it again, unless they would always find it exiting."""
        entity.server = None  # which refers to it, so only the garbage collector could free both
        if self._active.get(entity.key) is not entity:
            return
        self._deactivate(entity)
        if entity.refuses:
            self._not_started(entity, "it has retired in take_over")
        elif entity.begun or entity.ending or self._over or not self.around.gate():
            self._take_again(entity.take_unbegun())
        else:
            self._not_started(entity, reason)

    # Stopping

    def _idle_after_s(self) -> float | None:
        return self.around.kind.idle_after_s

    def _look_s(self, idle_s: float) -> float:
        return max(min(LOOK_S, idle_s), LEAST_LOOK_S)

    def _look(self) -> None:
        """Stop the entities that have been idle for a while."""
        clock, idle_s, self._timer = self.around.clock, self._idle_after_s(), None
        if idle_s is None or not self._open:
            return
        now = clock.monotonic()
        oldest = list(islice(self._active.values(), STOPPED_AT_ONCE))
        idle = [entity for entity in oldest if entity.used_at <= now - idle_s]
        self._stop_if_idle(idle)
        if self._active:
            wait_s = self._look_s(idle_s) if len(idle) < STOPPED_AT_ONCE else LEAST_LOOK_S
            self._timer = clock.call_later(wait_s, self._look)

    def _make_room(self) -> None:
        """If this partition has its share of the node's limit, stop the entities that were used least recently."""
        kind, partitions = self.around.kind, len(self.around.siblings)
        if len(self._active) * partitions >= kind.running_limit and kind.idle_after_s is not None:
            self._stop_if_idle(list(islice(self._active.values(), STOPPED_FOR_ONE)))

    def _stop_if_idle(self, entities: list[Activation]) -> None:
        now = self.around.clock.monotonic()
        for entity in entities:  # if they are not at rest, they are looked at again later
            self._active[entity.key] = self._active.pop(entity.key)
            entity.used_at = now
        self.around.backlog.add(self._stop_idle, entities)

    def entity_retired(self, entity: Activation) -> None:
        """An entity has deleted its state."""
        self.around.task(self._stop_retired(entity))

    async def _stop_retired(self, entity: Activation) -> None:
        """Stop an entity that has deleted its state, after the calls in progress. Later messages start a new one."""
        assert entity.control is not None
        with suppress(CalleeExited):
            await entity.control.drained(self.around.clock, self.around.patience_s())
            self._end(entity, RETIRED)

    def _stop_idle(self, entity: Activation) -> None:
        """Stop an idle entity, once its state is saved."""
        if self._open and self._active.get(entity.key) is entity and entity.rests():
            entity.stopping = self.around.task(self._save_idle(entity))

    async def _save_idle(self, entity: Activation) -> None:
        try:
            limit_s = self.around.patience_s()
            handed = await self._state_of(entity, limit_s * SHORT_PART, limit_s)
        except CalleeExited:
            return
        except Exception as error:
            if self.around.gate() and not isinstance(error, HandOverTooSlow):
                entity.log.warning(
                    "%s is idle, but goes on, because hand_over failed", self._name(entity), exc_info=error
                )
                assert entity.control is not None and entity.control.dependents is not None
                entity.control.dependents.allow()
                self._go_on(entity)
            else:
                self._lost(entity, error)
                self._end(entity)
            return
        try:
            if self._is_unsaved(entity, handed):
                await self.checkpoints.save(entity.key, entity.saved, self._encoded(entity, handed))
        except (ClaimLost, StoreError, EncodeError, TooLarge) as error:
            if self.around.gate():
                await self._take_back(entity, handed, error)
                return
            if isinstance(error, EncodeError | TooLarge):
                self._lost(entity, error)
            else:
                self._leave_state(entity, self._encoded(entity, handed))
        self._end(entity)

    async def _take_back(self, entity: Activation, handed: Handed, why: Exception) -> None:
        """An idle entity goes on, because its state cannot be saved."""
        entity.log.warning(
            "%s is idle, but goes on, because its state is not saved: %s", self._name(entity), why
        )
        assert entity.control is not None
        try:
            await entity.control.run(partial(begin, state=handed.state, control=entity.control))
        except CalleeExited:
            return
        except Exception as error:
            entity.log.warning(
                "%s does not go on: it starts again with the next message", self._name(entity), exc_info=error
            )
            try:
                self._leave_state(entity, self._encoded(entity, handed))
            except (EncodeError, TooLarge) as lost:
                self._lost(entity, lost)
            self._end(entity)
            return
        self._go_on(entity)

    def _go_on(self, entity: Activation) -> None:
        entity.stopping = None
        if self._open:
            entity.go_on()

    def _leave_state(self, entity: Activation, data: bytes | None) -> None:
        self._left[entity.key] = self.checkpoints.left(entity.saved, data)

    async def _state_of(self, entity: Activation, message_s: float, limit_s: float) -> Handed:
        """Have an entity hand its state over, if it has begun. Raises what `hand_over` raises.

        The message in progress may take `message_s` seconds, and `hand_over` may take `limit_s`.
        """
        around, control, short_s = self.around, entity.control, limit_s * SHORT_PART
        assert control is not None
        held = await entity.hold(around.clock, lambda: min(message_s, around.patience_s()), around.gate)
        if not around.gate():
            control.interrupt()
            held = await entity.hold(around.clock, lambda: short_s, lambda: True)
        if not held:
            await entity.break_off(around.node, around.gate, short_s)
        if not entity.begun or entity.retired:
            return Handed(None, b"")
        handed = await entity.hand_over(around.pacer, lambda: limit_s, self._encode)
        if entity.retired:
            return Handed(None, b"")
        if not entity.interrupted:
            return handed
        if handed.outcome != entity.saved.state:
            entity.log.warning(INTERRUPTED, self._name(entity))
        return Handed.of(entity.last_save(), self._encode)

    def _encode(self, state: object) -> bytes:
        return self.around.encode_state(state, "the result of hand_over")

    def _encoded(self, entity: Activation, handed: Handed) -> bytes | None:
        if handed.state is None:
            return None
        data = handed.encoded()
        require_small(entity.key, data)
        return data

    def _end(self, entity: Activation, reason: str = SAVED) -> None:
        assert entity.control is not None
        entity.ending = True
        self.around.node.kernel.stop_process(entity.control.pid, reason)

    def _name(self, entity: Activation) -> str:
        return self.around.describe(entity.key)

    def _lost(self, entity: Activation, error: BaseException) -> None:
        entity.log.error(
            "the state of %s since its last checkpoint is lost", self._name(entity), exc_info=error
        )

    # The partition itself

    async def take_over(self, left: Left | None) -> None:
        """Save what the last owner could not save, then begin. Also called if a move was called off."""
        self._left = {}
        while left:
            try:
                await self._adopt(left, logging.INFO)  # a later owner may have saved them before
                await self.checkpoint({})  # so that no later owner saves them again
                break
            except StoreError as error:
                current_log(LOGGER).info(
                    "cannot save the states that the last owner of %r has left: %s", self.name, error
                )
                await sleep(self.around.clock, RETRY_S)
        self._open = True
        self._take_unbegun()
        self.clear_deleted()

    def clear_deleted(self) -> None:
        """Begin to remove the empty records, unless a state may still be missing."""
        if empty := self.checkpoints.empty():
            self.around.task(self._clear(empty))

    async def _clear(self, keys: list[bytes]) -> None:
        """Remove the records of entities that were deleted."""
        for start in range(0, len(keys), SAVED_AT_ONCE):
            some = keys[start : start + SAVED_AT_ONCE]
            done = await asyncio.gather(*map(self.checkpoints.clear, some), return_exceptions=True)
            if any(done):  # a later owner tries again
                return

    async def reconcile(self, parked: Parked[Left]) -> None:
        """Save what an earlier owner could not save, unless somebody has changed the entities since."""
        try:
            await self._adopt(parked.state, logging.WARNING)
        except (StoreError, ClaimLost) as error:
            raise CallerError(error) from None  # it is offered again; the entities go on

    async def _adopt(self, left: Left, level: int) -> None:
        """Save these states, some concurrently. Messages to their entities wait meanwhile."""
        remaining = iter(left.items())
        while some := list(islice(remaining, SAVED_AT_ONCE)):
            self._adopting = {key for key, _ in some if key not in self._active}
            try:
                saving = (self._adopt_one(key, one, level) for key, one in some)
                done = await asyncio.gather(*saving, return_exceptions=True)
            finally:
                self._adopting = set()
                if self._open:
                    self._take_unbegun()
            if errors := [error for error in done if error is not None]:
                raise errors[0]

    async def _adopt_one(self, key: bytes, one: list[Any], level: int) -> None:
        name = self.around.describe(key)
        if one[0] is None and not self.around.kind._quorate_hands_over:
            return  # left by a version that took the lack of `hand_over` for a deletion
        try:
            if key in self._adopting:
                adopted = await self.checkpoints.adopt(key, one)
            else:
                adopted = self.checkpoints.read(key).is_state(one[0])
        except TooLarge as error:
            self.around.log(key, self.fence).error(
                "%s was left with a state that cannot be saved: %s", name, error
            )
            return
        if not adopted and not any(one[3:4]):  # otherwise the later owner began with that state
            self.around.log(key, self.fence).log(
                level, "%s was used since, so the state that was left is dropped", name
            )

    def _take_unbegun(self) -> None:
        unbegun, self._unbegun = self._unbegun, []
        self._take_again(sorted(unbegun, key=lambda message: message.number))

    async def hand_over(self) -> Left:
        """Stop all entities. Returns the states that could not be saved.

        Called again if the session is lost meanwhile. So they are kept until `take_over`.
        """
        around = self.around
        patience_s = around.patience_s() if around.gate() else around.park_s
        self._open = False
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        began = around.clock.monotonic()
        await self._until_at_rest(patience_s)
        if around.gate():
            patience_s = around.patience_s()
        message_s = patience_s * SHORT_PART + max(0.0, began + patience_s - around.clock.monotonic())
        cleanup_s = around.node.kernel.config.exit_deadline_s  # for what the entities have started
        countdown = Countdown(around.pacer, message_s + LIMITS * patience_s + cleanup_s)
        while self._active:
            if staying := [entity for entity in self._active.values() if entity.stays]:
                await asyncio.wait([self._begin_to_leave(staying, message_s, patience_s)])
            for task in [entity.stopping for entity in self._active.values() if entity.stopping is not None]:
                await countdown.wait(task)
            if self._active and countdown.left_s <= 0:
                current_log(LOGGER).error(
                    "%d entities of %r have not stopped in time, so their states since their last checkpoints are lost",
                    len(self._active),
                    self.name,
                )
                break
            if self._active:  # their last tasks are ending, or they were started since
                await sleep(around.clock, SOON_S)
        return dict(self._left)

    def _begin_to_leave(
        self, entities: list[Activation], message_s: float, limit_s: float
    ) -> "asyncio.Future[None]":
        """Have entities stop, some in each turn of the loop. The future is resolved when the last one has begun."""

        def leave(entity: Activation) -> None:
            if entity.stays and not self._leaves_now(entity):
                entity.stopping = self.around.task(self._leave(entity, message_s, limit_s))

        begun: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.around.backlog.add(leave, entities)
        self.around.backlog.add(begun.set_result, [None])
        return begun

    async def _until_at_rest(self, limit_s: float) -> None:
        """Let the entities work off their mailboxes, for a short part of `limit_s` seconds. What they wait for is passed on.

        The rest of the time belongs to the last message that has begun, because to cut it off costs the memory of its entity.
        Reentrant calls may wait for later messages, or for ever. They get all of the time, and while only those are left,
        messages are let through now and then.
        """
        clock = self.around.clock
        until, turns_at = clock.monotonic() + limit_s, clock.monotonic() + CLOSED_S
        enough_at = clock.monotonic() + limit_s * SHORT_PART
        try:
            while self.around.gate() and (now := clock.monotonic()) < until:
                until = min(until, now + self.around.patience_s())
                controls = [entity.control for entity in self._active.values() if entity.control is not None]
                busy = [control for control in controls if not control.at_rest]
                if not busy or (now >= enough_at and not any(control.reentrant_calls for control in busy)):
                    return
                if now >= turns_at and (self._open or all(control.reentrant_calls for control in busy)):
                    self._open = not self._open and now + OPEN_S + CLOSED_S < until
                    turns_at = now + (OPEN_S if self._open else CLOSED_S)
                    self._take_unbegun()
                await sleep(clock, SOON_S)
        finally:
            self._open = False

    def _leaves_now(self, entity: Activation) -> bool:
        """A faster `_leave`, for the usual entity. Returns False if it has to wait for something; then `_leave` does the rest."""
        if not (self.around.kind._quorate_stops_plainly and entity.rests() and entity.may_save):
            return False
        if entity.interrupted:
            return False
        try:
            if (handed := entity.hand_over_now(self._encode)) is None:
                return False
            if self._is_unsaved(entity, handed):
                if self.around.gate():
                    return False
                self._leave_state(entity, self._encoded(entity, handed))
        except BaseException as error:  # noqa: BLE001 -- whatever the user's class raises; the other entities have to stop
            self._lost(entity, error)
            if isinstance(error, KeyboardInterrupt):
                self.around.node.kernel.scheduler.pass_on(error)
        self._end(entity)
        return True

    async def _leave(self, entity: Activation, message_s: float, limit_s: float) -> None:
        """Stop an entity, because the partition is handed over. If its state cannot be saved, it is `left`."""
        try:
            handed = await self._state_of(entity, message_s, limit_s)
            if entity.begun and self._is_unsaved(entity, handed):
                data = self._encoded(entity, handed)
                if not await self._is_saved(entity, data, limit_s * SHORT_PART):
                    self._leave_state(entity, data)
        except CalleeExited:
            return  # its last checkpoint counts
        except Exception as error:  # noqa: BLE001 -- whatever the user's class raises
            self._lost(entity, error)
        self._end(entity)

    def _is_unsaved(self, entity: Activation, handed: Handed) -> bool:
        """Raises `EncodeError` and `TooLarge`."""
        if type(handed.state) is LastSave:
            return False
        return not self.checkpoints.has(entity.saved, self._encoded(entity, handed))

    async def _is_saved(self, entity: Activation, data: bytes | None, limit_s: float) -> bool:
        """Save a state, within a time limit. Returns False if that did not succeed. Raises `TooLarge`."""
        if not self.around.gate():
            return False
        try:
            async with timeout(self.around.clock, limit_s):
                await self.checkpoints.save(entity.key, entity.saved, data)
        except (ClaimLost, StoreError, TimeoutError):
            return False
        return True

    def unbegun(self) -> list[Caller]:
        """Start no further message in any entity, and return the callers of those that wait."""
        self._open = False
        waiting = [message for entity in self._active.values() for message in entity.take_unbegun()]
        unbegun, self._unbegun = self._unbegun, []
        return [message.caller for message in (*unbegun, *waiting)]

    async def ended(self) -> None:
        """The partition has exited: stop its entities, and wait until nothing is left of them."""
        self._over = True
        self.around.siblings.discard(self)
        if self._timer is not None:
            self._timer.cancel()
        while self._active:
            for entity in self._active.values():
                if entity.control is not None:
                    self.around.node.kernel.stop_process(entity.control.pid, "kill")
            await sleep(self.around.clock, SOON_S)


Partition._quorate_set_methods({RECONCILE: Partition._quorate_methods[RECONCILE]})
