"""The commands `quorate jepsen ...`, which run clusters under faults and check histories.

The exit codes are verdicts, as those of Jepsen:

0    valid
1    invalid
2    unknown: too little evidence, or not decided within the limits
254  no verdict: the command line or the file is wrong, or the file cannot be read; stderr has one line with the reason
255  no verdict: an internal error, with its traceback
130  interrupted by Ctrl-C
"""

import traceback
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, cast

import typer
from typer.core import TyperGroup

from quorate.core import QuorateError
from quorate.core.runtime.escapes import printable

from .failures import CommandFailed, one_line

if TYPE_CHECKING:  # only the commands that need the checkers load them
    from quorate.jepsen_like.history import History
    from quorate.jepsen_like.linear import LinearResult, Rules
    from quorate.jepsen_like.record import RunRecord, Window

VERDICT_CODES = {"valid": 0, "invalid": 1, "unknown": 2}
NO_VERDICT = 254
DEFECT = 255

_MODELS = "cas-register, kv, mutex, fenced-mutex or registry"
_ENTRIES_SHOWN = 24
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
)

WorkloadOption = Annotated[
    str, typer.Option(help="What the clients do: a name from `workloads`, or your own module:Class.")
]
NodesOption = Annotated[int, typer.Option(help="Number of nodes.", min=1, metavar="N")]
PresetOption = Annotated[str, typer.Option(help="How fast failures are detected: local, lan or wan.")]
JsonOption = Annotated[bool, typer.Option("--json", help="Print one JSON document on stdout.")]
JunitOption = Annotated[Path | None, typer.Option(help="Write results as JUnit XML.", metavar="FILE")]


class NoVerdict(CommandFailed):
    """There is no verdict, because the command line or the file is wrong."""

    exit_code = NO_VERDICT


class _Group(TyperGroup):
    """Ensures that no error has the exit code of a verdict."""

    def invoke(self, ctx: Any) -> Any:
        try:
            return super().invoke(ctx)
        except (BrokenPipeError, NoVerdict):
            raise
        except (QuorateError, OSError) as error:
            raise NoVerdict(one_line(error)) from error
        except MemoryError as error:
            traceback.clear_frames(error.__traceback__)  # they hold the memory
            raise NoVerdict("the command needs more memory than this process may use") from None
        except SystemExit as error:  # its code could pass for a verdict
            raise NoVerdict(f"the command was ended by {error!r}, without a verdict") from error
        except Exception as error:
            if callable(getattr(error, "format_message", None)):  # wrong usage
                raise NoVerdict(one_line(error)) from error
            if hasattr(error, "exit_code"):  # a regular exit
                raise
            traceback.print_exc()
            raise typer.Exit(DEFECT) from error


jepsen_app = typer.Typer(name="jepsen", cls=_Group)


@jepsen_app.callback(invoke_without_command=True)
def jepsen(context: typer.Context) -> None:
    """Run simulated or real clusters under faults, and check histories.

    Exit codes: 0 valid, 1 invalid, 2 unknown, 254 no verdict (wrong usage or file), 130 Ctrl-C.
    """
    if context.invoked_subcommand is None:
        typer.echo(context.get_help())
        raise typer.Exit(NO_VERDICT)


@jepsen_app.command()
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
) -> None:
    """Run a workload on a simulated cluster under faults, for many seeds, and check what its clients saw.

    The same seed gives the same run on every machine with the same version of Python. The exit code is that of the worst
    seed: 0 valid, 1 invalid, 2 unknown.
    """
    from quorate.jepsen_like.runs.campaign import parse_seeds
    from quorate.jepsen_like.runs.runner import RunSpec

    from .imports import load_all
    from .sim.command import SimOptions, default_jobs, read_plan
    from .sim.command import simulate as simulate_all

    if plan is not None:
        given = [f"--{name.removesuffix('_s')}" for name in _SPECIFYING if _was_given(context, name)]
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
    )
    raise typer.Exit(simulate_all(options))


@jepsen_app.command()
def run(
    context: typer.Context,
    workload: WorkloadOption = "registry",
    nodes: NodesOption = 5,
    time_s: Annotated[
        float,
        typer.Option(
            "--time",
            help="For how long faults begin. Each selected group gets at least one.",
            metavar="SECONDS",
        ),
    ] = 60.0,
    faults: Annotated[
        str,
        typer.Option(
            help="Kinds or groups from `faults`, separated by commas; -KIND excludes one. Or all that are available, or none.",
            metavar="KINDS",
        ),
    ] = "all",
    each_kind: Annotated[
        bool, typer.Option("--each-kind", help="Go on until each selected kind of fault has had its turn.")
    ] = False,
    network: Annotated[
        str,
        typer.Option(
            help="proxy needs no privileges, netns is Linux's own. auto prefers netns.", metavar="NAME"
        ),
    ] = "auto",
    store: Annotated[
        str,
        typer.Option(
            help="What keeps the log: raft, pysyncobj, sqlite, or an etcd or postgresql that the run starts.",
            metavar="ENGINE",
        ),
    ] = "raft",
    attach: Annotated[
        str,
        typer.Option(
            help="Test a cluster that already runs, and write to it. The file names its nodes, and the commands for faults.",
            metavar="FILE",
            show_default=False,
        ),
    ] = "",
    seed: Annotated[int, typer.Option(help="Decides the plans of faults and operations.", metavar="N")] = 1,
    rate: Annotated[
        float, typer.Option(help="Operations per second, by all clients together.", metavar="N")
    ] = 20.0,
    preset: PresetOption = "lan",
    spares: Annotated[
        int, typer.Option(help="How many nodes keep the log, but have no vote at first.", min=0, metavar="N")
    ] = 0,
    node_command: Annotated[
        str,
        typer.Option(
            help="Your program, to run as each node. Placeholders: {node} {name} {host} {listen_host} {port} {port2} "
            "{port3} {data_dir} {cluster}.",
            metavar="COMMAND",
            show_default=False,
        ),
    ] = "",
    ready: Annotated[
        str,
        typer.Option(
            help="When that program is ready: an http:// or tcp:// URL, or a command. Default: it listens on {port}.",
            metavar="PROBE",
            show_default=False,
        ),
    ] = "",
    report: Annotated[
        Path | None,
        typer.Option(
            help="Write index.html, results.json, history.jsonl and the nodes' logs.", metavar="DIR"
        ),
    ] = None,
    junit: JunitOption = None,
    json: JsonOption = False,
) -> None:
    """Run a workload on real processes of this computer under faults, and check what its clients saw.

    Exit codes: 0 valid, 1 invalid, 2 unknown, 254 the run could not begin, 130 Ctrl-C.
    """
    from quorate.jepsen_like.real.spec import RealSpec
    from quorate.jepsen_like.simulation import Stream
    from quorate.jepsen_like.workloads import find_workload

    from .imports import load_all
    from .run.command import run_real
    from .run.last_report import clear_output

    clear_output(report, junit)
    load_all("--workload", [workload] if ":" in workload else [])
    spec = RealSpec(
        workload,
        nodes,
        seed,
        faults,
        time_s,
        network,
        rate,
        preset,
        spares,
        node_command,
        ready,
        each_kind,
        attach,
        store,
    )
    if spec.nodes != nodes and _was_given(context, "nodes"):
        raise NoVerdict(f"{attach} has {spec.nodes} nodes, not {nodes}: leave out --nodes")
    if ":" in workload:  # a mistake in its plan shows before any process starts
        find_workload(workload)().plan(Stream(seed, "operations"), spec.names, min(time_s, 60.0), rate)
    raise typer.Exit(run_real(spec, report, junit, as_json=json))


def _was_given(context: typer.Context, name: str) -> bool:
    source = context.get_parameter_source(name)
    return source is not None and source.name != "DEFAULT"


@jepsen_app.command("faults")
def list_faults(
    json: JsonOption = False,
) -> None:
    """List the kinds of faults for `--faults`, by group, and whether `sim` and `run` have them."""
    from quorate.jepsen_like.nemesis.kinds import ALL_KINDS, SIM_KINDS
    from quorate.jepsen_like.real.faults import WAYS

    from .output import print_json, print_rows

    found = [
        (kind, [command for command, kinds in (("sim", SIM_KINDS), ("run", WAYS)) if name in kinds])
        for name, kind in ALL_KINDS.items()
    ]
    if json:
        print_json(
            [{"kind": kind.name, "group": kind.group, "in": in_, "doc": kind.doc} for kind, in_ in found]
        )
    else:
        rows = [(kind.group, kind.name, "both" if len(in_) > 1 else in_[0], kind.doc) for kind, in_ in found]
        print_rows(("group", "kind", "in", ""), rows)


@jepsen_app.command("workloads")
def list_workloads(
    json: JsonOption = False,
) -> None:
    """List the workloads for `--workload`."""
    from quorate.jepsen_like.workloads import CONTROLS, WORKLOADS, find_workload

    from .output import print_json, print_rows

    found = [(name, find_workload(name).doc) for name in (*WORKLOADS, *CONTROLS)]
    if json:
        print_json([{"workload": name, "doc": doc} for name, doc in found])
    else:
        print_rows(("workload", ""), found)


@jepsen_app.command()
def check(
    file: Annotated[
        Path,
        typer.Argument(help="A history as JSON, Jepsen's EDN, or a Porcupine log.", metavar="FILE"),
    ],
    model: Annotated[
        str, typer.Option(help=f"The data type that the clients used: {_MODELS}.", metavar="MODEL")
    ],
    rules: Annotated[
        str,
        typer.Option(
            help="jepsen: failed operations had no effect. porcupine: a failed cas has read an unexpected value.",
            metavar="RULES",
        ),
    ] = "jepsen",
    initial: Annotated[
        str | None,
        typer.Option(
            help="The initial value, as JSON or text. Only for cas-register and kv.", metavar="VALUE"
        ),
    ] = None,
    max_steps: Annotated[
        int | None,
        typer.Option(help="Stop after this number of steps, with the verdict unknown.", min=1, metavar="N"),
    ] = None,
    max_states: Annotated[
        int | None, typer.Option(help="Stop when this number of states is in memory.", min=1, metavar="N")
    ] = None,
    json: JsonOption = False,
) -> None:
    """Check whether a history is linearizable. Exit codes: 0 valid, 1 invalid, 2 unknown, 254 no verdict.

    For an invalid history, print the smallest window of operations that no order can explain.
    """
    from quorate.jepsen_like.linear import (
        MAX_STATES,
        MAX_STEPS,
        check_linearizable,
        find_model,
        parse_history,
    )

    from .sim.files import from_file

    found = find_model(model, **_initial(model, initial))

    def checked(text: str) -> "tuple[History, LinearResult]":
        history = parse_history(text)
        return history, check_linearizable(
            history,
            found,
            rules=cast("Rules", rules),
            max_steps=max_steps or MAX_STEPS,
            max_states=max_states or MAX_STATES,
        )

    history, result = from_file(file, checked)
    if json:
        from .output import print_json

        print_json(_document(file, model, rules, result))
    else:
        _print(file, rules, history, result)
    raise typer.Exit(VERDICT_CODES[result.verdict.outcome])


@jepsen_app.command("report")
def report_again(
    files: Annotated[
        list[Path],
        typer.Argument(
            help="Histories that --report kept; with --model, any that `check` reads.", metavar="FILE..."
        ),
    ],
    out: Annotated[Path, typer.Option(help="Write the pages into this directory.", metavar="DIR")] = Path(
        "report"
    ),
    workload: Annotated[
        str | None,
        typer.Option(help="Judge by this workload. A module:Class is only imported if you name it here."),
    ] = None,
    model: Annotated[
        str | None, typer.Option(help=f"Judge by this data type instead: {_MODELS}.", metavar="MODEL")
    ] = None,
    rules: Annotated[str, typer.Option(help="With --model: as for `check`.", metavar="RULES")] = "jepsen",
    initial: Annotated[
        str | None, typer.Option(help="With --model: as for `check`.", metavar="VALUE")
    ] = None,
) -> None:
    """Judge kept histories again, and write a report for each, with an index if there are several.

    The exit code is that of the worst history: 0 valid, 1 invalid, 2 unknown, 254 no verdict.
    """
    from quorate.jepsen_like.linear import find_model
    from quorate.jepsen_like.runs.rejudge import rejudge

    from .imports import load_all
    from .sim.files import from_file
    from .sim.reports import write_reports

    if model is not None and workload is not None:
        raise NoVerdict("--model and --workload both say how to judge: leave out one of them")
    if model is None and (initial is not None or rules != "jepsen"):
        raise NoVerdict("--initial and --rules need --model")
    found = None if model is None else find_model(model, **_initial(model, initial))
    load_all("--workload", [workload] if workload and ":" in workload else [])

    def judged(text: str) -> "RunRecord":
        return rejudge(text, workload=workload, model=found, rules=cast("Rules", rules))

    raise typer.Exit(VERDICT_CODES[write_reports(((file, from_file(file, judged)) for file in files), out)])


def _initial(model: str, text: str | None) -> dict[str, Any]:
    """Return `--initial` as an argument of the model. The values of `kv` are text, those of others may be JSON."""
    import json

    from quorate.jepsen_like.linear.models import freeze

    if text is None:
        return {}
    if model == "kv":
        return {"initial": text}
    try:
        value = json.loads(text)
        freeze(value)
    except json.JSONDecodeError:
        return {"initial": text}
    except (ValueError, RecursionError):
        raise NoVerdict("--initial is nested too deeply, or has a number with too many digits") from None
    return {"initial": value}


def _document(file: Path, model: str, rules: str, result: "LinearResult") -> dict[str, Any]:
    from dataclasses import asdict

    verdict = asdict(result.verdict)
    return {
        "file": str(file),
        "model": model,
        "rules": rules,
        **verdict,
        "windows": [asdict(window) for window in result.windows],
        "steps": result.steps,
        "states": result.states,
    }


def _print(file: Path, rules: str, history: "History", result: "LinearResult") -> None:
    from .output import console, print_rows

    verdict, out = result.verdict, console()
    out.print(printable(f"{file}: {verdict.outcome}"), style="bold", soft_wrap=True)
    if not verdict.problems:
        out.print(printable(f"{verdict.summary}, rules {rules}"))
    for problem in verdict.problems[len(result.windows) :]:  # those with a window are printed below
        out.print(printable(problem))
    for window in result.windows:
        out.print()
        key = "" if window.key is None else f"{window.key}: "
        out.print(printable(f"{key}{window.why}"), style="bold")
        print_rows(
            ("entry", "process", "", "f", "value", ""), _rows(history, window), numbers=("entry", "process")
        )


def _rows(history: "History", window: "Window") -> list[Sequence[object]]:
    """Return the entries of a window, or the last ones if it is large. The culprit is among them."""
    rows: list[Sequence[object]] = []
    hidden = len(window.indices) - _ENTRIES_SHOWN
    if hidden > 0:
        rows.append(("…", "", "", "", f"{hidden} earlier entries", ""))
    for index in window.indices[-_ENTRIES_SHOWN:]:
        op = history[index]
        mark = "<- fits nowhere" if index == window.culprit else ""
        rows.append((op.index, op.process, op.type, op.f, _brief(op.value), mark))
    return rows


def _brief(value: object) -> str:
    import json

    text = "" if value is None else json.dumps(value, ensure_ascii=False)
    return text if len(text) <= 40 else f"{text[:18]}…{text[-18:]}"
