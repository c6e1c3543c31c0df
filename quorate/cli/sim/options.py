"""The command line of `quorate jepsen sim`. Every command loads this module, so the harness is imported only when it runs."""

from pathlib import Path
from typing import Annotated

import typer

from quorate.cli.jepsen_options import (
    FaultTimeOption,
    JsonOption,
    JunitOption,
    NodesOption,
    NoVerdict,
    PresetOption,
    RequireHooksOption,
    WorkloadOption,
    was_given,
)

_SPECIFYING = (
    "workload",
    "nodes",
    "members",
    "spares",
    "watchdog",
    "store",
    "seeds",
    "faults",
    "time_s",
    "rate",
    "preset",
    "aim",
    "fault_time_s",
)


def sim(
    context: typer.Context,
    workload: WorkloadOption = "registry",
    nodes: NodesOption = 5,
    members: Annotated[int, typer.Option(help="How many of them keep no log.", min=0, metavar="N")] = 0,
    spares: Annotated[
        int,
        typer.Option(
            help="How many keep the log, but have no vote at first. Voters then change.", min=0, metavar="N"
        ),
    ] = 0,
    watchdog: Annotated[
        bool, typer.Option("--watchdog", help="Give each node a watchdog, which reports that it was killed.")
    ] = False,
    store: Annotated[
        str,
        typer.Option(
            help="What keeps the log: raft, pysyncobj, or sql (a simulated database).", metavar="ENGINE"
        ),
    ] = "raft",
    seeds: Annotated[
        str, typer.Option(help="The seeds to run: 7, 1..200 or 1,5,9..12.", metavar="SEEDS")
    ] = "1..10",
    faults: Annotated[
        str,
        typer.Option(
            help="Kinds or groups from `faults`, separated by commas; -KIND excludes one. Or all, or none.",
            metavar="KINDS",
        ),
    ] = "all",
    time_s: Annotated[
        float, typer.Option("--time", help="Length of a run, in simulated seconds.", metavar="SECONDS")
    ] = 20.0,
    rate: Annotated[
        float, typer.Option(help="Operations per simulated second, by all clients together.", metavar="N")
    ] = 10.0,
    preset: PresetOption = "lan",
    jobs: Annotated[
        int | None,
        typer.Option(
            "--jobs",
            "-j",
            help="Number of processes. Default: number of cores.",
            min=1,
            max=1024,
            metavar="N",
        ),
    ] = None,
    plan: Annotated[
        Path | None, typer.Option(help="Run only the plan that --shrink saved in this file.", metavar="FILE")
    ] = None,
    shrink: Annotated[
        bool,
        typer.Option(
            "--shrink", help="Reduce failing runs to fewer faults and operations, and save them for --plan."
        ),
    ] = False,
    shrink_limit_s: Annotated[
        float,
        typer.Option(
            "--shrink-limit", help="Time for reducing each seed, in real seconds.", min=1.0, metavar="SECONDS"
        ),
    ] = 120.0,
    trace: Annotated[
        Path | None, typer.Option(help="Write the trace of the run. Needs a single seed.", metavar="FILE")
    ] = None,
    hashes: Annotated[
        bool,
        typer.Option("--hash", help="Print a line `seed hash-of-its-trace` for each run, to compare runs."),
    ] = False,
    report: Annotated[
        Path | None,
        typer.Option(
            help="Write index.html, results.json, and a page and a history for each failing seed. With up to 10 "
            "seeds, for each seed.",
            metavar="DIR",
        ),
    ] = None,
    report_all: Annotated[
        bool, typer.Option("--report-all", help="Write a page and a history for each seed.")
    ] = False,
    junit: JunitOption = None,
    fail_fast: Annotated[bool, typer.Option("--fail-fast", help="Stop at the first invalid seed.")] = False,
    json: JsonOption = False,
    fault_time_s: FaultTimeOption = None,
    require_hooks: RequireHooksOption = False,
    aim: Annotated[
        str,
        typer.Option(
            help="What faults test: cluster, owners or both. Default: both for your own workload, otherwise cluster.",
            metavar="AIM",
            show_default=False,
        ),
    ] = "",
) -> None:
    """Run a workload on a simulated cluster under faults, for many seeds, and check what its clients saw.

    The same seed gives the same run on every machine with the same version of Python. The exit code is that of the worst
    seed: 0 valid, 1 invalid, 2 unknown.
    """
    from quorate.cli.imports import load_all
    from quorate.jepsen_like.runs.campaign import parse_seeds
    from quorate.jepsen_like.runs.runner import RunSpec
    from quorate.jepsen_like.runs.workers import default_jobs

    from .command import SimOptions, read_plan
    from .command import simulate as simulate_all

    if plan is not None:
        given = [
            f"--{name.removesuffix('_s').replace('_', '-')}"
            for name in _SPECIFYING
            if was_given(context, name)
        ]
        if given:
            raise NoVerdict(f"--plan already defines the run: leave out {', '.join(given)}")
        spec = read_plan(plan)
        chosen: tuple[int, ...] = (spec.seed,)
    else:
        chosen = parse_seeds(seeds)
        load_all("--workload", [workload] if ":" in workload else [])
        spec = RunSpec(
            workload,
            nodes,
            chosen[0],
            faults,
            time_s,
            rate,
            preset,
            members=members,
            spares=spares,
            watchdog=watchdog,
            store=store,
            aim=aim,
            fault_s=fault_time_s,
        )
    options = SimOptions(
        spec=spec,
        seeds=chosen,
        jobs=min(jobs or default_jobs(), len(chosen)),
        plan=plan,
        shrink=shrink,
        shrink_limit_s=shrink_limit_s,
        trace=trace,
        hashes=hashes,
        report=report,
        report_all=report_all,
        junit=junit,
        fail_fast=fail_fast,
        json=json,
        require_hooks=require_hooks,
    )
    raise typer.Exit(simulate_all(options))
