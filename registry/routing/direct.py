"""The direct way: a call to an idle object on the caller's own node runs in the caller's turn, as a call to a pid does.

It needs no sequence number and is never forwarded, because it begins immediately or takes the usual way. It overtakes nothing: while a
route is `DIRECT` to an ownership of this node, each earlier message has reached the object's mailbox, and a process with a waiting
message takes no inline call. A move that begins meanwhile waits for it, as for any message in progress.

Results and errors pass through the codec at the moment of the reply, so a caller sees no difference to a call from another node.
"""

import asyncio
from collections.abc import Callable
from typing import Any, cast

from quorate.core import Codec, ProcessControl, decode_result, encode_value
from quorate.core.processes.calls import PendingCall

from .messages import CallAnswer, decode_answer, encode_failure

FindLocal = Callable[[bytes, int, bytes], ProcessControl | None]
"""By the name of a shard, the fence of its ownership and a key: the object, if it runs here and no message waits for it to."""


def returned(codec: Codec, value: object) -> tuple[Any, Exception | None]:
    """What the caller gets for the result of a method: a copy, or an error."""
    kind, body = encode_value(codec, value)
    return decode_result(codec, kind, body)


class Copying:
    """Stands in for the future of an inline call that is not over, and gives copies to the call that the caller waits for."""

    __slots__ = ("_codec", "_waiting")

    def __init__(self, codec: Codec, inline: PendingCall, waiting: PendingCall) -> None:
        self._codec = codec
        self._waiting = waiting
        future, inline.future = inline.future, cast("asyncio.Future[Any]", self)
        if not future.done():
            return
        if isinstance(error := future.exception(), Exception):
            self.set_exception(error)
        else:
            self.set_result(future.result())

    def done(self) -> bool:
        return self._waiting.future.done()

    def set_result(self, value: object) -> None:
        self._give(*returned(self._codec, value))

    def set_exception(self, error: Exception) -> None:
        self._give(*decode_answer(self._codec, CallAnswer(0, *encode_failure(self._codec, error))))

    def _give(self, value: object, error: Exception | None) -> None:
        if error is None:
            self._waiting.reply(value)
        else:
            self._waiting.fail(error)
