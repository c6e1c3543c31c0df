"""Notifies thousands of singletons of a lost link: a few in each turn of the loop, and each before its next event."""

from collections.abc import Callable, Mapping
from typing import Protocol

from quorate.core import Backlog, Clock, Pid


class Part(Protocol):
    """What a node knows of one singleton."""

    def report_lost_links(self) -> None:
        """Call `LostLinks.take`, and consider the result. Every other event begins with this."""
        ...


class LostLinks:
    """The links to other hosts that were lost, until each of the `parts`, by name, has taken note of them."""

    def __init__(self, clock: Clock, submit: Callable[..., object], parts: Mapping[bytes, Part]) -> None:
        """`submit` is that of the `SingletonTransport`."""
        self._submit = submit
        self._parts = parts
        self._count = 0  # of losses
        self._last: dict[Pid, int] = {}  # by host: the number of its last loss
        self.unaware: dict[bytes, int] = {}  # by name: the number of the last loss that it knows
        self._backlog = Backlog(clock)

    def add(self, host: Pid) -> None:
        """The link to `host` is lost. Call this inside `submit`."""
        if not self.unaware:
            self._last.clear()
        names = [name for name in self._parts if name not in self.unaware]
        self.unaware.update(dict.fromkeys(names, self._count))
        self._count += 1
        self._last[host] = self._count
        self._backlog.add(self._remind, names)

    def take(self, name: bytes) -> list[Pid]:
        """The hosts to which links were lost since the last call for this name."""
        if name not in self.unaware:
            return []
        known = self.unaware.pop(name)
        return [host for host, number in self._last.items() if number > known]

    def _remind(self, name: bytes) -> None:
        part = self._parts.get(name)
        if part is not None:
            self._submit(part.report_lost_links)
        else:
            self.unaware.pop(name, None)
