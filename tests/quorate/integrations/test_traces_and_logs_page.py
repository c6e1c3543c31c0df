"""The programs about logs in `docs/rules-monitoring.md` print what the page says."""

import asyncio
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.quorate.node_in_thread import free_port

MONITORING = (Path(__file__).parents[3] / "docs" / "rules-monitoring.md").read_text()
PAGE = MONITORING.split("\n## Logs\n")[1].split("\n## ")[0]
PROGRAMS = re.findall(r"```python\n(.*?)```\n\n```text\n(.*?)```", PAGE, re.DOTALL)


def test_each_program_is_followed_by_its_output() -> None:
    assert len(PROGRAMS) == PAGE.count("```python") > 0


@pytest.mark.long
@pytest.mark.parametrize(("program", "output"), PROGRAMS, ids=["logging", "structlog"])
def test_a_program_prints_what_the_page_says(program: str, output: str) -> None:
    port = str(asyncio.run(free_port()))
    command = [sys.executable, "-W", "error", "-c", program.replace("9101", port)]
    ran = subprocess.run(command, capture_output=True, text=True, timeout=60, check=True)
    assert ran.stdout == output.replace("9101", port)
