"""What a simulated run is to do.

A `RunSpec` determines a run completely: the same spec gives the same record, with the same trace hash, in any process. The
plans of the faults and of the operations follow from the seed, unless the spec contains them, as it does when a failed run is
shrunk or replayed.
"""

import json
import math
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any, Literal, get_args

from quorate.cluster_store import REPLICATED, core_of, require_packages
from quorate.core import ConfigError, QuorateError
from quorate.core.values.passwords import without_password
from quorate.jepsen_like.json_values import read_json
from quorate.jepsen_like.nemesis import KINDS, Fault, Plan, PlanError, dump_plan, parse_plan, plan, select
from quorate.jepsen_like.nemesis.kinds import LOSSY, SIM_KINDS
from quorate.jepsen_like.nemesis.outages import Grace, with_outages
from quorate.jepsen_like.nemesis.owner_plans import COVERED, THEMES, owner_plan
from quorate.jepsen_like.observers import has_own_work
from quorate.jepsen_like.simulation import Stream
from quorate.jepsen_like.simulation.simulation import SQL
from quorate.jepsen_like.workloads import PlannedOp, find_workload
from quorate.presets import Preset, times_of

RATE = 10.0
TIME_S = 20.0
AFTER_S = 4.0  # how long clients go on after the heal
SNAPSHOTS = (1_000, 4_000, 64_000, 16 << 20)
SQL_SNAPSHOTS = (1_000, 4_000, 32_000)  # so that nearly every run compacts its log
WITH_GRACE = (
    "registry",
    "singletons",
    "handoff",
    "durable",
    "entities",
    "partitioned",
    "keyed",
    "jobs",
    "bank",
)
AIMS = ("cluster", "owners", "both")
NEED_KEEPERS = (
    "disk",
    "rot",
    "directory",
    "link-deaf",
    "crash-all-syncing",
    "crash-all-syncing-out-of-order",
)

_WHOLE = ("nodes", "members", "spares", "seed", "attempt", "client")
_TYPES: Mapping[str, tuple[str, tuple[type, ...]]] = {
    **dict.fromkeys(_WHOLE, ("a whole number", (int,))),
    **dict.fromkeys(("time_s", "rate", "at_s"), ("a number", (int, float))),
    **dict.fromkeys(("workload", "faults", "preset", "store", "aim", "f"), ("a string", (str,))),
    "snapshot_after_bytes": ("a whole number or null", (int, type(None))),
    "fault_s": ("a number or null", (int, float, type(None))),
    "watchdog": ("true or false", (bool,)),
}

Order = Literal["fifo", "seeded"]


@dataclass(frozen=True, slots=True)
class RunSpec:
    """What to run. Fields that are None follow from the seed.

    `faults` selects kinds of faults (see `nemesis.select`; "none" for none). For `time_s` seconds, faults are injected and
    clients work. The last `members` of the nodes keep no log, and the last `spares` of the others have no vote at first.
    Without spares, there are no faults of the group `voter`. `rate` is the number of operations that all clients together
    begin per second. `store` is raft, pysyncobj or sql. PySyncObj cannot replace a voter, so no data directory is lost then.
    With sql, faults of the database replace those of disks.
    With `watchdog`, each node has one, which reports that it was killed. Each `attempt` has other random faults and choices: see `drive`.

    `aim` says what random faults test: the "cluster" (`planning.py`), the "owners" (`owner_plans.py`), or "both", where every tenth
    seed tests the cluster. The default is "both" for a user's workload, and otherwise "cluster". `fault_s` is the length of random faults.

    Most seeds of the workloads in `WITH_GRACE` draw a `grace` with their random faults, and get outages for it (`outages.py`).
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
    aim: str = ""
    fault_s: float | None = None
    grace: Grace | None = None

    def __post_init__(self) -> None:
        require_fault_length(self.fault_s)
        if self.aim and self.aim not in AIMS:
            raise ConfigError(f"the aim of faults must be cluster, owners or both, not {self.aim!r:.40}")
        if find_workload(self.workload).real_only:
            raise ConfigError(
                f"the workload {self.workload} runs only on real processes: use `quorate jepsen run`"
            )
        if min(self.members, self.spares) < 0 or self.members + self.spares >= self.nodes:
            raise ConfigError(
                f"a run needs at least one voter, not {self.nodes} nodes with {self.members} members and {self.spares} spares"
            )
        if self.store not in (*REPLICATED, SQL):
            raise ConfigError(
                f"the store of a simulation must be raft, pysyncobj or sql, not {without_password(self.store)}"
            )
        require_packages(self.store)
        if self.spares and (self.store == SQL or not core_of(self.store).changes_voters):
            raise ConfigError(f"{self.store} cannot change who votes, so a run with it has no spares")
        if self.time_s <= 0 or self.rate <= 0:
            raise ConfigError(f"time and rate must be greater than 0, not {self.time_s} and {self.rate}")

    @property
    def names(self) -> tuple[str, ...]:
        return tuple(f"n{number}" for number in range(1, self.nodes + 1))

    @property
    def aims_at_owners(self) -> bool:
        """Whether this seed has random faults that are meant for owners."""
        if self.plan is not None or self.faults == "none":
            return False
        aim = self.aim or ("both" if ":" in self.workload else "cluster")
        return aim == "owners" or (aim == "both" and self.seed % (len(THEMES) + 1) != 0)

    def settled(self) -> "RunSpec":
        """Return the spec with everything filled in that follows from the seed."""
        knobs = Stream(self.seed, "knobs")
        order: Order = "seeded" if knobs.chance(0.5) else "fifo"
        snapshot_after_bytes = knobs.choice(SQL_SNAPSHOTS if self.store == SQL else SNAPSHOTS)
        workload = find_workload(self.workload)
        untouched = (*workload.fatal, *workload.untouched)
        graced = replace(self, grace=self.grace or self._drawn_grace())
        return replace(
            graced,
            plan=graced.random_faults(
                untouched,
                lossy=workload.excuses_losses,
                moments=workload.moments,
                long_cuts_at=workload.long_cuts_at,
                exports=workload().exports if self.aims_at_owners else (),
            )
            if self.plan is None
            else self.plan,
            operations=self._planned_operations() if self.operations is None else self.operations,
            order=order if self.order is None else self.order,
            snapshot_after_bytes=(
                snapshot_after_bytes if self.snapshot_after_bytes is None else self.snapshot_after_bytes
            ),
        )

    def _drawn_grace(self) -> Grace:
        if self.plan is not None or self.faults == "none" or self.workload not in WITH_GRACE:
            return Grace()
        timing = times_of(Preset(self.preset)).timing
        return Grace.draw(Stream(self.seed, "grace"), self.names, timing, database=self.store == SQL)

    def attempted(self, figures: Mapping[str, Any]) -> "RunSpec":
        """Return the spec with the `attempt` and the `aim` that the run with these figures ended with."""
        return replace(self, attempt=figures.get("attempt", self.attempt), aim=figures.get("aim", self.aim))

    def command(self) -> str:
        """Return the command that repeats exactly this run, or "" if it does not follow from the seed alone."""
        decided = (self.plan, self.operations, self.order, self.snapshot_after_bytes, self.grace)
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
        if self.aim:
            parts += ["--aim", self.aim]
        if self.fault_s is not None:
            parts += ["--fault-time", f"{self.fault_s:g}"]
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
                "aim",
                "fault_s",
            )
        }
        if self.plan is not None:
            record["plan"] = json.loads(dump_plan(self.plan))
        if self.grace is not None:
            record["grace"] = asdict(self.grace)
        if self.operations is not None:
            record["operations"] = [operation.as_json() for operation in self.operations]
        return json.dumps(record, indent=1) + "\n"

    @classmethod
    def parse(cls, text: str) -> "RunSpec":
        """Return the spec that `dump` wrote. Raises `ConfigError`."""
        try:
            record = _saved_fields(text)
            if ":" in record.get("workload", ""):
                record.setdefault("aim", "cluster")  # the only one before runs saved it
            if "plan" in record:
                record["plan"] = parse_plan(json.dumps(record["plan"]))
            if "grace" in record:
                record["grace"] = _saved_grace(record["grace"])
            if "operations" in record:
                record["operations"] = tuple(PlannedOp.from_json(each) for each in record["operations"])
                for each in record["operations"]:
                    _check_types({"at_s": each.at_s, "client": each.client, "f": each.f})
            return cls(**record)
        except (ValueError, TypeError, OverflowError, QuorateError) as error:
            raise ConfigError(f"this is not a saved run: {error}") from error

    def random_faults(
        self,
        untouched: Sequence[str] = (),
        *,
        lossy: bool = False,
        moments: Sequence[str] = (),
        long_cuts_at: str = "",
        exports: Sequence[object] = (),
    ) -> tuple[Fault, ...]:
        """Return the faults that follow from the seed, without the groups and kinds in `untouched`. Raises `PlanError`.

        Without `lossy`, a kind that loses acknowledged writes must be selected by its own name.
        Some faults wait for the jobs and loops among `exports`. The other arguments are those of `plan`.
        """
        if self.faults == "none":
            return ()
        if "kill" in untouched:  # a restart ends the process, too
            untouched = (*untouched, "restart")
        if not self.spares:
            untouched = (*untouched, "voter")
        if self.store == "pysyncobj":
            untouched = (*untouched, "directory")
        among, hint = KINDS, "those of the group `voter` need --spares"
        if self.store == SQL:
            among, hint = SIM_KINDS, "with --store sql, no node votes or keeps the log"
            named = [word.strip() for word in self.faults.split(",")]
            untouched = (*untouched, *NEED_KEEPERS, *(kind for kind in LOSSY if not (lossy or kind in named)))
        kinds = [
            kind for kind in select(self.faults, among) if not {kind, among[kind].group} & set(untouched)
        ]
        if not kinds:
            raise PlanError(f"the faults {self.faults!r} have no effect here; {hint}")
        timing = times_of(Preset(self.preset)).timing

        def planned(cuts_at: str) -> Plan:
            return plan(
                Stream(self.seed, f"plan {self.attempt}" if self.attempt else "plan"),
                nodes=self.names,
                kinds=kinds,
                time_s=self.time_s,
                timing=timing,
                database=self.store == SQL,
                aimed=self.fault_s is None,
                moments=moments,
                long_cuts_at=cuts_at,
                fault_s=self.fault_s,
            )

        general = planned(long_cuts_at)
        only_cuts = bool(long_cuts_at) and any(fault not in general for fault in planned(""))
        faults = self._at_owners(general, kinds, moments, exports) if self.aims_at_owners else general
        if only_cuts or self.grace is None or not self.grace.seconds or self.fault_s is not None:
            return faults
        return with_outages(
            Stream(self.seed, f"outages {self.attempt}"),
            faults,
            self.grace,
            nodes=self.names,
            kinds=kinds,
            time_s=self.time_s,
            timing=timing,
            database=self.store == SQL,
        )

    def _at_owners(
        self, general: Plan, kinds: Sequence[str], moments: Sequence[str], exports: Sequence[object]
    ) -> Plan:
        """Return faults of owners in place of the `general` ones, if the kinds allow any."""
        at_owners = owner_plan(
            Stream(self.seed, "owners"),
            self.seed if self.aim == "owners" else self.seed % (len(THEMES) + 1),
            nodes=self.names,
            kinds=kinds,
            time_s=self.time_s,
            timing=times_of(Preset(self.preset)).timing,
            fault_s=self.fault_s,
            own_work=has_own_work(exports),
        )
        if not at_owners:
            return general
        asked_for = [fault for fault in general if self._is_asked_for(fault, moments)]
        return tuple(sorted([*at_owners, *asked_for], key=lambda fault: fault.at_s))

    def _is_asked_for(self, fault: Fault, moments: Sequence[str]) -> bool:
        """Whether the user has named its moment, or has named its kind or group, which plans for owners lack."""
        if fault.moment is not None:
            return fault.moment.mark in moments
        named = {word.strip() for word in self.faults.split(",")}
        return bool({fault.kind, SIM_KINDS[fault.kind].group} & (named - COVERED))

    def _planned_operations(self) -> tuple[PlannedOp, ...]:
        workload = find_workload(self.workload)()
        return workload.plan(Stream(self.seed, "operations"), self.names, self.time_s + AFTER_S, self.rate)


def require_fault_length(fault_s: float | None) -> None:
    """Raises `ConfigError` unless it is None, or a length of time."""
    if fault_s is not None and not (type(fault_s) in (int, float) and 0.001 <= fault_s < math.inf):
        raise ConfigError(f"the length of faults must be at least 0.001 seconds, not {fault_s!r:.40}")


def _saved_fields(text: str) -> dict[str, Any]:
    """Return the one object in the text of a saved run. Raises `ValueError` or `TypeError`."""
    match [value for _, value in read_json(text)]:
        case [dict(record)]:
            _check_types(record)
            if record.get("order") not in (None, *get_args(Order)):
                raise ValueError(f"order must be fifo, seeded or null, not {record['order']!r:.40}")
            return record
    raise ValueError("expected one JSON object, as --shrink saves it")


def _saved_grace(record: object) -> Grace:
    match record:
        case {"seconds": int() | float() as seconds, "nodes": [*nodes], "lossless": bool(lossless)}:
            return Grace(seconds, tuple(map(str, nodes)), lossless)
    raise TypeError(f"grace must be an object with seconds, nodes and lossless, not {record!r:.40}")


def _check_types(record: Mapping[str, Any]) -> None:
    for name, (wanted, kinds) in _TYPES.items():
        if name in record and type(record[name]) not in kinds:
            raise TypeError(f"{name} must be {wanted}, not {record[name]!r:.40}")
