"""Implements the output of `quorate jepsen report`: a page and a few lines for each history, and an index."""

from collections.abc import Iterable
from pathlib import Path

from rich.text import Text

from quorate.cli.output import console, save_file
from quorate.core.runtime.escapes import printable
from quorate.jepsen_like.goals import Goals
from quorate.jepsen_like.record import RunRecord
from quorate.jepsen_like.report import RunSummary, index_page, render, summarise
from quorate.jepsen_like.verdict import Outcome

from .output import COLOURS


def write_reports(records: Iterable[tuple[Path, RunRecord]], out: Path) -> Outcome:
    """Write the page of each file's record into `out`, and return the worst outcome.

    The runs of each workload must together have reached its goals.
    """
    people = console()
    pages: dict[str, RunSummary] = {}
    goals: dict[str, Goals] = {}
    for file, record in records:
        goals.setdefault(record.workload, Goals()).add(*record.goals)
        name, number = f"{file.stem}.html", 1
        while name in pages or name == "index.html":
            number += 1
            name = f"{file.stem}-{number}.html"
        run = pages[name] = summarise(record)
        save_file(out / name, render(record))
        people.print(
            Text.assemble(f"{printable(file)}: ", (run.outcome, COLOURS[run.outcome])), soft_wrap=True
        )
        carried = f"carried over from the run: {', '.join(record.carried)}" if record.carried else ""
        for line in (run.reason, carried, f"report: {out / name}"):
            if line:
                people.print(Text(f"  {printable(line)}"), soft_wrap=True)
    missed = [verdict for each in goals.values() for verdict in each.missed()]
    for verdict in missed:
        people.print(Text.assemble("goals: ", (verdict.outcome, COLOURS[verdict.outcome])))
        for problem in verdict.problems:
            people.print(Text(f"  {printable(problem)}"), soft_wrap=True)
    if len(pages) > 1 or missed:
        save_file(out / "index.html", index_page(list(pages.values()), list(pages), missed))
        people.print(Text(f"index: {out / 'index.html'}"), soft_wrap=True)
    outcomes = {run.outcome for run in pages.values()} | {verdict.outcome for verdict in missed}
    return "invalid" if "invalid" in outcomes else "unknown" if "unknown" in outcomes else "valid"
