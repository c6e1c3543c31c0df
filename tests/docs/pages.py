"""Reads the pages of the documentation, and runs what they print."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests import servers

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"
README = ROOT / "README.md"
SKILL = ROOT / "quorate/.agents/skills/quorate/SKILL.md"
MORE_PROGRAMS = ROOT / "tests/docs/more_programs.md"
PAGES = [README, SKILL, *sorted(DOCS.glob("*.md"))]
FENCED = re.compile(r"^```(\w*)\n(.*?)^```", re.MULTILINE | re.DOTALL)


def blocks(text: str, language: str) -> list[str]:
    return [code for kind, code in FENCED.findall(text) if kind == language]


def save_program(text: str, name: str, folder: Path) -> None:
    """Save the block that begins with the name of its file."""
    (program,) = [code for code in blocks(text, "python") if code.startswith(f"# {name}\n")]
    (folder / name).write_text(program)


def with_ports(text: str, first: int) -> str:
    """Replace the ports from 9101 on, which may be in use."""
    return re.sub(r":910([1-3])\b", lambda found: f":{first + int(found[1]) - 1}", text)


@contextmanager
def shell(command: str, folder: Path) -> Iterator["subprocess.Popen[str]"]:
    """Run a command in a terminal of its own, with this Python. Whatever it has started is killed at the end."""
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}
    if os.environ.get("QUORATE_COOKIE") == servers.COOKIE:  # the test runs a PostgreSQL
        inherited["QUORATE_COOKIE"] = servers.COOKIE
    with subprocess.Popen(
        ["bash", "-c", command],
        cwd=folder,
        env=inherited | {"PATH": path, "HOME": str(folder)},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    ) as process:
        try:
            yield process
        finally:
            with suppress(ProcessLookupError, PermissionError):  # macOS raises the latter for zombies
                os.killpg(process.pid, signal.SIGKILL)


def run(command: str, folder: Path) -> tuple[int, str]:
    """Return the exit code and the output of a command."""
    with shell(command, folder) as process:
        output, _ = process.communicate()
        return process.returncode, output


def matches(process: "subprocess.Popen[str]", pattern: str) -> Iterator[re.Match[str]]:
    """The lines of the output that match. The process must not exit."""
    lines = []
    for line in process.stdout or ():
        lines.append(line)
        if found := re.search(pattern, line):
            yield found
    raise AssertionError("the program has exited:\n" + "".join(lines))
