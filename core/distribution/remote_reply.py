"""The reply to a call from another node."""

from collections.abc import Callable

from quorate.core.errors import Busy, EncodeError, ResultLost, TooLarge
from quorate.core.lanes.signal_lane import SignalLane
from quorate.core.scheduling.call_context import current_sender
from quorate.core.values.codec import Codec
from quorate.core.values.frames import FRAME_BYTES, WhenFull
from quorate.core.values.packing import pack

from .call_results import encode_error
from .signals import FAILURE, REPLY


class RemoteReply:
    """Sends the reply to the call with the number `reply_id` of the node `node`.

    `lane_to(node, creation)` returns None if that node cannot be reached. The reply keeps its place among the signals from the
    process `sender` (None: the one that replies) to `receiver`.
    """

    __slots__ = ("_codec", "_lane_to", "_receiver", "_sender", "creation", "node", "reply_id")

    def __init__(
        self,
        codec: Codec,
        lane_to: Callable[[str, int], SignalLane | None],
        node: str,
        creation: int,
        reply_id: int,
        sender: int | None = None,
        receiver: int | None = None,
    ) -> None:
        self._codec = codec
        self._lane_to = lane_to
        self.node = node
        self.creation = creation
        self.reply_id = reply_id
        self._sender = sender
        self._receiver = receiver

    def reply(self, value: object) -> None:
        attachments: list[bytes] = []
        try:
            try:
                payload = self._codec.encode_attached(
                    [REPLY, self.reply_id, self.creation, value], attachments, "result"
                )
            except EncodeError:
                self._codec.encode(value, "result")  # its error names the part of the result
                raise
            self._send(payload, attachments)
        except (EncodeError, TooLarge, Busy) as error:
            self.fail(ResultLost(f"the call was carried out, but its result cannot be sent: {error}"))

    def fail(self, error: Exception) -> None:
        try:
            self._send(self._failure(error), [])
        except (TooLarge, Busy):
            self._send(
                self._failure(
                    ResultLost(
                        f"the call has raised {type(error).__name__:.100}, which is too large to be sent"
                    )
                ),
                [],
            )

    def _failure(self, error: Exception) -> bytes:
        return pack([FAILURE, self.reply_id, self.creation, *encode_error(self._codec, error)])

    def _send(self, payload: bytes, attachments: list[bytes]) -> None:
        """A large reply may be refused, so that it does not cost the link. Its caller gets an error instead."""
        lane = self._lane_to(self.node, self.creation)
        if lane is not None:
            when_full = WhenFull.WAIT if attachments or len(payload) > FRAME_BYTES else WhenFull.OWED
            sender = current_sender() if self._sender is None else self._sender
            lane.send_signal(payload, sender, self._receiver, attachments, when_full)
