"""The section of a report that says what its runs have covered."""

from quorate.jepsen_like.coverage import Coverage

from .text import count, escape

COLUMNS = ("handoffs", "takeovers", "merges", "lost claims")


def coverage_section(coverage: Coverage | None) -> str:
    if coverage is None:
        return ""
    totals = f"{count(coverage.unknown_calls, 'call')} with an unknown outcome"
    if coverage.observed:
        totals += f", {count(coverage.lost_claims, 'lost claim')} to locks and names"
    gaps = "".join(
        f'<p><span class="tag unproven">not covered</span> {escape(gap)}</p>' for gap in coverage.gaps()
    )
    return f'<section id="coverage"><h2>Coverage</h2>{_table(coverage)}<p class="sub">{totals}.</p>{gaps}</section>'


def _table(coverage: Coverage) -> str:
    if not coverage.classes:
        return ""
    head = "".join(f'<th class="n">{name}</th>' for name in COLUMNS)
    rows = ""
    for name, one in coverage.classes.items():
        numbers = one.handoffs, one.takeovers, one.merges, one.lost_claims
        cells = "".join(f'<td class="n">{number:,}</td>' for number in numbers)
        rows += f"<tr><td>{escape(name)}</td>{cells}</tr>"
    return f'<div class="scroll"><table><thead><tr><th>class</th>{head}</tr></thead><tbody>{rows}</tbody></table></div>'
