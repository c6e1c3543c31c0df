"""Sends the requests of one store to the leader, or to a replica that passes them on, and numbers them.

A response to an earlier start of this node is never taken for one to this start. Nothing is sent after the store has
stopped. Errors of the network never reach the callers.

Proposals share their connection with keepalives. So at most `ON_WAY_BYTES` of them are on their way, or a single larger
one. The others wait here, in order, until the receiver confirms that it has read the earlier ones.
"""

import asyncio
import logging
from collections import OrderedDict
from collections.abc import Callable
from contextvars import Context

from quorate.consensus.transport import StoreChannel, Transport
from quorate.core import Entropy
from quorate.core.host.hurry import Hurry

from .protocol import (
    AskReceipt,
    LeaderRequest,
    LeaderResponse,
    Message,
    Proposals,
    Propose,
    Receipt,
    RefusalReason,
    Refused,
)

log = logging.getLogger("quorate.consensus")

JOINED_BYTES = 256 * 1024  # limit for several proposals in one message
ON_WAY_BYTES = 1 << 20  # of proposals that were sent, and whose receipt is not confirmed
WAITING_BYTES = 16 << 20  # of proposals that wait; further ones are not accepted

Reply = Callable[[LeaderResponse], object]


class Outbox:
    """Sends messages until it is closed. A message to a peer that is not connected is dropped."""

    def __init__(self, transport: Transport | None) -> None:
        self._transport = transport

    def close(self) -> None:
        self._transport = None

    def send(self, peer: str, channel: StoreChannel, payload: bytes) -> bool:
        """Send a message. Returns False if it was certainly not sent."""
        if self._transport is None:
            return False
        try:
            return self._transport.send(peer, channel, payload)
        except Exception:
            log.exception("failed to send a message of %d bytes to %s", len(payload), peer)
            return True


class LeaderClient:
    """Serves the store of the node `name`.

    `leader()` returns the node to ask, or None. If that is this node, `serve` answers the request. `send(peer, message)`
    returns False if the message was certainly not sent. `answered(peer, answer)` is called from the loop, never from
    inside `ask`.
    """

    def __init__(
        self,
        name: str,
        leader: Callable[[], str | None],
        serve: Callable[[LeaderRequest, Reply], object],
        send: Callable[[str, Message], bool],
        answered: Callable[[str, LeaderResponse], None],
        entropy: Entropy,
        hurry: Hurry,
    ) -> None:
        self._hurry = hurry
        self._name = name
        self._leader = leader
        self._serve = serve
        self._send = send
        self._answered = answered
        self._loop = asyncio.get_running_loop()
        # Proposals for `_asked` that wait for the end of this turn of the loop, or for a receipt. By id.
        self._waiting: OrderedDict[int, Propose] = OrderedDict()
        self._waiting_bytes = 0
        self._asked = ""
        self._scheduled = False
        self._many = False  # the last turn with proposals had several
        # Random, so that a response to another start of this node does not match a request of this one.
        self._last_id = int.from_bytes(entropy.token(7), "big")
        # Bytes of proposals so far: sent, covered by the last `AskReceipt`, and confirmed. They are ids too.
        self._sent = self._receipt_asked = self._received = self._last_id

    def new_id(self) -> int:
        """A new id for a request."""
        self._last_id += 1
        return self._last_id

    def ask(self, question: LeaderRequest) -> str | None:
        """Send a request. Returns the node that was asked, or None if there is none, or it is not connected."""
        leader = self._leader()
        if leader is None:
            return None
        if leader != self._name:
            if type(question) is Propose:
                return self._propose(leader, question)
            return leader if self._send(leader, question) else None
        self._serve(question, lambda answer: self._hurry.call_soon(self._answered, self._name, answer))
        return leader

    def withdraw(self, proposal_id: int) -> None:
        """Do not send this proposal if it still waits."""
        if (question := self._waiting.pop(proposal_id, None)) is not None:
            self._waiting_bytes -= len(question.command)

    def received(self, receipt: Receipt) -> None:
        """The receiver of proposals has read some of them."""
        if self._received < receipt.id <= self._sent:
            self._received = receipt.id
            self._send_waiting()

    def tick(self) -> None:
        """Must be called regularly, because a receipt may be lost, and the leader may change."""
        self._receipt_asked = self._received
        if self._waiting:
            self._send_waiting()

    def _propose(self, leader: str, question: Propose) -> str | None:
        """If there are many proposals, send those of one turn of the loop together, at its end."""
        if leader != self._asked:
            self._asked, self._received = leader, self._sent
        first, size_bytes = not self._scheduled, len(question.command)
        if first:
            self._scheduled = True
            self._loop.call_soon(self._end_turn, context=Context())
        if first and not self._many and not self._waiting and self._fits(size_bytes):
            return leader if self._send_counted(question, size_bytes) else None
        if question.id not in self._waiting:
            if self._waiting_bytes + size_bytes > WAITING_BYTES:
                return None
            self._waiting[question.id] = question
            self._waiting_bytes += size_bytes
        return leader

    def _end_turn(self) -> None:
        self._scheduled = False
        self._many = len(self._waiting) > self._many
        if self._waiting:
            self._send_waiting()

    def _send_waiting(self) -> None:
        """Send what fits. Refuse what cannot be sent, so that its owner tries again."""
        gone = self._leader() != self._asked
        while self._waiting and (gone or self._fits(len(next(iter(self._waiting.values())).command))):
            some, size_bytes = self._take_joined()
            if gone or not self._send_counted(Proposals(some), size_bytes):
                for question in some:
                    self._answered(self._asked, Refused(question.id, RefusalReason.STOPPED, ""))
        if self._waiting and self._receipt_asked < self._sent:
            self._ask_receipt()

    def _take_joined(self) -> tuple[tuple[Propose, ...], int]:
        """Remove the proposals for one message from those that wait. Returns them, and their size."""
        some: list[Propose] = []
        size_bytes, room_bytes = 0, min(JOINED_BYTES, ON_WAY_BYTES - (self._sent - self._received))
        for question in self._waiting.values():
            more_bytes = size_bytes + len(question.command)
            if some and more_bytes > room_bytes:
                break
            some.append(question)
            size_bytes = more_bytes
        for question in some:
            del self._waiting[question.id]
        self._waiting_bytes -= size_bytes
        return tuple(some), size_bytes

    def _fits(self, size_bytes: int) -> bool:
        return self._sent == self._received or self._sent - self._received + size_bytes <= ON_WAY_BYTES

    def _send_counted(self, message: Propose | Proposals, size_bytes: int) -> bool:
        if not self._send(self._asked, message):
            return False
        self._sent += size_bytes
        if self._sent - max(self._receipt_asked, self._received) >= ON_WAY_BYTES // 8:
            self._ask_receipt()
        return True

    def _ask_receipt(self) -> None:
        self._receipt_asked = self._sent
        self._send(self._asked, AskReceipt(self._sent))
