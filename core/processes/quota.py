"""Limits the processes that each peer starts on this node.

A process counts from its start until it is dead, also after the link to its starter was lost.
"""

from collections import Counter
from collections.abc import Generator
from contextlib import contextmanager

from quorate.core.errors import TooManyProcesses


class StartQuota:
    """The living processes that peers have started. The kernel has one."""

    def __init__(self, node: str, limit: int) -> None:
        self.starter = ""  # the peer whose request is being handled
        self.starters: dict[int, str] = {}  # by serial
        self._counts = Counter[str]()
        self._node = node
        self._limit = limit

    @contextmanager
    def charging(self, peer: str) -> Generator[None]:
        """Count the processes that are started in this block, which must not await."""
        outer, self.starter = self.starter, peer
        try:
            yield
        finally:
            self.starter = outer

    def check(self) -> None:
        """Raise `TooManyProcesses` if the starter has reached its limit."""
        if self._counts[self.starter] >= self._limit:
            raise TooManyProcesses(
                f"{self._node} already runs {self._limit} processes that {self.starter} has started, so nothing was "
                "started. Wait until some have exited, or raise ProcessConfig.peer_processes there."
            )

    def charge(self, serial: int) -> None:
        self.starters[serial] = self.starter
        self._counts[self.starter] += 1

    def release(self, serial: int) -> None:
        starter = self.starters.pop(serial)
        self._counts[starter] -= 1
        if not self._counts[starter]:
            del self._counts[starter]
