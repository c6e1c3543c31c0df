"""Marks: the calls of `reachable` in the library's own code. Each stands on a branch that recovers from a fault.

    reachable("raft: a follower drops entries that conflict with the leader's")

A simulated run counts the marks that it reaches (`RunRecord.marks`), and faults can wait for them. `make sim` fails if no
run has reached one of `all_marks()`. Marks are not goals: they judge no run, and a user's test need not reach them.

A name is a string literal of the form "room: what has happened", and occurs once. A mark costs an empty call outside of a
run, so none belongs on the way of an ordinary call, write or registration.
"""

import ast
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

import quorate
from quorate import consensus, core, registry
from quorate.core.goals import APPLICATIONS

_NAME = re.compile(r"[a-z]+: \S.*")


def all_marks() -> dict[str, str]:
    """Read the library's source, and return the name of each mark with its place, such as "raft/leader.py:31"."""
    files = {
        path.resolve()
        for package in (core, consensus, registry, quorate)
        for folder in (Path(str(package.__file__)).parent,)
        for path in folder.rglob("*.py")
        if path.relative_to(folder).parts[0] not in APPLICATIONS
    }
    return marks_in(sorted(files))


def marks_in(files: Iterable[Path]) -> dict[str, str]:
    """Return the marks in these files. Raises `ValueError` for a name that is computed, malformed or used twice."""
    marks: dict[str, str] = {}
    for path in files:
        for call in _calls(path.read_text(encoding="utf-8")):
            place = f"{path.parent.name}/{path.name}:{call.lineno}"
            match call.args:
                case [ast.Constant(str(name))] if _NAME.fullmatch(name):
                    if name in marks:
                        raise ValueError(f"the marks at {marks[name]} and {place} are both named {name!r}")
                    marks[name] = place
                case _:
                    raise ValueError(f'the mark at {place} needs a literal name: "room: what has happened"')
    return dict(sorted(marks.items()))


def _calls(source: str) -> Iterator[ast.Call]:
    if "reachable(" in source:
        for node in ast.walk(ast.parse(source)):
            match node:
                case ast.Call(
                    ast.Name("reachable") | ast.Attribute(ast.Name("goals" | "quorate"), "reachable")
                ):
                    yield node
