"""Long cuts that overlap, which a workload can have on top of its random plan.

Most random faults end before a session does, so few of them make an owner park its state. Each of these cuts outlasts a session. Pure.
"""

from collections.abc import Collection, Sequence
from dataclasses import replace

from quorate.jepsen_like.simulation import Stream

from .fault import Fault, Moment, Plan

CUTS = ("database-cut", "partition-one")  # the first that a run has separates a node from its store
OUTAGES = ("database-away", "database-silent")
ROUND = 6.65  # in session lifetimes, as all times here
LONGEST = 10.0  # with the preset "lan", the next owner then stops waiting for the node
WHOLE_CHANCE = 0.8  # that a node loses both the database and its links
OUTAGE_CHANCE = 0.4


def long_cuts(
    rng: Stream, nodes: Sequence[str], kinds: Collection[str], time_s: float, lifetime_s: float, mark: str
) -> Plan:
    """Return as many rounds as fit into `time_s`, with faults of these `kinds` only.

    In a round, two nodes are cut off at overlapping times. A third cut waits for a node that reaches `mark`.
    A database may also fail for all nodes.
    """
    cuts = [kind for kind in CUTS if kind in kinds]
    outages = [kind for kind in OUTAGES if kind in kinds]
    if not cuts or len(nodes) < 2:
        return ()

    def seconds(low: float, high: float) -> float:
        return round(lifetime_s * rng.uniform(low, high), 3)

    faults: list[Fault] = []
    for number in range(int(time_s / (ROUND * lifetime_s))):
        start = number * ROUND
        first, second = rng.sample(nodes, 2)
        for node, at in ((first, start + 0.5), (second, start + 2.3)):
            at_s = seconds(at, at + 0.3)
            for_s = seconds(2.2, 2.6)
            chosen = cuts if rng.chance(WHOLE_CHANCE) else [rng.choice(cuts)]
            faults += [Fault(at_s, kind, for_s, (node,)) for kind in chosen]
        moment = Moment(seconds(2.0, 2.1), mark, delay_s=rng.choice((0.0, 0.0, 0.002, 0.01)))
        aimed = Fault(seconds(start + 2.0, start + 2.1), cuts[0], seconds(2.1, 2.4), (first,), moment=moment)
        longer = replace(aimed, for_s=LONGEST * lifetime_s)
        if longer.until_s < time_s and rng.chance(0.5):
            aimed = longer
        faults += [replace(aimed, kind=kind) for kind in cuts]
        if outages and rng.chance(OUTAGE_CHANCE):
            faults.append(Fault(seconds(start + 1.0, start + 4.0), rng.choice(outages), seconds(1.1, 2.0)))
    return tuple(faults)
