"""The shape of a user's class, as data: its kind, its hooks, and a small program for each of its methods. Pure.

Given a kind and a way to keep the state, `draw_shape` draws each other dimension by itself. It keeps to the rules of the manual:

* Only a message that is not `@reentrant` may await, or raise, between the two halves of its change.
* An object that saves before it assigns, assigns immediately afterwards.
* A `Durable` needs neither checkpoints nor `hand_over`, and only a class with `hand_over` has states to `reconcile`.
* An entity has no job, and only a singleton with an owner of its own hands over more than a checkpoint can hold.
"""

from dataclasses import dataclass
from enum import StrEnum
from typing import Literal, NamedTuple

from quorate.jepsen_like.simulation import Stream

Kind = Literal["singleton", "partitioned singleton", "entity"]
Keeping = Literal["Durable", "checkpoints", "hand_over"]
METHODS, RARE_METHODS = 3, 3
MOMENTS_S = (0.0, 0.002, 0.02, 0.3)
"""How long programs and their callers wait. They share these, so that their steps often coincide."""
WRITES_S = 0.003  # about the time of a few writes to the store
LARGE_BYTES, HUGE_BYTES = (
    300_000,
    1_100_000,
)  # over the limits of a message between nodes, and of a checkpoint


class Verb(StrEnum):
    WAIT = "wait {:g} s"
    DEBIT = "debit"
    CREDIT = "credit"
    SAVE = "save"
    SAVE_FIRST = "checkpoint the change, then assign it"
    RAISE = "raise"
    RETIRE = "retire"
    RETIRE_WITHIN = "retire with a timeout of up to {:g} s"
    EXPIRE = "start a task that retires after {:g} s, unless a call cancels it"
    REMIND = "set the reminder for {:g} s"
    SPAWN = "start the task"


class Step(NamedTuple):
    verb: Verb
    seconds: float = 0.0

    @property
    def awaits(self) -> bool:
        return self.verb not in (Verb.DEBIT, Verb.CREDIT, Verb.RAISE, Verb.EXPIRE, Verb.SPAWN)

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
    """What is None, the class does not have. The last `RARE_METHODS` of its `methods` raise or retire."""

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

    @property
    def may_start_from_parked(self) -> bool:
        """Whether it parks states, and its next owner may leave it unused until they arrive."""
        return self.hand_over is not None and (self.kind == "entity" or not (self.run or self.job))

    def __str__(self) -> str:
        parts = [f"{self.kind}, {'Durable' if self.durable else 'with checkpoints'}"]
        if self.idle_after_s is not None:
            parts.append(f"idle after {self.idle_after_s:g} s")
        if self.padding_bytes:
            parts.append(f"hands over {self.padding_bytes:,} bytes")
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
    """Return a class that the manual allows."""
    durable, hands_over = keeping == "Durable", keeping == "hand_over"

    def hook(present: bool) -> Hook | None:
        return Hook(stream.choice((None, None, *MOMENTS_S)), stream.chance(0.2)) if present else None

    def program(share: float, *, concurrent: bool = True) -> Program | None:
        steps = _change(stream, durable=durable, concurrent=concurrent)
        return Program(tuple(steps), concurrent) if stream.chance(share) else None

    reminder, task = program(0.25, concurrent=False), program(0.25)
    starts = [Step(Verb.REMIND, stream.choice(MOMENTS_S))] * bool(reminder) + [Step(Verb.SPAWN)] * bool(task)
    sizes = (0, 0, 0, 0, LARGE_BYTES, HUGE_BYTES if kind == "singleton" else 0)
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
        hand_over=hook(hands_over),
        reconcile=hook(hands_over and stream.chance(0.5)),
        terminate=hook(stream.chance(0.3)),
        run=program(0.6 if kind == "entity" and hands_over else 0.12),
        job=program(0.0 if kind == "entity" else 0.5 if durable else 0.2),
        reminder=reminder,
        task=task,
        missed="skip" if stream.chance(0.25) else "once",
        idle_after_s=stream.choice((0.1, 0.5, 2.0, None)) if kind == "entity" else None,
        padding_bytes=stream.choice(sizes) if hands_over else 0,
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
