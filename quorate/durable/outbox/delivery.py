"""One run of a method for a message of an outbox, in any singleton or entity."""

from typing import TYPE_CHECKING, Any

from quorate.core import CallerError, CallRejected, Codec, DecodeError, From, NotCallable
from quorate.core.servers.replies import as_raised_in_caller
from quorate.durable.transactions.way import Way, running_way
from quorate.registry.routing.messages import encode_failure
from quorate.registry.routing.outbox_calls import MAX_TIMEOUT_S, STILL_RUNNING, UNMARKED, Answer, Attempt

from .post import Post
from .rows import key_of

if TYPE_CHECKING:
    from quorate.durable.transactions.messages import Method

ANSWERS_LIMIT, ANSWER_BYTES = 10_000, 4096


def delivery_key() -> str:
    """The key of the message of `Ref.after_save`, or of the reminder, that is being handled. It is the same in each attempt.

    No other message has it. That of a reminder follows from its object, name, call and time, so each time of a period has its own.
    Pass it to an outside service as the idempotency key. Raises `RuntimeError` in any other code.
    """
    if (way := running_way()) is None or (key := way.key()) is None:
        raise RuntimeError(
            "only a method that runs for ref.after_save(...) or a reminder has a delivery_key(); send this message that way, "
            "or pass a key as an argument"
        )
    return key


class Delivery(Way, From[Any]):
    """It is also the method's `caller()`: a reply is discarded, as in a cast, and `fail` refuses the message."""

    _error: Exception | None = None

    def __init__(self, codec: Codec, method: "Method", attempt: Attempt, failures: int) -> None:
        self.codec, self.method, self.attempt, self.failures = codec, method, attempt, failures

    def key(self) -> str:
        return key_of(self.attempt.stream, self.attempt.number)

    @property
    def waiting(self) -> bool:
        return False

    def reply(self, value: Any) -> None:
        pass

    def fail(self, error: Exception) -> None:
        self._error = self._error or as_raised_in_caller(CallerError(error).error)

    def __repr__(self) -> str:
        return f"From(the outbox, {self.key()})"

    async def admit(self) -> Answer | None:
        try:
            self.args, self.kwargs = self.codec.decode_call(self.attempt.arguments)
        except DecodeError as error:
            raise CallRejected(NotCallable(f"the receiver cannot read the arguments: {error}")) from None
        return None

    async def returned(self, result: object) -> Answer:
        return self._answer(self.refusal or self._error)

    async def refused(self, error: Exception) -> Answer:
        return self._answer(error)

    def _answer(self, refusal: Exception | None) -> Answer:
        raise NotImplementedError


class UnmarkedDelivery(Delivery):
    """A message for a class without a stored state. In place of marks, its node remembers recent answers."""

    def __init__(self, post: Post, codec: Codec, method: "Method", attempt: Attempt, failures: int) -> None:
        super().__init__(codec, method, attempt, failures)
        self._running, self._answers = post.running, post.answers
        self._since = post.clock.monotonic()
        self._identity = attempt.number, post.epoch()  # a loss may have undone what an earlier run did

    async def admit(self) -> Answer | None:
        since = self._running.get(self.key())
        if since is not None and self._since < since + MAX_TIMEOUT_S:  # or that run hangs
            raise CallRejected(NotCallable(STILL_RUNNING))
        if (last := self._answers.get(self.attempt.stream)) and last[0] == self._identity:
            return last[1]
        await super().admit()
        self._running[self.key()] = self._since
        return None

    def close(self) -> None:
        self._running.pop(self.key(), None)

    def _answer(self, refusal: Exception | None) -> Answer:
        answer = (UNMARKED, b"") if refusal is None else encode_failure(self.codec, refusal)
        if len(answer[1]) <= ANSWER_BYTES:
            self._answers[self.attempt.stream] = self._identity, answer
            self._answers.move_to_end(self.attempt.stream)
            if len(self._answers) > ANSWERS_LIMIT:
                self._answers.popitem(last=False)
        return answer
