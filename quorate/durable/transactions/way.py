"""One run of a method whose ending is recorded: for a call with a key, a reminder, or a message of an outbox.

`Way.run` tells the endings apart. A subclass decides only what is recorded, and who hears of it.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

from quorate.core import CallRejected, Exit, RemoteError
from quorate.core.servers.replies import expected_in, for_the_caller
from quorate.core.values.text import exception_parts
from quorate.registry.errors import Retry
from quorate.registry.objects.deliveries import RUNNING_WAY, count_as_repeated

if TYPE_CHECKING:
    from .transaction_machine import Transaction


class Postponed(CallRejected):
    """Ends a delivery whose method has raised `Retry`. Its object goes on."""


class Way:
    method: Callable[..., Any]
    args: Sequence[Any]
    kwargs: Mapping[str, Any]
    message: "Transaction | None" = None
    repeats = True  # after a failure, without a caller
    is_own = False  # the object has sent it to itself
    of_deleted = False  # ... and was deleted since
    refusal: Exception | None = None  # the library's, which replaces any error of the method
    failures = 0  # of earlier attempts
    begun = False  # changes of the method are saved
    completed = False  # a last block has committed the record
    must_wait = False  # before the method, so even a `def` method needs a task
    # It gets the error that ends the transaction, and returns what to raise.
    watch: Callable[[Any], Any] | None = None

    async def run(self, message: "Transaction | None", call: Callable[..., Awaitable[object]]) -> Any:
        """Await `call(args, kwargs)`, in the transaction `message` if there is one. Returns the reply."""
        self.message = message
        if (reply := await self.admit()) is not None:
            return reply
        RUNNING_WAY.set(running := [self])
        if message is not None:
            message.before_write = self.commits_midway
        try:
            try:
                result = await call(self.args, self.kwargs)
            finally:
                running.clear()
                if message is not None:
                    message.before_write, message.returned = None, True
                self.close()
        except Exit as end:
            await self.exited(end)
            raise
        except BaseException as error:
            if self.refusal is not None and isinstance(error, Exception):
                return await self.refused(self.refusal)
            retry = expected_in(error, (Retry,)) if self.repeats else None
            retry = retry if isinstance(retry, Retry) else None
            told = retry or (None if isinstance(error, CallRejected) else for_the_caller(self.method, error))
            if told is not None and (retry is None or self.completed):
                return await self.refused(told)
            if self.repeats and not self.completed:
                if self.is_own and retry is None and isinstance(error, Exception):
                    count_as_repeated(error)
                await self.failed(retry or error)
            if retry is None:
                raise
            raise Postponed(RemoteError(Retry.__name__, *exception_parts(retry)[1:])) from None
        return await self.returned(result)

    async def admit(self) -> object:
        """Returns the reply if the method must not run. Otherwise `close` follows the method."""

    def close(self) -> None: ...

    def key(self) -> str | None:
        """See `delivery_key`."""

    def commits_midway(self, saved: "Transaction") -> None:
        """While the method runs, its transaction is about to be saved, or one that serves it."""

    def complete(self) -> None:
        """A last block commits now. If the record is known, add it, and set `completed`."""

    async def returned(self, result: object) -> object:
        """Record the ending, and return the reply."""

    async def refused(self, error: Exception) -> object:
        """Like `returned`, after a declared error."""

    async def exited(self, end: Exit) -> None:
        end.reply = await self.returned(end.reply)

    async def failed(self, error: BaseException) -> None:
        """The method has to run again."""


def running_way() -> Way | None:
    return next(iter(RUNNING_WAY.get()), None)


def delivery_attempt() -> int:
    """Which attempt at a reminder, or at a message of `Ref.after_save`, is running. The first is 1. In any other code, it is 1.

    Attempts that have not reached the object count too. After a crash, the count of a message may fall back to one that was stored
    earlier.
    """
    return 1 if (way := running_way()) is None else way.failures + 1


def asks_for_retry(error: BaseException) -> bool:
    """Whether the running delivery ends with a `Retry`."""
    repeats = (way := running_way()) is not None and way.repeats
    return type(error) is Postponed or (repeats and isinstance(expected_in(error, (Retry,)), Retry))
