"""The result of an operation that belongs to the node, and not to its caller."""

import asyncio
from dataclasses import dataclass


@dataclass(eq=False, slots=True)
class Pending[T]:
    """An operation that goes on whether or not anybody awaits its result."""

    _future: asyncio.Future[T | Exception]

    async def result(self) -> T:
        outcome = self._future.result() if self._future.done() else await asyncio.shield(self._future)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome
