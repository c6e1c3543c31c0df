"""How a pytest test fails: its message, and the report that it keeps."""

import re
import shlex
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from quorate.core.host.real import write_file
from quorate.jepsen_like.record import RunRecord
from quorate.jepsen_like.report import render
from quorate.jepsen_like.runs.checking import unserved

if TYPE_CHECKING:  # `from quorate import *` must work without it
    import pytest

REPORTS = "quorate-reports"
WARNINGS_SHOWN = 5
NAME_LIMIT = 150  # characters of a test's id in the name of a file


class Reports:
    """The files that one test keeps."""

    def __init__(self, request: "pytest.FixtureRequest") -> None:
        self._config = request.config
        self._test_id: str = request.node.nodeid
        self._file = request.path

    def command(self, *options: str) -> str:
        """Return the command that runs only this test."""
        return shlex.join(
            ["pytest", f"{self.shown(self._file)}::{self._test_id.partition('::')[2]}", *options]
        )

    def path(self, ending: str) -> Path:
        folder: str | None = self._config.getoption("quorate_report", None)
        base = (
            self._config.rootpath / REPORTS if folder is None else self._config.invocation_params.dir / folder
        )
        name = re.sub(r"\W+", "-", self._test_id.replace(".py::", "-")).strip("-")[-NAME_LIMIT:]
        return base / f"{name}{ending}"

    def keep(self, record: RunRecord, page: Path) -> str:
        """Write a report. Returns the line that leads to it."""
        write_file(page, render(record).encode("utf-8", "surrogatepass"))
        return f"  report: {self.shown(page)}"

    def shown(self, path: Path) -> str:
        here = self._config.invocation_params.dir
        return str(path.relative_to(here) if path.is_relative_to(here) else path)


def reasons(record: RunRecord) -> list[str]:
    """Return the lines that explain the outcome, except for the test's own error, which pytest shows."""
    return [
        f"  {verdict.checker}: {text}"
        for verdict in record.verdicts
        if verdict.outcome == record.outcome and verdict.checker != "test"
        for text in verdict.problems or (verdict.summary,)
    ]


def hints(record: RunRecord, error: BaseException | None, warnings: Iterable[str]) -> list[str]:
    """Return the first distinct warnings of the nodes, if nothing was served or the test has timed out."""
    if not (isinstance(error, TimeoutError) or unserved(record.history)):
        return []
    return [f"  warning: {text}" for text in list(dict.fromkeys(warnings))[:WARNINGS_SHOWN]]


def fail(lines: Sequence[str], error: BaseException | None = None) -> NoReturn:
    """Fail the test, with its own error if there is one, so that pytest shows the line and `--pdb` stops there."""
    __tracebackhide__ = True
    import pytest

    if error is None:
        pytest.fail("\n".join(lines), pytrace=False)
    error.add_note("\n".join(lines))
    raise error
