"""What runs have covered: a valid verdict says nothing about a hook that never ran. Plain data, which can be added up."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from .verdict import Verdict, judge

REACHED_BY = {
    "take_over": "never got a state; kill-one of its owner after a checkpoint would reach that",
    "reconcile": "never ran; partition-one of its owner (with SQL, database-cut) for over two session lifetimes "
    "would reach it, if the owner has unsaved changes and its successor gets a message",
}
"""The hooks that only a fault makes run. `hand_over` runs after each message."""


@dataclass(frozen=True, slots=True)
class ClassCoverage:
    """The counts of one exported class. `hooks` has those that the class defines.

    Entities move with their partitions, so `handoffs` and `takeovers` count those. `lost_claims` are objects that outlived their lease.
    """

    handoffs: int = 0
    takeovers: int = 0
    lost_claims: int = 0
    hooks: Mapping[str, int] = field(default_factory=dict)

    def __add__(self, other: "ClassCoverage") -> "ClassCoverage":
        return ClassCoverage(
            self.handoffs + other.handoffs,
            self.takeovers + other.takeovers,
            self.lost_claims + other.lost_claims,
            {
                hook: self.hooks.get(hook, 0) + other.hooks.get(hook, 0)
                for hook in (*self.hooks, *other.hooks)
            },
        )

    @property
    def merges(self) -> int:
        return self.hooks.get("reconcile", 0)

    def unreached(self) -> list[str]:
        """Return the hooks that never ran."""
        return [hook for hook, runs in self.hooks.items() if not runs and hook in REACHED_BY]


@dataclass(frozen=True, slots=True)
class VersionMoves:
    """How often an object of one class has gone from the old version to the new one, and back."""

    to_new: int = 0
    to_old: int = 0

    def __add__(self, other: "VersionMoves") -> "VersionMoves":
        return VersionMoves(self.to_new + other.to_new, self.to_old + other.to_old)


@dataclass(frozen=True, slots=True)
class Coverage:
    """`classes` are by exported name. `lost_claims` are those to locks and strong names. Unless `observed`, no node has reported.

    `version_moves` are by exported name too. Only a `sim_test` with a deploy has them.
    """

    classes: Mapping[str, ClassCoverage] = field(default_factory=dict)
    lost_claims: int = 0
    unknown_calls: int = 0
    observed: bool = False
    version_moves: Mapping[str, VersionMoves] = field(default_factory=dict)

    def __add__(self, other: "Coverage") -> "Coverage":
        nothing, unmoved = ClassCoverage(), VersionMoves()
        names = sorted({*self.classes, *other.classes})
        return Coverage(
            {name: self.classes.get(name, nothing) + other.classes.get(name, nothing) for name in names},
            self.lost_claims + other.lost_claims,
            self.unknown_calls + other.unknown_calls,
            self.observed or other.observed,
            {
                name: self.version_moves.get(name, unmoved) + other.version_moves.get(name, unmoved)
                for name in sorted({*self.version_moves, *other.version_moves})
            },
        )

    def gaps(self) -> list[str]:
        """Return a sentence for each hook that never ran."""
        if not self.observed:
            return ["no node has reported its hooks; that needs clients with a node (needs_node)"]
        return [
            f"{name}.{hook} {REACHED_BY[hook]}"
            for name, one in self.classes.items()
            for hook in one.unreached()
        ]

    def lines(self) -> list[str]:
        """Return the counts and the gaps, for a summary."""
        lines = [
            f"covered: {name}: handoffs {one.handoffs:,}, takeovers {one.takeovers:,}, merges {one.merges:,}, "
            f"lost claims {one.lost_claims:,}"
            for name, one in self.classes.items()
        ]
        lines += [
            f"covered: {name}: moves to the new version {one.to_new:,}, back to the old one {one.to_old:,}"
            for name, one in self.version_moves.items()
        ]
        claims = f"lost locks and names {self.lost_claims:,}, " if self.observed else ""
        lines.append(f"covered: {claims}calls with an unknown outcome {self.unknown_calls:,}")
        return lines + [f"not covered: {gap}" for gap in self.gaps()]

    def verdict(self) -> Verdict:
        """Unknown if a hook never ran."""
        return judge("hooks", [], 1, "the hooks of the exported classes", doubts=self.gaps())
