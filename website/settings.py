"""`python -m website.settings` brings the tables of settings in `docs/reference.md` up to date.

The settings and their values come from the code. The last column of each table, and the rest of the page, are edited in the page.
"""

import dataclasses
import re
from typing import Any

from quorate import LinkConfig, MailboxLimit, ProcessConfig, Timing

from .generated import DOCS, number, size

PAGE = DOCS / "reference.md"
COLUMNS: dict[str, list[Any]] = {  # of each table, by its heading
    "Timing": [Timing.local(), Timing.lan(), Timing.wan()],
    "LinkConfig": [LinkConfig.local(), LinkConfig.lan(), LinkConfig.wan()],
    "ProcessConfig": [ProcessConfig()],
}
ROW = re.compile(r"^\| `(\w+)` \|.* \| (.*) \|$", re.MULTILINE)


def cell(name: str, value: object) -> str:
    if isinstance(value, int | float) and not isinstance(value, bool):
        return size(value) if name.endswith("_bytes") else number(value)
    if value == MailboxLimit():  # its fields would not fit
        return "`MailboxLimit()`"
    return f"`{value!r}`"


def with_table(text: str, heading: str, columns: list[Any]) -> str:
    """The page, with a current row for each setting in the first table below the heading."""
    found = re.search(rf"^### {heading}\n(?s:.*?)\|---\|\n((?:\|.*\n)+)", text, re.MULTILINE)
    if found is None:
        raise ValueError(f"{PAGE.name} has no table below the heading {heading}")
    meanings = dict(ROW.findall(found[1]))
    names = [field.name for field in dataclasses.fields(columns[0]) if field.repr]  # `Node` sets the others
    if differing := set(names) ^ set(meanings):
        raise ValueError(f"{heading} and its table in {PAGE.name} differ: {', '.join(sorted(differing))}")
    rows = [
        f"| `{name}` | {' | '.join(cell(name, getattr(one, name)) for one in columns)} | {meaning} |\n"
        for name, meaning in meanings.items()
    ]
    return text[: found.start(1)] + "".join(rows) + text[found.end(1) :]


def page() -> str:
    text = PAGE.read_text()
    for heading, columns in COLUMNS.items():
        text = with_table(text, heading, columns)
    return text


if __name__ == "__main__":
    PAGE.write_text(page())
