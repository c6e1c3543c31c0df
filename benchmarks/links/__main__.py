"""`python -m benchmarks.links table|gigabyte`: the link benchmark with options, and the proof with a huge message."""

from pathlib import Path
from typing import Annotated

import typer
from rich.console import Console

from benchmarks.table import show

from . import comparison
from . import gigabyte as proof
from .comparison import System
from .method import Figure, Plan, percentile

DEFAULT = Plan()

app = typer.Typer(add_completion=False, no_args_is_help=True, pretty_exceptions_enable=False)


@app.command()
def table(
    system: Annotated[list[System] | None, typer.Option(help="repeatable; all by default")] = None,
    row: Annotated[list[Figure] | None, typer.Option(help="repeatable; all by default")] = None,
    rounds: Annotated[int, typer.Option(min=1)] = DEFAULT.rounds,
    seconds: Annotated[float, typer.Option(help="the duration of a round")] = DEFAULT.round_s,
    large_mib: Annotated[
        int, typer.Option(min=2, help="the size of the messages in the ping row")
    ] = DEFAULT.large_mib,
    profile: Annotated[Path | None, typer.Option(help="a folder for cProfile files of both sides")] = None,
) -> None:
    """Compare the systems. Each ratio is Quorate's value divided by the value in that line."""
    if profile is not None:
        profile.mkdir(parents=True, exist_ok=True)
    plan = Plan(row or DEFAULT.figures, rounds, seconds, large_mib, str(profile) if profile else None)
    show(comparison.run(system or tuple(System), plan), Console())


@app.command()
def gigabyte(size_mib: Annotated[int, typer.Option(min=1, help="the size of the message")] = 1024) -> None:
    """Send one huge message during 1,000 calls a second. Exit with 1 if it is damaged or their p99 reaches 10 ms."""
    transfer = proof.run(size_mib)
    state = "intact" if transfer.intact else "DAMAGED"
    print(f"{size_mib} MiB arrived {state} in {transfer.seconds:.2f} s")
    for when, latencies_s in (("before", transfer.control_s), ("meanwhile", transfer.latencies_s)):
        p50, p99, longest = (1e3 * percentile(latencies_s, share) for share in (0.5, 0.99, 1))
        print(f"{len(latencies_s)} calls {when}: p50 {p50:.2f} ms, p99 {p99:.2f} ms, max {longest:.2f} ms")
    held = transfer.intact and percentile(transfer.latencies_s, 0.99) < proof.P99_LIMIT_S
    print(
        f"the limit for the p99 is {1e3 * proof.P99_LIMIT_S:.0f} ms: it has {'held' if held else 'NOT held'}"
    )
    if not held:
        raise typer.Exit(1)


if __name__ == "__main__":
    app()
