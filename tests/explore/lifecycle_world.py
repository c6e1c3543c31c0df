"""The life of one object: the real `Activation` and its `Copy` in a real `Shard`, with stand-ins for its process, its lease and the store.

Nothing is handled or saved once the object's memory does not count, or while it retires. A retire always ends the process. Half a
message is never handed over, and a copy with an acknowledged change always is. Each stop ends, or is called off so that the object goes on.

Assumptions:

* The object may call `checkpoint` and `retire` at any time until its process exits: in a message, a task, a hook or `terminate`.
* A task of the node runs in one step, when what it waits for has happened. Only a deletion takes two.
* The shard has an object hand over only when no message is in progress, because `Quiescence` waits for it or cuts it off.
* `Process` has the rules of `ProcessControl`. The object has no children, jobs or streams.
* An object that `copies` has `reconcile`, and its copy is never saved in the background: see `copy_world.py`. Any other is a `Durable`.

Each disturbance counts as a fault, so `faults` limits the length of a story, and without a limit the search still ends.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from types import SimpleNamespace
from typing import Any

from quorate.consensus import StoreError
from quorate.core import CalleeExited, EncodeError
from quorate.core.processes.status import ALIVE, EXITING
from quorate.durable.hosting.sleepers import Sleepers
from quorate.registry.description import Description
from quorate.registry.errors import ClaimLost
from quorate.registry.objects.runtime import Runtime
from quorate.registry.records.keys import encode_name
from quorate.registry.singletons.shards.activation import Activation, Handed
from quorate.registry.singletons.shards.copy import Copy
from quorate.registry.singletons.shards.fitness import Fitness
from quorate.registry.singletons.shards.lifecycle import OVER, Stage
from quorate.registry.singletons.shards.on_demand import OnDemand
from quorate.registry.singletons.shards.policy import ON_DEMAND, SOLO
from quorate.registry.singletons.shards.shard import SAVED, Keys, Policy, Shard

from .world import State, Step, World

KEY, FENCE = encode_name("x"), 1
NO_LIMIT = 1000
SILENT = logging.getLogger(__name__)
SILENT.disabled = True

RETIRED = "a retire ends the process"
RETIRE_FAILS = "it goes on after a retire has failed"
HALF = "it hands over after a message was cut off"
TAKEN_BACK = "it takes its state back"
LAST_SAVE = "`terminate` saves a checkpoint"
NO_SAVE = "a checkpoint is refused, because its memory does not count"
NOT_TAKEN = "the store does not take the state"
LEFT = "it exits, and leaves its copy"
TASKS = {
    "_retire": "the deletion ends",
    "_end_retired": "the node stops the retired object",
    "_last_down": "nothing is left of the process",
    "_put_away": "the node awaits hand_over",
    "_end_after": "the save of the state ends",
    "_save_idle": "the node has the idle object hand over",
}


class Waits(BaseException):
    """Ends a task that has nothing more to do than to wait for `take_over`."""


def finish(steps: Coroutine[Any, Any, Any]) -> Any:
    """Run a coroutine that never has to wait."""
    try:
        steps.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError(f"{steps.__qualname__} waits, which this world does not expect")


def deferred(steps: Coroutine[Any, Any, Any]) -> "partial[Any]":
    """A call of a method that has not begun, in a form that the search can copy."""
    arguments = dict(steps.cr_frame.f_locals)
    steps.close()
    method = getattr(arguments.pop("self"), steps.__name__)
    return partial(method, **arguments)


@dataclass(frozen=True, slots=True)
class Done:
    """A future that is done."""

    value: object = None

    def done(self) -> bool:
        return True

    def cancelled(self) -> bool:
        return False

    cancel = cancelled

    def result(self) -> object:
        return self.value


class Ready:
    """An awaitable with its result."""

    def __init__(self, value: object) -> None:
        self.value = value

    def __await__(self) -> Iterator[None]:
        return self.value
        yield


class NoTasks:
    """`Dependents`."""

    used = False

    def __bool__(self) -> bool:
        return False

    def end(self) -> None: ...

    async def ended(self) -> None: ...

    allow = exempt = end


@dataclass(eq=False, slots=True)
class Process:
    """The user's object, and the `ProcessControl` of its process."""

    home: "Home"
    held: bool = True
    suspended: bool = False
    cut_off: bool = False
    busy: bool = False  # with a message
    taking: bool = True  # in `take_over`
    stopping: bool = False
    exited: bool = False
    memory: str = "whole"
    copier: Copy | None = None

    pid, dependents, terminated, verify = None, NoTasks(), False, None
    ended_by_message = used = True
    failed_caller = None
    copy_every_s, state_version = None, 0
    _quorate_cell = property(lambda self: SimpleNamespace(control=self))
    _quorate_description = property(lambda self: self.home.description)

    @property
    def at_rest(self) -> bool:
        return not (self.busy or self.taking or self.stopping)

    @property
    def cell(self) -> Any:
        return SimpleNamespace(
            at_rest=lambda: self.at_rest,
            drop_mailbox=list,
            optional=None,
            last_message=list,
            server=self,
            state=EXITING if self.stopping else ALIVE,
            reentrant_calls=int,
            has_whole_state=lambda: not self.busy,
            awaits_running_code=lambda: False,
            mailbox=None,
        )

    def gate_open(self) -> bool:
        return self.home.valid()

    def may_handle(self) -> bool:
        return self.at_rest and not (self.held or self.suspended) and self.gate_open()

    def hold(self) -> None:
        self.held = True

    def release(self) -> None:
        self.held = False

    def suspend(self) -> None:
        self.suspended = True

    def resume(self) -> None:
        self.suspended = False

    def interrupt(self) -> None:
        if self.busy and self.copier is not None:
            self.copier.spoil()
        self.cut_off, self.busy = self.cut_off or self.busy, False

    def take_mailbox(self) -> list[object]:
        return []

    def put_back(self, messages: object) -> None: ...

    def run_now(self, function: Callable[[Any], Any]) -> Any:
        return function(self)

    def submit(self, function: Callable[[Any], Any]) -> Done:
        if self.exited:
            raise CalleeExited("it has exited", SAVED)
        return Done(finish(function(self)))

    async def drained(self, clock: object, limit_s: float) -> None:
        if self.exited:
            raise CalleeExited("it has exited", SAVED)

    def hand_over(self) -> str:
        if self.home.trouble == "hand_over raises":
            raise ValueError
        return self.memory


class Unsaved(Copy):
    __slots__ = ()

    def _write_soon(self) -> None:
        """No write begins."""


class Run(Activation):
    __slots__ = ()

    is_entity = property(lambda self: not self.shard.alone)

    def _report(self, *failure: object) -> None:
        """That is only for operators."""

    def took_over(self) -> None:
        super().took_over()
        if self.copy is not None:
            self.copy.__class__ = Unsaved

    def _taking(self, *how: object) -> "asyncio.Future[Any]":
        self.control.taking = True
        raise Waits


class Idle(OnDemand):
    """`OnDemand` for its stop of an idle entity."""

    def __init__(self, shard: Shard) -> None:
        self.shard = shard

    @property
    def _sleepers(self) -> Sleepers:
        return Sleepers(None, None, None)  # the object has no outbox, so they stay empty

    @_sleepers.setter
    def _sleepers(self, sleepers: Sleepers) -> None: ...


class Home(Shard):
    """A `Shard` with one activation. It is also its own lease, site, kernel, pacer and `States`."""

    name, fence, now_s, clock, keys = KEY, FENCE, 0.0, None, Keys(None)
    waiting = property(lambda self: {KEY: ()} if self.trouble == NOT_TAKEN else {})  # so no save is repeated
    is_open = over = _quiescing = _jobs_held = _may_stay = False
    _change = _on_end = _storage = _stragglers = _served = None
    lease = site = kernel = loop = pacer = states = reports = saves = property(lambda self: self)
    unsaved, no_state = property(lambda self: {}), b"None"
    listener = kind = _class_name = None
    counts = property(lambda self: Counter())  # only for reports, so no part of the searched state
    fitness = property(lambda self: Fitness())  # likewise

    def __init__(self, *, alone: bool, copies: bool) -> None:
        self.copies = copies
        self.alone, self.lease_valid, self.is_open, self.over = alone, True, False, False
        self.process, self.one = Process(self), Run(self, KEY, FENCE, None)
        self.one.control, self.one.runtime = self.process, Runtime(self.process, self.one)
        self.active = {KEY: self.one}
        self.tasks: dict[str, partial[Any]] = {}
        self.trouble = ""  # what goes wrong in the present step
        # What the properties are about:
        self.void = ""  # why its memory does not count
        self.deleted = self.handed = self.has_left = self.ends = False
        self.owes = False  # an acknowledged change is only in its memory and its copy

    @property
    def description(self) -> Description:
        return Description(hands_over=True, reconciles=True, durable=not self.copies)

    @property
    def policy(self) -> Policy:
        return SOLO if self.alone else ON_DEMAND

    def describe(self, key: bytes) -> str:
        return "the object"

    def log(self, *about: object) -> Any:
        return SILENT

    def dropped(self, *report: object, **how: object) -> None:
        """That is only for operators."""

    def plan(self, *visit: object) -> None: ...

    def call_soon(self, renew: object, context: object) -> None: ...

    def mark_used(self) -> None: ...

    def storage(self) -> Any:
        return SimpleNamespace(sleepers=None)

    def now(self) -> float:
        return 0.0

    unwatch = plan

    def last(self, one: Activation) -> bytes:
        return b"'whole'"

    def valid(self) -> bool:
        return self.lease_valid

    def patience_s(self) -> float:
        return 1.0

    async def decided(self) -> None:
        """There is no grace."""

    async def drained(self, control: Process) -> None:
        await control.drained(None, 1.0)

    def paced(self, steps: object, countdown: object) -> object:
        return steps

    def encode_state(self, state: object, what: str) -> bytes:
        if self.trouble == "the state cannot be encoded":
            raise EncodeError(what)
        return repr(state).encode()

    def task(self, steps: Coroutine[Any, Any, Any]) -> Done:
        if steps.__name__ == "stopping":  # a closure of `Shard.stop`, which only awaits its `steps`
            with closing(steps):
                return self.task(steps.cr_frame.f_locals["steps"])
        assert steps.__name__ not in self.tasks, f"two tasks run {steps.__name__}"
        self.tasks = dict(sorted({**self.tasks, steps.__name__: deferred(steps)}.items()))
        return Done()

    def stop_process(self, pid: object, reason: object) -> None:
        self.process.stopping = True
        if self.process.cut_off:
            self.spoil("a message was cut off")
        if self.process.taking:
            self.spoil("it was stopped in take_over")

    def spoil(self, why: str) -> None:
        self.void = self.void or why

    def require_saveable(self) -> None:
        assert not self.void, f"its state is saved, although {self.void}"
        assert "_retire" not in self.tasks, "its state is saved while it is being deleted"

    async def save(self, one: Activation, state: object) -> None:
        self.require_saveable()
        assert self.lease_valid, "it saves after its lease has ended"

    def put_away(self, one: Activation, handed: Handed) -> Ready | None:
        assert not self.deleted, "its state is put away, although it has retired"
        assert handed.outcome != b"'half'", "half a message is handed over"
        if not self.alone:
            handed.encoded()
        self.handed, self.owes = True, self.owes and handed.outcome != b"'changed'"
        if self.alone or not self.lease_valid:
            return None
        return Ready("no majority" if self.trouble == NOT_TAKEN else None)

    def leave(self, one: Activation, handed: Handed) -> None:
        self.put_away(one, handed)
        self.has_left = True

    def carry(self, one: Activation, handed: Handed) -> bool:
        return False

    def began(self, one: Activation) -> None:
        self.handed = False
        self._admit(one)

    async def erase(self, one: Activation) -> None:
        if self.trouble == "the store fails":
            raise StoreError("no majority")

    def lost(self, one: Activation, error: BaseException) -> None:
        if not isinstance(
            error, ValueError | EncodeError
        ):  # the shard has caught a failed assertion of this world
            raise error
        super().lost(one, error)

    def gone(self, one: Activation) -> None:
        assert "_retire" not in self.tasks, "its key can start again while its state is being deleted"
        self.spoil("its key can start again")
        super().gone(one)


@dataclass
class Life(World):
    """One run of an entity, or of a singleton that is `alone` in its shard."""

    alone: bool
    faults: int
    copies: bool = True
    goals: tuple[str, ...] = field(default=(), repr=False)

    def parts(self) -> dict[str, object]:
        home = Home(alone=self.alone, copies=self.copies)
        home.is_open = True
        return {"shard": home}

    def steps(self, state: State, part: str) -> Iterator[Step]:
        home = state[part]
        yield from self._task_steps(home)
        if not home.process.exited:
            yield from self._process_steps(home)
            yield from self._shard_steps(home)

    def check(self, state: State) -> None:
        """The object tries to save in every state. That changes nothing that counts here."""
        home = state["shard"]
        process = home.process
        if process.may_handle():
            assert not home.void, f"a message can begin, although {home.void}"
            assert not home.handed, "a message can begin after hand_over"
            assert "_retire" not in home.tasks, "a message can begin while its state is being deleted"
        try:
            finish(home.one._write_checkpoint(FENCE, b"state"))
        except ClaimLost:
            if home.void and home.lease_valid and not process.exited:
                state.reach(NO_SAVE)
        else:
            if process.stopping and home.handed:
                state.reach(LAST_SAVE)
        if home.handed and process.cut_off:
            state.reach(HALF)

    def check_quiet(self, state: State) -> None:
        home = state["shard"]
        assert not home.tasks, f"{[*home.tasks]} never ends"
        if home.process.exited:
            assert not home.active and home.one.stage in OVER, "the shard never learns of the exit"
            assert home.deleted or not home.owes, "an acknowledged change is lost"
            if home.deleted:
                state.reach(RETIRED)
            if home.has_left:
                state.reach(LEFT)
            return
        assert not home.deleted, "it has retired, but its process lives on"
        assert not home.void and not home.ends, "it has to stop, but its process lives on"
        if home.one.stage is not Stage.HANDED or not self.alone:  # that waits for the outcome of its move
            assert home.one.stage is Stage.RUNNING, f"it stays {home.one.stage.name} for ever"
            assert home.process.may_handle() or not home.is_open, "it runs, but never handles a message again"

    # The object and its process

    def _process_steps(self, home: Home) -> Iterator[Step]:
        process = home.process
        if not home.deleted and "_retire" not in home.tasks:
            yield Step("the object calls retire", self.retire, fault=True)
        if process.stopping:
            yield Step("the process exits", self.exit)
        else:
            yield Step("the process crashes", self.crash, fault=True)
        if process.taking:
            yield Step("take_over returns", self.taken, None)
            yield Step("take_over raises", self.taken, ValueError(), fault=True)
        elif process.busy and not process.stopping:
            yield Step("the message ends", self.message_ends)
            yield Step("the message is cut off", self.cut_off, fault=True)
            if home.lease_valid:
                yield Step("the message is a merge, and reconcile raises", self.merge_fails, fault=True)
        elif process.may_handle():
            yield Step("a message begins", self.message_begins, optional=True)

    def retire(self, state: State) -> None:
        with suppress(ClaimLost):
            finish(state["shard"].one.retire(FENCE))

    def taken(self, state: State, error: Exception | None) -> None:
        home = state["shard"]
        home.process.taking = False
        if error is not None:
            home.spoil("take_over has raised")
            home.one._failed(error)
            return
        if home.handed:
            state.reach(TAKEN_BACK)
        home.process.memory = "whole"
        home.one.took_over()
        home.one._began()

    def message_begins(self, state: State) -> None:
        process = state["shard"].process
        process.busy, process.memory = True, "half"

    def message_ends(self, state: State) -> None:
        home, process = state["shard"], state["shard"].process
        if not process.gate_open():
            process.interrupt()
            return
        process.busy, process.memory = False, "changed"
        if process.copier is not None and process.copier.renew(True):
            home.owes = True

    def cut_off(self, state: State) -> None:
        state["shard"].process.interrupt()

    def merge_fails(self, state: State) -> None:
        state["shard"].spoil("it has half of a merge")
        state["shard"].one.merge_failed()
        self.crash(state)

    def crash(self, state: State) -> None:
        process = state["shard"].process
        process.stopping, process.busy = True, False
        if process.copier is not None:
            process.copier.spoil()

    def exit(self, state: State) -> None:
        home = state["shard"]
        home.process.exited, home.process.busy, home.process.taking = True, False, False
        home.one(SAVED)

    # The tasks of the node

    def _task_steps(self, home: Home) -> Iterator[Step]:
        deleting, process = "_retire" in home.tasks, home.process
        for name in home.tasks:
            troubles: tuple[str, ...] = ()
            if name == "_retire":
                troubles = ("the store fails",)
                if not home.deleted:
                    yield Step("the store has deleted the state", self.deleted)
            elif name in ("_put_away", "_save_idle"):
                troubles = ("hand_over raises", "the state cannot be encoded", NOT_TAKEN)
            waits = name != "_retire" and name != "_end_after" and deleting
            if waits or (troubles and name != "_retire" and not (process.at_rest or process.exited)):
                continue
            if name != "_retire" or home.deleted:
                yield Step(TASKS[name], self.run_task, name, "")
            for trouble in troubles:
                yield Step(f"{TASKS[name]}, but {trouble}", self.run_task, name, trouble, fault=True)

    def deleted(self, state: State) -> None:
        home = state["shard"]
        home.deleted = True
        home.spoil("it has retired")
        home.one.deleted()

    def run_task(self, state: State, name: str, trouble: str) -> None:
        home = state["shard"]
        home.trouble = trouble
        with suppress(CalleeExited, Waits):  # `Shard.stop` suppresses the former
            finish(home.tasks.pop(name)())
        home.trouble = ""
        if name == "_retire" and not home.deleted and home.process.may_handle():
            state.reach(RETIRE_FAILS)

    # The owner of the shard

    def _shard_steps(self, home: Home) -> Iterator[Step]:
        one, process = home.one, home.process
        if home.over:
            return
        yield Step("the shard ends", self.end, fault=True)
        if home.lease_valid:
            yield Step("the lease ends", self.lose_lease, fault=True)
        if home.is_open:
            if not home.lease_valid:
                yield Step("the node notices that the lease has ended", self.interrupt)
                return
            yield Step("a move begins, so the shard holds its messages", self.admit, False, fault=True)
            if not self.alone and one.rests:
                yield Step("the object is idle, so its stop begins", self.stop_idle, fault=True)
            if not self.alone and one.stage is Stage.RUNNING:
                yield Step("the object is paused, so its stop begins", self.pause, fault=True)
            return
        if one.stage <= Stage.RUNNING and not process.busy and not process.exited:
            yield Step("the shard has the object hand over", self.leave, "")
            yield Step(
                "the shard has the object hand over, which raises", self.leave, "hand_over raises", fault=True
            )
        if home.lease_valid and not process.stopping:
            if one.stage <= Stage.RUNNING:
                yield Step("the move is called off", self.admit, True, optional=True)
            elif self.alone and one.stage is Stage.HANDED:
                yield Step("the move is called off, so take_over begins", self.take_back, optional=True)

    def admit(self, state: State, messages: bool) -> None:
        state["shard"].admit(messages=messages)

    def lose_lease(self, state: State) -> None:
        state["shard"].lease_valid = False

    def interrupt(self, state: State) -> None:
        state["shard"].interrupt()

    def end(self, state: State) -> None:
        home = state["shard"]
        if home.one.stage <= Stage.RUNNING:
            home.spoil("it was stopped without a hand_over")
        home.ends = True
        home.end(SAVED)

    def leave(self, state: State, trouble: str) -> None:
        home = state["shard"]
        home.trouble = trouble
        home._leave(home.one)
        home.trouble = ""

    def stop_idle(self, state: State) -> None:
        Idle(state["shard"])._stop_idle(state["shard"].one)

    def pause(self, state: State) -> None:
        """`Shard.stop_alone`, which holds the object and waits for its message."""
        home = state["shard"]
        home.one.hold()
        home.stop(home.one, home._put_away(home.one))

    def take_back(self, state: State) -> None:
        with suppress(Waits):
            state["shard"].one.take_over("state")


GOALS = (RETIRED, RETIRE_FAILS, HALF, LAST_SAVE, NO_SAVE)
ENTITY = Life(alone=False, faults=2, goals=(*GOALS, LEFT))
SINGLETON = Life(alone=True, faults=2, goals=(*GOALS, LEFT, TAKEN_BACK))
DURABLE = Life(alone=True, faults=2, copies=False, goals=(*GOALS, TAKEN_BACK))

SMALL = [ENTITY, SINGLETON, DURABLE]
LARGE = [replace(one, faults=NO_LIMIT) for one in (*SMALL, replace(DURABLE, alone=False, goals=GOALS))]
