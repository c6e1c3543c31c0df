"""Each program that a page marks prints the output that follows it."""

import asyncio
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.quorate.node_in_thread import free_port

from .pages import DOCS, MORE_PROGRAMS

MARK = "<!-- tests/docs/test_programs.py runs this as printed -->\n"
PROGRAMS = [
    pytest.param(part, id=f"{page.stem}-{number}")
    for page in [*sorted(DOCS.glob("*.md")), MORE_PROGRAMS]
    for number, part in enumerate(page.read_text().split(MARK)[1:], 1)
]


def test_pages_mark_programs() -> None:
    assert PROGRAMS


@pytest.mark.long
@pytest.mark.parametrize("part", PROGRAMS)
def test_a_program_prints_what_its_page_says(part: str, tmp_path: Path) -> None:
    found = re.match(r"```python\n(.*?)```\n\n```text\n(.*?)```", part, re.DOTALL)
    assert found
    code, output = found.groups()
    program = tmp_path / "program.py"
    program.write_text(code.replace("9101", str(asyncio.run(free_port()))))
    ran = subprocess.run(
        [sys.executable, "-W", "error", str(program)], capture_output=True, text=True, timeout=60, check=False
    )
    assert (ran.stdout, ran.returncode) == (output, 0), ran.stderr
    if "sim.crash(" in code:  # the other nodes warn about the dead one
        assert "Traceback" not in ran.stderr and "cookie" not in ran.stderr
    else:
        assert ran.stderr == ""
