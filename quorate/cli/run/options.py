"""The command line of `quorate jepsen run`. Every command loads this module, so the harness is imported only when it runs."""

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
        bool, typer.Option("--each-kind", help="Continue until each selected kind of fault has had its turn.")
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
    fault_time_s: FaultTimeOption = None,
    require_hooks: RequireHooksOption = False,
    grace_s: Annotated[
        float | None,
        typer.Option(
            help="Another grace for the nodes than their default. Cuts, pauses and outages then last up to twice as long.",
            metavar="SECONDS",
        ),
    ] = None,
    lossless_store: Annotated[
        bool,
        typer.Option(
            "--lossless-store",
            help="Promise the nodes that the database loses no commit. A failover breaks that.",
        ),
    ] = False,
) -> None:
    """Run a workload on real processes of this computer under faults, and check what its clients saw.

    Exit codes: 0 valid, 1 invalid, 2 unknown, 254 the run could not begin, 130 Ctrl-C.

    --report moves the last report to DIR/previous.
    With --node-command or a database, there are no rot, directory and voter faults.
    A real pause can fall between any two instructions, so the checker of fences tolerates one effect after a lease has expired.
    """
    from quorate.jepsen_like.real import require_posix

    require_posix()
    from quorate.cli.imports import load_all
    from quorate.jepsen_like.real.spec import RealSpec
    from quorate.jepsen_like.simulation import Stream
    from quorate.jepsen_like.workloads import find_workload

    from .command import run_real
    from .last_report import clear_output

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
        fault_time_s,
        require_hooks,
        grace_s,
        lossless_store,
    )
    if spec.nodes != nodes and was_given(context, "nodes"):
        raise NoVerdict(f"{attach} has {spec.nodes} nodes, not {nodes}: leave out --nodes")
    if ":" in workload:  # a mistake in its plan shows before any process starts
        find_workload(workload)().plan(Stream(seed, "operations"), spec.names, min(time_s, 60.0), rate)
    raise typer.Exit(run_real(spec, report, junit, as_json=json))
