"""Holds back the news of an exit while other nodes can still find the process by a name.

So whoever has learned of an exit finds no such process any more, and a look-up pays nothing for that. The news are a `Down`, an exit
signal, a last reply, and the answer "there is no such process".
"""

from collections.abc import Callable, Container, Iterator
from typing import Protocol

from quorate.core.runtime.ports import Clock
from quorate.core.values.pid import Pid

CLEANUP_S = 0.1  # for how long a new call waits for a cleanup, which may itself wait for that caller

News = tuple[Callable[..., object], tuple[object, ...]]


class _Kernel(Protocol):
    creation: int
    clock: Clock

    def in_slices(self, steps: Iterator[None]) -> None: ...
    def signal(self, act: Callable[..., object], *args: object) -> None: ...


class HeldExits:
    """Each of the `holders` says, by a serial, whether a name may still be found. It calls `review` when that may have changed.

    The tables in `cleanups` have the serials of the processes whose code still runs.
    """

    def __init__(self, kernel: _Kernel, running: Container[int]) -> None:
        self.holders: list[Callable[[int], bool]] = []
        self.cleanups = [running]
        self._kernel = kernel
        self._held: dict[int, list[News]] = {}
        self._refusals: dict[int, list[News]] = {}  # of serials in `_held`

    def holds(self, pid: Pid) -> bool:
        """Whether the news about an exiting or dead process of this node have to wait."""
        return pid.creation == self._kernel.creation and (
            pid.serial in self._held or self._is_found(pid.serial)
        )

    def tell(self, pid: Pid, tell: Callable[..., object], *args: object) -> None:
        """Call `tell(*args)` as soon as the names of the process are free, after the earlier news."""
        if self.holds(pid):
            self._held.setdefault(pid.serial, []).append((tell, args))
        else:
            tell(*args)

    def refuse(self, pid: Pid, tell: Callable[..., object], *args: object) -> None:
        """Like `tell`, for a call that has not begun. It does not wait for a long cleanup."""
        if not self.holds(pid):
            tell(*args)
            return
        self._held.setdefault(pid.serial, [])
        if pid.serial not in self._refusals:
            self._kernel.clock.call_later(CLEANUP_S, self._refuse_in_cleanup, pid.serial)
        self._refusals.setdefault(pid.serial, []).append((tell, args))

    def review(self, serial: int) -> None:
        if serial in self._held and not self._is_found(serial):
            self._kernel.in_slices(self._steps(self._refusals.pop(serial, []) + self._held.pop(serial)))

    def review_all(self) -> None:
        self._kernel.in_slices(map(self.review, list(self._held)))

    def close(self) -> None:
        """The node stops, and its names end with it."""
        self.holders.clear()
        self.review_all()

    def _is_found(self, serial: int) -> bool:
        return any(holds(serial) for holds in self.holders)

    def _refuse_in_cleanup(self, serial: int) -> None:
        if serial in self._refusals and any(serial in table for table in self.cleanups):
            self._kernel.in_slices(self._steps(self._refusals.pop(serial)))

    def _steps(self, news: list[News]) -> Iterator[None]:
        for tell, args in news:
            self._kernel.signal(tell, *args)
            yield
