"""The report of one run: a single HTML page that contains everything and loads nothing from the network.

Verdicts, the failing window and the tables are markup, so they can be read without scripts. The page's script draws the
timeline from the data in the page. A content security policy allows only the page's own script and style, by their hashes. All
text of the run is escaped.
"""

import base64
import hashlib
import pkgutil
from typing import Any

from quorate.core.runtime.escapes import printable_lines
from quorate.jepsen_like.record import SIMULATION, RunRecord

from .coverage import coverage_section
from .excerpts import linked, shown_windows
from .gaps import Gap, gaps_of
from .marks import Mark, marks_of, page_data
from .stories import story_section
from .tables import fault_table, gap_table, latencies, log_list, operation_table, verdict_list
from .text import count, duration, embedded, escape, figure, seconds
from .versions import version_section
from .window import window_section

STYLES = ("page.css",)
FAULTS_NAMED = 4  # on top of the page
SCRIPTS = ("model.js", "draw.js", "tracks.js", "page.js")  # one scope, in this order


def render(record: RunRecord) -> str:
    """Return the whole page. Its data is ASCII, its text UTF-8. The same record gives the same page."""
    marks = marks_of(record.history)
    windows, gaps = shown_windows(record), gaps_of(marks)
    data = page_data(record, marks, windows)
    data["gaps"] = [
        [gap.key and printable_lines(gap.key), gap.from_ns, gap.until_ns, gap.tried] for gap in gaps
    ]
    seed = "" if record.seed is None else f"seed {record.seed} · "
    verdicts = (
        f'<section id="verdicts"><h2>Verdicts</h2>{verdict_list(record.verdicts, record.carried)}</section>'
    )
    body = "\n".join(
        (
            _masthead(record, marks, gaps),
            *(window_section(record, window, marks, first=not n) for n, window in enumerate(windows)),
            *((_timeline(marks), verdicts) if record.outcome == "valid" else (verdicts, _timeline(marks))),
            version_section(record.versions)
            + story_section(record.stories)
            + coverage_section(record.coverage),
            f'<section id="gaps"><h2>Availability</h2>{gap_table(gaps, record.faults)}</section>'
            if marks
            else "",
            f'<section id="faults"><h2>Faults</h2>{fault_table(record.faults)}</section>',
            f'<section id="operations"><h2>Operations</h2>{operation_table(marks)}</section>',
            _logs(record),
            _figures(record.figures),
            _foot(record),
            f'<script type="application/json" id="run">{embedded(data)}</script>',
        )
    )
    title = f"{record.outcome}: {seed}{printable_lines(record.workload)}"
    script = "(() => {\n'use strict';\n" + "".join(asset(name) for name in SCRIPTS) + "})();\n"
    return page(title, body, script)


def page(title: str, body: str, script: str = "") -> str:
    """Return a page with this markup and the shared style. Its policy allows only its own script and style."""
    style = "".join(asset(name) for name in STYLES)
    policy = (
        f"default-src 'none'; style-src {_hash(style)}; img-src data:; base-uri 'none'; form-action 'none'"
    )
    if script:
        policy += f"; script-src {_hash(script)}"
    tail = f"<script>{script}</script>\n" if script else ""
    return (
        '<!doctype html>\n<html lang="en">\n<head>\n<meta charset="utf-8">\n'
        f'<meta http-equiv="Content-Security-Policy" content="{policy}">\n'
        '<meta name="viewport" content="width=device-width, initial-scale=1">\n'
        '<meta name="color-scheme" content="light dark">\n'
        f"<title>{escape(title)}</title>\n<style>{style}</style>\n</head>\n<body>\n{body}\n{tail}</body>\n</html>\n"
    )


def asset(name: str) -> str:
    """Return the text of a file that is installed next to this module."""
    data = pkgutil.get_data(__name__.rpartition(".")[0], name)
    assert data is not None, f"the installation lacks {name}"
    return data.decode("utf-8")


def _hash(text: str) -> str:
    return f"'sha256-{base64.b64encode(hashlib.sha256(text.encode('utf-8')).digest()).decode('ascii')}'"


def _masthead(record: RunRecord, marks: list[Mark], gaps: list[Gap]) -> str:
    about = [] if record.seed is None else [f"seed {record.seed}"]
    about += [record.where] if record.where else []
    tiles = "".join(
        f"<div><dt>{name}</dt><dd>{value}{f'<small>{note}</small>' if note else ''}</dd></div>"
        for name, value, note in _tiles(record, marks, gaps)
    )
    places = {
        "timeline": marks and "Timeline",
        "verdicts": "Verdicts",
        "versions": record.versions and "Versions",
        "stories": record.stories and "Stories",
        "coverage": record.coverage and "Coverage",
        "gaps": marks and "Availability",
        "faults": "Faults",
        "operations": "Operations",
        "logs": record.logs and "Logs",
    }
    links = "".join(f'<a href="#{place}">{name}</a>' for place, name in places.items() if name)
    return f"""<header class="masthead {record.outcome}">
<div class="top"><p class="brand">quorate <span>run report</span></p><nav>{links}</nav></div>
<div class="headline"><span class="badge big">{record.outcome}</span>
<h1>{escape(record.workload)} <span>{escape(" · ".join(about))}</span></h1></div>
<p class="reason">{_reason(record)}</p>
{_faults(record)}{_command(record)}
<dl class="tiles">{tiles}</dl>
</header>"""


def _reason(record: RunRecord) -> str:
    """Return why the run has its outcome, as markup."""
    told = [verdict for verdict in record.verdicts if verdict.outcome == record.outcome]
    if not told:
        return "This run proves nothing: no checker was run."
    if record.outcome == "valid":
        return f"Every checker passed: {escape(', '.join(verdict.checker for verdict in told))}."
    first, *others = told
    also = (
        f" <small>Also {record.outcome}: {escape(', '.join(v.checker for v in others))}.</small>"
        if others
        else ""
    )
    return f"<strong>{escape(first.checker)}:</strong> {linked((first.problems or (first.summary,))[0], first)}{also}"


def _faults(record: RunRecord) -> str:
    """Name the faults of an invalid run, if they are few enough to explain it."""
    if record.outcome != "invalid" or not 0 < len(record.faults) <= FAULTS_NAMED:
        return ""
    named = "; ".join(
        " ".join(filter(None, (fault.kind, ", ".join(fault.nodes), f"at {seconds(fault.from_ns)}")))
        for fault in record.faults
    )
    return (
        f'<p class="cause"><a href="#faults">{count(len(record.faults), "fault")}</a>: {escape(named)}</p>\n'
    )


def _command(record: RunRecord) -> str:
    if not record.command:
        return '<p class="command none">There is no command that repeats this run.</p>'
    repeats = "replay exactly" if record.where == SIMULATION else "same plan, other timing"
    return (
        f'<div class="command"><span>{repeats}</span><code id="command">{escape(record.command)}</code>'
        '<button type="button" id="copy" hidden>Copy</button></div>'
    )


def _tiles(record: RunRecord, marks: list[Mark], gaps: list[Gap]) -> list[tuple[str, str, str]]:
    operations = [mark for mark in marks if not mark.note]
    took = [m.until_ns - m.from_ns for m in operations if m.outcome == "ok" and m.until_ns is not None]
    proven = sum(fault.evidence > 0 for fault in record.faults)
    terms = {leader.term for leader in record.leaders if leader.leads}
    shares = [
        f"{100 * sum(mark.outcome == outcome for mark in operations) / len(operations):.1f}% {outcome}"
        for outcome in ("ok", "fail", "info")
        if operations
    ]
    tiles = [
        ("operations", f"{len(operations):,}", ", ".join(shares)),
        ("time", seconds(round(record.time_s * 1e9)), "simulated" if record.where == SIMULATION else ""),
        ("nodes", f"{len(record.nodes)}", f"{count(len(terms), 'term')} with a leader" if terms else ""),
        ("faults", f"{len(record.faults)}", f"{proven} with evidence" if record.faults else ""),
    ]
    if not record.nodes:  # a history of another tool
        tiles = tiles[:2]
    if operations:
        whole = [gap.ns for gap in gaps if gap.key is None]
        note = f"{duration(sum(whole))} without service" if whole else ""
        tiles.append(("longest gap", duration(max(whole)) if whole else "none", note))
    if took:
        p50, p99, _ = latencies(took)
        tiles.append(("latency of ok", duration(p50), f"p50; p99 {duration(p99)}"))
    return tiles


def _timeline(marks: list[Mark]) -> str:
    if not marks:
        return '<section><h2>Timeline</h2><p class="empty">The history is empty.</p></section>'
    return """<section class="timeline" id="timeline" tabindex="0" aria-label="timeline">
<div class="bar"><h2>Timeline</h2>
<label class="find"><span>Find</span><input id="find" type="search" autocomplete="off" spellcheck="false"
placeholder="process, key, f or value"></label>
<output id="found"></output>
<span class="buttons"><button type="button" id="in" title="zoom in (+)">+</button><button type="button" id="out"
title="zoom out (-)">&minus;</button><button type="button" id="all" title="show all (0)">All</button></span>
</div>
<div class="legend" id="legend"></div>
<p class="selected" id="selected" aria-live="polite"></p>
<noscript><p class="empty">The timeline is drawn by a script, which this browser does not run.</p></noscript>
<div class="tracks" id="tracks"></div>
<p class="hint"><kbd>wheel</kbd> zoom <kbd>drag</kbd> choose a span <kbd>shift drag</kbd> or <kbd>&larr;</kbd><kbd>&rarr;</kbd>
move <kbd>+</kbd><kbd>&minus;</kbd> zoom <kbd>0</kbd> all <kbd>/</kbd> find <kbd>enter</kbd> next
match <kbd>w</kbd> failing window <kbd>click</kbd> keep the details
<kbd>esc</kbd> let go</p>
<p class="details" id="visible"></p>
</section>"""


def _logs(record: RunRecord) -> str:
    if not record.logs:
        return ""
    return f"""<section id="logs"><div class="bar"><h2>Logs</h2>
<label class="find"><span>Find</span><input id="grep" type="search" autocomplete="off" spellcheck="false"
placeholder="text in any log"></label></div>{log_list(record.logs)}</section>"""


def _figures(figures: dict[str, Any]) -> str:
    if not figures:
        return ""
    items = "".join(
        f"<div><dt>{escape(name)}</dt><dd>{escape(figure(value))}</dd></div>"
        for name, value in figures.items()
    )
    return f'<section><h2>Figures</h2><dl class="figures">{items}</dl></section>'


def _foot(record: RunRecord) -> str:
    trace = f"trace <code>{escape(record.trace_hash)}</code>" if record.trace_hash else "no trace hash"
    return f"<footer>{trace} <span>{count(len(record.history), 'entry').replace('entrys', 'entries')}</span></footer>"
