"""Draws a window as a message diagram: a vertical line for each process and node, and time downwards, not to scale.

Only what was observed is drawn. A request leads to the client's node if the record knows it, and otherwise to a line for the
whole cluster. Traffic between nodes is drawn where it arrived, if the record has it. Much traffic between two rows is summed up
for each pair of nodes.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field

from quorate.core.runtime.escapes import printable_lines
from quorate.jepsen_like.history import Op, Process
from quorate.jepsen_like.record import Delivery, FaultRecord, RunRecord, Window

from .excerpts import span_of
from .marks import Mark, reigns_of
from .text import brief, escape

GUTTER = 96
WIDTH = 1100  # the least width
COLUMN = 130  # the least distance between two lines
ROW = 30
TRAFFIC_ROW = 17
CHAR = 7.3
SINGLE_LIMIT = 6  # deliveries between two rows that are drawn one by one
CLUSTER = "cluster"


@dataclass(slots=True)
class _Sheet:
    """The drawing so far. `y` is the position of the last row."""

    processes: dict[Process, float]
    nodes: dict[str, float]
    width: float
    y: float = 34
    parts: list[str] = field(default_factory=list)

    def row(self, time_ns: int | None) -> None:
        self.y += ROW
        time = "before" if time_ns is None else f"{time_ns / 1e9:.4f} s"
        self.parts.append(f'<text class="time" x="4" y="{self.y + 4}">{time}</text>')

    def label(self, x: float, y: float, text: str) -> str:
        """Return a text that begins at `x`, or further left if it needs the room."""
        room = int((self.width - GUTTER - 16) / CHAR)
        shown = text if len(text) <= room else text[: room - 1] + "…"
        x = min(x, self.width - 8 - len(shown) * CHAR)
        return f'<text x="{x:.0f}" y="{y}">{escape(shown)}</text>'


def diagram(record: RunRecord, window: Window, members: Sequence[Mark], faults: Sequence[FaultRecord]) -> str:
    """Return the diagram of `members`, the operations and notes of the window, as SVG."""
    entries = sorted(
        ((op, mark) for mark in members for op in (mark.invoked, mark.completed) if op is not None),
        key=lambda pair: pair[0].index,
    )
    from_ns, until_ns = span_of(members)
    sheet = _sheet(record, members)
    rows: list[tuple[int, tuple[Op, Mark] | tuple[str, str]]] = [
        (op.time_ns, (op, mark)) for op, mark in entries
    ]
    rows = sorted([*_events(record, faults, from_ns, until_ns), *rows], key=lambda row: row[0])
    traffic = [one for one in record.deliveries or () if from_ns <= one.time_ns <= until_ns]
    tops: list[tuple[int, float]] = []
    for time_ns, what in rows:
        _traffic(sheet, [one for one in traffic if one.time_ns < time_ns])
        traffic = [one for one in traffic if one.time_ns >= time_ns]
        sheet.row(time_ns if time_ns >= from_ns else None)
        tops.append((time_ns, sheet.y))
        match what:
            case (Op() as op, Mark() as mark):
                _entry(sheet, record, op, mark, op.index == window.culprit)
            case (css, text):
                sheet.parts.append(
                    f'<g class="event {css}">{sheet.label(GUTTER, sheet.y + 4, str(text))}</g>'
                )
    height = sheet.y + 20
    return "\n".join(
        (
            f'<svg width="{sheet.width:.0f}" height="{height}" role="img" aria-label="message diagram">',
            *(_band(sheet, fault, tops, height) for fault in faults),
            *(_lifeline(x, _name(process), height, "") for process, x in sheet.processes.items()),
            *(_lifeline(x, node, height, " node") for node, x in sheet.nodes.items()),
            *sheet.parts,
            "</svg>",
        )
    )


def _sheet(record: RunRecord, members: Sequence[Mark]) -> _Sheet:
    processes = dict.fromkeys(m.first.process for m in members if not _by_a_node(record, m))
    nodes = list(record.nodes)
    if any(not mark.note and _home(record, mark.first.process) == CLUSTER for mark in members):
        nodes.insert(0, CLUSTER)
    step = max(COLUMN, (WIDTH - GUTTER) / (len(processes) + len(nodes)))
    places = [GUTTER + (n + 0.5) * step for n in range(len(processes) + len(nodes))]
    return _Sheet(
        dict(zip(processes, places, strict=False)),
        dict(zip(nodes, places[len(processes) :], strict=True)),
        GUTTER + step * len(places),
    )


def _by_a_node(record: RunRecord, mark: Mark) -> bool:
    return mark.note and mark.first.process in record.nodes


def _home(record: RunRecord, process: Process) -> str:
    home = record.homes.get(process)
    return home if home is not None and home in record.nodes else CLUSTER


def _name(process: Process) -> str:
    return f"process {process}" if isinstance(process, int) else process


def _events(
    record: RunRecord, faults: Sequence[FaultRecord], from_ns: int, until_ns: int
) -> list[tuple[int, tuple[str, str]]]:
    """Return the faults and the leaders of this time: when each began or ended, a CSS class, and a text."""
    spans = [
        (fault.from_ns, fault.until_ns, "fault", f"{fault.kind} {', '.join(fault.nodes)}", "begins", "ends")
        for fault in faults
    ]
    spans += [
        (reign.from_ns, reign.until_ns, "lead", reign.node, f"leads in term {reign.term}", "no longer leads")
        for reign in reigns_of(record.leaders)
        if reign.from_ns <= until_ns and (reign.until_ns is None or reign.until_ns >= from_ns)
    ]
    events = [(began, (css, printable_lines(f"{who} {begins}"))) for began, _, css, who, begins, _ in spans]
    return events + [
        (ended, (css, printable_lines(f"{who} {ends}")))
        for _, ended, css, who, _, ends in spans
        if ended is not None and ended <= until_ns
    ]


def _entry(sheet: _Sheet, record: RunRecord, op: Op, mark: Mark, culprit: bool) -> None:
    y, value = sheet.y, "" if op.value is None else f" {brief(op.value)}"
    text = f"{op.f}{'' if op.key is None else f' {op.key}'}" if op is mark.first else op.type
    if mark.note:
        x = sheet.nodes[str(op.process)] if _by_a_node(record, mark) else sheet.processes[op.process]
        shape = f'<path d="M{x:.0f} {y - 6}l6 6l-6 6l-6 -6z"/>'
        y += 10
    else:
        x, node = sheet.processes[op.process], sheet.nodes[_home(record, op.process)]
        shape = _arrow(x, node, y) if op.type == "invoke" else _arrow(node, x, y)
    label = sheet.label(x + 12, y - 6, printable_lines(f"#{op.index} {text}{value}"))
    sheet.parts.append(f'<g class="message {op.type}{" culprit" if culprit else ""}">{shape}{label}</g>')


def _traffic(sheet: _Sheet, deliveries: Sequence[Delivery]) -> None:
    deliveries = [one for one in deliveries if one.source in sheet.nodes and one.target in sheet.nodes]
    arrows: list[list[tuple[float, float, str]]]
    if len(deliveries) <= SINGLE_LIMIT:
        arrows = [
            [(sheet.nodes[one.source], sheet.nodes[one.target], f"{one.size:,} B")] for one in deliveries
        ]
    else:
        counts = Counter((sheet.nodes[one.source], sheet.nodes[one.target]) for one in deliveries)
        arrows = [
            [(a, b, f"{counts[a, b]:,}&times;") for a, b in (pair, pair[::-1]) if counts[a, b]]
            for pair in sorted({(min(pair), max(pair)) for pair in counts})
        ]
    for both in arrows:
        sheet.y += TRAFFIC_ROW
        for source, target, text in both:
            x, anchor = (target - 12, "end") if source < target else (target + 12, "start")
            sheet.parts.append(
                f'<g class="traffic">{_arrow(source, target, sheet.y + 4)}'
                f'<text x="{x:.0f}" y="{sheet.y + 1}" text-anchor="{anchor}">{text}</text></g>'
            )


def _arrow(source: float, target: float, y: float) -> str:
    back = -8 if source < target else 8
    return (
        f'<line x1="{source:.0f}" x2="{target + back:.0f}" y1="{y}" y2="{y}"/>'
        f'<path d="M{target:.0f} {y}l{back} -3.5v7z"/>'
    )


def _band(sheet: _Sheet, fault: FaultRecord, tops: Sequence[tuple[int, float]], height: float) -> str:
    """Return a fault as a band along the lines of its nodes."""
    top = next((y for time_ns, y in tops if time_ns >= fault.from_ns), height)
    ends = (y for time_ns, y in tops if fault.until_ns is not None and time_ns >= fault.until_ns)
    tall = max(next(ends, height) - top, 4)
    return "".join(
        f'<rect class="struck" x="{x - 9:.0f}" y="{top}" width="18" height="{tall}" rx="4"/>'
        for node, x in sheet.nodes.items()
        if node in fault.nodes
    )


def _lifeline(x: float, name: str, height: float, css: str) -> str:
    shown = name if len(name) <= 15 else name[:14] + "…"
    return (
        f'<g class="lifeline{css}"><title>{escape(name)}</title><line x1="{x:.0f}" x2="{x:.0f}" y1="30" y2="{height}"/>'
        f'<rect x="{x - 59:.0f}" y="6" width="118" height="24" rx="5"/><text x="{x:.0f}" y="22">{escape(shown)}</text></g>'
    )
