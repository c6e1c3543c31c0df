"""The twelve programs of the first release's README, manual and examples run as printed, on other ports.

The archive has them unchanged, and for those of the pages, the output that the page shows.
"""

import contextlib
import re
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest

from tests.quorate.test_examples import free_base_port, until_posted

pytestmark = pytest.mark.long
OF_PAGES = "readme simulation process supervisors tasks state_machines event_managers answers"


@pytest.fixture
def programs(tmp_path):
    with tarfile.open(Path(__file__).with_name("7a9f9be-programs.tar.xz")) as archive:
        archive.extractall(tmp_path, filter="data")
    return tmp_path


def output_of(program, *arguments):
    command = [sys.executable, program, *map(str, arguments)]
    ran = subprocess.run(
        command, capture_output=True, text=True, cwd=program.parent, timeout=100, check=False
    )
    assert ran.returncode == 0, ran.stderr
    return ran.stdout


@pytest.mark.parametrize("name", OF_PAGES.split())
def test_a_program_prints_what_its_page_said(programs, name):
    program = programs / f"{name}.py"
    program.write_text(program.read_text().replace("9101", str(free_base_port())))
    assert output_of(program) == program.with_suffix(".txt").read_text()


def test_the_pool_fetches_all_pages(programs):
    assert output_of(programs / "pool.py", free_base_port()).startswith("40 pages, 6 of them")


def test_the_connection_comes_back(programs):
    said = output_of(programs / "connection.py", free_base_port())
    assert re.search(r"1 \+ 2 = 3\n.*the server hung up\n.*connected\n5 \+ 6 = 11\n$", said, re.DOTALL)


def test_the_chat_shows_itself(programs):
    said = output_of(programs / "chat.py", "demo", free_base_port((1, 100, 101)))
    assert "ada | bob: Hello from the other node!" in said
    assert said.endswith("ada | * carl is gone: mailbox_full\n")


def test_the_ledger_survives_the_death_of_its_node(programs):
    port, nodes = str(free_base_port()), {}
    with contextlib.ExitStack() as stack:
        for letter in "abc":
            command = [sys.executable, "ledger.py", letter, port]
            nodes[letter] = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, cwd=programs)
            stack.enter_context(nodes[letter])
            stack.callback(nodes[letter].kill)
        balance, home, fence = until_posted(nodes["a"])
        nodes[home].kill()
        survivor = nodes["b" if home == "a" else "a"]
        later, owner, higher = balance, home, fence
        while owner == home:
            later, owner, higher = until_posted(survivor, above=later)
        assert higher > fence
