"""Runs the steps of the demo, cleans up in any case, and reports the result."""

import logging
import shutil
from collections.abc import Awaitable
from contextlib import AsyncExitStack

from rich.console import Console

from quorate.core import Clock, QuorateError, RealClock, timeout
from quorate.core.host.real import make_temporary_dir, write_file
from quorate.jepsen_like.real.cluster import RealCluster
from quorate.loop import run

from .report import Json, Plain, Report, Reporter, Rich, StepReport
from .scene import Scene, three_nodes
from .steps import STEPS

log = logging.getLogger("quorate.demo")

STEP_S = 40.0  # after which a step has failed


def demo(*, plain: bool = False, as_json: bool = False, store: str = "raft") -> int:
    """Run the demo. `store` is the name of an engine, whose servers the demo starts itself, or the URL of a database.

    With a URL, the demo has a temporary schema in that database, or a temporary file in that directory.

    Returns 0 if all checks passed, else 1. Ctrl-C and SIGTERM raise `KeyboardInterrupt`.
    """
    console = Console()
    rich = Rich(console)
    reporter = Json() if as_json else Plain() if plain or not console.is_terminal else rich
    try:
        report = run(_play(reporter, store))
    except SystemExit:  # how `run` reports SIGTERM
        raise KeyboardInterrupt from None
    finally:
        rich.close()
    reporter.finish(report)
    return 0 if report.held else 1


async def _play(reporter: Reporter, store: str) -> Report:
    """Run the steps in order, and stop at the first that cannot be finished."""
    clock, cluster, report = RealClock(), three_nodes(store), Report(planned=len(STEPS))
    async with AsyncExitStack() as stack:
        scene = Scene(cluster, reporter, stack)
        for number, (title, play) in enumerate(STEPS.items(), start=1):
            step = scene.step = StepReport(title)
            report.steps.append(step)
            reporter.begin(number, len(STEPS), step)
            started_s = clock.monotonic()
            step.error = await _error_of(play(scene), clock)
            if cluster.failure.done():
                step.error = f"the harness failed: {cluster.failure.exception()}"
            step.took_s = clock.monotonic() - started_s
            report.took_s += step.took_s
            reporter.end(step)
            if step.error:
                break
        if (
            not report.held and report.checks
        ):  # a cluster that did not start is gone, and the error has its log
            await scene.kill_all()
            report.kept = _keep(cluster)
    return report


async def _error_of(step: Awaitable[None], clock: Clock) -> str:
    """Run one step. Returns the error that stopped it, or ""."""
    try:
        async with timeout(clock, STEP_S):
            await step
    except TimeoutError:
        return f"it took longer than {STEP_S:g} s"
    except Exception as error:
        if not isinstance(error, QuorateError):
            log.exception("a step failed with an unexpected error")
        return f"{type(error).__name__}: {error}"
    return ""


def _keep(cluster: RealCluster) -> str:
    """Copy the history, and the log and the data directory of each node, to a new directory. Returns its path."""
    folder = make_temporary_dir("quorate-demo-")
    for name, machine in cluster.machines.items():
        shutil.copytree(machine.home, folder / name)
    write_file(folder / "history.jsonl", cluster.context.history.dump().encode())
    return str(folder)
