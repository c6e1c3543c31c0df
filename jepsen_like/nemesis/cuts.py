"""Long cuts that overlap, which a workload can have on top of its random plan.

Most random faults end before a session does, so few of them make an owner park its state. Each of these cuts outlasts a session.
Some rounds also end processes while a state is parked, which random faults hardly ever do. Pure.
"""

from collections.abc import Collection, Sequence
from dataclasses import replace

from quorate.jepsen_like.simulation import Stream

from .fault import OWNER, Fault, Moment, Plan

SUCCESSOR = "harness: an object starts while the state of its last owner is parked"
"""A workload with long cuts may pass this to `reachable`, and so has some of those nodes killed."""
ONLY_CUTS_CHANCE = 0.35
"""That a run with long cuts has no other faults. Those often end the processes before a parked state is merged, and an outage keeps
the next owner from starting."""
CUTS = ("database-cut", "partition-one")  # the first that a run has separates a node from its store
OUTAGES = ("database-away", "database-silent")
AT_WORK = Moment(0.1, OWNER)  # during a deploy, one node may own nearly all objects
ROUND = 6.65  # in session lifetimes, as all times here
LONGEST = 10.0  # with the preset "lan", the next owner then stops waiting for the node
LATEST = 4.5  # for which the third cut waits in a run that is long enough, so that it also meets the merges after the second
WHOLE_CHANCE = 0.8  # that a node loses both the database and its links
OUTAGE_CHANCE = 0.4
KILL, DRAIN = "kill-one", "restart-drain"
KILL_CHANCE = 0.7
STOP_CHANCE, STOP_WITHOUT_DISKS_CHANCE = 0.2, 0.5  # the second with a database, whose nodes need no disks


def long_cuts(
    rng: Stream, nodes: Sequence[str], kinds: Collection[str], time_s: float, lifetime_s: float, mark: str
) -> Plan:
    """Return as many rounds as fit into `time_s`, with faults of these `kinds` only.

    In a round, two owners are cut off at overlapping times. A third cut waits for a node that reaches `mark`.
    A database may also fail for all nodes. A node may be killed when it reaches `SUCCESSOR`.
    All nodes may be stopped before the two cuts heal, as by an operator who answers the partition with a restart. The nodes that are
    cut off stop last, so no owner is left to take their states. The first of them returns first, so the next owners meet both
    cases: the node of a state is back, and it is still away.
    """
    cuts = [kind for kind in CUTS if kind in kinds]
    outages = [kind for kind in OUTAGES if kind in kinds]
    if not cuts or len(nodes) < 2:
        return ()

    def seconds(low: float, high: float) -> float:
        return round(lifetime_s * rng.uniform(low, high), 3)

    stop_chance = STOP_WITHOUT_DISKS_CHANCE if "database-cut" in kinds else STOP_CHANCE
    faults: list[Fault] = []
    for number in range(int(time_s / (ROUND * lifetime_s))):
        start = number * ROUND
        first, second = rng.sample(nodes, 2)
        stops = DRAIN in kinds and rng.chance(stop_chance)
        heal_s = seconds(start + 4.7, start + 5.2)  # of both cuts, if the nodes are stopped
        for node, at in ((first, start + 0.5), (second, start + 2.3)):
            at_s = seconds(at, at + 0.3)
            for_s = round(heal_s - at_s, 3) if stops else seconds(2.2, 2.6)
            chosen = cuts if rng.chance(WHOLE_CHANCE) else [rng.choice(cuts)]
            faults += [
                Fault(at_s, kind, for_s, (node,), moment=None if stops else AT_WORK) for kind in chosen
            ]
        moment = Moment(seconds(2.0, 2.1), mark, delay_s=rng.choice((0.0, 0.0, 0.002, 0.01)))
        aimed = Fault(seconds(start + 2.0, start + 2.1), cuts[0], seconds(2.1, 2.4), (first,), moment=moment)
        patient = replace(aimed, moment=replace(moment, within_s=LATEST * lifetime_s))
        if patient.until_s < time_s:
            aimed = patient
        longer = replace(aimed, for_s=LONGEST * lifetime_s)
        if longer.until_s < time_s and rng.chance(0.5):
            aimed = longer
        faults += [replace(aimed, kind=kind) for kind in cuts]
        if outages and rng.chance(OUTAGE_CHANCE):
            faults.append(Fault(seconds(start + 1.0, start + 4.0), rng.choice(outages), seconds(1.1, 2.0)))
        if KILL in kinds and rng.chance(KILL_CHANCE):
            moment = Moment(seconds(3.5, 3.6), SUCCESSOR, delay_s=seconds(0.0, 0.2))
            faults.append(
                Fault(seconds(start + 1.4, start + 1.5), KILL, seconds(0.02, 0.2), (second,), moment=moment)
            )
        if stops:
            early_s, late_s = round(heal_s - seconds(1.2, 1.5), 3), round(heal_s - seconds(0.05, 0.2), 3)
            late = {first: (late_s, 0.7), second: (late_s, 0.9)}
            for node in nodes:
                at_s, lasts = late.get(node, (early_s, 2.3))
                faults.append(Fault(at_s, DRAIN, seconds(lasts, lasts + 0.1), (node,)))
    return tuple(faults)
