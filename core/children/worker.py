"""Starts a child for the `def` functions of a pool's runner.

The rest is in `quorate/pools/workers.py`. This part is here, so that a runner can start its first child before it imports that.
"""

from collections.abc import Callable

from quorate.core.host.real import can_guard
from quorate.core.runtime.ports import Child

from .guarded_child import unleased
from .interpreter import Interpreter

GRACE_S = 2.0  # for the `finally` blocks of a function that is stopped
_LABEL = "worker of a runner"


class Worker:
    """One child, which runs `main`. That has to call `workers.work`."""

    def __init__(self, main: Callable[..., object], start: Callable[..., Child] = Interpreter) -> None:
        self.main = main
        self.child = start(main, _LABEL, {}, unleased, grace_s=GRACE_S, environment={})
        self.leased = False


async def start_worker(main: Callable[[], object]) -> Worker | None:
    """Start a runner's first child. Call it before the application is imported, so that both import it concurrently.

    Returns None on a system without such children. Raises `OSError`.
    """
    return Worker(main) if can_guard() else None
