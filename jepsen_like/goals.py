"""Collects the goals of application code (`quorate.always`, `sometimes` and `reachable`), and judges them.

    with collecting(send) as seen:      # in the process that runs the code; `send` gets each new event
        ...
    goals = Goals(declared(Bank))       # in any process
    goals.add(event)                    # the events of any number of runs, in any order
    goals.verdict()

An event is plain JSON: {"kind": "sometimes", "name": "a payment arrives twice", "held": true, "where": "bank.py:31"}.
`held` is null if the goal was only found in the source. A goal has at most three events, however often its line runs.
"""

import ast
import inspect
import sys
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import contextmanager, suppress
from types import FunctionType, ModuleType
from typing import Any

from quorate.core import Exports, Factory
from quorate.core.goals import always, goal_event, listener_for, reachable, set_listener, sometimes

from .verdict import Verdict, judge

GoalEvent = dict[str, Any]


class Goals:
    """The tally of the goals of one run, or of many."""

    def __init__(self, events: Iterable[GoalEvent] = ()) -> None:
        self._events: dict[tuple[str, str, bool | None], GoalEvent] = {}
        self.add(*events)

    def __bool__(self) -> bool:
        return bool(self._events)

    def add(self, *events: GoalEvent) -> None:
        """Count events. Repeated ones change nothing."""
        for event in events:
            self._events.setdefault((event["kind"], event["name"], event["held"]), event)

    @property
    def events(self) -> list[GoalEvent]:
        return list(self._events.values())

    def broken(self) -> Verdict | None:
        """Return the verdict `invalid` if an `always` was false, else None. One run is enough for this verdict."""
        verdict = self.verdict(required=())
        return verdict if verdict.outcome == "invalid" else None

    def missed(self) -> tuple[Verdict, ...]:
        """Return the verdict `unknown` if a goal was never reached and no `always` was false, else nothing."""
        verdict = self.verdict()
        return (verdict,) if self and verdict.outcome == "unknown" else ()

    def verdict(self, required: Collection[str] | None = None) -> Verdict:
        """Return invalid if an `always` was false, else unknown if a goal was never reached, or if there are none.

        With `required`, the goals with these names must be reached, and no others.
        """
        events = sorted(self._events.items(), key=lambda item: item[0][:2])
        places = {(kind, name): event["where"] for (kind, name, _), event in events}
        problems = [
            f"always({name!r}) was false at {event['where']}"
            for (kind, name, held), event in events
            if kind == "always" and held is False
        ]
        missed = [goal for goal in places if (*goal, True) not in self._events]
        doubts = [
            f"{kind}({name!r}) at {places[kind, name]} "
            + ("was never true" if (kind, name, False) in self._events else "never ran")
            for kind, name in missed
            if required is None or name in required
        ]
        known = {name for _, name in places}
        doubts += [f"the goal {name!r} never ran" for name in required or () if name not in known]
        summary = f"{len(places) - len(missed)} of {len(places)} goals reached"
        return judge("goals", problems, len(places), summary, doubts=doubts)


@contextmanager
def collecting(callback: Callable[[GoalEvent], object] | None = None) -> Iterator[Goals]:
    """Collect the goals of all threads until the end of the block. `callback` is called once with each new event.

    If blocks are nested, only the innermost one collects.
    """
    goals = Goals()

    def collect(event: GoalEvent) -> None:
        goals.add(event)
        if callback is not None:
            callback(event)

    previous = set_listener(listener_for(collect))
    try:
        yield goals
    finally:
        set_listener(previous)


# -- goals in the source -------------------------------------------------------------------------------------


def declared(*roots: object) -> list[GoalEvent]:
    """Return the goals in the source of these classes, functions and exports, so that those whose lines never run are known.

    The search follows the classes and functions that the code names, but not into Quorate, the standard library or other
    installed packages than those of the roots. It finds only goals whose names are string literals.
    """
    waiting: list[object] = []
    for root in roots:
        if isinstance(root, Exports):
            waiting += root.exported
        else:
            waiting.append(root.kind if isinstance(root, Factory) else root)
    own = {_package(root) for root in waiting}
    seen: dict[int, object] = {}
    events: list[GoalEvent] = []
    while waiting:
        one = waiting.pop()
        if id(one) in seen:
            continue
        seen[id(one)] = one
        if isinstance(one, staticmethod | classmethod):
            waiting.append(one.__func__)
        elif isinstance(one, property):
            waiting += [one.fget, one.fset]
        elif isinstance(one, FunctionType) and "__wrapped__" in vars(one):
            waiting.append(vars(one)["__wrapped__"])
        elif isinstance(one, type) and _is_application(one, own):
            members = {name: value for base in reversed(one.__mro__) for name, value in vars(base).items()}
            waiting += members.values()  # without overridden methods, which may never run
        elif isinstance(one, FunctionType) and _is_application(one, own):
            events += _scan(one, waiting.append)
    return events


def _package(one: object) -> str:
    return str(getattr(one, "__module__", "")).partition(".")[0]


def _is_application(one: type | FunctionType, own: Collection[str]) -> bool:
    package = _package(one)
    path = getattr(sys.modules.get(one.__module__), "__file__", None) or ""
    if package == "quorate" or package in sys.stdlib_module_names:
        return False
    return package in own or not ("site-packages" in path or "dist-packages" in path)


def _scan(function: FunctionType, follow: Callable[[object], None]) -> Iterator[GoalEvent]:
    """Yield the goals of one function, and call `follow` with everything that it names."""
    try:
        lines, first = inspect.getsourcelines(function)
        header = "if True:\n" if lines[0][0].isspace() else "\n"
        tree = ast.parse(header + "".join(lines))
    except OSError, SyntaxError:  # generated code, or a lambda in the middle of a statement
        return
    scope = dict(function.__globals__)
    for variable, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # it has no value yet
            scope[variable] = cell.cell_contents
    for node in ast.walk(tree):
        follow(_resolve(node, scope))
        if not isinstance(node, ast.Call):
            continue
        called = _resolve(node.func, scope)
        for goal, position in ((always, 1), (sometimes, 1), (reachable, 0)):
            names = [*node.args[position:], *(word.value for word in node.keywords if word.arg == "name")]
            if called is goal and names and isinstance(names[0], ast.Constant):
                path, line = function.__code__.co_filename, first + node.lineno - 2
                yield goal_event(goal.__name__, str(names[0].value), None, path, line)


def _resolve(node: ast.AST, scope: dict[str, Any]) -> object:
    """Return what `name` or `module.name` stands for, or None."""
    if isinstance(node, ast.Name):
        return scope.get(node.id)
    if isinstance(node, ast.Attribute) and isinstance(module := _resolve(node.value, scope), ModuleType):
        return vars(module).get(node.attr)
    return None
