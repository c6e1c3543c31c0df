"""What `quorate jepsen check` prints: a verdict as text or as JSON."""

import json
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

from quorate.core.runtime.escapes import printable
from quorate.jepsen_like.history import History
from quorate.jepsen_like.linear import LinearResult
from quorate.jepsen_like.record import Window

from .output import console, print_rows

_ENTRIES_SHOWN = 24


def document(file: Path, model: str, rules: str, result: LinearResult) -> dict[str, Any]:
    verdict = asdict(result.verdict)
    return {
        "file": str(file),
        "model": model,
        "rules": rules,
        **verdict,
        "windows": [asdict(window) for window in result.windows],
        "ignored": [asdict(one) for one in result.ignored],
        "undecided": list(result.undecided),
        "steps": result.steps,
        "states": result.states,
    }


def print_result(file: Path, rules: str, history: History, result: LinearResult) -> None:
    verdict, out = result.verdict, console()
    out.print(printable(f"{file}: {verdict.outcome}"), style="bold", soft_wrap=True)
    if not verdict.problems:
        out.print(printable(f"{verdict.summary}, rules {rules}"))
    for problem in verdict.problems[len(result.windows) :]:  # those with a window are printed below
        out.print(printable(problem))
    if result.undecided and verdict.outcome == "invalid":  # otherwise they are among the problems
        count, keys = len(result.undecided), ", ".join(map(str, result.undecided))
        text = f"{count:,} key{'s' * (count != 1)} left undecided after the first error, and may be invalid too: {keys}"
        out.print(printable(text))
    if total := sum(one.count for one in result.ignored):
        out.print(f"ignored {total:,} operation{'s' * (total != 1)}:")
    for one in result.ignored:
        out.print(printable(f"  {one.count:>{len(f'{total:,}')},} {one.why}"))
    for window in result.windows:
        out.print()
        key = "" if window.key is None else f"{window.key}: "
        out.print(printable(f"{key}{window.why}"), style="bold")
        print_rows(
            ("entry", "process", "", "f", "value", ""), _rows(history, window), numbers=("entry", "process")
        )


def _rows(history: History, window: Window) -> list[Sequence[object]]:
    """Return the entries of a window, or the last ones if it is large. The culprit is among them."""
    rows: list[Sequence[object]] = []
    hidden = len(window.indices) - _ENTRIES_SHOWN
    if hidden > 0:
        rows.append(("…", "", "", "", f"{hidden} earlier entries", ""))
    for index in window.indices[-_ENTRIES_SHOWN:]:
        op = history[index]
        mark = "<- fits nowhere" if index == window.culprit else ""
        rows.append((op.index, op.process, op.type, op.f, _brief(op.value), mark))
    return rows


def _brief(value: object) -> str:
    text = "" if value is None else json.dumps(value, ensure_ascii=False)
    return text if len(text) <= 40 else f"{text[:18]}…{text[-18:]}"
