"""What the generators of pages share."""

import re
from pathlib import Path

DOCS = Path(__file__).resolve().parents[1] / "docs"

# Help texts are plain text. Their options, variables and wildcards become code, so that Markdown leaves them alone.
LITERAL = re.compile(r"`[^`]*`|(?<![\w-])--[a-z][a-z-]*|\$[A-Z_]+|(?<= )\*(?= )")
CITED_PAGE = re.compile(r"`docs/(?P<page>[\w-]+)\.md(?P<anchor>#[\w-]+)?`")
SIZES = {"GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10}


def prose(text: str) -> str:
    """A paragraph of a docstring or a help text as one line of Markdown."""
    line = " ".join(text.split())
    line = LITERAL.sub(lambda found: f"`{found[0].strip('`')}`", line)
    return CITED_PAGE.sub(link, line)


def link(cited: re.Match[str]) -> str:
    """`docs/names.md#available-names` as a link with the text "names: available names"."""
    page, anchor = cited["page"], cited["anchor"] or ""
    text = page + anchor.replace("-", " ").replace("#", ": ")
    return f"[{text}]({page}.md{anchor})"


def number(value: float) -> str:
    """With commas between the thousands, and without a fraction of zero."""
    return f"{value:,}".removesuffix(".0")


def size(size_bytes: float) -> str:
    """In the largest unit that gives a whole number."""
    for unit, unit_bytes in SIZES.items():
        if size_bytes >= unit_bytes and size_bytes % unit_bytes == 0:
            return f"{number(size_bytes / unit_bytes)} {unit}"
    return f"{number(size_bytes)} bytes"
