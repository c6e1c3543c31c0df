"""The calls with which a sender tries to deliver one message: see `protocol.py`. The answer is `TICKET` if it can no longer save."""

from dataclasses import dataclass
from functools import partial
from weakref import ref

from quorate.core import CallTimeout
from quorate.registry.errors import PartlyDone
from quorate.registry.states.owned import CLAIM_ID_BYTES
from quorate.registry.transactions.journal import Journal

from .post import Post, can_save, touch
from .protocol import BEGUN, DELIVER, TICKET, TOUCH, UNMARKED, Answer
from .rows import Address, Row

FIRST_TIMEOUT_S, MAX_TIMEOUT_S = 30.0, 3600.0  # it doubles after a timeout, so that a slow method can finish


@dataclass(slots=True)
class Anchor:
    """Shared by messages that were durable when it was made. Once it has a `ticket`, the claim in that is anchored to them."""

    ticket: bytes = TOUCH

    def has_claim_of(self, ticket: bytes) -> bool:
        return ticket[:CLAIM_ID_BYTES] == self.ticket[:CLAIM_ID_BYTES]


async def deliver(post: Post, journal: "ref[Journal]", sender: Address, row: Row, *, again: bool) -> Answer:
    """A ticket proves something only if the object has its lease, and the row, when the attempt leaves.

    The attempt may outlive the object, so it refers to the state weakly.
    """
    kind, body = TICKET, b""
    while kind == TICKET and can_save(journal()):
        kind, body = await _call(post, sender, row, post.tickets.get(row.to, b""), again=again)
        if kind == TICKET:
            post.keep_ticket(row.to, body)
    return kind, body


async def deliver_anchored(post: Post, journal: Journal, anchor: Anchor, row: Row, *, again: bool) -> Answer:
    """Like `deliver`, on a store that needs anchors."""
    sender = journal.owned.name, journal.key
    if row.attempts:  # a lost message must not be repeated for its effects outside
        await touch(journal)
    if row.to == sender:
        return await deliver(post, ref(journal), sender, row, again=again)
    call = partial(_call, post, sender, row, again=again)
    while can_save(journal):
        kind, body = await call(anchor.ticket)
        if kind == UNMARKED or (kind != TICKET and anchor.ticket == TOUCH):  # the receiver cannot touch
            return kind, body
        if anchor.ticket == TOUCH:
            if await touch(journal):
                anchor.ticket = body
        elif kind == TICKET:
            anchor.ticket = body if anchor.has_claim_of(body) else TOUCH
        elif await touch(journal):
            touched, ticket = await call(TOUCH)
            if touched != TICKET or anchor.has_claim_of(ticket):
                return kind, body
            anchor.ticket = TOUCH
    return TICKET, b""


async def _call(post: Post, sender: Address, row: Row, ticket: bytes, *, again: bool) -> Answer:
    doublings = min(row.attempts, 10) if row.error_type == CallTimeout.__name__ else 0
    timeout_s = min(FIRST_TIMEOUT_S * 2**doublings, MAX_TIMEOUT_S)
    attempt = row.stream, row.number, *sender, ticket, again, row.arguments
    kind, body = await post.call(row.to, timeout_s, row.method + DELIVER, *attempt)
    if kind == BEGUN:
        raise PartlyDone(
            "the method has ended after a part of its changes was saved, and is not run again. Read the receiver's state, "
            "then drop the message or retry it by its key; if the method can go on from there, mark it @idempotent"
        )
    return kind, body
