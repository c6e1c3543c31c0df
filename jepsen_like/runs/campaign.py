"""Campaigns: many runs, one after the other or in several processes, and their totals.

    specs = [RunSpec("registry", seed=seed, time_s=60.0) for seed in parse_seeds("1..200")]
    tally = Tally()
    for result in run_campaign(specs, jobs=4):      # in the order in which they finish
        tally.add(result.summary, result.goals)
        if result.outcome == "invalid":
            print(result.summary.reason, result.summary.command)

A `Result` is what remains of a run after its simulation has ended. Every spec has a result. The verdicts are the runner's; this
module adds one only for a run that raised or whose process died. Such a run is never valid.
"""

import logging
import re
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field, replace
from math import inf
from typing import Any

from quorate.core import ConfigError
from quorate.core.host.real import RealClock
from quorate.jepsen_like.coverage import Coverage
from quorate.jepsen_like.goals import GoalEvent, Goals
from quorate.jepsen_like.history import History
from quorate.jepsen_like.kept import kept
from quorate.jepsen_like.record import Delivery, RunRecord
from quorate.jepsen_like.report import RunSummary, render, summarise
from quorate.jepsen_like.report.excerpts import shown_windows, span_of
from quorate.jepsen_like.report.marks import marks_of, window_marks
from quorate.jepsen_like.simulation.trace import deliveries
from quorate.jepsen_like.verdict import Outcome, Verdict, judge
from quorate.presets import Preset

from .checking import told
from .results import Keep, Result, Which
from .runner import RunSpec, run
from .saved_operations import check_operations
from .spec import AFTER_S

MAX_SEEDS = 1_000_000
MAX_NODES = 1_000
MAX_TIME_S = 1_000_000
MAX_OPERATIONS = 10_000_000  # of one run; all are planned before it begins
RUN_LIMIT_S = 600.0
"""Seconds of real time for one run in a child process. A run that takes longer is assumed to hang."""

_SEEDS = re.compile(r"(\d{1,600})(?:\.\.(\d{1,600}))?")


def parse_seeds(text: str) -> tuple[int, ...]:
    """Return the seeds that a text like `7`, `1..200` or `1,5,9..12` lists, in its order, without duplicates. Raises `ConfigError`."""
    seeds: dict[int, None] = {}
    for part in text.split(","):
        found = _SEEDS.fullmatch(part.strip())
        if found is None:
            raise ConfigError(f"{text!r} is not a list of seeds: write 7, 1..200 or 1,5,9..12")
        first = int(found[1])
        last = first if found[2] is None else int(found[2])
        if last < first:
            raise ConfigError(f"{part.strip()} is empty: write the smaller seed first")
        if last - first + len(seeds) >= MAX_SEEDS:
            raise ConfigError(f"{text!r} lists more than {MAX_SEEDS:,} seeds")
        seeds.update(dict.fromkeys(range(first, last + 1)))
    return tuple(seeds)


def check_spec(spec: RunSpec) -> None:
    """Check that a spec can be run, before many are. Raises `ConfigError`, or `PlanError` for the faults."""
    if spec.preset not in tuple(Preset):
        raise ConfigError(f"unknown preset {spec.preset!r}: use {', '.join(Preset)}")
    if not (spec.time_s < inf and spec.rate < inf):
        raise ConfigError(f"time and rate must be finite, not {spec.time_s} and {spec.rate}")
    if spec.nodes > MAX_NODES:
        raise ConfigError(f"a simulated run has at most {MAX_NODES:,} nodes, not {spec.nodes:,}")
    if spec.time_s > MAX_TIME_S:
        raise ConfigError(
            f"a simulated run lasts at most {MAX_TIME_S:,} s, not {spec.time_s:,}: use more seeds instead"
        )
    if spec.operations is None and spec.rate > MAX_OPERATIONS / (spec.time_s + AFTER_S):
        raise ConfigError(
            f"a simulated run has at most {MAX_OPERATIONS:,} operations, but {spec.rate:,} per second for "
            f"{spec.time_s:g} s and {AFTER_S:g} s after the faults are more: lower the rate or the time"
        )
    check_operations(spec)
    spec.settled()


def run_one(spec: RunSpec, *, keep: Keep | None = None, command: str | None = None) -> Result:
    """Run a spec in this process. An exception becomes the verdict `invalid` of the checker "run". `command` replays it.

    Raises `ConfigError` if the spec or its workload is wrong, since that says nothing about the system under test.
    """
    keep = keep or Keep()
    clock = RealClock()
    began_s = clock.monotonic()
    try:
        record = run(spec, trace=keep.trace)
    except ConfigError:
        raise
    except Exception as error:  # noqa: BLE001 -- any error is a finding of the run
        record = _broken(spec, error)
    trace = tuple(record.figures.get("trace", ()))
    figures = {name: value for name, value in record.figures.items() if name != "trace"}
    record = replace(record, figures=figures, command=record.command if command is None else command)
    wanted: tuple[Which, ...] = ("all",) if record.outcome == "valid" else ("all", "failing")
    if keep.pages in wanted:
        record = _with_deliveries(record, spec, trace)
    history = kept(record) if keep.histories in wanted else ""
    page = render(record) if keep.pages in wanted else ""
    summary = summarise(record)
    summary = replace(summary, figures=summary.figures | {"wall_s": round(clock.monotonic() - began_s, 3)})
    return Result(spec.attempted(figures), summary, history, page, trace, record.goals, record.marks)


def _with_deliveries(record: RunRecord, spec: RunSpec, trace: Sequence[str]) -> RunRecord:
    """Add the traffic between the nodes during the failing windows. Without a trace, this repeats the run to get one."""
    if not (windows := shown_windows(record)):
        return record
    marks = marks_of(record.history)
    spans = [span_of(window_marks(window, marks)) for window in windows]
    if not trace:
        again = run(spec.attempted(record.figures), trace=True)
        if again.trace_hash != record.trace_hash:  # the workload is not deterministic
            return record
        trace = again.figures["trace"]
    found = (
        Delivery(time_ns, spec.names[source - 1], spec.names[target - 1], size)
        for time_ns, source, target, size in deliveries(trace)
        if source != target
        and max(source, target) <= spec.nodes
        and any(from_ns <= time_ns <= until_ns for from_ns, until_ns in spans)
    )
    return replace(record, deliveries=tuple(found))


def _broken(spec: RunSpec, error: Exception) -> RunRecord:
    """Return the record of a run that could not be judged."""
    verdict = judge("run", [told(error)], 1, "the run could not be judged")
    return RunRecord(
        spec.workload, spec.seed, spec.names, spec.time_s, History(), (verdict,), command=spec.command()
    )


def run_campaign(
    specs: Iterable[RunSpec],
    *,
    jobs: int = 1,
    keep: Keep | None = None,
    command: Callable[[RunSpec], str] | None = None,
    modules: Sequence[str] = (),
    run_limit_s: float = RUN_LIMIT_S,
) -> Generator[Result, None, None]:
    """Run all specs, and yield each result when it is ready.

    With one job they run in this process, in their order. With more they run in that many child processes, and are yielded in the
    order in which they finish. The children are killed when the generator is closed, so close it if you stop early
    (`contextlib.closing`). They know this library's workloads, and those that `modules` add to `WORKLOADS` on import.

    If a child dies, or takes more than `run_limit_s` seconds of real time for one run, only that run is affected: it is `unknown`.
    Raises `WorkerError` if no children can be started.
    """
    keep = keep or Keep()
    if jobs == 1:
        for spec in specs:
            yield run_one(spec, keep=keep, command=None if command is None else command(spec))
        return
    from .workers import Workers

    with Workers(jobs, keep=keep, modules=modules, run_limit_s=run_limit_s) as workers:
        yield from workers.results(specs, command)


@contextmanager
def quiet() -> Iterator[None]:
    """Disable all logging, since simulated nodes log every link that a fault breaks."""
    before = logging.root.manager.disable
    logging.disable(logging.CRITICAL)
    try:
        yield
    finally:
        logging.disable(before)


# -- sums ----------------------------------------------------------------------------------------------------


@dataclass(slots=True)
class Tally:
    """The totals of many runs. `faults` counts the injected faults by kind, and `proven` those with evidence.

    `repeated` counts the runs that needed other faults: see `run`. `resumptions` counts how often a node that waited for the store went on.
    `goals` and `coverage` are those of all runs together.
    With `require_hooks`, a hook that never ran makes the outcome unknown.
    """

    outcomes: Counter[Outcome] = field(default_factory=Counter)
    verdicts: dict[str, Counter[Outcome]] = field(default_factory=dict)
    faults: Counter[str] = field(default_factory=Counter)
    proven: Counter[str] = field(default_factory=Counter)
    operations: dict[str, Counter[str]] = field(default_factory=dict)
    simulated_s: float = 0.0
    messages: int = 0
    repeated: int = 0
    goals: Goals = field(default_factory=Goals)
    coverage: Coverage | None = None
    require_hooks: bool = False
    resumptions: int = 0

    def add(self, run: RunSummary, goals: Iterable[GoalEvent] = ()) -> None:
        self.goals.add(*goals)
        self.outcomes[run.outcome] += 1
        if run.coverage is not None:
            self.coverage = (self.coverage or Coverage()) + run.coverage
        for verdict in run.verdicts:
            self.verdicts.setdefault(verdict.checker, Counter())[verdict.outcome] += 1
        self.faults.update(fault.kind for fault in run.faults)
        self.proven.update(fault.kind for fault in run.faults if fault.evidence > 0)
        for f, counts in run.operations.items():
            self.operations.setdefault(f, Counter()).update(counts)
        self.simulated_s += run.figures.get("simulated_s", 0.0)
        self.messages += run.figures.get("messages", 0)
        self.resumptions += run.figures.get("resumptions", 0)
        self.repeated += "attempt" in run.figures or "aim" in run.figures

    def missed(self) -> tuple[Verdict, ...]:
        """Return the verdicts on the goals and the required hooks that no run has reached."""
        if self.require_hooks and self.coverage is not None and self.coverage.gaps():
            return (*self.goals.missed(), self.coverage.verdict())
        return self.goals.missed()

    @property
    def runs(self) -> int:
        return self.outcomes.total()

    @property
    def outcome(self) -> Outcome:
        """The worst outcome: invalid, else unknown (also without runs, or if no run reached a goal), else valid."""
        if self.outcomes["invalid"]:
            return "invalid"
        if self.outcomes["unknown"] or not self.runs or self.missed():
            return "unknown"
        return self.goals.verdict().outcome if self.goals else "valid"

    @property
    def operation_count(self) -> int:
        return sum(counts.total() for counts in self.operations.values())

    def as_json(self) -> dict[str, Any]:
        """Return the totals as data for `json.dumps`."""
        return {
            "outcomes": {name: self.outcomes[name] for name in ("valid", "invalid", "unknown")},
            "verdicts": {checker: dict(counts) for checker, counts in self.verdicts.items()},
            "faults": {
                kind: {"injected": count, "proven": self.proven[kind]}
                for kind, count in sorted(self.faults.items())
            },
            "operations": {f: dict(counts) for f, counts in sorted(self.operations.items())},
            "simulated_s": round(self.simulated_s, 3),
            "messages": self.messages,
            "repeated": self.repeated,
            **({"resumptions": self.resumptions} if self.resumptions else {}),
            **({} if self.coverage is None else {"coverage": asdict(self.coverage)}),
            **({"goals": asdict(self.goals.verdict())} if self.goals else {}),
        }
