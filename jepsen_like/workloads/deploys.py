"""The deploy of a run: which starts of which nodes have the new version. Pure.

In `handoff`, the faults cause the restarts. Elsewhere, a `Rollout` does.
"""

from dataclasses import dataclass
from typing import Self

from quorate.jepsen_like.simulation import Stream

OLD, NEW = "", "2"  # `Node(version=...)`
CANARY, ROLL, ROLLBACK = 1, 2, 3  # the starts from which these steps apply


@dataclass(frozen=True, slots=True)
class Deploy:
    """The `canary` is a position among the nodes, from 0 to 1. That node is new from its first start on.

    If the deploy `rolls`, each other node is new from its second start on. If it `rolls_back`, all are old from their third.
    """

    canary: float | None = None
    rolls: bool = False
    rolls_back: bool = False

    @classmethod
    def draw(cls, stream: Stream) -> Self:
        """Most runs have no deploy, because mixed versions stop the balancing, and a canary gets nearly all objects."""
        canary = stream.random()
        return stream.choice([cls()] * 8 + [cls(canary)] * 2 + [cls(canary, rolls=True), cls(rolls=True)])

    def version_at(self, place: int, nodes: int, start: int) -> str:
        """Return the version at a `start`, from 1 on, of the node with this `place` among so many `nodes`."""
        if self.rolls_back and start >= ROLLBACK:
            return OLD
        is_canary = self.canary is not None and int(self.canary * nodes) == place
        return NEW if is_canary or (self.rolls and start >= ROLL) else OLD
