"""A living session in the state machine: its keys, and the requests that were applied under it.

`StoreMachine` owns it. After the same entry, it is equal on every replica.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field

from quorate.consensus.store import SessionInfo, TxnResult

from .commands import RequestLimits
from .keyspace import SortedKeys

Remembered = TxnResult | int
"""The outcome of a request: its result, or the id of the ended session because of which it was refused."""


@dataclass(slots=True)
class SessionState:
    """The state of one living session. `limits` are those of the entry that opened it."""

    info: SessionInfo
    nonce: bytes
    dir_id: bytes
    limits: RequestLimits
    floor: int = 0  # the results of all lower sequences were acknowledged and dropped
    remembered: dict[int, Remembered] = field(default_factory=dict)  # by sequence, in order of arrival
    weights: dict[int, int] = field(default_factory=dict)  # the `weight_bytes` of each of them
    remembered_bytes: int = 0
    keys: SortedKeys = field(default_factory=SortedKeys)

    def acknowledge(self, below: int) -> None:
        """Drop the results of the sequences below `below`."""
        floor = self.floor
        if below <= floor:
            return
        passed: Iterable[int] = range(floor, below)
        if below - floor > len(self.remembered):  # `below` comes from the client, and may be huge
            passed = [sequence for sequence in self.remembered if sequence < below]
        for sequence in passed:
            if self.remembered.pop(sequence, None) is not None:
                self.remembered_bytes -= self.weights.pop(sequence)
        self.floor = below

    def remember(self, sequence: int, result: Remembered, size_bytes: int) -> None:
        """Keep a result until it is acknowledged. `size_bytes` must be its `weight_bytes`."""
        self.remembered[sequence] = result
        self.weights[sequence] = size_bytes
        self.remembered_bytes += size_bytes

    def check(self) -> None:
        """Assert the invariants between the fields."""
        assert all(self.floor <= sequence < self.floor + self.limits.requests for sequence in self.remembered)
        assert self.weights == {sequence: weight_bytes(one) for sequence, one in self.remembered.items()}
        assert self.remembered_bytes == sum(self.weights.values())


def weight_bytes(result: Remembered) -> int:
    """Roughly the memory that a remembered result needs: its keys and values."""
    if isinstance(result, int):
        return 0
    total = 0
    for item in result.results:
        if item is not None:
            total += len(item.key) + len(item.value)
    return total
