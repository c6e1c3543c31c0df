"""The campaign of `make sim`: every workload on every kind of cluster, and the marks that the runs have reached.

    python -m tests.campaign --seeds 1..100
    python -m tests.campaign --seeds 1..3 --rows durable-sql 'store-*' --jobs 1
    python -m tests.campaign --seeds 4..6 --add        # with the runs of earlier commands, none of which runs again

A row is a workload on one kind of cluster. Each seed runs on all rows before the next one begins. Faults follow from the
seed alone, so each row appends three digits of its own to it. Each result is a file in the folder of its row.

The campaign fails if a run is not valid. With all rows, it also fails if no run has reached a mark.
"""

import argparse
import json
import sys
import zlib
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from dataclasses import replace
from fnmatch import fnmatch
from pathlib import Path

from quorate.cli.output import save_file
from quorate.cli.sim.command import SHRUNK_SEEDS, SimOptions, simulate
from quorate.jepsen_like.marks import all_marks
from quorate.jepsen_like.report import report_name
from quorate.jepsen_like.runs.campaign import Tally, parse_seeds, quiet, run_campaign
from quorate.jepsen_like.runs.results import Keep, Result, result_as_json, result_from_json
from quorate.jepsen_like.runs.spec import RunSpec
from quorate.jepsen_like.runs.workers import default_jobs
from quorate.jepsen_like.workloads import WORKLOADS

LONG_ROWS, LONG_SEEDS = ("crowd", "groups-large"), 20
BUSY = "busy,partition,restart,kill-one"
OWNER_ROWS = (
    "registry",
    "singletons",
    "handoff",
    "entities",
    "jobs",
    "partitioned",
    "durable",
    "keyed",
    "bank",
)
"""The workloads that also get the plans of a user's run."""

Results = dict[tuple[str, int], Result]
"""By row and seed."""


def all_rows() -> dict[str, RunSpec]:
    rows = {}
    for workload in WORKLOADS:
        if workload != "crowd":
            rows[workload] = RunSpec(workload)
            rows[f"{workload}-sql"] = RunSpec(workload, store="sql")
            for voters in (3, 5, 7):
                rows[f"{workload}-{voters}"] = RunSpec(workload, nodes=voters + 3, members=1, spares=2)
    for workload in OWNER_ROWS:
        rows[f"{workload}-owners"] = RunSpec(workload, nodes=3, aim="owners")
        rows[f"{workload}-owners-sql"] = RunSpec(workload, nodes=3, store="sql", aim="owners")
    for workload in ("registry", "singletons", "handoff"):
        rows[f"{workload}-busy"] = RunSpec(workload, nodes=3, faults=BUSY)
        rows[f"{workload}-busy-sql"] = RunSpec(workload, nodes=3, store="sql", faults=f"{BUSY},database-cut")
    return rows | {
        "pysyncobj": RunSpec("registry", store="pysyncobj"),
        "watchdog": RunSpec("singletons", members=2, watchdog=True),
        **{f"{name}-local": RunSpec(name, preset="local") for name in ("registry", "singletons", "durable")},
        "crowd": RunSpec("crowd", nodes=3),
        "groups-large": RunSpec("groups", nodes=30, members=27),  # beyond the mesh
    }


def schedule(rows: Iterable[str], seeds: Sequence[int]) -> list[tuple[str, int]]:
    """Return the runs, seed by seed."""
    return [
        (row, 1000 * seed + zlib.crc32(row.encode()) % 1000)
        for place, seed in enumerate(seeds)
        for row in rows
        if row not in LONG_ROWS or place < LONG_SEEDS
    ]


def load(folder: Path, rows: Mapping[str, RunSpec]) -> Results:
    """Return the results that earlier campaigns have saved."""
    results: Results = {}
    for row, spec in rows.items():
        for path in sorted((folder / row).glob("result-*.json")):
            found = json.loads(path.read_text())
            seed = found["summary"]["seed"]
            results[row, seed] = result_from_json(replace(spec, seed=seed), found)
    return results


def carry_out(
    runs: Sequence[tuple[str, int]], rows: Mapping[str, RunSpec], folder: Path, jobs: int
) -> Results:
    """Run, print and save each run. After Ctrl-C, return the results so far."""
    names = {replace(rows[row], seed=seed, aim=""): row for row, seed in runs}  # a run may change its aim
    specs = [replace(rows[row], seed=seed) for row, seed in runs]
    results: Results = {}
    try:
        with quiet(), closing(run_campaign(specs, jobs=jobs, keep=Keep(pages="failing"))) as finished:
            for whole in finished:
                row, seed = names[replace(whole.spec, attempt=0, aim="")], whole.spec.seed
                result = results[row, seed] = replace(whole, history="", page="")
                save_file(folder / row / f"result-{seed}.json", json.dumps(result_as_json(result)))
                if whole.page:
                    save_file(folder / row / report_name(whole.summary), whole.page)
                    save_file(folder / row / f"history-{seed}.jsonl", whole.history)
                took_s = result.summary.figures.get("wall_s", 0.0)
                print(
                    f"{len(results):>5}/{len(runs)}  {row:<16} seed {seed:<6} {took_s:5.1f} s  "
                    f"{len(result.marks):>3} marks  {result.outcome}  {result.summary.reason}".rstrip(),
                    flush=True,
                )
    except KeyboardInterrupt:
        print("interrupted")
    return results


def conclude(results: Results, marks: Mapping[str, str], *, all_required: bool) -> bool:
    """Print the table of the marks, and the runs that are not valid. Return whether the campaign has passed."""
    tally = Tally()
    times: Counter[str] = Counter()
    runs: Counter[str] = Counter()
    for result in results.values():
        tally.add(result.summary, result.goals)
        times.update(result.marks)
        runs.update(result.marks.keys())
    print(f"\n{'times':>9} {'runs':>6}  mark")
    for name in marks:
        if times[name]:
            print(f"{times[name]:>9,} {runs[name]:>6,}  {name}")
    missed = [name for name in marks if not times[name]]
    for name in missed:
        print(f"{'never':>9} {0:>6}  {name} ({marks[name]})")
    print()
    for (row, seed), result in results.items():
        if result.outcome != "valid":
            print(f"{row} seed {seed}: {result.outcome}: {result.summary.reason}")
            print(f"  replay: {result.summary.command}")
    for verdict in tally.goals.missed():
        print(verdict)
    outcomes = ", ".join(f"{tally.outcomes[name]:,} {name}" for name in ("valid", "invalid", "unknown"))
    print(f"{tally.runs:,} runs: {outcomes}; {len(marks) - len(missed)} of {len(marks)} marks reached")
    if tally.resumptions:
        print(f"{tally.resumptions:,} resumptions of nodes that had waited for the store")
    return tally.outcome == "valid" and not (all_required and missed)


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--seeds", type=parse_seeds, default=(), help="such as 1..100 or 3,7")
    parser.add_argument("--workloads", nargs="*", choices=list(WORKLOADS), help="only their rows")
    parser.add_argument("--rows", nargs="+", default=["*"], help="only these, such as store-5 or '*-sql'")
    parser.add_argument("--jobs", type=int, default=default_jobs(), help="processes")
    parser.add_argument("--report", type=Path, default=Path("build/sim"), help="the folder for the results")
    parser.add_argument("--add", nargs="*", type=Path, help="count the results there, and in these folders")
    parser.add_argument("--shrink", action="store_true", help="reduce the first invalid runs")
    options = parser.parse_args(arguments)
    every, marks = all_rows(), all_marks()
    rows = {
        row: spec
        for row, spec in every.items()
        if spec.workload in (options.workloads or WORKLOADS)
        and any(fnmatch(row, one) for one in options.rows)
    }
    if not rows:
        parser.error(f"no row is selected; the rows are {', '.join(every)}")
    results: Results = {}
    if options.add is None:
        for old in options.report.glob("*/result-*.json"):  # a later --add must not count another version's
            old.unlink()
    else:
        for folder in (*options.add, options.report):
            results |= load(folder, every)
    runs = [run for run in schedule(rows, options.seeds) if run not in results]
    results |= carry_out(runs, rows, options.report, options.jobs)
    complete = all(run in results for run in runs)
    if options.shrink and complete:
        invalid = [(row, seed) for row, seed in runs if results[row, seed].outcome == "invalid"]
        for row, seed in invalid[:SHRUNK_SEEDS]:
            simulate(SimOptions(rows[row], (seed,), shrink=True, report=options.report / row))
    return 0 if conclude(results, marks, all_required=rows == every) and complete else 1


if __name__ == "__main__":
    sys.exit(main())
