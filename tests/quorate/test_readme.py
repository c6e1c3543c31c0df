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
SINGLETONS = (ROOT / "docs" / "objects.md").read_text()


def block(language: str, after: str, text: str = SINGLETONS) -> str:
    """Return the first code block of a language after some text."""
    found = re.search(rf"```{language}\n(.*?)```", text[text.index(after) :], re.DOTALL)
    assert found is not None
    return found.group(1)


@pytest.mark.long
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


def test_every_file_that_the_documents_name_exists() -> None:
    for document in (
        "README.md",
        "ARCHITECTURE.md",
        *(f"docs/{page.name}" for page in (ROOT / "docs").glob("*.md")),
        "CHANGELOG.md",
    ):
        text = (ROOT / document).read_text()
        for path in re.findall(
            r"`((?:core|consensus|registry|hashing|jepsen_like|quorate|tests|examples|docs)/[\w./]*)`", text
        ):
            assert (ROOT / path).exists(), f"{document} names {path}"
        for link in re.findall(r"\]\(([\w./]+)\)", text):
            assert ((ROOT / document).parent / link).exists(), f"{document} links to {link}"
