"""One run of a method for a message of an outbox, in any singleton or entity."""

from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from types import CoroutineType
from typing import TYPE_CHECKING, Any

from quorate.core import (
    CallerError,
    CallRejected,
    Codec,
    DecodeError,
    Exit,
    From,
    GenServer,
    NotCallable,
    call_method,
)
from quorate.core.servers.replies import as_raised_in_caller, for_the_caller
from quorate.registry.routing.messages import encode_failure

from .protocol import DELIVER, UNMARKED, Answer, Attempt
from .rows import key_of

if TYPE_CHECKING:
    from quorate.registry.transactions.messages import Method

_RUNNING: ContextVar["Delivery | None"] = ContextVar("quorate_delivery", default=None)


def delivery_key() -> str:
    """The key of the message of `Ref.after_save` that is being handled. It is the same in each attempt, and no other message has it.

    Pass it to an outside service as the idempotency key. Raises `RuntimeError` in any other code.
    """
    delivery = _RUNNING.get()
    if delivery is None or delivery.over:
        raise RuntimeError(
            "only a method that runs for ref.after_save(...) has a delivery_key(); send this message that way, or pass a key "
            "as an argument"
        )
    return key_of(delivery.attempt.stream, delivery.attempt.number)


class Delivery(From[Any]):
    """It is also the method's `caller()`: a reply is discarded, as in a cast, and `fail` refuses the message."""

    __slots__ = ("_error", "attempt", "over")

    def __init__(self, attempt: Attempt) -> None:
        self.attempt = attempt
        self.over = False
        self._error: Exception | None = None

    @staticmethod
    def instead_of(caller: From[Any]) -> "Delivery | None":
        return _RUNNING.get() if caller._request.method.endswith(DELIVER) else None

    @property
    def waiting(self) -> bool:
        return False

    def reply(self, value: Any) -> None:
        pass

    def fail(self, error: Exception) -> None:
        self._error = self._error or as_raised_in_caller(CallerError(error).error)

    def __repr__(self) -> str:
        return f"From(the outbox, {key_of(self.attempt.stream, self.attempt.number)})"

    async def run(
        self,
        codec: Codec,
        method: "Method",
        call: Callable[[list[Any], dict[str, Any]], Awaitable[object]],
        answer: Callable[[Answer | None], Answer],
    ) -> Answer:
        """Await `call(args, kwargs)`. `answer` gets the declared error, if any. Other errors are raised, so the sender tries again."""
        try:
            args, kwargs = codec.decode_call(self.attempt.arguments)
        except DecodeError as error:
            raise CallRejected(NotCallable(f"the receiver cannot read the arguments: {error}")) from None
        _RUNNING.set(self)
        try:
            await call(args, kwargs)
        except Exit as end:
            end.reply = answer(self._refusal(codec))
            raise
        except CallRejected:
            raise
        except BaseException as error:
            if (told := for_the_caller(method, error)) is None:
                raise
            return answer(encode_failure(codec, told))
        finally:
            self.over = True
        return answer(self._refusal(codec))

    def _refusal(self, codec: Codec) -> Answer | None:
        return None if self._error is None else encode_failure(codec, self._error)


def at_least_once(method: "Method") -> "Method":
    """The variant `DELIVER` of a method, for a class that has no state to keep marks in."""

    async def deliver(server: GenServer, /, *fields: Any) -> Answer:
        async def call(args: list[Any], kwargs: dict[str, Any]) -> None:
            if type(result := call_method(method, server, args, kwargs)) is CoroutineType:
                await result

        codec = server._quorate_cell.kernel.codec
        return await Delivery(Attempt(*fields)).run(
            codec, method, call, lambda refusal: refusal or (UNMARKED, b"")
        )

    vars(deliver)["_quorate_reentrant"] = hasattr(method, "_quorate_reentrant")
    return deliver
