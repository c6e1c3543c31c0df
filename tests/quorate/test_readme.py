"""The examples of the guides run as printed, and print what their pages say. See also `tests/docs`."""

import asyncio
import json
import pathlib
import re
import subprocess
import sys
from contextlib import AsyncExitStack
from typing import Any

import pytest

import quorate
from quorate.cli import main

from .node_in_thread import COOKIE, free_port
from .test_node import names

ROOT = pathlib.Path(__file__).parents[2]
README = (ROOT / "README.md").read_text()
SINGLETONS = (ROOT / "docs" / "singletons.md").read_text()
SIMULATION = (ROOT / "docs" / "simulation.md").read_text()
PROCESSES = (ROOT / "docs" / "processes.md").read_text()


def block(language: str, after: str, text: str = SINGLETONS) -> str:
    """Return the first code block of a language after some text."""
    found = re.search(rf"```{language}\n(.*?)```", text[text.index(after) :], re.DOTALL)
    assert found is not None
    return found.group(1)


def test_the_example_of_a_singleton_prints_what_its_page_says(tmp_path: pathlib.Path) -> None:
    example = block("python", "## An example")
    assert example.count("\n") <= 40
    free = str(asyncio.run(free_port()))  # the port on the page may be in use
    program = tmp_path / "ledger.py"
    program.write_text(example.replace("9101", free))
    ran = subprocess.run(
        [sys.executable, "-W", "error", str(program)], capture_output=True, text=True, timeout=60, check=False
    )
    assert (ran.stdout, ran.stderr, ran.returncode) == (block("text", "It prints"), "", 0)


@pytest.mark.long
def test_three_voters_take_a_fourth_node_and_a_fifth_without_a_disk_by_the_lines_of_the_page(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    example: dict[str, Any] = {"__name__": "ledger", "COOKIE": COOKIE}
    exec(block("python", "## An example"), example)  # noqa: S102 -- our own text

    async def cluster() -> None:
        *voters, fourth = await names("a", "b", "c", "d")
        lines = block("python", "Any number of nodes can join")
        here = {
            "a@10.0.0.1:9101": voters[0],
            "d@10.0.0.4:9101": fourth,
            "10.0.0.7": "127.0.0.1",
            "/var/lib/app": str(tmp_path / "d"),
        }
        for printed, local in here.items():
            lines = lines.replace(printed, local)
        exports = [example["Ledger"]]
        nodes = [
            quorate.Node(name, cookie=COOKIE, voters=voters, data_dir=tmp_path / name[0], exports=exports)
            for name in voters
        ]
        nodes += [eval(line, example) for line in lines.splitlines()]
        async with AsyncExitStack() as stack:
            for node in nodes:
                await stack.enter_async_context(node)
            for count, node in enumerate(nodes, 1):
                await node.ready()
                ledger = await node.singleton(example["LEDGER"], timeout_s=60)
                assert await ledger.within(60).call(example["Ledger"].post, 1) == count
            assert await asyncio.to_thread(main, ["members", "--json", "--node", voters[0]]) == 0
            roles = {row["node"]: row["role"] for row in json.loads(capsys.readouterr().out)}
            assert sorted(roles.pop(name) for name in voters) == ["leader", "voter", "voter"]
            assert roles == {fourth: "learner", nodes[4].name: "member"}

    monkeypatch.setenv("QUORATE_COOKIE", COOKIE)
    asyncio.run(cluster())


def test_the_example_of_a_simulation_prints_what_its_page_says(tmp_path: pathlib.Path) -> None:
    program = tmp_path / "test_ledger.py"
    program.write_text(block("python", "## A test of your own", SIMULATION))
    ran = subprocess.run(
        [sys.executable, "-W", "error", str(program)], capture_output=True, text=True, timeout=60, check=False
    )
    assert (ran.stdout, ran.returncode) == (block("text", "It prints", SIMULATION), 0)
    assert "cookie" not in ran.stderr
    assert "Traceback" not in ran.stderr  # stderr may have warnings of the other nodes about the dead one


RUN_AS_PRINTED = "<!-- tests/quorate/test_readme.py runs this as printed -->"
HEADINGS = re.findall(rf"^(## .*)\n(?:(?!^## ).*\n)*?{RUN_AS_PRINTED}", PROCESSES, re.MULTILINE)


def test_the_page_of_processes_has_examples_that_are_run() -> None:
    assert len(HEADINGS) == PROCESSES.count(RUN_AS_PRINTED) == 7


@pytest.mark.parametrize("heading", HEADINGS)
def test_the_examples_of_processes_print_what_their_page_says(tmp_path: pathlib.Path, heading: str) -> None:
    free = str(asyncio.run(free_port()))
    section = PROCESSES[PROCESSES.index(heading) :]
    program = tmp_path / "program.py"
    program.write_text(block("python", heading, section).replace("9101", free))
    ran = subprocess.run(
        [sys.executable, "-W", "error", str(program)], capture_output=True, text=True, timeout=60, check=False
    )
    assert (ran.stdout, ran.stderr, ran.returncode) == (block("text", "It prints", section), "", 0)


def test_the_example_of_names_and_groups_prints_what_its_page_says(tmp_path: pathlib.Path) -> None:
    page, program = (ROOT / "docs" / "registry.md").read_text(), tmp_path / "program.py"
    program.write_text(block("python", RUN_AS_PRINTED, page))
    ran = subprocess.run(
        [sys.executable, "-W", "error", str(program)], capture_output=True, text=True, timeout=60, check=False
    )
    assert (ran.stdout, ran.stderr, ran.returncode) == (block("text", RUN_AS_PRINTED, page), "", 0)


def test_every_command_of_the_readme_and_the_manual_exists(tmp_path: pathlib.Path) -> None:
    from quorate.cli.app import app

    known = {info.name or getattr(info.callback, "__name__", "") for info in app.registered_commands}
    known |= {group.typer_instance.info.name for group in app.registered_groups if group.typer_instance}
    manual = (ROOT / "docs" / "command.md").read_text()
    named = set(re.findall(r"`quorate ([a-z][a-z-]*)", README + manual))
    assert named == {name.replace("_", "-") for name in known}


def test_every_file_that_the_documents_name_exists() -> None:
    for document in (
        "README.md",
        "ARCHITECTURE.md",
        "docs/command.md",
        "docs/processes.md",
        "docs/production.md",
        "docs/registry.md",
        "docs/simulation.md",
        "docs/web.md",
        "CHANGELOG.md",
    ):
        text = (ROOT / document).read_text()
        for path in re.findall(
            r"`((?:core|consensus|registry|hashing|jepsen_like|quorate|tests|examples|docs)/[\w./]*)`", text
        ):
            assert (ROOT / path).exists(), f"{document} names {path}"
        for link in re.findall(r"\]\(([\w./]+)\)", text):
            assert ((ROOT / document).parent / link).exists(), f"{document} links to {link}"
