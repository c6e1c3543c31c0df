"""The calls with which a sender tries to deliver one message: see `protocol.py`. The answer is `TICKET` if it can no longer save."""

from collections.abc import Awaitable, Iterable
from functools import partial
from weakref import ref

from quorate.core import CallTimeout, QuorateError
from quorate.durable.stores.owned import CLAIM_ID_BYTES
from quorate.durable.transactions.journal import Journal
from quorate.registry.errors import PartlyDone
from quorate.registry.records.addresses import Address
from quorate.registry.routing.outbox_calls import (
    BEGUN,
    DELIVER,
    DONE,
    MAX_TIMEOUT_S,
    STILL_RUNNING,
    TICKET,
    TOUCH,
    UNMARKED,
    Answer,
)

from .post import Post, touch
from .rows import Row

FIRST_TIMEOUT_S = 30.0  # it doubles after a timeout, so that a slow method can finish
AHEAD_S = 1.0  # after which no further message follows a delivered one whose row is still there


async def deliver(post: Post, journal: "ref[Journal]", sender: Address, row: Row, *, again: bool) -> Answer:
    """A ticket proves something only if the object has its lease, and the row, when the attempt leaves.

    The attempt may outlive the object, so it refers to the state weakly.
    """
    kind, body = TICKET, b""
    while kind == TICKET and post.may_send(journal()):
        kind, body = await _call(post, sender, row, post.tickets.get(row.to, b""), again=again)
        if kind == TICKET:
            post.keep_ticket(row.to, body)
    return kind, body


class Anchor:
    """Delivers messages for one receiver that were durable when it was made, on a store that needs anchors.

    It belongs to the sender's claim, so it outlasts an idle stop. Once it has a ticket, the claim in that is anchored to the messages.
    """

    def __init__(self, post: Post, journal: Journal) -> None:
        self._post, self._clock = post, journal.clock
        self._owned, self._token = journal.owned, journal.token
        self._sender = journal.owned.name, journal.key
        self._ticket = TOUCH
        self._ahead: dict[int, Answer | Exception] = {}  # outcomes of messages that have followed another

    def suits(self, journal: Journal) -> bool:
        """Whether a later start of the sender may rely on it, and on its answers."""
        return journal.owned is self._owned and journal.token.claim == self._token.claim

    async def deliver(
        self, journal: "ref[Journal]", row: Row, following: Iterable[Row], *, again: bool
    ) -> Answer:
        """Like the function `deliver`. The `following` messages of the lane may go along, and share the last two touches."""
        if (outcome := self._ahead.pop(row.number, None)) is not None:
            if isinstance(outcome, Exception):
                raise outcome
            return outcome
        if row.attempts:  # a lost message must not be repeated for its effects outside
            await self._touch(journal)
        if row.to == self._sender:
            return await deliver(self._post, journal, self._sender, row, again=again)
        call = partial(_call, self._post, self._sender, row, again=again)
        while self._post.may_send(journal()):
            kind, body = await call(sent := self._ticket)
            if kind == UNMARKED or (kind != TICKET and sent == TOUCH):  # the receiver cannot touch
                return kind, body
            if kind == TICKET and sent != TOUCH:
                self._ticket = body if _same_claim(sent, body) else TOUCH
                continue
            ahead: dict[int, Answer | Exception] = {}
            if kind == DONE:
                ahead, following = await self._send_ahead(journal, following, sent), ()
            if not await self._touch(journal):
                break
            if sent == TOUCH:
                self._ticket = body
                continue
            touched, ticket = await call(TOUCH)
            if touched != TICKET or _same_claim(sent, ticket):
                self._ahead = ahead
                return kind, body
            self._ticket = TOUCH
        return TICKET, b""

    async def _send_ahead(
        self, journal: "ref[Journal]", rows: Iterable[Row], ticket: bytes
    ) -> dict[int, Answer | Exception]:
        """Each follows only a `DONE`, and runs only under the claim that has answered so."""
        outcomes, until = dict[int, Answer | Exception](), self._clock.monotonic() + AHEAD_S
        for row in rows:
            if self._clock.monotonic() > until or not self._post.may_send(journal()):
                break
            outcome = await outcome_of(_call(self._post, self._sender, row, ticket, again=False))
            if isinstance(outcome, Exception) or outcome[0] != TICKET:
                outcomes[row.number] = outcome
            if outcome != (DONE, b""):
                break
        return outcomes

    async def _touch(self, journal: "ref[Journal]") -> bool:
        """An object that runs makes the write itself, so that it starts again after a refusal."""
        if (running := journal()) is not None and await touch(running):
            return True
        try:
            await self._owned.touch(self._token.claim).result()
        except QuorateError:
            return False
        return True


async def outcome_of(attempt: Awaitable[Answer]) -> Answer | Exception:
    try:
        return await attempt
    except Exception as error:  # noqa: BLE001 -- it is raised later
        return error


def _same_claim(ticket: bytes, other: bytes) -> bool:
    return ticket[:CLAIM_ID_BYTES] == other[:CLAIM_ID_BYTES]


async def _call(post: Post, sender: Address, row: Row, ticket: bytes, *, again: bool) -> Answer:
    doublings = min(row.attempts, 10) if row.error_type == CallTimeout.__name__ else 0
    timeout_s = min(FIRST_TIMEOUT_S * 2**doublings, MAX_TIMEOUT_S)
    if row.error and STILL_RUNNING in row.error:  # a receiver without marks may need that long again
        timeout_s = min(max(timeout_s, 2 * (post.clock.wall() - row.saved_at)), MAX_TIMEOUT_S)
    attempt = row.stream, row.number, *sender, ticket, again, row.arguments
    count = {"failures": row.attempts} if row.attempts else {}
    kind, body = await post.call(row.to, timeout_s, row.method + DELIVER, *attempt, **count)
    if kind == BEGUN:
        cure = (
            "raise it before the first commit"
            if body
            else "if the method can go on from there, mark it @idempotent"
        )
        raise PartlyDone(
            f"the method has {'raised ' + body.decode() if body else 'ended'} after a part of its changes was saved, and is not "
            f"run again. Read the receiver's state, then drop the message or retry it by its key; {cure}"
        )
    return kind, body
