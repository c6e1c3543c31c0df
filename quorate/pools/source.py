"""The process on a runner that runs one generator for one reader."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing
from typing import Any

from quorate.core import CallerError, Exit, GenServer, RemoteError
from quorate.core.values.pid import SHUTDOWN
from quorate.core.values.text import exception_parts

from .replies import DONE, OF_WORKERS, Reply
from .workers import Workers, blocks

END = "end"  # a message. It waits until the generator has ended, so it interrupts no cleanup


class Source(GenServer):
    """It exits after its stream. `failure` returns the reply for an error of `Workers`."""

    def __init__(
        self, fn: Callable[..., Any], workers: Workers, failure: Callable[[BaseException], Reply]
    ) -> None:
        self._fn, self._workers, self._failure = fn, workers, failure
        self.returned = False  # the generator has reached its end

    async def items(self, skip: int, /, *args: Any, **kwargs: Any) -> AsyncIterator[Reply]:
        """Yield what the generator yields, but for the first `skip` items."""
        fn = self._fn
        self.process.send(self.pid, END)
        try:
            items: AsyncGenerator[Any, None] = (
                self._workers.stream(fn, args, kwargs) if blocks(fn) else fn(*args, **kwargs)
            )
            async with aclosing(items):
                async for item in items:
                    if (skip := skip - 1) < 0:
                        yield DONE, item
            self.returned = True
        except GeneratorExit, KeyboardInterrupt:
            raise
        except BaseException as error:
            task = asyncio.current_task()
            if isinstance(error, asyncio.CancelledError) and (task is None or task.cancelling()):
                raise
            if not blocks(fn) or type(error) not in OF_WORKERS:
                raise CallerError(RemoteError(*exception_parts(error))) from None
            yield self._failure(error)

    def handle_info(self, message: object) -> None:
        if message == END:
            raise Exit(SHUTDOWN)
