"""Implements `quorate jepsen run`: runs one spec on real processes, shows its progress, and writes its files."""

import asyncio
import signal
import sys
from math import inf
from pathlib import Path

from rich.console import Console
from rich.live import Live

from quorate.cli.failures import INTERRUPTED
from quorate.cli.json_text import json_text
from quorate.cli.output import print_json, save_file, say
from quorate.cli.sim.command import VERDICT_CODES
from quorate.cli.sim.output import LINE_S, people_console
from quorate.core import RealClock, sleep
from quorate.jepsen_like.kept import kept
from quorate.jepsen_like.real.runner import RealRun
from quorate.jepsen_like.real.spec import RealSpec
from quorate.jepsen_like.record import RunRecord
from quorate.jepsen_like.report import document, junit, render, summarise

from .view import Progress, print_result, print_start

PICTURE_S = 0.25
BLOCKED_S = (
    3.0  # if the loop has not handled a signal for so long, the next one interrupts the code that blocks it
)
ECHO_S = 0.5  # signals within this time count as one, since `timeout` sends two
SIGNALS = signal.SIGINT, signal.SIGTERM, signal.SIGHUP


def run_real(spec: RealSpec, report: Path | None, junit_file: Path | None, *, as_json: bool) -> int:
    """Run, print and save, and return the exit code. Raises `QuorateError` if the run cannot begin."""
    people = people_console(json=as_json, to_stderr=False)
    handlers = {number: signal.getsignal(number) for number in SIGNALS}
    try:
        record, interrupted = asyncio.run(_run(spec, people))
        _publish(record, people, report, junit_file, as_json=as_json)
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
    return INTERRUPTED if interrupted else VERDICT_CODES[record.outcome]


def _publish(
    record: RunRecord, people: Console, report: Path | None, junit_file: Path | None, *, as_json: bool
) -> None:
    summary = summarise(record)
    if report is not None:
        save_file(report / "history.jsonl", kept(record))
        save_file(report / "index.html", render(record))
        save_file(report / "results.json", json_text(document(summary), 1) + "\n")
        for node, text in record.logs.items():
            save_file(report / f"{node}.log", text)
    if junit_file is not None:
        save_file(junit_file, junit([summary]))
    print_result(people, record, summary, None if report is None else str(report / "index.html"))
    if as_json:
        print_json(document(summary))


async def _run(spec: RealSpec, people: Console) -> tuple[RunRecord, bool]:
    """Return the record, and whether a signal has ended the run."""
    run = RealRun(spec)
    print_start(people, run)
    running = asyncio.create_task(run.run())
    interrupts = _Interrupts(run, running)
    showing = asyncio.create_task(_show(run, people))
    await asyncio.wait([running])
    showing.cancel()
    await asyncio.wait([showing])
    for sentence in run.cluster.swept:
        print(sentence, file=sys.stderr)
    if running.cancelled():
        raise KeyboardInterrupt
    return running.result(), interrupts.seen


class _Interrupts:
    """Passes signals on to a run. Its handlers outlast the loop, so that no signal keeps the files from being written."""

    def __init__(self, run: RealRun, running: "asyncio.Task[RunRecord]") -> None:
        self.seen = False
        self._run = run
        self._running = running
        self._last_s = -inf  # when the last signal came that counted
        self._waiting_since_s = inf  # of the first signal that the loop has not handled yet
        for number in SIGNALS:
            if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:  # under nohup
                signal.signal(number, self._handle)

    def _handle(self, *_: object) -> None:
        if self._running.done():
            return
        now_s = RealClock().monotonic()
        if now_s - self._waiting_since_s > BLOCKED_S:
            self._waiting_since_s = inf
            raise KeyboardInterrupt
        if now_s - self._last_s > ECHO_S:
            self._last_s, self._waiting_since_s = now_s, min(self._waiting_since_s, now_s)
            self._running.get_loop().call_soon_threadsafe(self._interrupt)

    def _interrupt(self) -> None:
        if self._run.phase == "starting" and not self.seen:  # there is nothing to report yet
            self._running.cancel()
        self.seen, self._waiting_since_s = True, inf
        self._run.interrupt()


async def _show(run: RealRun, people: Console) -> None:
    progress, clock = Progress(run), RealClock()
    if people.is_terminal and not people.quiet:
        with Live(console=people, transient=True, auto_refresh=False) as live:
            while True:
                live.update(progress.picture(), refresh=True)
                await sleep(clock, PICTURE_S)
    while True:
        await sleep(clock, LINE_S)
        say(progress.line(), err=True)
