"""Clears the output of the last real run, so that its verdict is not taken for that of the next one.

A real run cannot be repeated exactly, so its report is kept in the folder `previous`.
"""

import re
from contextlib import suppress
from pathlib import Path

from quorate.cli.failures import CommandFailed
from quorate.cli.output import save_file
from quorate.core.host.real import read_file
from quorate.jepsen_like.history import HistoryError
from quorate.jepsen_like.kept import parse_kept


def clear_output(report: Path | None, junit_file: Path | None) -> None:
    """Move the last report away, and empty the JUnit file. Raises `CommandFailed` if either cannot be written."""
    try:
        if report is not None:
            _put_aside(report)
            save_file(report / "results.json", "")  # so that a wrong path fails before the run
    finally:
        if junit_file is not None:
            save_file(junit_file, "")


def _put_aside(report: Path) -> None:
    previous = report / "previous"
    try:
        names = _files_in(report)
        if not any((report / name).stat().st_size for name in names):
            return  # a refused run leaves only an empty file
        previous.mkdir(exist_ok=True)
        if "history.jsonl" in names:
            for name in _files_in(previous) - names:
                (previous / name).unlink()
        for name in sorted(names):
            (report / name).replace(previous / name)
    except OSError as error:
        raise CommandFailed(f"cannot move the last report to {previous}: {error.strerror}") from error


def _files_in(report: Path) -> set[str]:
    """Return the names of a report's files. Nodes are called n1, n2 and so on, unless its history names others."""
    names = {"results.json", "index.html", "history.jsonl"}
    with suppress(OSError, UnicodeError, HistoryError):
        if record := parse_kept(read_file(report / "history.jsonl").decode()):
            names.update(f"{node}.log" for node in record.logs)
    present = (path.name for path in report.glob("*") if path.is_file())
    return {name for name in present if name in names or re.fullmatch(r"n\d+\.log", name)}
