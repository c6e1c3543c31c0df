"""Holds back the news of an exit while other nodes can still find the process by a name.

So whoever has learned of an exit finds no such process any more, and a look-up pays nothing for that. The news are a `Down`, an exit
signal, a last reply, and the answer "there is no such process". They keep their order.
"""

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from quorate.core.values.pid import Pid

if TYPE_CHECKING:
    from .kernel import Kernel

CLEANUP_S = 0.1  # for how long callers wait for a cleanup, which may itself wait for one of them

News = tuple[Callable[..., object], tuple[object, ...]]


class HeldExits:
    """Each of the `holders` says, by a serial, whether a name may still be found. It calls `review` when that may have changed."""

    def __init__(self, kernel: "Kernel") -> None:
        self.holders: list[Callable[[int], bool]] = []
        self._kernel = kernel
        self._held: dict[int, list[News]] = {}

    def hold(self, pid: Pid, tell: Callable[..., object], *args: object) -> bool:
        """Call `tell(*args)` when the names of an exiting or dead process are free. If they are, only return False."""
        serial, kernel = pid.serial, self._kernel
        if pid.creation != kernel.creation:
            return False
        if serial not in self._held:
            if not self._is_found(serial):
                return False
            self._held[serial] = []
            if serial in kernel.cells:
                kernel.clock.call_later(CLEANUP_S, self._release_if_exiting, serial)
        self._held[serial].append((tell, args))
        return True

    def tell(self, pid: Pid, tell: Callable[..., object], *args: object) -> None:
        """Like `hold`, but call it now if the names are free."""
        if not self.hold(pid, tell, *args):
            tell(*args)

    def review(self, serial: int) -> None:
        if serial in self._held and not self._is_found(serial):
            self._release(serial)

    def review_all(self) -> None:
        self._kernel.in_slices(self.review(serial) for serial in list(self._held))

    def close(self) -> None:
        """The node stops, and its names end with it."""
        self.holders.clear()
        self.review_all()

    def _is_found(self, serial: int) -> bool:
        return any(holds(serial) for holds in self.holders)

    def _release_if_exiting(self, serial: int) -> None:
        if serial in self._held and serial in self._kernel.cells:
            self._release(serial)

    def _release(self, serial: int) -> None:
        self._kernel.in_slices(self._steps(self._held.pop(serial)))

    def _steps(self, news: list[News]) -> Iterator[None]:
        for tell, args in news:
            self._kernel.signal(tell, *args)
            yield
