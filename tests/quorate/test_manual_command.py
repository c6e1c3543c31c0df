"""`quorate docs` prints what a message cites."""

import re
from pathlib import Path

import pytest

import quorate
from quorate.cli import main
from quorate.cli.failures import DONE, USAGE

ROOT = Path(__file__).parents[2]


def test_the_command_in_an_error_prints_its_entry_alone(capsys):
    (command,) = re.findall("`quorate (.*)`", quorate.NoQuorum().__notes__[0])
    assert main(command.split()) == DONE
    title, *text = capsys.readouterr().out.splitlines()
    assert title == "### NoQuorum" and any(text) and not any(line.startswith("#") for line in text)


def test_the_pages_are_listed_and_printed_whole(capsys):
    assert main(["docs"]) == DONE
    pages = [line.split()[0] for line in capsys.readouterr().out.splitlines()]
    assert len(pages) == len(list((ROOT / "docs").rglob("*.md")))
    assert main(["docs", pages[0]]) == DONE
    assert capsys.readouterr().out == (ROOT / "docs" / f"{pages[0]}.md").read_text()


@pytest.mark.parametrize(
    ("place", "complaint"), [("../README", "no page '../README'"), ("errors#none", "no section 'none'")]
)
def test_an_unknown_place_is_refused(place, complaint, capsys):
    assert main(["docs", place]) == USAGE
    assert complaint in capsys.readouterr().err


@pytest.mark.long
def test_each_place_that_the_library_or_an_alert_cites_is_printed():
    folders = ("core", "consensus", "registry", "quorate", "jepsen_like")
    files = [file for folder in folders for file in (ROOT / folder).rglob("*.py")]
    text = "\n".join(file.read_text() for file in [*files, ROOT / "deploy/monitoring/alerts.yaml"])
    places = {
        *re.findall(r"\bdocs/[\w/-]+\.md(?:#[\w-]+)?", text),
        *re.findall(r"`quorate docs ([\w-]+#[\w-]+)`", text),
        *re.findall(r"cited\(['\"](.*?)['\"]", text),
    }
    assert len(places) > 10
    assert [place for place in sorted(places) if main(["docs", place]) != DONE] == []


@pytest.mark.parametrize(
    "place",
    [
        *(f"docs/{page}.md" for page in ("debugging", "deploy", "django", "fences", "integrations")),
        *(f"docs/{page}.md" for page in ("errors", "monitoring", "names", "stores", "testing")),
        "docs/testing.md#what-a-run-writes",
        "docs/testing.md#your-own-workload",
    ],
)
def test_what_the_last_release_cites_still_exists(place):
    assert main(["docs", place]) == DONE
