"""The tables of `docs/evidence.md` and of the README: which figures they show, and in what form.

They are for users, so they have no targets, and each ratio is above 1 if Quorate is better.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from .harness import OURS, Result
from .report import amount, rounded, with_range
from .site import HERE

PAGE, README = Path("docs/evidence.md"), Path("README.md")
GENERATED = re.compile(r"(?<=<!-- make evidence: begin -->\n).*(?=<!-- make evidence: end -->)", re.DOTALL)


@dataclass(frozen=True, slots=True)
class Line:
    """A line of the table: the figure with the index `figure` of a row. A `headline` is also in the README."""

    row: str
    store: str
    what: str
    figure: int = 0
    headline: bool = False


KILLED = "Takeover after `kill -9`"
MANY, ONE = "`Durable` writes, 64 clients", "`Durable` writes, 1 client"
LINES = (
    Line("register", "Raft", "Registrations, 64 clients", headline=True),
    Line("register-one", "Raft", "Registrations, 1 client", headline=True),
    Line("lock", "Raft", "Handovers of one lock, 64 waiters"),
    Line("look-up", "Raft", "Linearizable look-ups, 100 clients"),
    Line("owner-killed", "Raft", KILLED, headline=True),
    Line("owner-killed-leader", "Raft", f"{KILLED} of the leader"),
    Line("owner-lost", "Raft", "Takeover from a lost machine", headline=True),
    Line("owner-killed-watchdog", "Raft", f"{KILLED}, with the watchdog"),
    Line("postgres-takeover", "PostgreSQL", KILLED, headline=True),
    Line("postgres-takeover", "PostgreSQL", "Takeover after SIGTERM", figure=1),
    Line("sqlite-takeover", "SQLite", KILLED, headline=True),
    Line("durable", "Raft", MANY),
    Line("durable-one", "Raft", ONE),
    Line("postgres-writes", "PostgreSQL", MANY, headline=True),
    Line("postgres-writes-one", "PostgreSQL", ONE, headline=True),
    Line("transfers", "PostgreSQL", "Transfers by `after_save`, 64 clients"),
    Line("sqlite-writes", "SQLite", MANY, headline=True),
    Line("sqlite-writes-one", "SQLite", ONE, headline=True),
    Line("many-entities", "Raft", "`Durable` writes among 100,000 entities"),
    Line("many-entities", "Raft", "Memory of a node with 100,000 entities in the cluster", figure=1),
    Line("postgres-idle", "PostgreSQL", "Processor time of an idle worker"),
    Line("blocking-jobs", "SQLite", "Memory of a node with 20 idle `def` jobs"),
    Line("singleton-call", "Raft", "Call to a singleton on another node"),
    Line("local-send", "none", "One-way messages within a node"),
    Line("pool-call", "Raft", "Call on a warm pool"),
    Line("pool-cold", "Raft", "First call on an empty pool"),
)
ROWS = list(dict.fromkeys(line.row for line in LINES))


def write(results: Sequence[Result], conditions: str, root: Path = HERE.parent) -> None:
    """Replace the tables of both pages. A line whose row was not measured is left out."""
    figures = ["| what | store | Quorate (range) | peers | ratio | row |", "|---|---|--:|---|--:|---|"]
    headlines = ["| what | store | Quorate | peers |", "|---|---|--:|---|"]
    methods = ["| row | how it is measured |", "|---|---|"]
    for line, result in _measured(results):
        unit, row = result.figure.unit, f"`{line.row}`"
        theirs = {name: median(values) for name, values in result.rounds.items() if name != OURS}
        peers = "<br>".join(f"{name} {amount(value, unit)}" for name, value in theirs.items()) or "none"
        ratios = "<br>".join(_ratio(result.value, value, unit) for value in theirs.values())
        figures.append(f"| {line.what} | {line.store} | {with_range(result)} | {peers} | {ratios} | {row} |")
        methods.append(f"| {row} | {result.row.method} |")
        if line.headline:
            headlines.append(f"| {line.what} | {line.store} | {amount(result.value, unit)} | {peers} |")
    _replace(root / PAGE, [*figures, "", conditions, "", *dict.fromkeys(methods)])
    _replace(root / README, headlines)


def _measured(results: Sequence[Result]) -> Iterator[tuple[Line, Result]]:
    for line in LINES:
        for result in results:
            if result.row.name == line.row and result.figure is result.row.figures[line.figure]:
                yield line, result


def _ratio(ours: float, theirs: float, unit: str) -> str:
    """On these pages, a rate is better if it is higher. Every other figure is a cost."""
    above, below = (ours, theirs) if unit == "/s" else (theirs, ours)
    return rounded(above / below) if above and below else "none"


def _replace(page: Path, lines: Sequence[str]) -> None:
    written, count = GENERATED.subn(lambda _: "\n".join(["", *lines, "", ""]), page.read_text())
    if not count:
        raise SystemExit(f"{page} lacks the comments that mark its tables, so it was not changed")
    page.write_text(written)
