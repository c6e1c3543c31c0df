"""Describes the messages of this node's outboxes that keep failing, for `registry/singletons/trouble_record.py`."""

from itertools import islice

from quorate.durable.outbox.post import Post
from quorate.durable.outbox.rows import Row
from quorate.registry.records.addresses import Address, describe, is_entity
from quorate.registry.records.troubles import OUTBOX, REFUSED, REPEATED, Trouble
from quorate.registry.routing.outbox_calls import STILL_RUNNING
from quorate.registry.singletons.shards.site import Site

SENDERS_LIMIT = 100  # that are looked at. Those that have failed for longest come first
STUCK_S = 30.0  # after which a message is a trouble, even if it has failed only once


def troubles_of_outboxes(site: Site, post: Post, wall: float) -> list[Trouble]:
    found: dict[tuple[str, str], Trouble] = {}
    failing = post.failing
    for address, sender in islice(failing.items(), SENDERS_LIMIT):
        rows = [sender.rows[number] for number in islice(sender.failed, REPEATED)]
        stuck = [
            row
            for row in rows
            if row.refused
            or row.attempts >= REPEATED
            or (wall > row.saved_at + STUCK_S and row.error != STILL_RUNNING)
        ]
        for row in {row.method: row for row in stuck}.values():
            one = _undelivered(site, address, row, more=len(failing) > SENDERS_LIMIT)
            key = one.of, one.method
            found[key] = found[key].joined(one) if key in found else one
    return list(found.values())


def _undelivered(site: Site, sender: Address, row: Row, *, more: bool) -> Trouble:
    return Trouble(
        OUTBOX,
        site.class_of(sender[0]),
        row.method,
        [sender[1] or sender[0]],
        is_entity(sender),
        1,
        more,
        row.attempts,
        row.saved_at,
        0.0,
        REFUSED * row.refused + str(row.error_type),
        f"{REFUSED * row.refused}{row.error_type}: {row.error}",
        f"its receiver {describe(row.to)}",
    )
