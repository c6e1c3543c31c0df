"""Work that is done soon, but not too often."""

from collections.abc import Callable

from quorate.core import BackgroundTasks, Clock, sleep


class Paced:
    """Calls `act` in the turn after `soon()`, but at least `pause_s` after the last time. One call serves all who have asked."""

    def __init__(
        self, clock: Clock, tasks: BackgroundTasks, pause_s: float, act: Callable[[], object]
    ) -> None:
        self._clock = clock
        self._tasks = tasks
        self._pause_s = pause_s
        self._act = act
        self._due = self._running = False

    def soon(self) -> None:
        self._due = True
        if not self._running:
            self._running = True
            self._tasks.start(self._run())

    async def _run(self) -> None:
        try:
            while self._due:
                self._due = False
                self._act()
                await sleep(self._clock, self._pause_s)
        finally:
            self._running = False
