"""A page that lists many runs: their outcomes, a square for each, and links to the reports that were written.

Invalid runs come first, then unknown ones, then valid ones.
"""

from collections.abc import Sequence
from urllib.parse import quote

from quorate.jepsen_like.coverage import Coverage
from quorate.jepsen_like.verdict import Verdict

from .coverage import coverage_section
from .html import page
from .summary import RunSummary
from .text import count, escape, figure, seconds

FIGURES_LIMIT = 6  # columns; a run's own report has all
_RANK = {"invalid": 0, "unknown": 1, "valid": 2}


def index_page(
    runs: Sequence[RunSummary], links: Sequence[str | None], missed: Sequence[Verdict] = ()
) -> str:
    """Return the page. `links` has the path of each run's report (relative to this page), or None if it has none.

    `missed` are the verdicts on goals that no run has reached. They make valid runs unknown as a whole.
    Raises `ValueError` if `links` and `runs` differ in length.
    """
    listed = list(zip(runs, links, strict=True))
    counts = {
        outcome: sum(run.outcome == outcome for run in runs) for outcome in ("valid", "unknown", "invalid")
    }
    worst = next(
        (outcome for outcome in ("invalid", "unknown") if counts[outcome]),
        "valid" if runs and not missed else "unknown",
    )
    workloads = ", ".join(sorted({run.workload for run in runs})) or "no runs"
    tiles = [
        *((outcome, f"{number:,}") for outcome, number in counts.items()),
        ("operations", f"{sum(run.operation_count for run in runs):,}"),
        ("faults", f"{sum(len(run.faults) for run in runs):,}"),
        ("time", seconds(round(sum(run.time_s for run in runs) * 1e9))),
    ]
    shown = "".join(f"<div><dt>{name}</dt><dd>{value}</dd></div>" for name, value in tiles)
    squares = "".join(_square(run, link) for run, link in listed)
    reasons = "".join(
        f'<p class="reason"><strong>{escape(verdict.checker)}:</strong> {escape(problem)}</p>'
        for verdict in missed
        for problem in verdict.problems
    )
    covered = [run.coverage for run in runs if run.coverage is not None]
    coverage = coverage_section(sum(covered, Coverage()) if covered else None)
    body = f"""<header class="masthead {worst}">
<p class="brand">quorate <span>runs</span></p>
<div class="headline"><span class="badge big">{worst}</span>
<h1>{escape(workloads)} <span>{count(len(runs), "run")}</span></h1></div>
{reasons}<dl class="tiles">{shown}</dl>
</header>
<section><h2>Seeds</h2><div class="squares">{squares}</div></section>
{coverage}<section><h2>Runs</h2>{_table(listed)}</section>"""
    return page(f"{worst}: {count(len(runs), 'run')} of {workloads}", body)


def _square(run: RunSummary, link: str | None) -> str:
    title = escape(f"{_seed(run, link)}: {run.outcome}")
    if link is None:
        return f'<span class="{run.outcome}" title="{title}"></span>'
    return f'<a class="{run.outcome}" href="{_address(link)}" title="{title}" aria-label="{title}"></a>'


def _table(listed: Sequence[tuple[RunSummary, str | None]]) -> str:
    names: dict[str, None] = {}
    for run, _ in listed:
        names.update(dict.fromkeys(run.figures))
    columns = list(names)[:FIGURES_LIMIT]
    heads = "".join(f'<th class="n">{escape(name)}</th>' for name in columns)
    rows = []
    for run, link in sorted(listed, key=lambda pair: _RANK[pair[0].outcome]):
        seed = escape(_seed(run, link))
        name = seed if link is None else f'<a href="{_address(link)}">{seed}</a>'
        proven = sum(fault.evidence > 0 for fault in run.faults)
        faults = f"{proven} / {len(run.faults)}"
        cells = "".join(
            f'<td class="n">{escape(figure(run.figures[column]) if column in run.figures else "-")}</td>'
            for column in columns
        )
        rows.append(
            f'<tr><td>{name}</td><td><span class="badge {run.outcome}">{run.outcome}</span></td>'
            f'<td>{escape(run.workload)}</td><td class="n">{run.operation_count:,}</td>'
            f'<td class="n">{faults}</td><td class="n">{seconds(round(run.time_s * 1e9))}</td>{cells}'
            f'<td class="reason">{escape(run.reason)}</td></tr>'
        )
    return (
        '<div class="scroll"><table><thead><tr><th>run</th><th>outcome</th><th>workload</th>'
        '<th class="n">operations</th><th class="n">faults that bit</th><th class="n">time</th>'
        f"{heads}<th>why</th></tr></thead><tbody>{''.join(rows)}</tbody></table></div>"
    )


def _seed(run: RunSummary, link: str | None) -> str:
    return (link or "no seed").removesuffix(".html") if run.seed is None else f"seed {run.seed}"


def _address(link: str) -> str:
    return quote(link, errors="replace")
