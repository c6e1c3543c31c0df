"""The tables of a report: verdicts with their problems, gaps, faults with their evidence, operations, and the logs.

Faults without evidence are marked.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from statistics import quantiles

from quorate.jepsen_like.kept import shortened
from quorate.jepsen_like.record import FaultRecord
from quorate.jepsen_like.verdict import Verdict

from .excerpts import linked
from .gaps import Gap
from .marks import Mark
from .text import count, duration, escape, seconds

OUTCOMES = ("ok", "fail", "info")
NOTHING = "-"
GAPS_LIMIT = 12  # rows; the timeline has all
LINGER_NS = 1_000_000_000  # a fault that ended so shortly before a gap is listed with it


def verdict_list(verdicts: Sequence[Verdict], carried: Collection[str]) -> str:
    """Return a line with its problems for each checker, the worst first."""
    if not verdicts:
        return '<p class="empty">No checker was run, so this run proves nothing.</p>'
    rank = {"invalid": 0, "unknown": 1, "valid": 2}
    items = []
    for verdict in sorted(verdicts, key=lambda v: rank[v.outcome]):
        told = len(verdict.problems) == 1 and verdict.problems[0] in verdict.summary
        problems = "" if told else "".join(f"<li>{linked(text, verdict)}</li>" for text in verdict.problems)
        summary = verdict.summary
        if problems and summary.startswith(
            f"{verdict.problems[0]} ("
        ):  # the list has the first problem already
            summary = summary[len(verdict.problems[0]) + 2 : -1]
        tag = '<span class="tag">carried over from the run</span>' if verdict.checker in carried else ""
        items.append(
            f'<li class="{verdict.outcome}"><span class="badge">{verdict.outcome}</span>'
            f"<div><b>{escape(verdict.checker)}</b> <span>{linked(summary, verdict)}</span>"
            f"<small>rests on {count(verdict.checked, 'fact')}</small>{tag}"
            f"{f'<ol>{problems}</ol>' if problems else ''}</div></li>"
        )
    return f'<ul class="verdicts">{"".join(items)}</ul>'


def gap_table(gaps: Sequence[Gap], faults: Sequence[FaultRecord]) -> str:
    """Return a row for each of the longest gaps, with the faults of its time."""
    if not gaps:
        return '<p class="empty">No gaps: clients were never without service for long.</p>'
    rows = []
    longest = sorted(gaps, key=lambda gap: -gap.ns)[:GAPS_LIMIT]
    for gap in longest:
        during = "; ".join(
            f"{fault.kind} {', '.join(fault.nodes)}"
            for fault in faults
            if fault.from_ns <= gap.until_ns
            and (fault.until_ns is None or fault.until_ns + LINGER_NS >= gap.from_ns)
        )
        bar = f'<rect class="info" width="{120 * gap.ns / longest[0].ns:.1f}" height="8"/>'
        rows.append(
            f'<tr><td class="n"><a href="{_link(gap.from_ns, gap.until_ns)}">{duration(gap.ns)}</a></td>'
            f'<td><svg class="share" width="120" height="8" aria-hidden="true">{bar}</svg></td>'
            f"<td>{'all keys' if gap.key is None else escape(gap.key)}</td>"
            f'<td class="n">{gap.from_ns / 1e9:,.3f} s</td><td class="n">{gap.tried:,}</td>'
            f"<td>{escape(during) or NOTHING}</td></tr>"
        )
    rest = len(gaps) - len(longest)
    return (
        '<div class="scroll"><table class="gaps"><thead><tr><th class="n">no service for</th><th></th><th>of</th>'
        '<th class="n">from</th><th class="n">operations begun</th><th>faults during it, or just before</th></tr></thead>'
        f"<tbody>{''.join(rows)}</tbody></table></div>"
        + (f'<p class="sub">The timeline also shows {count(rest, "shorter gap")}.</p>' if rest else "")
    )


def _link(from_ns: int, until_ns: int) -> str:
    """Return the address of this time in the timeline, with a margin."""
    margin_ns = max((until_ns - from_ns) // 2, 50_000_000)
    return f"#from={(from_ns - margin_ns) / 1e9:.6f}&amp;to={(until_ns + margin_ns) / 1e9:.6f}"


def log_list(logs: Mapping[str, str]) -> str:
    """Return the log of each node, folded."""
    parts = []
    for node, log in logs.items():
        text = shortened(log).expandtabs().replace("\r\n", "\n").strip("\n")
        lines = count(len(text.splitlines()), "line")
        parts.append(
            f'<details class="log"><summary><b>{escape(node)}</b> <span>{lines}</span></summary>'
            f'<pre tabindex="0">{escape(text)}</pre></details>'
        )
    return "".join(parts)


def fault_table(faults: Sequence[FaultRecord]) -> str:
    """Return a row per fault: kind, nodes, times, and the evidence that it had an effect."""
    if not faults:
        return '<p class="empty">No faults were injected.</p>'
    rows = []
    for fault in faults:
        until = "the end" if fault.until_ns is None else seconds(fault.until_ns)
        lasted = "" if fault.until_ns is None else duration(fault.until_ns - fault.from_ns)
        proof = (
            f'<td class="n">{fault.evidence:,}</td><td>{escape(fault.detail)}</td>'
            if fault.evidence
            else f'<td class="n">0</td><td><span class="tag unproven">no evidence of an effect</span> '
            f"{escape(fault.detail)}</td>"
        )
        link = f"#from={fault.from_ns / 1e9:.6f}"
        if fault.until_ns is not None:
            link = _link(fault.from_ns, fault.until_ns)
        rows.append(
            f'<tr><td><a href="{link}">{escape(fault.kind)}</a></td><td>{escape(", ".join(fault.nodes))}</td>'
            f'<td class="n">{seconds(fault.from_ns)}</td><td class="n">{until}</td>'
            f'<td class="n">{lasted}</td>{proof}</tr>'
        )
    return (
        '<div class="scroll"><table><thead><tr><th>fault</th><th>nodes</th><th class="n">from</th>'
        '<th class="n">until</th><th class="n">lasted</th><th class="n">evidence</th><th>which is</th></tr></thead>'
        f"<tbody>{''.join(rows)}</tbody></table></div>"
    )


def operation_table(marks: Iterable[Mark]) -> str:
    """Return a row per f: the number of each outcome, and the latencies of `ok`. Notes are counted separately."""
    groups: dict[str, list[Mark]] = {}
    notes: dict[str, int] = {}
    for mark in marks:
        if mark.note:
            notes[mark.first.f] = notes.get(mark.first.f, 0) + 1
        else:
            groups.setdefault(mark.first.f, []).append(mark)
    if not groups and not notes:
        return '<p class="empty">The history is empty.</p>'
    rows = [_operation_row(f, group) for f, group in sorted(groups.items())]
    if len(groups) > 1:
        rows.append(_operation_row("all", [mark for group in groups.values() for mark in group], "total"))
    table = (
        '<div class="scroll"><table><thead><tr><th>f</th><th class="n">operations</th><th class="n">ok</th>'
        '<th class="n">fail</th><th class="n">info</th><th class="n">no answer</th><th>share</th>'
        '<th class="n">p50</th><th class="n">p99</th><th class="n">slowest</th></tr></thead>'
        f"<tbody>{''.join(rows)}</tbody></table></div>"
        if groups
        else ""
    )
    noted = ", ".join(f"<b>{escape(f)}</b> {number:,}" for f, number in sorted(notes.items()))
    return table + (f'<p class="sub">Notes of witnesses: {noted}.</p>' if notes else "")


def _operation_row(f: str, group: Sequence[Mark], css: str = "") -> str:
    counts = dict.fromkeys((*OUTCOMES, "none"), 0)
    took: list[int] = []
    for mark in group:
        counts["none" if mark.completed is None else mark.outcome] += 1
        if mark.outcome == "ok" and mark.until_ns is not None:
            took.append(mark.until_ns - mark.from_ns)
    numbers = "".join(
        f'<td class="n">{f"{number:,}" if number else NOTHING}</td>' for number in counts.values()
    )
    p50, p99, slowest = (duration(ns) for ns in latencies(took)) if took else (NOTHING,) * 3
    return (
        f'<tr{f" class={css}" if css else ""}><td>{escape(f)}</td><td class="n">{len(group):,}</td>{numbers}'
        f"<td>{_share(counts['ok'], counts['fail'], counts['info'] + counts['none'])}</td>"
        f'<td class="n">{p50}</td><td class="n">{p99}</td><td class="n">{slowest}</td></tr>'
    )


def _share(ok: int, fail: int, info: int) -> str:
    """Return a bar with the shares of the three outcomes. It is an SVG, since the page allows no style attributes."""
    total = ok + fail + info
    left, parts = 0.0, []
    for outcome, number in zip(OUTCOMES, (ok, fail, info), strict=True):
        width = 120 * number / total
        if number:
            parts.append(f'<rect class="{outcome}" x="{left:.1f}" y="0" width="{width:.1f}" height="8"/>')
        left += width
    return f'<svg class="share" width="120" height="8" aria-hidden="true">{"".join(parts)}</svg>'


def latencies(took_ns: Sequence[int]) -> tuple[float, float, float]:
    """Return p50, p99 and the maximum of one or more latencies."""
    if len(took_ns) == 1:
        return took_ns[0], took_ns[0], took_ns[0]
    cuts = quantiles(took_ns, n=100, method="inclusive")
    return cuts[49], cuts[98], max(took_ns)
