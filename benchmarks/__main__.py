"""The command `python -m benchmarks`: measures rows beside their peers, and prints each as soon as it is known."""

import asyncio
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
    connections,
    cuts,
    encryption,
    failover,
    first_calls,
    imports,
    jobs,
    members,
    messages,
    million,
    models,
    names,
    outages,
    overload,
    placement,
    pools,
    reminders,
    saves,
    scale,
    served,
    sessions,
    simulation,
    singletons,
    sql,
    state_imports,
    views,
    web,
    writes,
)
from .site import TINY, Size

GROUPS: dict[str, Callable[[], list[Row]]] = {
    "postgres": writes.postgres_rows,
    "writes": writes.rows,
    "http": served.rows,
    "models": models.rows,
    "names": names.rows,
    "remote": messages.remote_rows,
    "encryption": encryption.rows,
    "local": messages.local_rows,
    "failover": failover.rows,
    "cuts": cuts.rows,
    "sql": sql.rows,
    "sessions": sessions.rows,
    "trips": first_calls.rows,
    "imports": imports.rows,
    "state-imports": state_imports.rows,
    "pools": pools.rows,
    "scale": scale.rows,
    "overload": overload.rows,
    "reminders": reminders.rows,
    "simulation": simulation.rows,
    "singletons": singletons.rows,
    "gateways": connections.rows,
    "saves": saves.rows,
    "placement": placement.rows,
    "outages": outages.rows,
    "million": million.rows,
    "classes": classes.rows,
    "members": members.rows,
    "jobs": jobs.rows,
    "web": web.rows,
    "views": views.rows,
}
LARGE = (
    "reminders",
    "singletons",
    "gateways",
    "saves",
    "placement",
    "outages",
    "million",
    "classes",
    "members",
    "jobs",
    "web",
    "views",
)  # groups that take minutes, and run only if they are named
COUNTS = "calls"  # not rows: they have neither a peer nor rounds


def chosen(wanted: Sequence[str]) -> list[Row]:
    """Return the rows with these names, and those of the groups with these names."""
    groups = {group: rows() for group, rows in GROUPS.items()}
    known = groups | {row.name: [row] for rows in groups.values() for row in rows}
    if unknown := [name for name in wanted if name not in known]:
        raise typer.BadParameter(f"there is no row or group {', '.join(unknown)}; --list shows them")
    return list({row.name: row for name in wanted for row in known[name]}.values())


async def run(rows: Sequence[Row], size: Size, against: Path | None) -> tuple[list[Result], list[str]]:
    """Measure and print the rows. Returns the results, and the names of the rows that have failed."""
    task, results, failed, absent = asyncio.current_task(), [], [], set[str]()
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
    return results, failed


def main(
    wanted: Annotated[
        list[str] | None,
        typer.Argument(metavar="[ROW|GROUP]...", help="by default, all but the large groups"),
    ] = None,
    show: Annotated[bool, typer.Option("--list", help="list the rows and their methods")] = False,
    tiny: Annotated[bool, typer.Option("--tiny", help="only show that the rows run")] = False,
    first_peer: Annotated[bool, typer.Option("--first-peer", help="only the first peer of each row")] = False,
    files: Annotated[bool, typer.Option("--files", help=f"with {COUNTS}: the calls in each file")] = False,
    against: Annotated[
        Path | None, typer.Option(exists=True, file_okay=False, help="another checkout, as one more peer")
    ] = None,
    publish: Annotated[
        bool,
        typer.Option(
            "--evidence", help="write docs/evidence.md and the README: all their rows, or the named ones"
        ),
    ] = False,
) -> None:
    """Measure Quorate beside its peers. Exits with 1 if a row fails to run; a missed target is only reported."""
    if show:
        for group in GROUPS:
            print(f"{group}:", *(f"  {row.name}: {row.method}" for row in chosen([group])), sep="\n")
        print(f"{COUNTS}: the Python function calls of an operation")
        return
    if publish and (tiny or against or first_peer):
        raise typer.BadParameter(
            "--evidence measures rows at their full size and with their own peers, so it takes no other option"
        )
    if against is not None and not (against / "quorate" / "__init__.py").exists():
        raise typer.BadParameter(f"{against} is not a checkout of Quorate")
    if publish:
        _publish(wanted or [])
        return
    wanted = wanted or [COUNTS, *(one for one in GROUPS if one not in LARGE)]
    rows = chosen([name for name in wanted if name != COUNTS])
    if first_peer:
        rows = [replace(row, peers=dict(list(row.peers.items())[:1])) for row in rows]
    if COUNTS in wanted:
        calls.show(files)
    _, failed = _run_until_signal(rows, TINY if tiny else Size(), against)
    if failed:
        raise typer.Exit(1)


def _publish(wanted: Sequence[str]) -> None:
    """A run of all rows keeps no earlier figure, not even of a row that fails."""
    rows, conditions = evidence.published(chosen(wanted or evidence.ROWS)), report.conditions()
    record = evidence.Record.read() if wanted else evidence.Record(conditions)
    if not all(row.stands_alone for row in rows):
        record.resume(conditions)
    results, failed = _run_until_signal(rows, Size(), None)
    if results:
        record.add(results)
        record.write()
    if failed:
        raise SystemExit(
            f'The failed rows were not written. Repeat them: make evidence ROWS="{" ".join(failed)}"'
        )


def _run_until_signal(
    rows: Sequence[Row], size: Size, against: Path | None
) -> tuple[list[Result], list[str]]:
    try:
        return asyncio.run(run(rows, size, against))
    except asyncio.CancelledError:
        raise typer.Exit(128 + signal.SIGTERM) from None


if __name__ == "__main__":
    typer.run(main)
