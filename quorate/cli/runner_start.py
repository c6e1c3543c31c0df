"""The entrance of `quorate runner`. It starts the first child before most of the library is imported.

The child and the runner then import the library and the application concurrently, so a cold start waits for that once.
"""

import asyncio
import os

from quorate.core.children.worker import start_worker
from quorate.loop import loop_factory

_TARGET_VARIABLE = "QUORATE_RUNNER_NODE"  # for the runner's children


def main(target: str, host: str | None = None) -> int:
    """Run a runner with the node that `module:name` leads to, and return the exit code. The process has to exit then."""
    os.environ[_TARGET_VARIABLE] = target
    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        asyncio.set_event_loop(runner.get_loop())  # a module may keep what `get_event_loop()` returns
        first = runner.run(start_worker(work))
        from .runner_command import run

        return run(runner, first, target, host)


def work() -> None:
    """The program of a child that runs the runner's `def` functions."""
    from .runner_command import run_child

    run_child(os.environ[_TARGET_VARIABLE])
