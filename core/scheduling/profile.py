"""Measures for how long each process runs on the event loop, while an operator is looking."""

from quorate.core.runtime.ports import Clock, LoopMonitor
from quorate.core.values.pid import Pid


class Profile:
    """Stands in for the scheduler's `LoopMonitor`, so that processes pay nothing while there is no profile.

    Its `tick` changes all the time, so the end of every step is reported. The tick is a clock that leaves out the time of all
    finished steps. So a step does not include the calls that other processes have handled inside it.
    """

    def __init__(self, clock: Clock, monitor: LoopMonitor) -> None:
        self.monitor = monitor
        self.seconds: dict[Pid | None, float] = {}
        self._now = clock.monotonic
        self._counted_s = 0.0

    @property
    def tick(self) -> float:
        return self._now() - self._counted_s

    def count(self, pid: Pid | None, tick: float) -> None:
        """Count a step that began at `tick` and ends now."""
        step_s = self.tick - tick
        self._counted_s += step_s
        self.seconds[pid] = self.seconds.get(pid, 0.0) + step_s

    def blocked_since(self, tick: float) -> float:
        return tick + self._counted_s

    def stack_since(self, began: float) -> str | None:
        return self.monitor.stack_since(began)

    def gc_time_s(self, began: float) -> float:
        return self.monitor.gc_time_s(began)

    def stop(self) -> None:
        self.monitor.stop()
