"""The shape of a user's class, as data: its kind, its hooks, and a small program for each of its methods. Pure.

Given a kind and a way to keep the state, `draw_shape` draws each other dimension by itself. It keeps to the rules of the manual:

* Only a message that is not `@reentrant` may await, or raise, between the two halves of its change.
* An object that saves before it assigns, assigns immediately afterwards.
* A `Durable` needs neither checkpoints nor `hand_over`, and only a class with `hand_over` has states to `reconcile`.
* `hand_over` is a plain `def`. A class with a large state has `reconcile` and `copy_every_s`.
* An entity has no job, and only a singleton with an owner of its own hands over more than a checkpoint can hold.

`draw_tally` draws the classes of `tallies.py`, which all have `hand_over`. Most have `reconcile` too.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Literal, NamedTuple, get_args

from quorate.jepsen_like.simulation import Stream

Kind = Literal["singleton", "partitioned singleton", "entity"]
Keeping = Literal["Durable", "checkpoints", "hand_over"]
Tie = Literal["monitor", "timer", "task"]
"""What `take_over` may acquire, and the object then holds until it stops."""
METHODS, RARE_METHODS = 3, 3
MOMENTS_S = (0.0, 0.002, 0.02, 0.3)
"""How long programs and their callers wait. They share these, so that their steps often coincide."""
WRITES_S = 0.003  # about the time of a few writes to the store
LARGE_BYTES, HUGE_BYTES = (
    300_000,
    1_100_000,
)  # over the limits of a message between nodes, and of a checkpoint
SLOW_S = 2.5  # a `take_over` that outlasts the patience of its callers
COPY_EVERY_S = 4.0  # of a large state
ADDS, SAVES, CALLS, FAILS = range(4)  # the methods of a tally


class Verb(StrEnum):
    WAIT = "wait {:g} s"
    DEBIT = "debit"
    CREDIT = "credit"
    SAVE = "save"
    SAVE_FIRST = "checkpoint the change, then assign it"
    RAISE = "raise"
    TIME_OUT = "time out after {:g} s"
    RETIRE = "retire"
    RETIRE_WITHIN = "retire with a timeout of up to {:g} s"
    EXPIRE = "start a task that retires after {:g} s, unless a call cancels it"
    REMIND = "set the reminder for {:g} s"
    SPAWN = "start the task"
    ADD = "add"
    CALL = "call the peer"


class Step(NamedTuple):
    verb: Verb
    seconds: float = 0.0

    @property
    def awaits(self) -> bool:
        return self.verb not in (Verb.DEBIT, Verb.CREDIT, Verb.ADD, Verb.RAISE, Verb.EXPIRE, Verb.SPAWN)

    def __str__(self) -> str:
        return self.verb.format(self.seconds)


@dataclass(frozen=True, slots=True)
class Program:
    """Makes one change. If it is `concurrent`, it runs beside the messages; such a method is `@reentrant`."""

    steps: tuple[Step, ...]
    concurrent: bool = False
    idempotent: bool = False

    @property
    def awaits(self) -> bool:
        return self.concurrent or any(step.awaits for step in self.steps)

    @property
    def retires(self) -> bool:
        return self.steps[-1].verb in (Verb.RETIRE, Verb.RETIRE_WITHIN, Verb.EXPIRE)

    def __str__(self) -> str:
        return ", ".join(map(str, self.steps))


@dataclass(frozen=True, slots=True)
class Hook:
    """An `async def` that waits for `wait_s`, or a `def` if that is None. A `flaky` one sometimes raises."""

    wait_s: float | None = None
    flaky: bool = False

    def __str__(self) -> str:
        form = "def" if self.wait_s is None else f"wait {self.wait_s:g} s"
        return form + ", sometimes raise" * self.flaky


@dataclass(frozen=True, slots=True)
class Shape:
    """What is None, the class does not have."""

    kind: Kind
    durable: bool
    methods: tuple[Program, ...]
    take_over: Hook | None = Hook()
    hand_over: Hook | None = None
    reconcile: Hook | None = None
    terminate: Hook | None = None
    run: Program | None = None
    job: Program | None = None
    reminder: Program | None = None
    task: Program | None = None
    missed: Literal["once", "skip"] = "once"
    idle_after_s: float | None = None
    padding_bytes: int = 0  # in the result of `hand_over`
    ties: tuple[Tie, ...] = ()
    joins_group: bool = False
    passes_state: bool = True  # to the checkpoints of its ordinary messages
    fills_checkpoint: bool = False  # each of its states is just under the limit
    is_upgraded: bool = False  # a deploy raises its `state_version`
    has_few_partitions: bool = False

    @property
    def copy_every_s(self) -> float | None:
        return COPY_EVERY_S if self.padding_bytes else None

    @property
    def saves_before_replies(self) -> bool:
        return self.durable or (self.hand_over is not None and self.reconcile is None)

    @property
    def starts_slowly(self) -> bool:
        return self.take_over == Hook(SLOW_S)

    @property
    def is_slow_to_restart(self) -> bool:
        """Whether each restart needs a new ownership, and either `terminate` or a slow `take_over`."""
        return self.kind == "singleton" and (self.terminate is not None or self.starts_slowly)

    @property
    def may_start_from_parked(self) -> bool:
        """Whether it parks states, and its next owner may leave it unused until they arrive."""
        return self.hand_over is not None and (self.kind == "entity" or not (self.run or self.job))

    def __str__(self) -> str:
        parts = [f"{self.kind}, {'Durable' if self.durable else 'with checkpoints'}"]
        if self.idle_after_s is not None:
            parts.append(f"idle after {self.idle_after_s:g} s")
        if self.padding_bytes:
            parts.append(f"hands over {self.padding_bytes:,} bytes, copied every {COPY_EVERY_S:g} s")
        if self.fills_checkpoint:
            parts.append("its state fills a checkpoint")
        if self.has_few_partitions:
            parts.append("in 64 partitions")
        if self.is_upgraded:
            parts.append("a deploy raises its state_version")
        if not self.passes_state:
            parts.append("its checkpoints have no argument")
        if self.joins_group:
            parts.append("joins a group")
        parts += [f"holds a {tie}" for tie in self.ties]
        for number, method in enumerate(self.methods):
            marks = "@reentrant " * method.concurrent + "@idempotent " * method.idempotent
            parts.append(f"{marks}{method_name(number)}: {method}")
        others = {
            "take_over": self.take_over,
            "hand_over": self.hand_over,
            "reconcile": self.reconcile,
            "terminate": self.terminate,
            "run": self.run,
            f"job, missed={self.missed}": self.job,
            "reminder": self.reminder,
            "task": self.task,
        }
        return "; ".join([*parts, *(f"{name}: {one}" for name, one in others.items() if one is not None)])


def method_name(number: int) -> str:
    return f"method_{number}"


def draw_shape(stream: Stream, kind: Kind, keeping: Keeping) -> Shape:
    """Return a class that the manual allows. The last `RARE_METHODS` of its methods raise or retire."""
    durable, hands_over = keeping == "Durable", keeping == "hand_over"

    def hook(present: bool) -> Hook | None:
        return Hook(stream.choice((None, None, *MOMENTS_S)), stream.chance(0.2)) if present else None

    def program(share: float, *, concurrent: bool = True) -> Program | None:
        steps = _change(stream, durable=durable, concurrent=concurrent)
        return Program(tuple(steps), concurrent) if stream.chance(share) else None

    reminder, task = program(0.25, concurrent=False), program(0.25)
    starts = [Step(Verb.REMIND, stream.choice(MOMENTS_S))] * bool(reminder) + [Step(Verb.SPAWN)] * bool(task)
    reconciles = hands_over and stream.chance(0.6)
    sizes = (0, 0, 0, LARGE_BYTES, HUGE_BYTES if kind == "singleton" else 0)
    endings = [
        Verb.RAISE,
        Verb.RAISE,
        Verb.RAISE,
        Verb.RETIRE,
        Verb.RETIRE_WITHIN,
        Verb.RETIRE_WITHIN,
        Verb.EXPIRE,
    ]
    lasts = [None] * METHODS + stream.sample(endings, RARE_METHODS)
    return Shape(
        kind,
        durable,
        tuple(_method(stream, starts, last, durable=durable) for last in lasts),
        take_over=hook(not durable or stream.chance(0.5)),
        hand_over=Hook(flaky=stream.chance(0.2)) if hands_over else None,
        reconcile=hook(reconciles),
        terminate=hook(stream.chance(0.3)),
        run=program(0.6 if kind == "entity" and hands_over else 0.12),
        job=program(0.0 if kind == "entity" else 0.5 if durable else 0.2),
        reminder=reminder,
        task=task,
        missed="skip" if stream.chance(0.25) else "once",
        idle_after_s=stream.choice((0.1, 0.5, 2.0, None)) if kind == "entity" else None,
        padding_bytes=stream.choice(sizes) if reconciles else 0,
    )


def _change(stream: Stream, *, durable: bool, concurrent: bool) -> list[Step]:
    def wait(share: float) -> list[Step]:
        return [Step(Verb.WAIT, stream.choice(MOMENTS_S))] if stream.chance(share) else []

    change = [Step(Verb.DEBIT), *wait(0.0 if concurrent else 0.7), Step(Verb.CREDIT)]
    saved = [*change, Step(Verb.SAVE)]
    saved_first = [Step(Verb.SAVE_FIRST)]
    forms = (change, change, saved) if durable else (change, saved, saved_first, saved_first)
    return [*wait(0.2), *stream.choice(forms), *wait(0.2)]


def _method(stream: Stream, starts: list[Step], last: Verb | None, *, durable: bool) -> Program:
    concurrent = stream.chance(0.3)
    steps = _change(stream, durable=durable, concurrent=concurrent)
    steps += [step for step in starts if stream.chance(0.5)]
    if last is Verb.RAISE and not concurrent:
        del steps[1 + stream.below(len(steps)) :]
    if last is not None:
        steps.append(Step(last, stream.choice(MOMENTS_S[:3]) if last is Verb.EXPIRE else WRITES_S))
    return Program(tuple(steps), concurrent, idempotent=stream.chance(0.3))


def draw_tally(stream: Stream, kind: Kind, *, fills_checkpoint: bool = False) -> Shape:
    """Return a class with the methods `ADDS`, `SAVES`, `CALLS` and `FAILS`. Each of its programs makes its change in one step.

    `FAILS` makes its change, and then raises or times out. Half of the classes do nothing beside their ordinary messages, because the
    library copies those less often.
    """
    reconciles = fills_checkpoint or stream.chance(0.75)
    is_busy = stream.chance(0.5)
    makes_checkpoints = stream.chance(0.5)

    def busy(share: float) -> bool:
        return is_busy and stream.chance(share)

    def hook(present: bool = True) -> Hook | None:
        return Hook(stream.choice((None, None, None, *MOMENTS_S))) if present else None

    def save(share: float) -> list[Step]:
        return [Step(Verb.SAVE)] if makes_checkpoints and stream.chance(share) else []

    def background(present: bool, *, concurrent: bool = True) -> Program | None:
        steps = Step(Verb.ADD), *save(0.0 if fills_checkpoint else 0.8)
        return Program(steps, concurrent) if present else None

    def method(*later: Step) -> Program:
        wait = [Step(Verb.WAIT, stream.choice(MOMENTS_S[:3]))] if stream.chance(0.2) else []
        return Program((Step(Verb.ADD), *later, *wait), concurrent=busy(0.2))

    reminder, task = background(stream.chance(0.2), concurrent=False), background(busy(0.3))
    starts = [Step(Verb.REMIND, stream.choice((0.02, 0.3, 5.0)))] * bool(reminder)
    starts += [Step(Verb.SPAWN)] * bool(task)
    raises_after_save = stream.chance(0.1)
    wait, raise_ = Step(Verb.WAIT, stream.choice(MOMENTS_S)), Step(Verb.RAISE)
    failure = stream.choice(([raise_], [wait, raise_], [Step(Verb.TIME_OUT, wait.seconds)]))
    return Shape(
        kind,
        durable=False,
        methods=(
            method(),
            method(*save(1.0), *starts, *[raise_] * raises_after_save),
            method(Step(Verb.CALL), *save(0.3)),
            Program((Step(Verb.ADD), *failure)),
        ),
        take_over=Hook(SLOW_S) if stream.chance(0.06) else hook(),
        hand_over=Hook(),
        reconcile=Hook(stream.choice((0.0, 0.0, 0.005, 0.3))) if reconciles else None,
        terminate=hook(stream.chance(0.3)),
        run=background(busy(0.4)),
        job=background(kind != "entity" and busy(0.3)),
        reminder=reminder,
        task=task,
        idle_after_s=stream.choice((0.5, 4.0, 4.0, None)) if kind == "entity" else None,
        ties=tuple(tie for tie in get_args(Tie) if (busy(0.3) if tie == "task" else stream.chance(0.25))),
        joins_group=stream.chance(0.25),
        passes_state=stream.chance(0.5),
        fills_checkpoint=fills_checkpoint,
        is_upgraded=stream.chance(0.5),
    )
