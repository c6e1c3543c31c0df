"""`quorate entities CLASS --import`: reads an export piece by piece, and sends it to a node."""

import asyncio
import io
import json
import sqlite3
import sys
import zlib
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import closing, suppress
from decimal import Decimal
from typing import Any, NamedTuple

from quorate.core import QuorateError, TooLarge
from quorate.durable.entities.lines import LINE_CHARACTERS, TOO_LONG, key_of
from quorate.durable.entities.tags import TOO_DEEP

from . import output
from .failures import DONE, FAILED, UNREACHABLE
from .json_documents import NOT_UTF_8, Document, Documents

BATCH_LINES, BATCH_BYTES, BATCHES = 50, 256 * 1024, 4
PROGRESS_LINES = 1000
OUTCOMES = ("changed", "created", "unchanged", "repeated", "refused", "unknown")

Send = Callable[[Sequence[str | bytes]], Awaitable[Any]]  # returns the outcome of each line, and a remark


class _Line(NamedTuple):
    place: str
    text: str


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
        lines = io.TextIOWrapper(file, "utf-8-sig", "surrogateescape")
        found, sending = iter(Documents(lines)), list[asyncio.Task[None]]()
        with lines, closing(sqlite3.connect("")) as seen:  # a temporary file, so memory stays flat
            seen.execute("CREATE TABLE seen (key BLOB PRIMARY KEY, place) WITHOUT ROWID")
            try:
                while batch := await asyncio.to_thread(_batch, found):  # a pipe may pause
                    valid = [line for document in batch if (line := self._checked(document, seen))]
                    sending.append(asyncio.create_task(self._send(valid, send)))
                    # The node parses a line in one turn, which long lines must not share.
                    is_long = any(len(line.text) > BATCH_BYTES for line in valid)
                    while len(sending) >= (1 if is_long else BATCHES):
                        await sending.pop(0)
                await asyncio.gather(*sending)
            finally:
                for task in sending:
                    task.cancel()
                await asyncio.gather(*sending, return_exceptions=True)

    def _checked(self, document: Document, seen: sqlite3.Connection) -> _Line | None:
        """Returns None if it is refused."""
        place = document.place
        try:
            line = _parsed(document)
            key = key_of(line)
            text = json.dumps(line, ensure_ascii=False, separators=(",", ":"))
            if len(text.encode()) > LINE_CHARACTERS:
                raise ValueError(TOO_LONG)
            if seen.execute("INSERT OR IGNORE INTO seen VALUES (?, ?)", (key, place)).rowcount:
                return _Line(place, text)
            why = f"{seen.execute('SELECT place FROM seen WHERE key = ?', (key,)).fetchone()[0]} has the same key"
        except UnicodeError:
            why = NOT_UTF_8
        except RecursionError:
            why = TOO_DEEP
        except (ValueError, ArithmeticError, QuorateError) as error:
            why = str(error)
        self._note(place, "refused", why)
        return None

    async def _send(self, lines: list[_Line], send: Send) -> None:
        texts = [line.text for line in lines]
        self.counts["unknown"] += len(lines)
        try:
            results = await send(texts)
        except TooLarge:  # nothing was sent
            results = [await _send_alone(text, send) for text in texts]
        self.counts["unknown"] -= len(lines)
        for line, (outcome, remark) in zip(lines, results, strict=True):
            self._note(line.place, outcome, remark)

    def _note(self, place: str, outcome: str, remark: str) -> None:
        self.counts[outcome] += 1
        self._reported += 1
        if remark:
            output.say(f"{place}: {outcome}: {remark}", err=True)
        if self._reported % PROGRESS_LINES == 0:
            print(
                f"{self._reported:,} so far",
                end="\r" if sys.stderr.isatty() else "\n",
                file=sys.stderr,
                flush=True,
            )


def _batch(found: Iterator[Document]) -> list[Document]:
    batch, size_bytes = [], 0
    for document in found:
        batch.append(document)
        size_bytes += len(document.text)
        if len(batch) == BATCH_LINES or size_bytes >= BATCH_BYTES:
            break
    return batch


def _parsed(document: Document) -> Any:
    if document.problem:
        raise ValueError(document.problem)
    if len(document.text.encode().translate(None, b" \t\n")) > LINE_CHARACTERS:
        raise ValueError(TOO_LONG)
    return json.loads(document.text, object_pairs_hook=_without_repetition, parse_float=_unrounded)


async def _send_alone(text: str, send: Send) -> Any:
    """The outcome of a line, and a remark. The JSON of a state may be several times its size, and then compresses well."""
    with suppress(TooLarge):
        return (await send([text]))[0]
    try:
        return (await send([zlib.compress(text.encode())]))[0]
    except TooLarge as error:
        return "refused", f"{error}. Import it with import_state in Python"
