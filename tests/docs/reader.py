"""A reader of a page: saves its programs, and types its commands into one shell. Only the ports are replaced."""

import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from quorate.core import RealEntropy, RealNetwork
from tests.ports import free_ports
from tests.support import run

from .pages import DOCS, FENCED

PATIENCE_S = 60.0
PORT = re.compile(r"\b(?:80|91)\d\d\b")


def blocks(page: str) -> list[tuple[str, str]]:
    """The language and the text of each code block."""
    return FENCED.findall((DOCS / page).read_text())


def programs(page: str) -> dict[str, str]:
    """The Python blocks of a page, by the file names in their first lines."""
    return {text.split()[1]: text for language, text in blocks(page) if language == "python"}


def shapes(output: str) -> set[str]:
    """The lines of an output without their numbers."""
    return {re.sub(r"\d+", "0", line).strip() for line in output.splitlines()}


class Reader:
    """Goes through the commands of a page in their order."""

    def __init__(self, page: str, folder: Path, shell: "subprocess.Popen[str]") -> None:
        self.folder, self._shell = folder, shell
        every = blocks(page)
        printed = sorted(
            {port for language, text in every if language != "text" for port in PORT.findall(text)}
        )
        ports = run(free_ports(RealNetwork(), RealEntropy(), len(printed))) if printed else []
        free = dict(zip(printed, ports, strict=True))

        def here(text: str) -> str:
            return PORT.sub(lambda port: str(free[port[0]]), text)

        for name, text in programs(page).items():
            (folder / name).write_text(here(text))
        install, *self.left = [
            (here(text), then[1] if then[0] == "text" else "")
            for (language, text), then in zip(every, [*every[1:], ("", "")], strict=True)
            if language == "sh"
        ]
        assert install[0].startswith("pip install path/to/the/clone")

    def type(self, part: str) -> str:
        """Run the next block, which contains `part`. Returns what it has printed."""
        command, _ = self._next(part)
        return self._run(command)

    def look(self, part: str, until: Callable[[str], object]) -> str:
        """Repeat the next block until its output is as wanted. That must have the lines which the page shows, numbers aside."""
        command, shown = self._next(part)
        output = ""

        def wanted() -> object:
            nonlocal output
            self._run(f"{{ {command}}} > output\n")  # apart from what the jobs print meanwhile
            return until(output := self.read("output"))

        self.wait(wanted)
        assert shapes(shown) <= shapes(output)
        return output

    def read(self, name: str) -> str:
        """The text of a file; that of `terminal` is all that the shell and its jobs have printed."""
        path = self.folder / name
        return path.read_text() if path.exists() else ""

    def wait(self, condition: Callable[[], object]) -> None:
        deadline = time.monotonic() + PATIENCE_S
        while not condition():
            assert time.monotonic() < deadline, f"the terminal ends with:\n{self.read('terminal')[-3000:]}"
            time.sleep(0.1)

    def _next(self, part: str) -> tuple[str, str]:
        assert part in self.left[0][0]
        return self.left.pop(0)

    def _run(self, command: str) -> str:
        assert self._shell.stdin is not None
        done, before = self.folder / "done", len(self.read("terminal"))
        self._shell.stdin.write(f"{command}: > done\n")
        self._shell.stdin.flush()
        self.wait(done.exists)
        done.unlink()
        return self.read("terminal")[before:]


@contextmanager
def reading(page: str, folder: Path) -> Iterator[Reader]:
    """At the end, all commands of the page must have been run, and no program may have printed a traceback."""
    env = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}
    env["no_proxy"] = "127.0.0.1"
    env["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{env['PATH']}"
    with (
        (folder / "terminal").open("a") as terminal,
        subprocess.Popen(
            ["bash"],
            stdin=subprocess.PIPE,
            stdout=terminal,
            stderr=terminal,
            text=True,
            cwd=folder,
            env=env,
            start_new_session=True,
        ) as shell,
    ):
        try:
            reader = Reader(page, folder, shell)
            yield reader
            assert reader.left == []
            assert "Traceback" not in reader.read("terminal"), reader.read("terminal")
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
