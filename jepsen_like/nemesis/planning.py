"""Random plans of faults: their kinds, times, durations and nodes.

    plan(Stream(7, "plan"), nodes=["n1", "n2", "n3"], kinds="partition,kill", time_s=60.0)

This is swarm testing: each plan first draws its own character, which is a subset of the kinds, and how dense, long and
concurrent the faults are. Over many seeds, some runs have faults of one kind only, so that nothing else hides their
effects, and others combine many. (Groce et al., "Swarm Testing", ISSTA 2012; the swarm options of TigerBeetle's VOPR.)

A plan may also have a few faults that are aimed: they wait until a node is in the middle of a recovery (`Moment`), which
faults at random times hardly ever hit. They come on top of the others, and have their own subset of the kinds.
It may also have one scene, and now and then a leader that lags (`scenes.py`).

A plan is made before the run and does not depend on it. Faults begin when the cluster has had a moment to form, and the
last part of the time has none. A plan corrupts at most a minority of the disks, because the cluster could not recover
from more. Pure.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from quorate.consensus import Timing
from quorate.jepsen_like.simulation import Stream

from .cuts import ONLY_CUTS_CHANCE, long_cuts
from .fault import Fault, Moment, Plan
from .kinds import DATABASE, KINDS, SIM_KINDS, Kind, PlanError, select
from .scenes import LAGGING_LEADER, LOST_RELAY, SCENES, Step

MOST_FAULTS = 300
"""The largest number of faults in a plan."""
LEAST_FAULTS = 4
"""The smallest number of faults in a plan, if each is short. A run with one fault proves little."""
ROT = "rot"
NOT_ALONE = {"partition-halves", "pause-all", "voter-removed"}
"""A plan with only these kinds may prove little: the cluster serves no client until the end, or no voter can be spared."""
DATABASE_CHANCE = 0.7
"""That a plan gets faults of the database, if it has not drawn them. Those of the network do not touch that store."""
SHORTEST_S = 0.05
"""The shortest duration of a fault in a plan."""
AIMED = (0, 1, 2, 2, 3, 4)
"""How many aimed faults a plan has."""
SUDDEN = (
    *("kill-one", "kill-leader", "kill-all", "crash-one", "crash-leader", "crash-out-of-order", "crash-all"),
    *("pause-one", "pause-leader", "partition-one", "partition-leader", "partition-two", "link-reset"),
    *("restart-drain", "disk-stall", "database-cut", "database-restart", "database-failover"),
)
"""The kinds that can be aimed, because they have their effect immediately."""
SCENE_CHANCE = 0.75
"""That a plan with aimed faults has one of `SCENES`, too."""
LAG_CHANCE, LOST_RELAY_CHANCE = 0.06, 0.12
"""That it has `LAGGING_LEADER`, unless the store is a database."""


def minority(count: int) -> int:
    """Return the size of the largest minority of `count` nodes."""
    return (count - 1) // 2


@dataclass(frozen=True, slots=True)
class Swarm:
    """The character of one plan.

    `gap_s` is the mean time between the beginnings of two faults. `stretch` multiplies their durations. `overlap` is
    how many may be in progress at the same time.
    """

    kinds: tuple[str, ...]
    gap_s: float
    stretch: float
    overlap: int

    @classmethod
    def draw(cls, rng: Stream, kinds: Sequence[str], lifetime_s: float) -> "Swarm":
        """Draw a non-empty subset of `kinds`, by groups first, and the other parameters.

        `lifetime_s` is the lifetime of a session. Rot is never the only group if others are possible, because there may
        be no data yet to corrupt. Neither are kinds of `NOT_ALONE` the only ones.
        """
        groups = list(dict.fromkeys(SIM_KINDS[kind].group for kind in kinds))
        chosen: list[str] = []
        subset = _subset(rng, groups)
        if subset == [ROT] and len(groups) > 1:
            subset.append(rng.choice([group for group in groups if group != ROT]))
        if DATABASE in groups and DATABASE not in subset and rng.chance(DATABASE_CHANCE):
            subset.append(DATABASE)
        for group in subset:
            chosen += _subset(rng, [kind for kind in kinds if SIM_KINDS[kind].group == group])
        if NOT_ALONE.issuperset(chosen) and not NOT_ALONE.issuperset(kinds):
            chosen.append(rng.choice([kind for kind in kinds if kind not in NOT_ALONE]))
        return cls(
            tuple(chosen),
            gap_s=lifetime_s * skewed(rng, 0.25, 2.5),
            stretch=skewed(rng, 0.4, 1.5),
            overlap=rng.choice((1, 1, 2, 3, 4)),
        )


def plan(
    rng: Stream,
    *,
    nodes: Sequence[str],
    kinds: str | Iterable[str] = "all",
    time_s: float,
    timing: Timing | None = None,
    calm_s: float | None = None,
    database: bool = False,
    aimed: bool = False,
    moments: Sequence[str] = (),
    long_cuts_at: str = "",
    fault_s: float | None = None,
) -> Plan:
    """Return a random plan for a run of `time_s` seconds, with no faults in the last `calm_s` of them.

    `kinds` is passed to `select`; kinds that need a larger cluster are left out. `timing` (default: `Timing.lan()`)
    scales durations with the lifetime of sessions, and its `drift` limits the rates of clocks. The default of `calm_s`
    is two session lifetimes, but at most a quarter of the time. The plan has at least one fault. Raises `PlanError` if
    no kind remains, or if there is no time for a fault. With `database`, the kinds of that group exist too.
    With `aimed`, some more faults wait for the library's marks. Still more wait for `moments`, which are names of the
    application's own `reachable`. With such a name in `long_cuts_at`, the plan also has the faults of `cuts.py`, even in the calm time,
    and sometimes no others.
    `fault_s` is the length of the faults that wait for no moment.
    """
    timing = timing or Timing.lan()
    lifetime_s = timing.session_ttl_s
    usable = [
        kind
        for kind in select(kinds, SIM_KINDS if database else KINDS)
        if SIM_KINDS[kind].min_nodes <= len(nodes)
    ]
    if not usable:
        raise PlanError(f"all of these kinds of fault need more than {len(nodes)} node(s)")
    begin_s, end_s = fault_time(time_s, lifetime_s, calm_s, fault_s)
    swarm = Swarm.draw(rng, usable, lifetime_s)
    faults = _fill(rng, swarm, tuple(nodes), timing, begin_s, end_s, fault_s)
    drafts = [
        *(_at_recoveries(rng, usable, faults, lifetime_s) if aimed else ()),
        *(_at_moments(rng, usable, moments, lifetime_s, begin_s, end_s) if moments else ()),
    ]
    for kind, at_s, for_s, moment in drafts:
        delay_s = 0.0 if rng.chance(0.3) else round(skewed(rng, 1e-4, 1e-2), 4)
        within_s = round(end_s - at_s - delay_s - for_s, 3)
        if within_s >= SHORTEST_S:
            fault = draw_fault(rng, SIM_KINDS[kind], tuple(nodes), timing, at_s, for_s)
            amount = 0.0 if SIM_KINDS[kind].group == "pause" else fault.amount
            faults += (
                replace(fault, amount=amount, moment=replace(moment, within_s=within_s, delay_s=delay_s)),
            )
    scenes = [scene for scene in SCENES if all(step.kind in usable for step in scene)]
    if aimed and scenes and rng.chance(SCENE_CHANCE * min(1.0, len(scenes) / 3.0)):
        faults += stage(rng, rng.choice(scenes), tuple(nodes), timing, begin_s, end_s)
    can_lag = aimed and not database and all(step.kind in usable for step in LAGGING_LEADER)
    if can_lag and rng.chance(LAG_CHANCE):
        faults += stage(rng, LAGGING_LEADER, tuple(nodes), timing, begin_s, end_s)
    can_lose_relay = aimed and len(nodes) > 3 and all(step.kind in usable for step in LOST_RELAY)
    if can_lose_relay and rng.chance(LOST_RELAY_CHANCE):
        faults += stage(rng, LOST_RELAY, tuple(nodes), timing, begin_s, end_s)
    faults = tuple(sorted(faults, key=lambda fault: fault.at_s))
    if long_cuts_at and (cuts := long_cuts(rng, nodes, usable, time_s, lifetime_s, long_cuts_at)):
        faults = cuts if fault_s is None and rng.chance(ONLY_CUTS_CHANCE) else faults + cuts
    return tuple(sorted(faults, key=lambda fault: fault.at_s))


def fault_time(
    time_s: float, lifetime_s: float, calm_s: float | None = None, fault_s: float | None = None
) -> tuple[float, float]:
    """Return when the faults of a run may begin, and when they must end. Raises `PlanError` if none fits."""
    if calm_s is None:
        calm_s = min(2.0 * lifetime_s, time_s / 4.0)
    end_s = time_s - calm_s
    begin_s = min(0.5 * lifetime_s, end_s / 4.0)
    if end_s - begin_s < 2.0 * SHORTEST_S:
        raise PlanError(f"there is no time for a fault in {time_s} s, of which the last {calm_s} s have none")
    if fault_s is not None and fault_s > end_s - begin_s:
        raise PlanError(
            f"a run of {time_s:g} s has only {end_s - begin_s:g} s for faults, so none can last {fault_s:g} s: "
            "raise time_s, or --time"
        )
    return begin_s, end_s


def stage(
    rng: Stream, scene: Sequence[Step], nodes: tuple[str, ...], timing: Timing, begin_s: float, end_s: float
) -> Plan:
    """Return the faults of a scene, at a random time. Returns none if they need more time than there is."""
    lifetime_s = timing.session_ttl_s
    latest_s = end_s - lifetime_s * sum(step.at + step.lasts for step in scene) - SHORTEST_S
    if latest_s < begin_s:
        return ()
    at_s = rng.uniform(begin_s, latest_s)
    faults: list[Fault] = []
    for step in scene:
        kind = SIM_KINDS[step.kind]
        fault = draw_fault(rng, kind, nodes, timing, at_s + step.at * lifetime_s, step.lasts * lifetime_s)
        if step.amount is not None:
            fault = replace(fault, amount=step.amount)
        if step.peer:
            fault = replace(fault, nodes=faults[0].nodes[:1])
        if step.mark:
            delay_s = round(rng.uniform(0.0, step.delay_s), 5)
            within_s = round(end_s - fault.until_s - delay_s, 3)
            fault = replace(fault, moment=Moment(within_s, step.mark, delay_s=delay_s, peer=step.peer))
        faults.append(fault)
    return tuple(faults)


class _Draft(NamedTuple):
    """An aimed fault, without its nodes, and without the times of its moment."""

    kind: str
    at_s: float
    for_s: float
    moment: Moment


def _at_recoveries(rng: Stream, usable: Sequence[str], faults: Plan, lifetime_s: float) -> Iterator[_Draft]:
    """Yield short faults that wait for the recovery from one of `faults`."""
    kinds = [kind for kind in usable if kind in SUDDEN]
    causes = [fault for fault in faults if SIM_KINDS[fault.kind].group != "clock"]
    if not (kinds and causes):
        return
    kinds = _subset(rng, kinds)
    for _ in range(rng.choice(AIMED)):
        cause = rng.choice(causes)
        at_s = cause.at_s if rng.chance(0.5) else cause.until_s
        moment = Moment(0.0, new=rng.chance(0.7), nth=int(skewed(rng, 1.0, 12.0)), peer=rng.chance(0.2))
        at_s = max(0.001, at_s - 0.001)  # it waits before the cause strikes, or ends
        yield _Draft(rng.choice(kinds), at_s, skewed(rng, SHORTEST_S, lifetime_s), moment)


def _at_moments(
    rng: Stream,
    usable: Sequence[str],
    moments: Sequence[str],
    lifetime_s: float,
    begin_s: float,
    end_s: float,
) -> Iterator[_Draft]:
    """Yield faults of the node that reaches one of `moments`: one for every four, at least. Most of them outlast its session."""
    store = "database-cut" if "database-cut" in usable else "partition-one"
    kinds = [
        kind for kind in ("pause-one", "pause-one", store, store, "kill-one", "crash-one") if kind in usable
    ]
    for _ in range(max(rng.choice(AIMED), len(moments) // 4) if kinds else 0):
        for_s = lifetime_s * (rng.uniform(1.2, 2.5) if rng.chance(0.7) else skewed(rng, 0.05, 1.0))
        at_s = rng.uniform(begin_s, max(begin_s, end_s - for_s - lifetime_s / 3.0))
        yield _Draft(rng.choice(kinds), at_s, for_s, Moment(0.0, rng.choice(moments)))


def _fill(
    rng: Stream,
    swarm: Swarm,
    nodes: tuple[str, ...],
    timing: Timing,
    begin_s: float,
    end_s: float,
    fault_s: float | None,
) -> Plan:
    faults: list[Fault] = []
    under_way: list[float] = []  # when each of them ends
    at_s = begin_s
    rotten = 0
    while len(faults) < MOST_FAULTS:
        under_way = [until_s for until_s in under_way if until_s > at_s]
        if len(under_way) >= swarm.overlap:
            at_s = min(under_way)
            continue
        if end_s - at_s < (fault_s or SHORTEST_S):
            break
        kind = SIM_KINDS[rng.choice(swarm.kinds)]
        if kind.group == ROT:
            rotten += 1
        if rotten > minority(len(nodes)) and kind.group == ROT:
            rest = [name for name in swarm.kinds if SIM_KINDS[name].group != ROT]
            if not rest:
                break
            kind = SIM_KINDS[rng.choice(rest)]
        longest_s = min(kind.longest * swarm.stretch * timing.session_ttl_s, end_s - at_s)
        shortest_s = min(max(SHORTEST_S, kind.shortest * timing.session_ttl_s), longest_s)
        fault = draw_fault(rng, kind, nodes, timing, at_s, fault_s or skewed(rng, shortest_s, longest_s))
        faults.append(fault)
        under_way.append(fault.until_s)
        at_s += min(skewed(rng, 0.1 * swarm.gap_s, 3.0 * swarm.gap_s), (end_s - begin_s) / LEAST_FAULTS)
    return tuple(faults)


def draw_fault(
    rng: Stream, kind: Kind, nodes: tuple[str, ...], timing: Timing, at_s: float, for_s: float
) -> Fault:
    """Return a fault of a kind, with random nodes and amounts."""
    amount = every_s = 0.0
    if kind.name == "clock-rate":
        half = timing.drift / 2.0
        amount = 1.0 + (half if rng.chance(0.5) else rng.uniform(0.1 * half, half)) * rng.choice((1.0, -1.0))
    elif kind.group == ROT:
        amount = rng.random()
    elif kind.amounts is not None:
        amount = skewed(rng, max(1e-3, kind.amounts[0]), kind.amounts[1])
    if kind.group == "clock" and kind.name != "clock-rate" and rng.chance(0.5):
        amount = -amount
    if kind.periods_s is not None:
        every_s = skewed(rng, *kind.periods_s)
    return Fault(
        round(at_s, 3),
        kind.name,
        round(for_s, 3),
        _nodes(rng, kind, nodes),
        round(amount, 4),
        round(every_s, 3),
    )


def _nodes(rng: Stream, kind: Kind, nodes: tuple[str, ...]) -> tuple[str, ...]:
    count = len(nodes)
    match kind.takes:
        case "none":
            return ()
        case "one":
            size = 1
        case "two":
            size = 2
        case "third":
            size = max(1, (count - 1) // 3)
        case "half":
            size = count // 2
        case "minority":
            size = 1 + rng.below(minority(count))
        case "side":
            size = 1 + rng.below(count - 1)
        case _:
            size = count
    drawn = rng.sample(nodes, size)
    if kind.name == "partition-swizzle":
        drawn = drawn[: 1 + rng.below(count)]
        drawn += rng.sample(drawn, len(drawn))
    return tuple(drawn)


def _subset(rng: Stream, names: Sequence[str]) -> list[str]:
    """Return a random non-empty subset, in the order of `names`: one name, all, or each with probability 1/2."""
    shape = rng.random()
    if shape < 0.25 or len(names) == 1:
        return [rng.choice(names)]
    if shape < 0.4:
        return list(names)
    return [name for name in names if rng.chance(0.5)] or [rng.choice(names)]


def skewed(rng: Stream, low: float, high: float) -> float:
    """Draw a number between the two, uniform on a logarithmic scale, so that small and large ones are both common."""
    return float(low * (high / low) ** rng.random()) if high > low > 0.0 else high
