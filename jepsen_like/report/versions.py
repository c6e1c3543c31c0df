"""The section of a report that shows each node's version over time."""

from collections.abc import Sequence

from quorate.jepsen_like.record import VersionRecord

from .text import escape, seconds


def version_section(records: Sequence[VersionRecord]) -> str:
    """Return a table with a column for each node, and a row for each time at which a version has changed."""
    if not records:
        return ""
    nodes = list(dict.fromkeys(record.node for record in records))
    versions: dict[str, str] = {}
    rows: dict[int, str] = {}
    for record in records:
        versions[record.node] = record.version
        cells = "".join(f'<td class="n">{escape(versions.get(node, ""))}</td>' for node in nodes)
        rows[record.from_ns] = f"<tr><td>{seconds(record.from_ns)}</td>{cells}</tr>"
    head = "".join(f'<th class="n">{escape(node)}</th>' for node in nodes)
    table = (
        f"<table><thead><tr><th>from</th>{head}</tr></thead><tbody>{''.join(rows.values())}</tbody></table>"
    )
    return f'<section id="versions"><h2>Versions</h2><div class="scroll">{table}</div></section>'
