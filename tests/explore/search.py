"""A breadth-first search over every order of a world's steps.

A state is a tuple of small numbers: one for the canonical form of each part, and one for the messages in flight. Equal
tuples are merged, by hash and then by comparison, so no state is lost to a collision. A state is searched again only if it
is reached with fewer faults. The world's code runs only when it would read something that it has not read before.
"""

import gc
import traceback
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeVar

from .forms import freeze, thaw
from .world import Beyond, Step, World

T = TypeVar("T")
Numbers = tuple[int, ...]
_MAIL = -1  # the place of the messages in a state


@dataclass(frozen=True)
class Result:
    """What a search found."""

    states: int
    steps: int
    depth: int
    """The length of the longest story that was needed to reach a state."""
    quiet: int
    """In how many states `check_quiet` ran."""
    complete: bool
    """Whether every state within the world's bounds was searched."""
    cut: int
    """How many steps would have left the bounds."""
    missed: tuple[str, ...]
    """The goals that were never reached."""
    story: tuple[str, ...] = ()
    """The shortest way to `violation`."""
    violation: str | None = None

    @property
    def passed(self) -> bool:
        return self.violation is None and self.complete and not self.missed

    def __str__(self) -> str:
        if self.violation is not None:
            lines = [f"{number:3}. {line}" for number, line in enumerate(self.story, 1)]
            return "\n".join([f"a counterexample, after {self.states:,} states:", *lines, self.violation])
        extent = "complete within its bounds" if self.complete else "NOT complete"
        counts = f"{self.states:,} states ({self.quiet:,} quiet), {self.steps:,} steps, depth {self.depth}"
        return "; ".join([counts, extent, *(f"NEVER reached: {goal}" for goal in self.missed)])


def explore(world: World, *, max_states: int = 20_000_000) -> Result:
    """Search `world` until the first counterexample, the last state, or `max_states`."""
    thresholds = gc.get_threshold()
    gc.set_threshold(
        20_000, 1 << 30
    )  # collect copies of parts, but do not walk millions of states again and again
    try:
        return _Search(world).run(max_states)
    finally:
        gc.set_threshold(*thresholds)


class _Table:
    """Numbers for hashable values."""

    def __init__(self) -> None:
        self.values: list[Any] = []
        self._numbers: dict[Hashable, int] = {}

    def number(self, value: Hashable) -> int:
        number = self._numbers.setdefault(value, len(self.values))
        if number == len(self.values):
            self.values.append(value)
        return number


class _Answers(dict[int, Any]):
    """The answers to one question, by the number of the form that is asked."""

    def __init__(self, forms: _Table, question: Callable[..., Any], args: tuple[Hashable, ...]) -> None:
        self._forms, self._question, self._args = forms, question, args

    def __missing__(self, number: int) -> Any:
        answer = self[number] = self._question(thaw(self._forms.values[number]), *self._args)
        return answer


@dataclass(slots=True)
class _Outcome:
    """What one run of the world's code did."""

    moves: list[tuple[Step, "_Memo"]] = field(default_factory=list)
    writes: list[tuple[int, int]] = field(default_factory=list)
    sent: Numbers = ()
    drops: list[_Answers] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)
    beyond: bool = False
    violation: str | None = None


class _Memo:
    """The outcomes of one call, in a tree that branches on each thing that the call read."""

    __slots__ = ("args", "function", "tree")

    def __init__(self, function: Callable[..., Any] | None, args: Hashable) -> None:
        self.function, self.args = function, args
        self.tree: dict[Any, Any] = {}  # a branch is (place, answers or None, subtree), a leaf an outcome


class _View:
    """The `State` of one run of the world's code. It records what is read."""

    def __init__(self, search: "_Search", state: Numbers) -> None:
        self._search, self._state = search, state
        self.reads: list[tuple[int, _Answers | None, Hashable]] = []
        self.copies: dict[int, Any] = {}
        self.outcome = _Outcome()

    def __getitem__(self, part: str) -> Any:
        place = self._search.places[part]
        if place not in self.copies:
            self.reads.append((place, None, self._state[place]))
            self.copies[place] = thaw(self._search.forms.values[self._state[place]])
        return self.copies[place]

    def __setitem__(self, part: str, value: object) -> None:
        self.copies[self._search.places[part]] = value

    def ask(self, part: str, question: Callable[..., T], *args: Hashable) -> T:
        place = self._search.places[part]
        if place in self.copies:
            return question(thaw(freeze(self.copies[place])), *args)
        answers = self._search.answers(question, args)
        answer: T = answers[self._state[place]]
        self.reads.append((place, answers, answer))
        return answer

    def send(self, message: object) -> None:
        self.outcome.sent += (self._search.forms.number(freeze(message)),)

    def in_flight(self) -> list[Any]:
        self.reads.append((_MAIL, None, self._state[_MAIL]))
        numbers = self._search.mails.values[self._state[_MAIL]]
        return [thaw(self._search.forms.values[number]) for number in numbers]

    def drop(self, useless: Callable[..., bool], *args: Hashable) -> None:
        self.outcome.drops.append(self._search.answers(useless, args))

    def reach(self, goal: str) -> None:
        self._search.reached.add(goal)

    def tell(self, remark: str) -> None:
        self.outcome.remarks.append(remark)


class _Search:
    def __init__(self, world: World) -> None:
        self._world = world
        self.forms, self.mails = _Table(), _Table()
        self.reached: set[str] = set()
        parts = world.parts()
        self.places = {name: place for place, name in enumerate(parts)}
        first = (*(self.forms.number(freeze(part)) for part in parts.values()), self.mails.number(()))
        self._answers: dict[Hashable, _Answers] = {}
        self._actions: dict[Hashable, _Memo] = {}
        self._at_parts = [(None, _Memo(world.steps, freeze((name,)))) for name in parts]
        self._arrivals: dict[int, _Memo] = {}
        self._sources: dict[int, list[tuple[int | None, _Memo]]] = {}
        self._next_mails: dict[tuple[int, int | None, Numbers], int] = {}
        self._check, self._check_quiet = _Memo(world.check, freeze(())), _Memo(world.check_quiet, freeze(()))
        self._fewest_faults = {first: 0}
        # Each visit: the state, the faults so far, the visit before it, and the step from there with its outcome.
        self._visits: list[tuple[Numbers, int, int, Step | None, _Outcome | None]] = [
            (first, 0, -1, None, None)
        ]
        self._steps = self._quiet = self._cut = 0

    def answers(self, question: Callable[..., Any], args: tuple[Hashable, ...]) -> _Answers:
        if (question, args) not in self._answers:
            self._answers[question, args] = _Answers(self.forms, question, args)
        return self._answers[question, args]

    def run(self, max_states: int) -> Result:
        if violation := self._recall(self._check, self._visits[0][0]).violation:
            return self._result(0, violation)
        start = 0
        while start < len(self._visits):
            level, start = range(start, len(self._visits)), len(self._visits)
            longer: tuple[int, str] | None = None  # a quiet state of this level has a shorter story
            for at in level:
                if len(self._fewest_faults) > max_states and not longer:
                    return self._result(at, complete=False)
                if found := self._expand(at):
                    if found[0] == at:
                        return self._result(*found)
                    longer = longer or found
            if longer:
                return self._result(*longer)
        return self._result(len(self._visits) - 1, complete=True)

    def _expand(self, at: int) -> tuple[int, str] | None:
        """Take every step from a visit. Returns the visit and the text of a violation, if there is one."""
        visits, fewest, recall = self._visits, self._fewest_faults, self._recall
        state, faults = visits[at][:2]
        may_fail, mail, quiet = faults < self._world.faults, state[_MAIL], True
        found = None
        moves: list[tuple[int | None, Step, _Memo]] = []
        idle: list[tuple[int | None, Step, _Memo]] = []
        for message, source in self._sources.get(mail) or self._find_sources(mail):
            offered = recall(source, state)
            if offered.violation:
                return at, offered.violation
            for step, action in offered.moves:
                if may_fail or not step.fault:
                    (idle if step.idle else moves).append((message, step, action))
        busy = False
        for message, step, action in moves + idle:
            if step.idle and busy:
                break
            self._steps += 1
            outcome = recall(action, state)
            if outcome.beyond:
                self._cut += 1
                quiet, busy = quiet and step.optional, busy or not (step.optional or step.idle)
                continue
            numbers = list(state)
            for place, number in outcome.writes:
                numbers[place] = number
            taken = None if step.repeats else message
            if taken is not None or outcome.sent or outcome.drops:
                numbers[_MAIL] = self._next_mail(mail, taken, outcome)
            after, spent = tuple(numbers), faults + step.fault
            if not step.optional and (after != state or outcome.violation):
                quiet, busy = False, busy or not step.idle
            if outcome.violation or fewest.get(after, spent + 1) > spent:
                fewest[after] = spent
                visits.append((after, spent, at, step, outcome))
                if violation := outcome.violation or recall(self._check, after).violation:
                    found = found or (len(visits) - 1, violation)
        if quiet:
            self._quiet += 1
            if violation := recall(self._check_quiet, state).violation:
                return at, f"Nothing more has to happen. {violation}"
        return found

    def _find_sources(self, mail: int) -> list[tuple[int | None, _Memo]]:
        """The calls that offer steps while these messages are in flight, each with its message."""
        sources: list[tuple[int | None, _Memo]] = [*self._at_parts]
        for message in dict.fromkeys(self.mails.values[mail]):
            if message not in self._arrivals:
                args = freeze((thaw(self.forms.values[message]),))
                self._arrivals[message] = _Memo(self._world.arrivals, args)
            sources.append((message, self._arrivals[message]))
        self._sources[mail] = sources
        return sources

    def _next_mail(self, mail: int, taken: int | None, outcome: _Outcome) -> int:
        key = mail, taken, outcome.sent
        after = self._next_mails.get(key)
        if after is None:
            messages = [*self.mails.values[mail], *outcome.sent]
            if taken is not None:
                messages.remove(taken)
            after = self._next_mails[key] = self.mails.number(tuple(sorted(messages)))
        for useless in outcome.drops:
            after = self.mails.number(tuple([one for one in self.mails.values[after] if not useless[one]]))
        return after

    def _recall(self, memo: _Memo, state: Numbers) -> _Outcome:
        """The outcome of a call in `state`. The call runs only if no earlier run read the same."""
        node: Any = memo.tree.get(None)
        while type(node) is tuple:
            place, answers, subtree = node
            node = subtree.get(state[place] if answers is None else answers[state[place]])
        return node or self._learn(memo, state)

    def _learn(self, memo: _Memo, state: Numbers) -> _Outcome:
        view = _View(self, state)
        outcome, offers = view.outcome, memo.function in (self._world.steps, self._world.arrivals)
        steps: list[Step] = []
        try:
            returned = memo.function(view, *thaw(memo.args)) if memo.function else None
            steps = list(returned or ()) if offers else []
        except Beyond:
            outcome.beyond = True
        except Exception as error:  # noqa: BLE001 - whatever a machine raises is a counterexample
            outcome.violation = _describe(error)
        else:
            if not offers and memo not in (self._check, self._check_quiet):
                outcome.writes = [(at, self.forms.number(freeze(part))) for at, part in view.copies.items()]
        for step in steps:
            call = step.action, freeze(step.args)
            outcome.moves.append((step, self._actions.setdefault(call, _Memo(*call))))
        tree, key = memo.tree, None
        for place, answers, seen in view.reads:
            branch = tree.setdefault(key, (place, answers, {}))
            assert branch[0] == place and branch[1] is answers, f"{memo.function} is not deterministic"
            tree, key = branch[2], seen
        tree[key] = outcome
        return outcome

    def _result(self, at: int, violation: str | None = None, *, complete: bool = False) -> Result:
        story = []
        while at > 0:
            _, _, at, step, outcome = self._visits[at]
            assert step is not None and outcome is not None
            story.append("; ".join([step.says, *outcome.remarks]) + (" (a fault)" if step.fault else ""))
        return Result(
            states=len(self._fewest_faults),
            steps=self._steps,
            depth=len(story),
            quiet=self._quiet,
            complete=complete,
            cut=self._cut,
            missed=tuple(goal for goal in self._world.goals if goal not in self.reached),
            story=tuple(reversed(story)) if violation else (),
            violation=violation,
        )


def _describe(error: Exception) -> str:
    frame = traceback.extract_tb(error.__traceback__)[-1]
    what = str(error).partition("\n")[0] or frame.line
    kind = "Violated" if isinstance(error, AssertionError) else type(error).__name__
    return f"{kind}: {what} ({Path(frame.filename).name}:{frame.lineno})"
