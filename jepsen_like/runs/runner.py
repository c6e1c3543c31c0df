"""One run of a workload in the simulation, from its seed to its verdicts.

    record = run(RunSpec(workload="registry", nodes=5, seed=7))
    print(record.outcome, record.trace_hash)

A `RunSpec` determines a run completely: the same spec gives the same record, with the same trace hash, in any process. The
plans of the faults and of the operations follow from the seed, unless the spec contains them, as it does when a failed run is
shrunk or replayed. A run that did not finish is never valid.
"""

import asyncio
import json
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Literal

from quorate.cluster_store import REPLICATED, require_packages
from quorate.consensus.engines.etcd.address import without_password
from quorate.core import ConfigError, QuorateError
from quorate.jepsen_like.checkers import check_evidence, served_during
from quorate.jepsen_like.goals import Goals, collecting, declared
from quorate.jepsen_like.history import History
from quorate.jepsen_like.nemesis import (
    KINDS,
    Fault,
    Nemesis,
    PlanError,
    dump_plan,
    parse_plan,
    plan,
    select,
)
from quorate.jepsen_like.record import LeaderRecord, RunRecord, Window
from quorate.jepsen_like.simulation import SimEvent, Simulation, Stream, simulate
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.jepsen_like.watchdogs import Watchdogs
from quorate.jepsen_like.workloads import (
    WITNESS_S,
    PlannedOp,
    RunContext,
    SimContext,
    Workload,
    carry_out,
    find_workload,
)
from quorate.presets import Preset, times_of

from .checking import check_run, told
from .majority import MajorityProbe
from .owners import Owners

RATE = 10.0
TIME_S = 20.0
LIMIT_S = 600.0  # of simulated time, beyond the time of the spec; a longer run is aborted
WARM_UP_S = 1.0
SERVED_MIN = 3  # a run counts if at least so many operations were acknowledged during faults
ATTEMPTS = 5  # plans that are tried for one seed, until clients are served during the faults
AFTER_S = 4.0  # how long clients go on after the heal
LATE_S = 60.0  # after the heal, until the clients must be done
LEADER_LOOK_S = 0.1
TURN_LIMIT_S = 0.03  # how long a node may hold its loop, however much data it has: a fifth of the shortest election timeout
LATE_WATCHDOGS = 0.3  # the share of them that may testify when their node runs again
SNAPSHOTS = (4_000, 64_000, 16 << 20)

Order = Literal["fifo", "seeded"]


@dataclass(frozen=True, slots=True)
class RunSpec:
    """What to run. Fields that are None follow from the seed.

    `faults` selects kinds of faults (see `nemesis.select`; "none" for none). For `time_s` seconds, faults are injected and
    clients work. The last `members` of the nodes keep no log, and the last `spares` of the others have no vote at first.
    Without spares, there are no faults of the group `voter`. `rate` is the number of operations that all clients together
    begin per second. `store` is raft or pysyncobj. PySyncObj cannot replace a voter, so no data directory is lost then.
    With `watchdog`, each node has one, which reports that it was killed. Each `attempt` has other random faults: see `run`.
    """

    workload: str = "registry"
    nodes: int = 5
    seed: int = 0
    faults: str = "all"
    time_s: float = TIME_S
    rate: float = RATE
    preset: str = "lan"
    plan: tuple[Fault, ...] | None = None
    operations: tuple[PlannedOp, ...] | None = None
    members: int = 0
    spares: int = 0
    store: str = "raft"
    attempt: int = 0
    order: Order | None = None
    snapshot_after_bytes: int | None = None
    watchdog: bool = False

    def __post_init__(self) -> None:
        if find_workload(self.workload).real_only:
            raise ConfigError(
                f"the workload {self.workload} runs only on real processes: use `quorate jepsen run`"
            )
        if min(self.members, self.spares) < 0 or self.members + self.spares >= self.nodes:
            raise ConfigError(
                f"a run needs at least one voter, not {self.nodes} nodes with {self.members} members and {self.spares} spares"
            )
        if self.store not in REPLICATED:
            raise ConfigError(
                f"the store of a simulation must be raft or pysyncobj, not {without_password(self.store)}"
            )
        require_packages(self.store)
        if self.spares and not REPLICATED[self.store].changes_voters:
            raise ConfigError(f"{self.store} cannot change who votes, so a run with it has no spares")
        if self.time_s <= 0 or self.rate <= 0:
            raise ConfigError(f"time and rate must be greater than 0, not {self.time_s} and {self.rate}")

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(f"n{number}" for number in range(1, self.nodes + 1))

    def settled(self) -> "RunSpec":
        """Return the spec with everything filled in that follows from the seed."""
        knobs = Stream(self.seed, "knobs")
        order: Order = "seeded" if knobs.chance(0.5) else "fifo"
        snapshot_after_bytes = knobs.choice(SNAPSHOTS)
        workload = find_workload(self.workload)
        untouched = (*workload.fatal, *workload.untouched)
        return replace(
            self,
            plan=self.random_faults(untouched) if self.plan is None else self.plan,
            operations=self._planned_operations() if self.operations is None else self.operations,
            order=order if self.order is None else self.order,
            snapshot_after_bytes=(
                snapshot_after_bytes if self.snapshot_after_bytes is None else self.snapshot_after_bytes
            ),
        )

    def attempted(self, figures: Mapping[str, Any]) -> "RunSpec":
        """Return the spec with the `attempt` that the run with these figures ended with."""
        return replace(self, attempt=figures.get("attempt", self.attempt))

    def command(self) -> str:
        """Return the command that repeats exactly this run, or "" if it does not follow from the seed alone."""
        decided = (self.plan, self.operations, self.order, self.snapshot_after_bytes)
        if any(each is not None for each in decided):
            return ""
        parts = ["quorate", "jepsen", "sim", "--workload", self.workload, "--nodes", str(self.nodes)]
        parts += ["--seeds", str(self.seed), "--faults", self.faults, "--time", f"{self.time_s:g}"]
        if self.members:
            parts += ["--members", str(self.members)]
        if self.spares:
            parts += ["--spares", str(self.spares)]
        if self.store != "raft":
            parts += ["--store", self.store]
        if self.watchdog:
            parts += ["--watchdog"]
        if self.rate != RATE:
            parts += ["--rate", f"{self.rate:g}"]
        if self.preset != "lan":
            parts += ["--preset", self.preset]
        return shlex.join(parts)

    def dump(self) -> str:
        """Return the spec as JSON, for `parse`."""
        record: dict[str, Any] = {
            name: getattr(self, name)
            for name in (
                "workload",
                "nodes",
                "members",
                "spares",
                "store",
                "seed",
                "faults",
                "time_s",
                "rate",
                "preset",
                "order",
                "snapshot_after_bytes",
                "attempt",
                "watchdog",
            )
        }
        if self.plan is not None:
            record["plan"] = json.loads(dump_plan(self.plan))
        if self.operations is not None:
            record["operations"] = [operation.as_json() for operation in self.operations]
        return json.dumps(record, indent=1) + "\n"

    @classmethod
    def parse(cls, text: str) -> "RunSpec":
        """Return the spec that `dump` wrote. Raises `ConfigError`."""
        try:
            record = json.loads(text)
            if "plan" in record:
                record["plan"] = parse_plan(json.dumps(record["plan"]))
            if "operations" in record:
                record["operations"] = tuple(PlannedOp.from_json(each) for each in record["operations"])
            return cls(**record)
        except (ValueError, TypeError, QuorateError) as error:
            raise ConfigError(f"this is not a saved run:  {error}") from error

    def random_faults(self, untouched: Sequence[str] = ()) -> tuple[Fault, ...]:
        """Return the faults that follow from the seed, without the groups and kinds in `untouched`. Raises `PlanError`."""
        if self.faults == "none":
            return ()
        if not self.spares:
            untouched = (*untouched, "voter")
        if self.store == "pysyncobj":
            untouched = (*untouched, "directory")
        kinds = [kind for kind in select(self.faults) if not {kind, KINDS[kind].group} & set(untouched)]
        if not kinds:
            raise PlanError(
                f"the faults {self.faults!r} have no effect here; those of the group `voter` need --spares"
            )
        return plan(
            Stream(self.seed, f"plan {self.attempt}" if self.attempt else "plan"),
            nodes=self.names,
            kinds=kinds,
            time_s=self.time_s,
            timing=times_of(Preset(self.preset)).timing,
        )

    def _planned_operations(self) -> tuple[PlannedOp, ...]:
        workload = find_workload(self.workload)()
        return workload.plan(Stream(self.seed, "operations"), self.names, self.time_s + AFTER_S, self.rate)


@dataclass(slots=True)
class _Run:
    """A run in progress."""

    spec: RunSpec
    workload: Workload
    context: RunContext | None = None
    nemesis: Nemesis | None = None
    majority: MajorityProbe | None = None
    leaders: list[LeaderRecord] = field(default_factory=list)
    owners: Owners = field(default_factory=Owners)
    verdicts: list[Verdict] = field(default_factory=list)
    figures: dict[str, Any] = field(default_factory=dict)
    longest_turns_s: dict[str, float] = field(default_factory=dict)
    trace_hash: str = ""
    lines: list[str] | None = None


def run(spec: RunSpec, *, trace: bool = False) -> RunRecord:
    """Run a spec and judge it. With `trace`, the lines of the trace are in `figures["trace"]`.

    If the workload or its exports have goals, their events are in `goals`. A false `always` makes the run invalid.
    Whether all goals were reached is a question for many runs: see `Tally`.

    Random faults can leave clients without service nearly all the time. Such a run proves nothing, so it is repeated with
    the faults of the next `attempt`, which is then in `figures`. If the run itself fails (a hang, an uncaught exception, a
    node that does not come back), the checker "run" gives the verdict `invalid`. Raises `ConfigError` or `PlanError` if the spec cannot be run.
    """
    record = _run(spec, trace)
    while _proves_nothing(record) and spec.plan is None and spec.attempt + 1 < ATTEMPTS:
        spec = replace(spec, attempt=spec.attempt + 1)
        record = _run(spec, trace)
    return record


def _proves_nothing(record: RunRecord) -> bool:
    """Whether clients were hardly served during the faults, and nothing else was found."""
    doubtful = {verdict.checker for verdict in record.verdicts if not verdict.valid} - {"clients"}
    return doubtful == {"evidence"} and served_during(record.history, record.faults) < SERVED_MIN


def _run(spec: RunSpec, trace: bool) -> RunRecord:
    full = spec.settled()
    this = _Run(full, find_workload(spec.workload)())
    if spec.attempt:
        this.figures["attempt"] = spec.attempt
    goals = Goals(declared(type(this.workload), *this.workload.exports))
    try:
        with collecting(goals.add):
            simulate(lambda: _main(this, trace), limit_s=full.time_s + LIMIT_S)
    except ConfigError:  # the spec cannot be run
        raise
    except (Exception, SystemExit) as error:  # noqa: BLE001 -- any error means that the run did not finish
        this.verdicts.append(judge("run", [told(error)], 1, "the run did not finish"))
    record = replace(_judged(this, spec), goals=tuple(goals.events))
    if (broken := goals.broken()) is not None:
        record = replace(record, verdicts=(broken, *record.verdicts))
    return record


async def _main(this: _Run, trace: bool) -> None:
    spec, workload = this.spec, this.workload
    assert spec.plan is not None and spec.operations is not None and spec.order is not None
    async with Simulation(
        seed=spec.seed,
        nodes=spec.nodes,
        members=spec.members,
        spares=spec.spares,
        store=spec.store,
        preset=spec.preset,
        order=spec.order,
        exports=workload.exports,
        snapshot_after_bytes=spec.snapshot_after_bytes,
        trace=trace,
    ) as sim:
        watchdogs = Watchdogs(sim, late=LATE_WATCHDOGS) if spec.watchdog else None
        try:
            await sim.run_for(WARM_UP_S)
            context = this.context = SimContext(sim, spec.seed)
            nemesis = this.nemesis = Nemesis(sim, spec.plan, context.history)
            sim.on_event(partial(_happened, workload, context))
            for name in sim.names:
                workload.enter(context, name)
            await workload.begin(context)
            watching = asyncio.create_task(_watch(this, context), name="witness")
            clients = asyncio.create_task(carry_out(context, workload, spec.operations), name="clients")
            faults = asyncio.create_task(nemesis.run(), name="nemesis")
            majority = this.majority = MajorityProbe(sim, nemesis, times_of(Preset(spec.preset)).timing)
            probing = asyncio.create_task(majority.run(), name="majority")
            await sim.run_for(spec.time_s)
            if probing.done():  # it ends only with an error
                await probing
            probing.cancel()
            await nemesis.heal_all()
            await faults
            await _within(sim, LATE_S, clients)
            await workload.settle(context)
            if watching.done():  # it ends only with an error
                await watching
            watching.cancel()
        finally:
            stats = sim.stats()
            this.figures |= {
                "simulated_s": round(sim.now, 3),
                "messages": stats.messages,
                "bytes": stats.bytes,
                "events": stats.events,
                "connections": stats.connections,
            }
            if watchdogs is not None:
                this.figures["testimonies"] = watchdogs.closed
            this.longest_turns_s = {name: sim.longest_turn_s(name) for name in sim.names}
            this.trace_hash = sim.trace_hash()
            this.lines = sim.trace.lines


def _happened(workload: Workload, context: RunContext, event: SimEvent) -> None:
    if event.kind == "ready":
        workload.enter(context, event.node)
    workload.happened(context, event)


async def _watch(this: _Run, context: RunContext) -> None:
    """Let the witnesses observe the nodes, and record which node leads."""
    sim, leads = context.sim, dict.fromkeys(context.sim.names, 0)
    next_look_s = sim.now
    while True:
        this.workload.witness(context)
        if sim.now >= next_look_s:
            next_look_s = sim.now + LEADER_LOOK_S
            this.leaders += changed_leaders(sim, leads)
            if ":" in this.spec.workload:  # the library's own workloads record their owners in the history
                this.owners.look(sim)
        await sim.run_for(WITNESS_S)


def changed_leaders(sim: Simulation, leads: dict[str, int]) -> list[LeaderRecord]:
    """Return the changes since the last call. `leads` keeps the term in which each node leads, or 0."""
    changes = []
    for name in sim.names:
        store = sim.node(name).store if sim.ready(name) else None
        term = store.status().term if store is not None and store.leads() else 0
        if term != leads[name]:
            leads[name] = term
            changes.append(LeaderRecord(round(sim.now * 1e9), name, term, term > 0))
    return changes


async def _within(sim: Simulation, limit_s: float, task: "asyncio.Task[None]") -> None:
    """Wait for a task, for at most `limit_s` seconds. Raises `TimeoutError`."""
    over = sim.loop.create_future()
    timer = sim.clock.call_later(limit_s, over.set_result, None)
    await asyncio.wait([task, over], return_when=asyncio.FIRST_COMPLETED)
    timer.cancel()
    if not task.done():
        raise TimeoutError(f"clients were not done {limit_s:g} s after the heal")
    over.cancel()
    await task


def _turns(longest_s: dict[str, float]) -> Verdict:
    """Valid if no node held its event loop for too long in one turn."""
    problems = [
        f"{name} held its event loop for {seconds:.3f} s in one turn, so others may miss its heartbeats"
        for name, seconds in longest_s.items()
        if seconds > TURN_LIMIT_S
    ]
    longest = max(longest_s.values(), default=0.0)
    return judge("turns", problems, len(longest_s), f"the longest turn of a node took {longest:.3f} s")


def _judged(this: _Run, spec: RunSpec) -> RunRecord:
    windows: list[Window] = []
    verdicts = this.verdicts
    context, nemesis = this.context, this.nemesis
    if context is not None and not verdicts:
        found, windows = check_run(this.workload, context)
        verdicts += found
    if nemesis is not None:
        if nemesis.findings:
            verdicts.append(judge("nodes", nemesis.findings, 1, "events that no fault explains"))
        verdicts.append(_turns(this.longest_turns_s))
        if this.majority is not None and (alone := this.majority.verdict()) is not None:
            verdicts.append(alone)
        if this.spec.plan:
            assert context is not None
            verdicts.append(check_evidence(context.history, nemesis.records, ok_in_faults_min=SERVED_MIN))
    return RunRecord(
        workload=spec.workload,
        seed=spec.seed,
        nodes=spec.names,
        time_s=spec.time_s,
        history=context.history if context is not None else History(),
        verdicts=tuple(verdicts),
        faults=nemesis.records if nemesis is not None else (),
        leaders=tuple(this.leaders),
        owners=this.owners.records,
        windows=tuple(windows),
        homes=context.homes if context is not None else {},
        trace_hash=this.trace_hash,
        command=spec.command(),
        figures=this.figures if this.lines is None else this.figures | {"trace": this.lines},
    )
