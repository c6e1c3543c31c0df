"""Finds the earliest reminder of an object without reading them all. Pure."""

from heapq import heapify, heappop, heappush

from quorate.registry.records.hint import Hint

from .reminder import Reminder


class Times:
    __slots__ = ("_heap", "_hints")

    def __init__(self) -> None:
        self._hints: dict[str, Hint] = {}
        self._heap: list[tuple[Hint, str]] = []  # also with outdated hints

    def follow(self, name: str, reminder: Reminder | None) -> None:
        if reminder is None or reminder.given_up:
            self._hints.pop(name, None)
        else:
            self._hints[name] = reminder.hint
            heappush(self._heap, (reminder.hint, name))
        if len(self._heap) > 2 * len(self._hints):
            self._heap = [(hint, each) for each, hint in self._hints.items()]
            heapify(self._heap)

    def earliest(self) -> Hint | None:
        while self._heap and self._hints.get(self._heap[0][1]) != self._heap[0][0]:
            heappop(self._heap)
        return self._heap[0][0] if self._heap else None
