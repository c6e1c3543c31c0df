"""Plans that test an application: their faults hit the nodes that own its objects, or hold its locks and names.

The plans of `planning.py` test Quorate. Most of their faults end before a session does, and hit any node. An application's
mistakes need an owner that fails in the middle of its work, or returns after its successor has worked.

So these faults follow each other, and each finds its owner during the run (`owner_aim.py`). A plan has one theme, because a kill
would destroy the state that a cut has parked. Consecutive seeds take turns among the themes, so a few seeds have them all. Pure.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import cycle

from quorate.consensus import Timing
from quorate.jepsen_like.simulation import Stream

from .fault import OWN_WORK, OWNER, Fault, Moment, Plan
from .kinds import SIM_KINDS
from .planning import MOST_FAULTS, SHORTEST_S, draw_fault, fault_time, skewed

LONG, SHORT = (2.2, 3.0), (0.03, 0.3)  # in session lifetimes
GAP = 0.2, 0.5  # likewise
WAIT = 0.25  # likewise: for an owner to get work
SAVE_S, WORK_S = (0.0003, 0.01), (0.01, 0.12)  # after that: while it saves, or while it calls another system
OWN_WAIT = 0.4  # of the time for faults: for a job or a loop to work
OWN_CHANCE = 0.7  # that a fault waits for those instead, if the application has any
CLOCK_CHANCE = 0.4
RESETS = (0, 1, 2, 3)  # in a plan


@dataclass(frozen=True, slots=True)
class Blow:
    """Kinds of faults that hit one owner together, and the range of their length. `at_work` is the chance that they wait for work."""

    kinds: tuple[str, ...]
    length: tuple[float, float]
    at_work: float = 0.8


CUT = Blow(("partition-one", "database-cut"), LONG)
LONG_CUT = replace(CUT, length=(3.5, 4.2))  # clients that were stuck on the old owner reach its successor
STORE_CUT = Blow(("database-cut",), LONG)
PAUSE = Blow(("pause-one",), LONG)
KILL = Blow(("kill-one",), LONG)
DRAIN = Blow(("restart-drain",), (0.4, 0.7))
REBOOT = Blow(("kill-one",), SHORT, at_work=1.0)
CRASH = Blow(("crash-one",), SHORT, at_work=1.0)
BLACKOUT = Blow(("kill-all",), SHORT, at_work=1.0)

THEMES = (
    (KILL, DRAIN),
    (REBOOT, CRASH),
    (LONG_CUT,),
    (PAUSE, CUT),
    (DRAIN,),
    (CUT, STORE_CUT),
    (BLACKOUT, CUT),
    (CUT, PAUSE),
    (LONG_CUT,),
)
"""The blows of each plan, in their order."""
COVERED = {"partition", "pause", "kill", "crash", "restart"} | {
    kind for theme in THEMES for blow in theme for kind in blow.kinds
}
"""The groups and kinds that these plans stand for."""


def owner_plan(
    rng: Stream,
    turn: int,
    *,
    nodes: tuple[str, ...],
    kinds: Collection[str],
    time_s: float,
    timing: Timing,
    fault_s: float | None = None,
    own_work: bool = False,
) -> Plan:
    """Return a plan with the theme of this `turn`, or with another that `kinds` allows. Returns none if it allows no theme.

    With `own_work`, the application has jobs or loops. The other arguments are those of `plan`.
    """
    usable = [kind for kind in kinds if SIM_KINDS[kind].min_nodes <= len(nodes)]
    blows = _theme(turn, usable)
    lifetime_s = timing.session_ttl_s
    begin_s, end_s = fault_time(time_s, lifetime_s, fault_s=fault_s)
    at_s = begin_s
    faults: list[Fault] = []
    for blow in cycle(blows):
        moment = _moment(rng, blow, lifetime_s)
        if own_work and moment.within_s and rng.chance(OWN_CHANCE):
            wait_s = min(OWN_WAIT * (end_s - begin_s), max(0.0, end_s - at_s) / 2)
            moment = replace(moment, mark=OWN_WORK, within_s=round(wait_s, 3))
        left_s = end_s - at_s - moment.within_s - moment.delay_s
        least_s = fault_s or SHORTEST_S
        if left_s < least_s and not faults:
            left_s = fault_s or (end_s - at_s) / 2
            moment = _shortened(moment, end_s - at_s - left_s)
        if left_s < least_s or len(faults) >= MOST_FAULTS:
            break
        for_s = fault_s or min(left_s, lifetime_s * rng.uniform(*blow.length))
        first = draw_fault(rng, SIM_KINDS[blow.kinds[0]], nodes, timing, at_s, for_s)
        faults += [
            replace(first, kind=kind, nodes=first.nodes[:1], amount=0.0, moment=moment) for kind in blow.kinds
        ]
        at_s = faults[-1].until_s + lifetime_s * rng.uniform(*GAP)
    if faults:
        faults += _background(rng, usable, nodes, timing, begin_s, end_s, fault_s)
    return tuple(sorted(faults, key=lambda fault: fault.at_s))


def _theme(turn: int, usable: Collection[str]) -> list[Blow]:
    themes = [_possible(theme, usable) for theme in THEMES]
    possible = [blows for blows in themes if blows]
    if not possible:
        return []
    return themes[turn % len(themes)] or possible[turn % len(possible)]


def _shortened(moment: Moment, limit_s: float) -> Moment:
    delay_s = min(moment.delay_s, limit_s / 2)
    return replace(moment, within_s=round(limit_s - delay_s, 4), delay_s=round(delay_s, 4))


def _possible(theme: Sequence[Blow], usable: Collection[str]) -> list[Blow]:
    blows = [replace(blow, kinds=tuple(kind for kind in blow.kinds if kind in usable)) for blow in theme]
    return [blow for blow in blows if blow.kinds]


def _moment(rng: Stream, blow: Blow, lifetime_s: float) -> Moment:
    nth = 1 + rng.below(100)
    if not rng.chance(blow.at_work):
        return Moment(0.0, OWNER, nth=nth)
    delay_s = skewed(rng, *SAVE_S) if rng.chance(0.25) else rng.uniform(*WORK_S)
    return Moment(round(WAIT * lifetime_s, 3), OWNER, nth=nth, delay_s=round(delay_s, 4))


def _background(
    rng: Stream,
    usable: Collection[str],
    nodes: tuple[str, ...],
    timing: Timing,
    begin_s: float,
    end_s: float,
    fault_s: float | None,
) -> Iterator[Fault]:
    """Yield faults that hide no other: a wrong clock, and resets that lose the reply to a call that has just arrived."""
    for _ in range(rng.choice(RESETS) if "link-reset" in usable else 0):
        at_s = rng.uniform(begin_s, (begin_s + end_s) / 2)
        fault = draw_fault(rng, SIM_KINDS["link-reset"], nodes, timing, at_s, SHORTEST_S)
        yield replace(fault, moment=Moment(round((end_s - at_s) / 2, 3), OWNER))
    if "clock-jump" in usable and rng.chance(CLOCK_CHANCE):
        for_s = fault_s or (end_s - begin_s) / 2
        at_s = rng.uniform(begin_s, end_s - for_s)
        fault = draw_fault(rng, SIM_KINDS["clock-jump"], nodes, timing, at_s, for_s)
        yield replace(fault, moment=Moment(0.0, OWNER))
