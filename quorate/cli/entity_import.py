"""`quorate entities CLASS --import`: reads an export piece by piece, and sends it to a node."""

import asyncio
import io
import json
import sqlite3
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import closing
from decimal import Decimal
from typing import Any

from quorate.core import QuorateError
from quorate.registry.entities.lines import LINE_CHARACTERS, key_of

from . import output
from .failures import DONE, FAILED, UNREACHABLE

BATCH_LINES, BATCH_CHARACTERS, BATCHES = 50, 256 * 1024, 4
PROGRESS_LINES = 1000
OUTCOMES = ("changed", "created", "unchanged", "repeated", "refused", "unknown")

Send = Callable[[list[str]], Awaitable[Any]]  # returns the outcome of each line, and a remark


def documents(lines: Iterable[str]) -> Iterator[tuple[int, str]]:
    """Each object, with the number of its first line. One that is pretty-printed goes on in lines that are indented further."""
    first, indent, size, held = 0, 0, 0, list[str]()
    for number, marked in enumerate(lines, 1):
        text = (line := marked.lstrip("\ufeff")).lstrip()
        depth = len(line) - len(text)
        is_whole = len(held) == 1 and held[0].rstrip().endswith("}")
        if held and (is_whole or (text.startswith("{") and depth <= indent)):
            yield first, "".join(held)
            held = []
        if not held:
            first, indent, size = number, depth, 0
        if (held or text) and size <= LINE_CHARACTERS:
            held.append(line)
            size += len(line)
    if held:
        yield first, "".join(held)


def _without_repetition(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    if len(found := dict(pairs)) < len(pairs):
        raise ValueError(
            f"an object has {Counter(name for name, _ in pairs).most_common(1)[0][0]!r:.100} twice"
        )
    return found


def _unrounded(text: str) -> float:
    if Decimal(repr(number := float(text))) != Decimal(text):
        raise ValueError(
            f'a number would be rounded to {number}. Write that, or {{"$decimal": "{text:.100}"}}'
        )
    return number


class Import:
    """One run. A line counts as unknown from when it is sent until its answer, so the counts also hold after Ctrl-C."""

    def __init__(self, *, dry_run: bool) -> None:
        self.counts: dict[str, int] = dict.fromkeys(OUTCOMES, 0)
        self._dry_run = dry_run
        self._reported = 0

    def summary(self) -> str:
        counts = ", ".join(f"{count:,} {name}" for name, count in self.counts.items() if count)
        return "dry run: " * self._dry_run + (counts or "no entity was read")

    def exit_code(self) -> int:
        is_done = any(self.counts.values()) and not self.counts["refused"]
        return UNREACHABLE if self.counts["unknown"] else DONE if is_done else FAILED

    async def run(self, file: Any, send: Send) -> None:
        source = io.BufferedReader(file)
        encoding = json.detect_encoding((await asyncio.to_thread(source.peek, 4))[:4])
        lines = io.TextIOWrapper(source, encoding, "surrogateescape" if "8" in encoding else "replace")
        found, sending = documents(lines), list[asyncio.Task[None]]()
        with lines, closing(sqlite3.connect("")) as seen:  # a temporary file, so memory stays flat
            seen.execute("CREATE TABLE seen (key BLOB PRIMARY KEY, line) WITHOUT ROWID")
            try:
                while batch := await asyncio.to_thread(_batch, found):  # a pipe may pause
                    valid = {number: text for number, text in batch if self._is_valid(number, text, seen)}
                    sending.append(asyncio.create_task(self._send(valid, send)))
                    if len(sending) == BATCHES:
                        await sending.pop(0)
                await asyncio.gather(*sending)
            finally:
                for task in sending:
                    task.cancel()
                await asyncio.gather(*sending, return_exceptions=True)

    def _is_valid(self, number: int, text: str, seen: sqlite3.Connection) -> bool:
        try:
            if len(text.encode()) > LINE_CHARACTERS:
                raise ValueError(
                    "it is over 8 MiB. Give each entity its own line, and change larger ones with a method"
                )
            key = key_of(json.loads(text, object_pairs_hook=_without_repetition, parse_float=_unrounded))
            if seen.execute("INSERT OR IGNORE INTO seen VALUES (?, ?)", (key, number)).rowcount:
                return True
            why = f"line {seen.execute('SELECT line FROM seen WHERE key = ?', (key,)).fetchone()[0]} has the same key"
        except json.JSONDecodeError as error:
            number += min(error.lineno - 1, text.rstrip().count("\n"))
            why = f"invalid JSON in column {error.colno}: {error.msg}"
        except UnicodeError:
            why = "it is not in UTF-8. Save the file in that encoding"
        except (ValueError, ArithmeticError, RecursionError, QuorateError) as error:
            why = str(error)
        self._note(number, "refused", why)
        return False

    async def _send(self, lines: dict[int, str], send: Send) -> None:
        self.counts["unknown"] += len(lines)
        results = await send(list(lines.values()))
        self.counts["unknown"] -= len(lines)
        for number, (outcome, remark) in zip(lines, results, strict=True):
            self._note(number, outcome, remark)

    def _note(self, number: int, outcome: str, remark: str) -> None:
        self.counts[outcome] += 1
        self._reported += 1
        if remark:
            output.say(f"line {number}: {outcome}: {remark}", err=True)
        if self._reported % PROGRESS_LINES == 0:
            print(
                f"{self._reported:,} so far",
                end="\r" if sys.stderr.isatty() else "\n",
                file=sys.stderr,
                flush=True,
            )


def _batch(found: Iterator[tuple[int, str]]) -> list[tuple[int, str]]:
    batch, size = [], 0
    for one in found:
        batch.append(one)
        if len(batch) == BATCH_LINES or (size := size + len(one[1])) >= BATCH_CHARACTERS:
            break
    return batch
