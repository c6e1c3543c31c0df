"""The third answer of a gate's check, besides True and False: the code must wait, and may go on later."""

from collections.abc import Callable


class Pause:
    """It is true, because nothing has ended. After `end`, those that have waited must check their gates again."""

    __slots__ = ("_wakers",)

    def __init__(self) -> None:
        self._wakers: dict[Callable[[], object], None] = {}

    def then(self, wake: Callable[[], object]) -> None:
        """Have `wake` called once, at the next `end`."""
        self._wakers[wake] = None

    def end(self) -> None:
        wakers, self._wakers = self._wakers, {}
        for wake in wakers:
            wake()
