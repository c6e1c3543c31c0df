"""Joins what several nodes tell of one object into one story. Pure."""

import heapq
from collections.abc import Mapping, Sequence
from typing import Any

from .story import GAP, MOVE, START, Line


class Follower:
    """Ask each node with its cursor in `cursors`, and pass the answers to `take`."""

    def __init__(self) -> None:
        self.cursors: dict[str, list[int]] = {}
        self._node: str | None = None  # on which it has last started

    def take(self, answers: Mapping[str, Sequence[Any]]) -> list[Line]:
        """The new lines in the answers of `Stories.read`, by node. An answer may be passed again."""
        parts = []
        for node, (cursor, plain, *_) in answers.items():
            known = self.cursors.get(node, [])
            lines = [Line(*fields[: len(Line._fields)]) for fields in plain]
            new = cursor[2] - known[2] if list(known[:2]) == list(cursor[:2]) else len(lines)
            if new < 0:
                continue
            if new > len(lines) > 0:
                lines.insert(
                    0, Line(lines[0].at, node, 0, GAP, f"is busy, so {new - len(lines):,} lines are left out")
                )
            else:
                del lines[: len(lines) - new]
            self.cursors[node] = list(cursor)
            parts.append(lines)
        found = []
        for line in heapq.merge(*parts, key=lambda line: line.at):
            if line.kind == START:
                if self._node not in (None, line.node):
                    found.append(Line(line.at, line.node, 0, MOVE, f"has moved here from {self._node}"))
                self._node = line.node
            found.append(line)
        return found
