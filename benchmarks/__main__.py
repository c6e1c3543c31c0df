"""The command `python -m benchmarks`: measures rows beside their peers, and prints each as soon as it is known."""

import asyncio
import os
import signal
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from . import calls, evidence, report
from .harness import TURN_LIMIT_MS, Result, Row, measure
from .rows import (
    classes,
    cuts,
    failover,
    first_calls,
    imports,
    jobs,
    members,
    messages,
    million,
    models,
    names,
    overload,
    pools,
    reminders,
    scale,
    sessions,
    simulation,
    sql,
    web,
    writes,
)
from .site import TINY, Size

GROUPS: dict[str, Callable[[], list[Row]]] = {
    "postgres": writes.postgres_rows,
    "writes": writes.rows,
    "models": models.rows,
    "names": names.rows,
    "remote": messages.remote_rows,
    "local": messages.local_rows,
    "failover": failover.rows,
    "cuts": cuts.rows,
    "sql": sql.rows,
    "sessions": sessions.rows,
    "trips": first_calls.rows,
    "imports": imports.rows,
    "pools": pools.rows,
    "scale": scale.rows,
    "overload": overload.rows,
    "reminders": reminders.rows,
    "simulation": simulation.rows,
    "million": million.rows,
    "classes": classes.rows,
    "members": members.rows,
    "jobs": jobs.rows,
    "web": web.rows,
}
LARGE = (
    "reminders",
    "million",
    "classes",
    "members",
    "jobs",
    "web",
)  # groups that take minutes, and run only if they are named
COUNTS = "calls"  # not rows: they have neither a peer nor rounds


def chosen(wanted: Sequence[str]) -> list[Row]:
    """Return the rows with these names, and those of the groups with these names."""
    groups = {group: rows() for group, rows in GROUPS.items()}
    known = groups | {row.name: [row] for rows in groups.values() for row in rows}
    if unknown := [name for name in wanted if name not in known]:
        raise typer.BadParameter(f"there is no row or group {', '.join(unknown)}; --list shows them")
    return list({row.name: row for name in wanted for row in known[name]}.values())


async def run(rows: Sequence[Row], size: Size, against: Path | None, absent: set[str]) -> list[Result] | None:
    """Measure and print the rows. If one fails, the others are still measured, and the result is `None`."""
    task, results, failed = asyncio.current_task(), [], []
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(
        signal.SIGTERM, task.cancel
    )  # so that the children are ended
    for row in rows:
        began = time.monotonic()
        try:
            async with asyncio.timeout(row.limit_s):
                found = await measure(row, size, against, absent)
        except (RuntimeError, OSError) as error:
            print(f"{row.name} has failed: {str(error) or repr(error)}", file=sys.stderr, flush=True)
            failed.append(row.name)
            continue
        text = "\n".join(map(report.line, found)) or f"{row.name}: not measured"
        print(f"{text} | took {time.monotonic() - began:.0f} s", flush=True)
        results += found
    summary = {
        "Not installed": sorted(absent),
        "Targets missed": [one.row.name for one in results if one.met is False],
        f"Turns over {TURN_LIMIT_MS:.0f} ms": [one.row.name for one in results if one.turn_too_long],
        "Failed": failed,
    }
    for title, listed in summary.items():
        if listed:
            print(f"{title}: {', '.join(dict.fromkeys(listed))}")
    return None if failed else results


def main(
    wanted: Annotated[
        list[str] | None,
        typer.Argument(metavar="[ROW|GROUP]...", help="by default, all but the large groups"),
    ] = None,
    show: Annotated[bool, typer.Option("--list", help="list the rows and their methods")] = False,
    tiny: Annotated[bool, typer.Option("--tiny", help="only show that the rows run")] = False,
    first_peer: Annotated[
        bool, typer.Option("--first-peer", help="only the peer that a target refers to")
    ] = False,
    files: Annotated[bool, typer.Option("--files", help=f"with {COUNTS}: the calls in each file")] = False,
    against: Annotated[
        Path | None, typer.Option(exists=True, file_okay=False, help="another checkout, as one more peer")
    ] = None,
    publish: Annotated[
        bool,
        typer.Option(
            "--evidence", help="measure the rows of docs/evidence.md and the README, and write them"
        ),
    ] = False,
) -> None:
    """Measure Quorate beside its peers. Exits with 1 if a row fails to run; a missed target is only reported."""
    if show:
        for group in GROUPS:
            print(f"{group}:", *(f"  {row.name}: {row.method}" for row in chosen([group])), sep="\n")
        print(f"{COUNTS}: the Python function calls of an operation")
        return
    if publish and (wanted or tiny or against or first_peer):
        raise typer.BadParameter(
            "--evidence measures its own rows at their full size, so it takes no other argument"
        )
    if against is not None and not (against / "quorate" / "__init__.py").exists():
        raise typer.BadParameter(f"{against} is not a checkout of Quorate")
    load, absent = os.getloadavg()[0], set[str]()
    wanted = evidence.ROWS if publish else wanted or [COUNTS, *(one for one in GROUPS if one not in LARGE)]
    rows = chosen([name for name in wanted if name != COUNTS])
    if first_peer:
        rows = [replace(row, peers=dict(list(row.peers.items())[:1])) for row in rows]
    if COUNTS in wanted:
        calls.show(files)
    try:
        results = asyncio.run(run(rows, TINY if tiny else Size(), against, absent))
    except asyncio.CancelledError:
        raise typer.Exit(128 + signal.SIGTERM) from None
    if results is None:
        raise typer.Exit(1)
    if publish:
        evidence.write(results, report.conditions(load, absent))


if __name__ == "__main__":
    typer.run(main)
