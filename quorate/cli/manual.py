"""`quorate docs` prints the manual, which is installed with the package. So the page that a message cites is always at hand."""

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, NamedTuple

import typer

import quorate
from quorate.core import ConfigError
from quorate.core.host.real import read_file

from .stdout import write

FOLDER = Path(quorate.__file__).with_name("docs")
_HEADING = re.compile(r"(#+) +(.*)")


class _Heading(NamedTuple):
    line: int
    level: int
    title: str

    @property
    def anchor(self) -> str:
        return re.sub(r"[^\w -]", "", self.title.lower()).replace(" ", "-")


def docs(
    place: Annotated[
        str | None,
        typer.Argument(
            help="A page or a section, such as deploy, errors#noquorum or docs/errors.md#noquorum.",
            metavar="PAGE",
        ),
    ] = None,
) -> None:
    """Print a page of this version's manual, or one section of it. Without an argument, list the pages."""
    write(_contents() if place is None else _text_at(place))


def _pages() -> dict[str, Path]:
    return {
        file.relative_to(FOLDER).with_suffix("").as_posix(): file for file in sorted(FOLDER.rglob("*.md"))
    }


def _lines_of(file: Path) -> list[str]:
    return read_file(file).decode().splitlines()


def _contents() -> str:
    titles = {name: next(_headings(_lines_of(file))).title for name, file in _pages().items()}
    width = max(map(len, titles))
    return "\n".join(f"{name:<{width}}  {title}" for name, title in titles.items())


def _text_at(place: str) -> str:
    """Raises `ConfigError`."""
    path, _, anchor = place.partition("#")
    page = path.removeprefix("docs/").removesuffix(".md")
    if (file := _pages().get(page)) is None:
        raise ConfigError(f"the manual has no page {page!r:.100}. `quorate docs` lists its pages")
    lines = _lines_of(file)
    if anchor:
        headings = list(_headings(lines))
        first = next((one for one in headings if one.anchor == anchor.lower()), None)
        if first is None:
            raise ConfigError(
                f"the page {page} has no section {anchor!r:.100}. `quorate docs {page}` prints the whole page"
            )
        ends = (one.line for one in headings if one.line > first.line and one.level <= first.level)
        lines = lines[first.line : next(ends, None)]
    return "\n".join(lines).rstrip()


def _headings(lines: list[str]) -> Iterator[_Heading]:
    in_code = False  # where a comment looks like a heading
    for number, line in enumerate(lines):
        if line.startswith("```"):
            in_code = not in_code
        elif not in_code and (found := _HEADING.fullmatch(line)):
            yield _Heading(number, len(found[1]), found[2])
