"""The child processes of one activation. It hands over, or ends, only when nothing is left of them."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

from quorate.core.children.guarded_child import Leased
from quorate.core.runtime.ports import Child

C = TypeVar("C", bound=Leased | Child)


class ChildFailed(RuntimeError):
    """The work in a child process has raised, or the process has died."""


def environment_of(name: object, fence: int) -> dict[str, str]:
    """The variables that tell a child for which owner it acts."""
    return {"QUORATE_OWNER": str(name), "QUORATE_FENCE": str(fence)}


class Children:
    """`lasts_s` is for their guards. `task` starts a task of the node, which goes on while the activation stops.

    `grace_s()` is that of the node's session.
    """

    def __init__(
        self,
        lasts_s: Callable[[], float],
        grace_s: Callable[[], float],
        task: Callable[[Coroutine[Any, Any, Any]], "asyncio.Task[Any]"],
    ) -> None:
        self.lasts_s = lasts_s
        self.grace_s = grace_s
        self.task = task
        self._all: list[Leased | Child] = []

    def __bool__(self) -> bool:
        return any(child.ending is None for child in self._all)

    def add(self, child: C) -> C:
        self._all = [*[one for one in self._all if one.ending is None], child]
        return child

    def kill(self) -> None:
        for child in self._all:
            child.kill()

    async def ended(self) -> None:
        """Stop them, and wait until none is left."""
        for child in self._all:
            child.stop()
        for child in self._all:
            await child.ended()
