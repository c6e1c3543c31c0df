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
from types import ModuleType
from typing import Any

import pytest
import typer

import quorate
from benchmarks.__main__ import COUNTS, GROUPS, chosen
from quorate.cli.app import app
from tests.docs.pages import DOCS, FENCED, PAGES, ROOT, blocks
from website import errors, limits, options, settings
from website.api import listed_names

each_page = pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
ALL_PAGES = sorted({*PAGES, *ROOT.glob("*.md"), *ROOT.glob("[!.]*/README.md")})
each_page_and_readme = pytest.mark.parametrize(
    "page", ALL_PAGES, ids=lambda page: str(page.relative_to(ROOT))
)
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


@each_page_and_readme
def test_every_linked_file_and_test_exists(page: Path) -> None:
    for text, path in re.findall(r"\[([^\]]*)\]\(([\w./-]+)[#)]", FENCED.sub("", page.read_text())):
        target = page.parent / path
        assert target.exists(), path
        if test := re.fullmatch(r"`(test_\w+)`", text):
            assert f"def {test[1]}(" in target.read_text(), text


def anchors(page: Path) -> set[str]:
    headings = re.findall(r"^#+ (.*)", FENCED.sub("", page.read_text()), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@each_page_and_readme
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


@pytest.mark.parametrize("generator", [errors, limits, options, settings], ids=lambda module: module.__name__)
def test_a_generated_page_is_current(generator: ModuleType) -> None:
    assert generator.PAGE.read_text() == generator.page(), f"run `python -m {generator.__name__}`"


def test_the_reference_lists_every_command() -> None:
    assert set(re.findall(r"`quorate ([a-z][a-z-]*)", REFERENCE)) == set(root_command().commands)


@pytest.mark.parametrize(
    ("value", "placeholder", "text"),
    [
        (10_000, "{NAME}", "10,000"),
        (1023 << 10, "{NAME:size}", "1,023 KiB"),
        (160, "{NAME:size}", "160 bytes"),
        ((16 << 20) - 1024, "{NAME:rounded}", "16 MiB"),
        (600.0, "{NAME:time}", "10 minutes"),
        (3600.0, "{NAME:time}", "1 hour"),
        (2.5, "{NAME * NAME:time}", "6.25 s"),
    ],
)
def test_a_limit_follows_its_constant(
    value: float, placeholder: str, text: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("quorate.consensus.OPS_LIMIT", value)
    assert limits.filled(placeholder.replace("NAME", "quorate.consensus.OPS_LIMIT")) == text


def test_the_page_of_limits_has_no_placeholder_left() -> None:
    assert "{" not in limits.page()


def test_a_table_of_settings_follows_their_values_and_needs_a_row_for_each() -> None:
    changed = settings.with_table(REFERENCE, "ProcessConfig", [quorate.ProcessConfig(call_timeout_s=7.5)])
    assert "| `call_timeout_s` | 7.5 |" in changed
    with pytest.raises(ValueError, match="slow_s"):
        settings.with_table(
            re.sub(r"\| `slow_s`.*\n", "", REFERENCE), "ProcessConfig", [quorate.ProcessConfig()]
        )
