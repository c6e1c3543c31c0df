"""Runs a coroutine on uvloop if that is installed, else on asyncio's own event loop."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from quorate.core.host.fork_guard import FORK_GUARD
from quorate.core.host.patches import Patches, free_sigterm, sigterm_is_free
from quorate.core.host.real import let_forks_exit, occupy_standard_descriptors

T = TypeVar("T")


def loop_factory() -> Callable[[], asyncio.AbstractEventLoop] | None:
    """Return uvloop's factory for event loops, or None if uvloop is not installed (for example on Windows)."""
    try:
        import uvloop
    except ImportError:
        return None
    occupy_standard_descriptors()
    let_forks_exit(uvloop.new_event_loop)
    return uvloop.new_event_loop


def run(main: Coroutine[Any, Any, T]) -> T:
    """Like `asyncio.run`, but SIGTERM stops the program as Ctrl-C does: `main` is cancelled, so `async with node` drains
    and closes the node.

    Afterwards, this raises `SystemExit(0)` (after Ctrl-C, `KeyboardInterrupt`). A second SIGTERM ends the process
    immediately. The program's own handler for SIGTERM is kept, and so is the default outside of the main thread.
    """
    if not asyncio.iscoroutine(main):
        raise TypeError(f"run() needs a coroutine, for example run(main()), not {main!r}")
    if asyncio._get_running_loop() is not None:
        main.close()
        raise RuntimeError("run() cannot be called from a running event loop")
    if not sigterm_is_free():
        return run_command(main)
    terminated = False

    async def cancelled_by_sigterm() -> T:
        loop, task = asyncio.get_running_loop(), asyncio.current_task()
        assert task is not None

        def terminate(*_: object) -> None:
            nonlocal terminated
            terminated = True
            free_sigterm(terminate)
            task.cancel()
            loop.call_soon_threadsafe(lambda: None)  # wakes the loop

        with Patches() as patches:
            FORK_GUARD.install(patches)  # a forked child must not inherit the handler
            patches.on_sigterm(terminate)
            return await main

    try:
        return run_command(cancelled_by_sigterm())
    except asyncio.CancelledError:
        if not terminated:
            raise
        raise SystemExit(0) from None


def run_command(main: Coroutine[Any, Any, T]) -> T:
    """Like `asyncio.run`. SIGTERM ends the process immediately, so its exit code shows that the command was not completed."""
    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        return runner.run(main)
