"""The figures of `docs/evidence.md` and of the README: which they are, and in what form they are shown.

They are for users, so they have no targets, and each ratio is above 1 if Quorate is better. The page is the only record. New
results replace their rows there, and the README's chart and table are made from the page.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import NamedTuple, Self

from . import chart
from .harness import Result, Row
from .report import peer, rounded, with_range
from .rows.mistakes import MISTAKES
from .rows.placement import FORWARD
from .site import HERE

PAGE, README, CHART = Path("docs/evidence.md"), Path("README.md"), Path("docs/images/ratios.svg")
GENERATED = re.compile(r"(?<=<!-- make evidence: begin -->\n).*(?=<!-- make evidence: end -->)", re.DOTALL)
LOAD = re.compile(r"(?<=load average )[\d.]+")


@dataclass(frozen=True, slots=True)
class Line:
    """A line of the table: the figure with the index `figure` of a row."""

    row: str
    store: str
    what: str
    figure: int = 0


KILLED, MILLION, STOP = (
    "Takeover after `kill -9`",
    "A million stored entities",
    "30 classes of 1,024 running entities",
)
NEARBY = "within one machine or container"  # only there does a lock file prove a death
ALL_ANSWER = f"until all answer after `kill -9`, {NEARBY}"
MANY, ONE_KEY, ONE = "Writes, 64 clients on 64 keys", "Writes, 64 clients on one key", "Writes, 1 client"
TRANSFERS, SERVED = "Transfers, 64 clients", "PostgreSQL, behind HTTP"
OUTAGE = "An outage of 60 s, with a grace"
GATEWAY = "30,000 connections on three gateways, of which one is lost"
LINES = (
    Line("register", "Raft", "Registrations, 64 clients"),
    Line("register-one", "Raft", "Registrations, 1 client"),
    Line("lock", "Raft", "Handovers of one lock, 64 waiters"),
    Line("look-up", "Raft", "Linearizable look-ups, 100 clients"),
    Line("owner-killed", "Raft", f"{KILLED}, {NEARBY}"),
    Line("owner-killed-leader", "Raft", f"{KILLED} of the leader, {NEARBY}"),
    Line("owner-lost", "Raft", "Takeover from a lost machine or container"),
    Line("owner-killed-watchdog", "Raft", f"{KILLED}, with the watchdog"),
    Line("some-singletons", "Raft", "Starts of 3,000 singletons"),
    Line("some-singletons", "Raft", f"3,000 singletons: {ALL_ANSWER}", figure=1),
    Line("many-singletons", "Raft", "Starts of 30,000 singletons"),
    Line("many-singletons", "Raft", f"30,000 singletons: {ALL_ANSWER}", figure=1),
    Line("many-singletons", "Raft", "30,000 singletons: memory of the largest node", figure=2),
    Line("singletons-drain", "Raft", "30,000 singletons: the drain of one node"),
    Line("some-in-64", "Raft", "Starts of 3,000 singletons in 64 partitions"),
    Line("some-in-64", "Raft", f"3,000 singletons in 64 partitions: {ALL_ANSWER}", figure=1),
    *(
        Line(row, "Raft", what, figure)
        for row, which in (
            ("many-in-64", "30,000 singletons in 64 partitions"),
            ("most-in-64", "300,000 singletons in 64 partitions"),
            ("many-in-1024", "30,000 singletons in 1,024 partitions"),
        )
        for figure, what in enumerate(
            (f"Starts of {which}", f"{which}: {ALL_ANSWER}", f"{which}: memory of the largest node")
        )
    ),
    Line("drain-in-1024", "Raft", "30,000 singletons in 1,024 partitions: the drain of one node"),
    Line("postgres-takeover", "PostgreSQL", f"{KILLED}, {NEARBY}"),
    Line("postgres-takeover", "PostgreSQL", "Takeover after SIGTERM", figure=1),
    Line("sqlite-takeover", "SQLite", f"{KILLED}, {NEARBY}"),
    Line("postgres-writes", "PostgreSQL", MANY),
    Line("postgres-one-key", "PostgreSQL", ONE_KEY),
    Line("postgres-writes-one", "PostgreSQL", ONE),
    Line("transfers", "PostgreSQL", TRANSFERS),
    Line("http-writes", SERVED, MANY),
    Line("http-one-key", SERVED, ONE_KEY),
    Line("http-writes-one", SERVED, ONE),
    Line("http-transfers", SERVED, TRANSFERS),
    Line("durable", "Raft", MANY),
    Line("durable-one", "Raft", ONE),
    Line("sqlite-writes", "SQLite", MANY),
    Line("sqlite-writes-one", "SQLite", ONE),
    Line(
        "million-postgres",
        "PostgreSQL",
        f"{MILLION}: until all partitions answer after `kill -9`, {NEARBY}",
        figure=4,
    ),
    Line("million-postgres", "PostgreSQL", f"{MILLION}: failed calls in a rolling deploy", figure=5),
    Line("million-postgres", "PostgreSQL", f"{MILLION}: memory of the largest worker", figure=7),
    Line("classes-running", "PostgreSQL", f"{STOP}: an orderly stop"),
    Line("classes-running", "PostgreSQL", f"{STOP}: memory of the largest worker", figure=3),
    Line("postgres-idle", "PostgreSQL", "Processor time of an idle worker"),
    Line("postgres-idle", "PostgreSQL", "Connections of an idle worker", figure=2),
    Line("blocking-jobs", "SQLite", "Memory of a node with 20 idle `def` jobs"),
    Line("singleton-call", "Raft", "Call to a singleton on another node"),
    Line("local-send", "none", "One-way messages within a node"),
    Line("pool-call", "Raft", "Call on a warm pool"),
    Line("pool-cold", "Raft", "First call on an empty pool"),
    Line("sim-test", "simulated", "A default `sim_test` on all cores"),
    Line("outage", "PostgreSQL", f"{OUTAGE}: singletons that restart"),
    Line("outage", "PostgreSQL", f"{OUTAGE}: singletons that move", figure=1),
    Line("outage", "PostgreSQL", f"{OUTAGE}: names that are lost", figure=2),
    Line("outage", "PostgreSQL", f"{OUTAGE}: from its end until 3,000 singletons answer", figure=3),
    Line("owner-lost-grace", "Raft", "With a grace: takeover from a lost machine or container"),
    Line("register-grace", "Raft", "With a grace: registrations, 64 clients"),
    Line("singleton-call-grace", "Raft", "With a grace: call to a singleton on another node"),
    Line("some-singletons-grace", "Raft", "With a grace: starts of 3,000 singletons"),
    Line("register-encrypted", "Raft", "Encrypted: registrations, 64 clients"),
    Line("singleton-call-encrypted", "Raft", "Encrypted: call to a singleton on another node"),
    Line(
        "rollback",
        "simulated",
        "A rollback of five nodes with 3,000 singletons: the fullest node, over its share",
    ),
    Line("canary", "simulated", "A canary beside four nodes: its entities, over its share"),
    Line("calling-canary", "simulated", "The same if the canary makes calls too, after one round"),
    Line("calling-canary", "simulated", "The same after three rounds", figure=1),
    Line("deaths", "simulated", "Nodes that one singleton kills in 90 s"),
    *(
        Line("deploy-mistakes", "simulated", f"Seeds, of 20, whose rehearsal finds {what}", index)
        for index, what in enumerate(MISTAKES.values())
    ),
    Line("deploy-mistakes", "simulated", "False alarms, in 80 rehearsals without a mistake", len(MISTAKES)),
    *(
        Line("balance-100", "simulated", f"100 singletons, {what}", index)
        for index, what in enumerate(FORWARD)
    ),
    Line("connections", "Raft", f"{GATEWAY}: from its session's end until all are registered and listed"),
    Line("connections", "Raft", f"{GATEWAY}: other claims that are lost", figure=1),
)
ROWS = list(dict.fromkeys(line.row for line in LINES))
# Their peer is Quorate itself, and would take minutes.
ALONE = ("many-singletons", "million-postgres", "classes-running")

# The README shows the first line of each of these rows.
CHARTED = (
    *("register", "register-one", "some-singletons", "some-in-64"),
    *("postgres-writes", "postgres-one-key", "postgres-writes-one", "transfers"),
    *("http-writes", "http-writes-one", "sqlite-writes", "sqlite-writes-one"),
)
QUOTED = (
    *("owner-killed", "owner-lost", "postgres-takeover", "sqlite-takeover"),
    *("million-postgres", "classes-running"),
)


class Cells(NamedTuple):
    """A line as the page shows it, without the name of its row."""

    what: str
    store: str
    ours: str
    peers: str
    ratios: str

    @property
    def value(self) -> str:
        return self.ours.partition(" (")[0]


@dataclass(slots=True)
class Record:
    """The generated part of the page. `lines` and `methods` have the names of rows as keys."""

    conditions: str
    lines: dict[str, list[Cells]] = field(default_factory=dict)
    methods: dict[str, str] = field(default_factory=dict)

    @classmethod
    def read(cls, root: Path = HERE.parent) -> Self:
        figures, conditions, methods = _generated(root / PAGE)[0].strip().split("\n\n")
        record = cls(conditions, methods={row.strip("`"): method for row, method in _cells(methods)})
        for *cells, row in _cells(figures):
            record.lines.setdefault(row.strip("`"), []).append(Cells(*cells))
        return record

    def resume(self, conditions: str) -> None:
        """Prepare for more results. The machine and the peers must be the same, and the higher load is recorded."""
        old, new = (
            set(re.split(r"[,.:]\s", LOAD.sub("", one) + "\n")) for one in (self.conditions, conditions)
        )
        if differing := old - new:
            raise SystemExit(
                f"The other rows were measured with {', '.join(sorted(differing))}. That differs here, so measure all rows."
            )
        self.conditions = LOAD.sub(max(LOAD.findall(self.conditions + conditions), key=float), conditions)

    def add(self, results: Sequence[Result]) -> None:
        for name, row in {result.row.name: result.row for result in results}.items():
            figures = [result for result in results if result.row is row]
            self.lines[name] = [_shown(line, figures[line.figure]) for line in LINES if line.row == name]
            self.methods[name] = row.method

    def write(self, root: Path = HERE.parent) -> None:
        """Write the page, the README and the chart."""
        rows = [row for row in ROWS if row in self.lines]
        figures = [(*cells, f"`{row}`") for row in rows for cells in self.lines[row]]
        _replace(
            root / PAGE,
            _table(
                "| what | store | Quorate (range) | peers | ratio | row |\n|---|---|--:|---|--:|---|", figures
            ),
            self.conditions,
            _table(
                "| row | how it is measured |\n|---|---|", [(f"`{row}`", self.methods[row]) for row in rows]
            ),
        )
        quoted = [(one.what, one.store, one.value, one.peers) for one in self._first_lines(QUOTED)]
        _replace(
            root / README,
            f"![A bar chart of {chart.TITLE}. The page Evidence has the same figures as a table.]({CHART})",
            _table("| what | store | Quorate | peers |\n|---|---|--:|---|", quoted),
        )
        (root / CHART).write_text(chart.svg([_bars(one) for one in self._first_lines(CHARTED) if one.ratios]))

    def _first_lines(self, rows: Sequence[str]) -> list[Cells]:
        return [self.lines[row][0] for row in rows if row in self.lines]


def published(rows: Sequence[Row]) -> list[Row]:
    """Return the rows as they are measured for the page."""
    if others := [row.name for row in rows if row.name not in ROWS]:
        raise SystemExit(f"{PAGE} does not show {', '.join(others)}. Its rows are: {', '.join(ROWS)}")
    return [replace(row, peers={}) if row.name in ALONE else row for row in rows]


def _shown(line: Line, result: Result) -> Cells:
    unit = result.figure.unit
    peers = "<br>".join(peer(result, name) for name in result.peers) or "none"
    ratios = "<br>".join(_ratio(result.value, value, unit) for value in result.peers.values())
    return Cells(line.what, line.store, with_range(result), peers, ratios)


def _ratio(ours: float, theirs: float | None, unit: str) -> str:
    """On these pages, a rate is better if it is higher. Every other figure is a cost."""
    above, below = (ours, theirs) if unit == "/s" else (theirs, ours)
    return rounded(above / below) if above and below else "none"


def _bars(cells: Cells) -> chart.Group:
    pairs = zip(cells.peers.split("<br>"), cells.ratios.replace(",", "").split("<br>"), strict=True)
    bars = [(name, float(ratio)) for name, ratio in pairs if ratio != "none"]
    return chart.Group(cells.what, f"{cells.value} on {cells.store}", bars)


def _table(head: str, lines: Iterable[Sequence[str]]) -> str:
    return "\n".join([head, *(f"| {' | '.join(cells)} |" for cells in lines)])


def _cells(table: str) -> list[list[str]]:
    return [line[2:-2].split(" | ") for line in table.splitlines()[2:]]


def _generated(page: Path) -> re.Match[str]:
    if (found := GENERATED.search(page.read_text())) is None:
        raise SystemExit(f"{page} lacks the comments that mark its tables, so it was not changed")
    return found


def _replace(page: Path, *blocks: str) -> None:
    old, new = _generated(page), "\n\n".join(blocks)
    page.write_text(f"{old.string[: old.start()]}\n{new}\n\n{old.string[old.end() :]}")
