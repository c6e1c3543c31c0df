"""The grace of a run's nodes, and the faults that test it: outages of the store, cuts and late expiries.

Most random faults end before a lease does, or leave the store working. So few of them make a node wait and resume. Pure.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from quorate.consensus import Timing
from quorate.jepsen_like.simulation import Stream

from .fault import Fault, Plan
from .kinds import LATE_EXPIRY, SIM_KINDS
from .planning import draw_fault, fault_time

GRACE_CHANCE = 0.75
ALL_NODES_CHANCE = 0.7  # that none of the nodes is left without it
LOSSLESS_CHANCE = 0.6
ALONE_CHANCE = 0.2  # that a plan has only outages which are shorter than the grace
LATE_EXPIRY_CHANCE = 0.35  # that the first is a late expiry, which no other fault disturbs
GRACE = (1.1, 1.65)  # in session lifetimes, as all times here
SHORTEST = 0.95  # of a fault that ends a lease
LATE_EXPIRY_LASTS = (2.7, 3.2)
UNDISTURBED = 0.6  # of its length
REST = 2.0  # between two outages

RESTART = "database-restart"
OUTAGES = ("database-away", "database-silent", RESTART, "partition-one", "disk-stall")
"""The kinds that stop the whole store, if they hit all nodes."""
_OF_A_DATABASE = (
    *("database-away", "database-silent", RESTART, RESTART, "database-restart-cut", "database-failover"),
    *("database-failover-cut", "database-cut", "pause-all", LATE_EXPIRY),
)
_OF_VOTERS = ("partition-one", "partition-one", "disk-stall", "kill-one", "pause-all", "partition-leader")


@dataclass(frozen=True, slots=True)
class Grace:
    """`grace_s` and `lossless_store` of these nodes. The others have no grace. Without any nodes, all have the default."""

    seconds: float = 0.0
    nodes: tuple[str, ...] = ()
    lossless: bool = False

    @classmethod
    def draw(cls, rng: Stream, nodes: Sequence[str], timing: Timing, *, database: bool) -> "Grace":
        """Draw one that is so short that a run has time for an outage of twice its length, or none."""
        if not rng.chance(GRACE_CHANCE):
            return cls()
        seconds = round(timing.session_ttl_s * rng.uniform(*GRACE), 3)
        count = len(nodes) if rng.chance(ALL_NODES_CHANCE) else 1 + rng.below(len(nodes))
        return cls(seconds, tuple(sorted(rng.sample(nodes, count))), database and rng.chance(LOSSLESS_CHANCE))

    def outlasts_s(self, kind: str, timing: Timing) -> float:
        """The longest outage of this kind that must end no session. A new server is not used for one more lifetime."""
        if kind == RESTART:
            return self.seconds - timing.busy_ttl_s if self.lossless else 0.0
        return self.seconds if kind in OUTAGES else 0.0


def with_outages(
    rng: Stream,
    plan: Plan,
    grace: Grace,
    *,
    nodes: tuple[str, ...],
    kinds: Collection[str],
    time_s: float,
    timing: Timing,
    database: bool,
) -> Plan:
    """Return `plan` with one or two more faults of these `kinds`, which last for up to twice the grace.

    Sometimes, return only outages that must restart nothing. The late expiry counts as a "database-late".
    """
    lifetime_s = timing.session_ttl_s
    allowed = {*kinds, *([LATE_EXPIRY] if "database-late" in kinds else [])}
    usable = [
        kind
        for kind in (_OF_A_DATABASE if database else _OF_VOTERS)
        if kind in allowed and SIM_KINDS[kind].min_nodes <= len(nodes)
    ]
    harmless = [kind for kind in usable if grace.outlasts_s(kind, timing) > 0.0]
    is_alone = bool(harmless) and len(grace.nodes) == len(nodes) and rng.chance(ALONE_CHANCE)
    at_s, end_s = fault_time(time_s, lifetime_s)
    faults: list[Fault] = []
    expiry_s = _length_s(rng, LATE_EXPIRY, 0.0, lifetime_s)
    if not is_alone and LATE_EXPIRY in usable and at_s + expiry_s < end_s and rng.chance(LATE_EXPIRY_CHANCE):
        faults += _blow(rng, LATE_EXPIRY, grace.nodes, timing, at_s, expiry_s, is_whole=False)
        plan = tuple(fault for fault in plan if fault.at_s > at_s + UNDISTURBED * expiry_s)
        at_s += expiry_s
    while usable and at_s + lifetime_s < end_s:
        kind = rng.choice(harmless if is_alone else usable)
        longest_s = grace.outlasts_s(kind, timing) if is_alone else 2.0 * grace.seconds
        for_s = min(_length_s(rng, kind, longest_s, lifetime_s), end_s - at_s)
        at_s += rng.uniform(0.0, min(end_s - at_s - for_s, REST * lifetime_s))
        faults += _blow(rng, kind, nodes, timing, at_s, for_s, is_whole=is_alone)
        at_s += for_s + REST * lifetime_s
    kept = () if is_alone and faults else plan
    return tuple(sorted([*kept, *faults], key=lambda fault: fault.at_s))


def _length_s(rng: Stream, kind: str, longest_s: float, lifetime_s: float) -> float:
    if kind == LATE_EXPIRY:
        return lifetime_s * rng.uniform(*LATE_EXPIRY_LASTS)
    if kind.startswith((RESTART, "database-failover")):  # it ends the leases, however short it is
        return longest_s * rng.uniform(0.1, 1.0) ** 2
    return rng.uniform(SHORTEST * lifetime_s, longest_s)


def _blow(
    rng: Stream,
    kind: str,
    nodes: tuple[str, ...],
    timing: Timing,
    at_s: float,
    for_s: float,
    *,
    is_whole: bool,
) -> list[Fault]:
    """A kind of one node hits a majority, or all nodes. A fault of the leader is the cut of a single node."""
    if kind not in ("partition-one", "disk-stall", "kill-one"):
        return [draw_fault(rng, SIM_KINDS[kind], nodes, timing, at_s, for_s)]
    hits_all = is_whole or (kind != "kill-one" and rng.chance(0.5))
    victims = nodes if hits_all else rng.sample(nodes, len(nodes) // 2 + 1)
    return [Fault(round(at_s, 3), kind, round(for_s, 3), (node,)) for node in victims]
