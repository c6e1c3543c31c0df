"""The commands in `deploy/` are valid. `make lint` checks the files themselves against their schemas."""

import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from quorate.cli import main, node_command
from quorate.cli.failures import DONE

from .node_in_thread import COOKIE

DEPLOY = Path(__file__).parents[2] / "deploy"
VOTERS = "app@a:9101,app@b:9101,app@c:9101"


def commands() -> list[list[str]]:
    """All commands that start a node, with sample values in place of variables."""
    found = []
    compose = (DEPLOY / "compose.yaml").read_text().replace("*voters", VOTERS)
    found += [re.split(r",\s+", text.replace('"', "")) for text in re.findall(r"command: \[(.*)\]", compose)]
    unit = (DEPLOY / "quorate.service").read_text()
    found += [shlex.split(text) for text in re.findall(r"^ExecStart=\S+ (.*)$", unit, re.MULTILINE)]
    for file in sorted((DEPLOY / "kubernetes").glob("*.yaml")):
        found += [["node", *re.findall(r"^ +- (--\S+)$", file.read_text(), re.MULTILINE)]]
    values = {"$(POD)": "quorate-1", "$(IP)": "10.0.0.1", "${NAME}": "app@a:9101", "${VOTERS}": VOTERS}
    for variable, value in values.items():
        found = [[part.replace(variable, value) for part in command] for command in found]
    return found


@pytest.mark.parametrize("command", commands(), ids=lambda command: command[1].removeprefix("--name="))
def test_the_options_of_a_deployed_node_are_valid(
    command: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    started: list[Any] = []

    class NotServed:
        def __init__(self, node: Any, options: Any, orders: Any) -> None:
            started.append(node)

        async def run(self) -> int:
            return DONE

    monkeypatch.setenv("QUORATE_COOKIE", COOKIE)
    monkeypatch.setattr(node_command, "_Serving", NotServed)
    assert len(command) > 2
    assert main(command) == DONE
    assert len(started) == 1


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd-analyze is not installed")
def test_systemd_accepts_the_unit(tmp_path: Path) -> None:
    unit = tmp_path / "quorate.service"  # the program has to exist
    unit.write_text((DEPLOY / unit.name).read_text().replace("/usr/local/bin/quorate", sys.executable))
    ran = subprocess.run(
        ["systemd-analyze", "verify", str(unit)], capture_output=True, text=True, check=False
    )
    complaints = [line for line in ran.stderr.splitlines() if unit.name in line]
    assert (ran.returncode, complaints) == (0, [])
