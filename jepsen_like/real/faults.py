"""The kinds of faults of real runs: what each needs of this computer, how it is injected, and plans of them.

Faults run in five lanes: network, clocks, database, event loops, and processes with their disks. The faults of one lane follow each other,
and the lanes run concurrently. A real run is too slow for the swarm of random plans that the simulation has. So a plan takes
turns among the groups, and has every kind before it repeats one.
"""

import itertools
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace

from quorate.cluster_store import REPLICATED
from quorate.consensus import Timing
from quorate.jepsen_like.nemesis import Fault, PlanError
from quorate.jepsen_like.nemesis.kinds import ALL_KINDS, LOSSY, select
from quorate.jepsen_like.nemesis.planning import draw_fault
from quorate.jepsen_like.simulation import Stream
from quorate.jepsen_like.workloads import find_workload

from . import injectors
from .attach import injectors as remote
from .attach.attachment import NEEDS
from .cluster import runs_a_program
from .hosts.clocks import FakeClock
from .hosts.disks import SmallDisk, SyscallFault
from .networks import find_network
from .spec import RealSpec

SHORTEST, LONGEST = 0.3, 2.0  # the duration of a fault, in session lifetimes
OUTAGES = ("partition", "pause", "database")  # the groups whose faults may also last twice the grace
HANG = 4.0  # that of a disk that hangs
GAP = 0.2, 1.0  # between two faults of a lane
DATABASE_GAP = 3.0, 7.0  # each fault of that lane ends all sessions, so the nodes need time to work again
LEAST_JUMP_S = 1.0  # so that a node's reading is evidence, also on a busy computer


@dataclass(frozen=True, slots=True)
class Way:
    """How a kind of fault is injected. `needs` names abilities of the network, or others of `Limits`."""

    inject: injectors.Injector
    needs: tuple[str, ...] = ()


def _ways(inject: injectors.Injector, needs: str, *kinds: str) -> dict[str, Way]:
    return dict.fromkeys(kinds, Way(inject, tuple(needs.split())))


def _group(name: str) -> list[str]:
    return [kind.name for kind in ALL_KINDS.values() if kind.group == name]


WAYS: dict[str, Way] = {
    **_ways(injectors.partition, "cut", *_group("partition")),
    **_ways(injectors.swizzle, "cut", "partition-swizzle"),
    **_ways(injectors.fading, "cut delay", "partition-fading", "partition-fading-leader"),
    **_ways(injectors.slow_links, "delay", "link-latency", "link-latency-all"),
    **_ways(injectors.slow_links, "bandwidth", "link-bandwidth"),
    **_ways(injectors.slow_links, "slow-reader", "link-slow-reader"),
    **_ways(injectors.slow_links, "loss", "link-loss"),
    **_ways(injectors.reset, "reset", "link-reset"),
    **_ways(injectors.kill, "", "kill-one", "kill-leader", "kill-minority", "kill-all"),
    **_ways(injectors.pause, "", *_group("pause")),
    **_ways(injectors.starve, "", "cpu-slow"),
    **_ways(injectors.busy_loop, "own-loops", "busy-loop"),
    **_ways(injectors.restart, "", *_group("restart")),
    **_ways(injectors.wall_clock, "faketime", "clock-jump", "clock-strobe"),
    **_ways(injectors.failing_disk, "logs strace", *_group("disk")),
    **_ways(injectors.full_disk, "logs tmpfs", "disk-full"),
    **_ways(injectors.rot, "own-nodes", "rot-flip", "rot-cut", "rot-lose", "rot-tail"),
    **_ways(injectors.lost_directory, "own-nodes", "directory-lost"),
    **_ways(injectors.removed_voter, "own-nodes", "voter-removed"),
    **_ways(injectors.replaced_voter, "own-nodes spares", "voter-replaced", "voter-replaced-leader"),
    **_ways(injectors.database_cut, "postgresql cut", "database-cut"),
    **_ways(injectors.database_restart, "postgresql", "database-restart"),
    **_ways(injectors.database_failover, "postgresql", "database-failover"),
}
"""The kinds that real runs have. The others need the simulation."""

ATTACHED_WAYS: dict[str, Way] = {
    **{kind: way for kind, way in WAYS.items() if way.needs and {*way.needs} <= {*NEEDS}},
    **_ways(remote.kill, "kill", *(kind for kind, way in WAYS.items() if way.inject is injectors.kill)),
    **_ways(remote.pause, "pause", *_group("pause")),
    **_ways(remote.restart, "stop", *_group("restart")),
}
"""The kinds that an attached cluster can have. Their `needs` are hooks."""

_NETWORK = ("cut", "delay", "loss", "bandwidth", "slow-reader", "reset")
_PROBES: dict[str, Callable[[], str | None]] = {
    "faketime": FakeClock.unavailable,
    "strace": SyscallFault.unavailable,
    "tmpfs": SmallDisk.unavailable,
}


def ways_of(spec: RealSpec) -> dict[str, Way]:
    return ATTACHED_WAYS if spec.attach else WAYS


def lane_of(kind: str) -> str:
    if kind == "database-cut":
        return "network"
    if kind == "busy-loop":
        return "event loops"
    lanes = {"partition": "network", "link": "network", "clock": "clocks", "database": "database"}
    return lanes.get(ALL_KINDS[kind].group, "processes")


class Limits:
    """What a run of a spec can do on this computer. Each tool is tried at most once, which blocks. Raises `ConfigError`."""

    def __init__(self, spec: RealSpec) -> None:
        self._spec = spec
        self._fatal = find_workload(spec.workload).fatal
        self._lacks: dict[str, str | None]
        if spec.attachment is not None:
            hooks = spec.attachment.hooks
            self._lacks = {
                hook: None if hook in hooks else f"{spec.attach} has no hook {hook}" for hook in NEEDS
            }
            return
        network = find_network(spec.network)(spec.names)
        able, lacking = network.abilities(), f"the {network.name} network cannot do that"
        self._lacks = {need: None if need in able else lacking for need in _NETWORK}
        self._lacks["spares"] = None if spec.spares else "it needs --spares"
        self._lacks["own-nodes"] = (
            "the harness cannot repair another program" if runs_a_program(spec) else None
        )
        self._lacks["own-loops"] = (
            "the harness cannot block the event loop of another program" if runs_a_program(spec) else None
        )
        self._lacks["postgresql"] = None if spec.store == "postgresql" else "it needs --store postgresql"
        self._lacks["logs"] = None if spec.store in REPLICATED else "the nodes of this store keep no log"
        if spec.store != "raft":
            self._lacks["own-nodes"] = "it needs --store raft"

    def why_not(self, name: str) -> str | None:
        """Return why a kind of fault is not available, or None if it is."""
        kind, spec = ALL_KINDS[name], self._spec
        if name not in WAYS:
            return "only the simulation has it"
        if (way := ways_of(spec).get(name)) is None:
            return "an attached cluster has no hooks for that"
        if {name, kind.group} & {*self._fatal}:
            return f"the workload {spec.workload} cannot survive it"
        if kind.group == "clock" and runs_a_program(spec) and not {name, kind.group} & {*_words(spec)}:
            return "libfaketime does not suit every program, so request it with --faults clock"
        if spec.nodes < kind.min_nodes:
            return f"it needs {kind.min_nodes} nodes"
        if "own-nodes" in way.needs and spec.nodes - spec.spares < 3:
            return "it needs 3 voters"
        for need in way.needs:
            if need not in self._lacks:
                self._lacks[need] = _PROBES[need]()
            if self._lacks[need] is not None:
                return self._lacks[need]
        if name in LOSSY and not find_workload(spec.workload).excuses_losses and name not in _words(spec):
            return (
                f"it loses acknowledged writes, which {spec.workload} does not allow for; request it by name"
            )
        return None


@dataclass(frozen=True, slots=True)
class Choice:
    """The kinds of a run. `left_out` has those that real runs know, but this one cannot have, with the reasons.

    The run goes on until it has had each kind or group in `required`.
    """

    kinds: tuple[str, ...] = ()
    required: tuple[str, ...] = ()
    left_out: tuple[tuple[str, str], ...] = ()


def choose(spec: RealSpec) -> Choice:
    """Return the selected kinds that are available. Raises `PlanError` if a kind or a whole group that is named is not."""
    if spec.faults == "none":
        return Choice()
    limits = Limits(spec)
    reasons = {kind: limits.why_not(kind) for kind in select(spec.faults, ALL_KINDS)}
    kinds = tuple(kind for kind, reason in reasons.items() if reason is None)
    words = _words(spec)
    for word in words:
        named = [kind for kind in reasons if word in (kind, ALL_KINDS[kind].group)]
        if named and not {*named} & {*kinds}:
            kind = next((kind for kind in named if kind in WAYS), named[0])
            raise PlanError(f"the fault {word} is not available: {reasons[kind]}")
    if not kinds:
        raise PlanError(f"none of the faults {spec.faults!r} is available")
    required = [
        *(ALL_KINDS[kind].group for kind in kinds),
        *(kind for kind in kinds if spec.each_kind or kind in words or kind in _group("database")),
    ]
    left_out = [(kind, reason) for kind, reason in reasons.items() if reason and kind in WAYS]
    return Choice(kinds, tuple(dict.fromkeys(required)), tuple(left_out))


def _words(spec: RealSpec) -> list[str]:
    return [word.strip() for word in spec.faults.split(",")]


def plan_faults(spec: RealSpec, choice: Choice, timing: Timing) -> dict[str, Iterator[Fault]]:
    """Return an endless plan for each lane. Here, `Fault.at_s` is the pause after the lane's previous fault."""
    lanes = dict.fromkeys(map(lane_of, choice.kinds))
    return {
        lane: _endless(
            Stream(spec.seed, f"plan/{lane}"), [k for k in choice.kinds if lane_of(k) == lane], spec, timing
        )
        for lane in lanes
    }


def _endless(rng: Stream, kinds: Sequence[str], spec: RealSpec, timing: Timing) -> Iterator[Fault]:
    while True:
        groups: dict[str, list[str]] = {}
        for kind in rng.sample(kinds, len(kinds)):
            groups.setdefault(ALL_KINDS[kind].group, []).append(kind)
        for kind in itertools.chain(*itertools.zip_longest(*groups.values())):
            if kind is not None:
                yield drawn(rng, kind, spec, timing)


def drawn(rng: Stream, kind: str, spec: RealSpec, timing: Timing) -> Fault:
    """Return a random fault of a kind."""
    lifetime_s = timing.session_ttl_s
    grace_s = spec.grace_s if spec.grace_s and ALL_KINDS[kind].group in OUTAGES else 0.0
    longest = max(LONGEST, 2.0 * grace_s / lifetime_s)
    for_s = lifetime_s * (HANG if kind.startswith("disk-hang") else rng.uniform(SHORTEST, longest))
    gap_s = lifetime_s * rng.uniform(*(DATABASE_GAP if lane_of(kind) == "database" else GAP))
    fault = draw_fault(rng, ALL_KINDS[kind], spec.names, timing, gap_s, spec.fault_time_s or for_s)
    if kind.startswith("clock-"):
        return replace(fault, amount=fault.amount + (LEAST_JUMP_S if fault.amount > 0 else -LEAST_JUMP_S))
    if kind.startswith("rot-"):
        return replace(fault, nodes=fault.nodes[: max(1, (spec.nodes - spec.spares - 1) // 2)])
    if kind in ("link-bandwidth", "link-slow-reader"):  # low enough to hold back a quiet cluster
        return replace(fault, amount=rng.uniform(500.0, 2000.0))
    return fault
