"""The reply to a call from another node."""

from collections.abc import Callable

from quorate.core.errors import Busy, EncodeError, ResultLost, TooLarge
from quorate.core.lanes.signal_lane import SignalLane
from quorate.core.processes.calls import Ticket
from quorate.core.processes.kernel import Kernel
from quorate.core.scheduling.call_context import CURRENT_PID
from quorate.core.values.frames import WhenFull
from quorate.core.values.packing import pack
from quorate.core.values.pid import Pid

from .call_results import encode_error
from .peer_state import suspend
from .pending_calls import BY_DIGEST, digest_of
from .signals import FAILURE, REPLY


class RemoteReply:
    """Sends the reply to the call with the number `reply_id` of the node `node`.

    `lane_to(node, creation)` returns None if that node cannot be reached. The reply keeps its place among the signals from the
    process that replies to `receiver`. `callee` is the serial of the process that was called.
    """

    __slots__ = ("_callee", "_kernel", "_lane_to", "_receiver", "creation", "node", "reply_id")

    def __init__(
        self,
        kernel: Kernel,
        lane_to: Callable[[str, int], SignalLane | None],
        node: str,
        creation: int,
        reply_id: int,
        callee: int | None = None,
        receiver: int | None = None,
    ) -> None:
        self._kernel = kernel
        self._lane_to = lane_to
        self.node = node
        self.creation = creation
        self.reply_id = reply_id
        self._callee = callee
        self._receiver = receiver

    def reply(self, value: object) -> None:
        attachments: list[bytes] = []
        try:
            try:
                payload = self._kernel.codec.encode_attached(
                    [REPLY, self.reply_id, self.creation, value], attachments, "result", (value,)
                )
            except EncodeError:
                self._kernel.codec.encode(value, "result")  # its error names the part of the result
                raise
            self._send(payload, attachments)
        except (EncodeError, TooLarge, Busy) as error:
            self.fail(ResultLost(f"the call was carried out, but its result cannot be sent: {error}"))

    def fail(self, error: Exception) -> None:
        try:
            self._send(self._failure(error), [])
        except TooLarge, Busy:
            self._send(
                self._failure(
                    ResultLost(
                        f"the call has raised {type(error).__name__:.100}, which is too large to be sent"
                    )
                ),
                [],
            )

    def ticket(self, here: Pid) -> Ticket:
        return Ticket(self.node, self.creation, BY_DIGEST, digest_of(self.reply_id), 0)

    def _failure(self, error: Exception) -> bytes:
        return pack([FAILURE, self.reply_id, self.creation, *encode_error(self._kernel.codec, error)])

    def _send(self, payload: bytes, attachments: list[bytes]) -> None:
        lane = self._lane_to(self.node, self.creation)
        if lane is None:
            return
        replier = CURRENT_PID.get()
        sender = replier.serial if replier else 0
        if not sender and self._callee and self._callee not in self._kernel.cells:
            sender = self._callee  # `NoProcess` comes after its last messages
        if lane.send_signal(payload, sender, self._receiver, attachments, WhenFull.REPLY):
            suspend(self._kernel, lane, replier, self._receiver)
