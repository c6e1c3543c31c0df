"""What the pages name exists: commands and their options, Python names, files, tests and settings."""

import ast
import pkgutil
import re
import shlex
import textwrap
import warnings
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import typer

import quorate
from benchmarks.__main__ import COUNTS, GROUPS, chosen
from quorate.cli.app import app
from tests.docs.pages import DOCS, FENCED, PAGES, ROOT, blocks
from website import options
from website.api import listed_names

each_page = pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
REFERENCE = (DOCS / "reference.md").read_text()
MONTH = "January|February|March|April|May|June|July|August|September|October|November|December"
DATE = re.compile(rf"\b20\d\d-\d\d-\d\d|\b\d\d? (?:{MONTH})\b|\b(?:{MONTH}) (?:20\d\d|\d\d?)\b")
COMMAND = r"(?:\$ )?(?:[A-Z_]+=\S+ )*(?:\.venv/bin/)?quorate +([^\n]*)"


@cache
def root_command() -> Any:
    return typer.main.get_command(app)


def command_of(words: list[str]) -> tuple[Any, list[str]]:
    """The subcommand that the first words name, and the remaining words."""
    command = root_command()
    while words and hasattr(command, "commands") and re.fullmatch(r"[a-z][a-z|-]*", words[0]):
        names, words = words[0].split("|"), words[1:]  # `promote|add`
        assert set(names) <= set(command.commands), f"there is no command {names}"
        command = command.commands[names[0]]
    return command, words


def command_lines(text: str) -> Iterator[list[str]]:
    """The arguments of each `quorate` in a code block, up to the next operator of the shell."""
    for line in re.findall(rf"^(?: {{4,}})?{COMMAND}", text.replace("\\\n", " "), re.MULTILINE):
        for part in line.split(" && quorate "):
            words = shlex.split(re.split(r" (?:[&|;>]|2>)", part)[0], comments=True)
            yield [word for word in words if word not in ("…", "...")]


@each_page
def test_the_real_parser_accepts_every_command_line(page: Path) -> None:
    text = page.read_text()
    for language in ("text", "python"):  # output, such as that of `quorate --version`
        for code in blocks(text, language):
            text = text.replace(code, "")
    for words in command_lines(text):
        command, rest = command_of(words)
        context = command.context_class(command, help_option_names=["--help"])
        _, surplus, _ = command.make_parser(context).parse_args(rest)
        assert surplus == [], words


@each_page
def test_every_command_and_option_in_a_sentence_exists(page: Path) -> None:
    for line in re.findall(r"`(?:\.venv/bin/)?quorate\s([^`]+)`", FENCED.sub("", page.read_text())):
        command, rest = command_of(line.split())
        known = {name for one in command.params for name in (*one.opts, *one.secondary_opts)}
        assert set(re.findall(r"(?<![\w-])--[a-z-]+", " ".join(rest))) <= known | {"--help"}, line


@each_page
def test_every_target_of_make_and_every_benchmark_exists(page: Path) -> None:
    text = page.read_text()
    targets = re.findall(r"^([a-z]+):", (ROOT / "Makefile").read_text(), re.MULTILINE)
    assert set(re.findall(r"(?:`|^    )make ([a-z]+)", text, re.MULTILINE)) <= set(targets)
    names = " ".join(re.findall(r"`python -m benchmarks((?: [a-z][a-z-]*)+)", text)).split()
    assert set(names) <= {COUNTS, *GROUPS, *(row.name for row in chosen(list(GROUPS)))}


@each_page
def test_every_python_block_compiles_and_its_names_of_quorate_exist(page: Path) -> None:
    names = []
    for code in blocks(page.read_text(), "python"):
        tree = ast.parse(textwrap.dedent(code))  # a fragment may be indented, or have a bare `await`
        for node in ast.walk(tree):
            if isinstance(node, ast.Attribute):
                names.append(ast.unparse(node))
            elif isinstance(node, ast.ImportFrom):
                names += [f"{node.module}.{alias.name}" for alias in node.names]
    for name in names:
        if re.fullmatch(r"quorate(\.\w+)+", name):
            pkgutil.resolve_name(name)


@each_page
def test_every_class_and_function_in_a_sentence_exists(page: Path) -> None:
    """Lowercase names after `quorate.` may also be loggers, files or attributes of a span, so those need `(` or `@`."""
    text = FENCED.sub("", page.read_text())
    for pattern in (r"`(quorate\.(?:\w+\.)*[A-Z]\w*)", r"`(quorate[\w.]+)\(", r"`@(quorate[\w.]+)"):
        for name in re.findall(pattern, text):
            pkgutil.resolve_name(name)


@each_page
def test_every_linked_file_and_test_exists(page: Path) -> None:
    for text, path in re.findall(r"\[([^\]]*)\]\(([\w./-]+)[#)]", FENCED.sub("", page.read_text())):
        target = page.parent / path
        assert target.exists(), path
        if test := re.fullmatch(r"`(test_\w+)`", text):
            assert f"def {test[1]}(" in target.read_text(), text


def anchors(page: Path) -> set[str]:
    headings = re.findall(r"^#+ (.*)", FENCED.sub("", page.read_text()), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.parametrize("page", sorted({*PAGES, *ROOT.glob("*.md")}), ids=lambda page: page.name)
def test_every_linked_heading_exists(page: Path) -> None:
    for path, anchor in re.findall(r"\]\(([\w./-]+\.md)?#([\w-]+)\)", FENCED.sub("", page.read_text())):
        assert anchor in anchors(page.parent / (path or page.name)), f"{path}#{anchor}"


@each_page
def test_no_page_has_a_date(page: Path) -> None:
    assert DATE.findall(page.read_text()) == []


def test_the_reference_lists_every_public_name_under_one_topic() -> None:
    listed = [name for names in listed_names(REFERENCE).values() for name in names]
    assert len(listed) == len(set(listed))
    for name in listed:
        pkgutil.resolve_name(f"quorate.{name}")
    with warnings.catch_warnings(action="error", category=DeprecationWarning):
        for name in set(quorate.__all__) - set(listed):
            with suppress(DeprecationWarning):
                value = getattr(quorate, name)
                assert isinstance(value, type) and issubclass(value, quorate.QuorateError), name


def test_the_page_of_options_is_current() -> None:
    assert options.PAGE.read_text() == options.page(), "run `python -m website.options`"


def test_the_reference_lists_every_command() -> None:
    assert set(re.findall(r"`quorate ([a-z][a-z-]*)", REFERENCE)) == set(root_command().commands)


@pytest.mark.parametrize(
    "columns",
    [
        [quorate.Timing.local(), quorate.Timing.lan(), quorate.Timing.wan()],
        [quorate.LinkConfig.local(), quorate.LinkConfig.lan(), quorate.LinkConfig.wan()],
        [quorate.ProcessConfig()],
    ],
    ids=lambda columns: type(columns[0]).__name__,
)
def test_the_page_of_settings_has_their_real_values(columns: list[object]) -> None:
    section = REFERENCE.split(f"## {type(columns[0]).__name__}\n")[1].split("## ")[0]
    rows = re.findall(r"^\| `(\w+)` \| ([\d., |]+) \|", section, re.MULTILINE)
    assert rows
    for name, values in rows:
        printed = [float(value.replace(",", "")) for value in values.split(" | ")]
        assert printed == [getattr(column, name) for column in columns], name
