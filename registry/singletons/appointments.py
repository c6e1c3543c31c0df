"""Lets a caller give a partition of entities its owner, in one transaction.

Otherwise three nodes write in turn, and each has to hear of the one before: the caller its want, the leader its assignment, and
the host its ownership. After a failover, the last two also have thousands of other partitions to handle.

The transaction has the guards of all three, so it does only what they could have done. The host learns of its ownership from the
store, as after a move. Whatever is unusual is left to the three: a pin, a failed start, a renamed class.
So is a host that does not reply to a probe. It may have died, and a call that was sent there would fail instead of waiting.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from quorate.consensus import Put, StoreError, absent, unchanged
from quorate.core import Backlog, DecodeError
from quorate.registry.placement.chooser import Chooser
from quorate.registry.records.capabilities import APPOINTMENTS
from quorate.registry.records.keys import (
    ASSIGNMENTS,
    FAILURES,
    OWNERS,
    WANTS,
    holds_singletons,
    identity_key,
    partition_named,
)
from quorate.registry.records.members import decode_member, member_key
from quorate.registry.records.singleton_records import (
    SingletonSpec,
    decode_assignment,
    decode_spec,
    encode_assignment,
    encode_spec,
)
from quorate.registry.records.txn_groups import TxnGroups
from quorate.registry.routing.probes import Probes
from quorate.registry.shards.lease import revision_of
from quorate.registry.shards.site import Site

from .transactions import Transactions

ATTEMPTS = 2  # the leader's assignment may come between the first look and its transaction
AT_A_TURN = 16  # of the loop. Each takes about half a millisecond, and a crowd of callers may need thousands


class Appointments:
    """Those of one node. `add_want` is `Wants.add_partition`."""

    def __init__(
        self,
        site: Site,
        transactions: Transactions,
        probes: Probes,
        add_want: Callable[[bytes], Awaitable[bytes]],
    ) -> None:
        self._site = site
        self._transactions = transactions
        self._probes = probes
        self._add_want = add_want
        self._groups = TxnGroups(site.store, site.clock, site.task)  # those of the site may have a long queue
        self._chooser = Chooser(site.directory)
        self._turns = Backlog(site.clock, AT_A_TURN)
        self._expected = 0  # see `expect`

    async def add_partition(self, name: bytes) -> bytes:
        """`Wants.add_partition`, for a partition that is needed now."""
        turn = asyncio.Event()
        self._turns.add(asyncio.Event.set, [turn])
        await turn.wait()
        with suppress(StoreError, DecodeError):
            for _ in range(0 if holds_singletons(name) else ATTEMPTS):
                if appointed := await self._appoint(name):
                    return name
                if appointed is None:
                    break
        return await self._add_want(name)

    def expect(self, fence: int) -> None:
        """A message has arrived for an ownership that does not run here. Read the store without waiting for its notification."""
        if fence > max(self._expected, self._site.store.status().revision):
            if not self._expected:
                self._site.task(self._catch_up())
            self._expected = fence

    async def _catch_up(self) -> None:
        store, asked = self._site.store, 0
        with suppress(StoreError):
            while self._expected > max(asked, store.status().revision):
                asked = self._expected
                await store.get(OWNERS)
        self._expected = 0

    async def _appoint(self, name: bytes) -> bool | None:
        """Returns whether the transaction has given the partition an owner, or None if there was none."""
        site, part = self._site, partition_named(name)
        want, place, owner, failure = (
            site.store.peek(records + name).value for records in (WANTS, ASSIGNMENTS, OWNERS, FAILURES)
        )
        if (
            owner
            or failure
            or not site.directory.current
            or (want and decode_spec(site.codec, want).is_placed)
        ):
            return None
        assigned = None if place is None else decode_assignment(site.codec, place)
        with self._chooser.node_for(name, assigned) as node:
            if node is None or (record := site.store.peek(member_key(node)).value) is None:
                return None
            member = decode_member(site.codec, record)
            if not (
                member.can(APPOINTMENTS)
                and member.takes(part.kind)
                and await self._probes.is_alive(member.host)
            ):
                return None
            guards, then = self._transactions.acquisition(
                name, member.host, member.session, revision_of(place)
            )
            guards += [unchanged(WANTS + name, revision_of(want)), unchanged(record.key, record.mod_revision)]
            if node != assigned:
                then.append(Put(ASSIGNMENTS + name, encode_assignment(site.codec, node)))
            if want is None:
                guards.append(absent(identity_key(part.kind)))
            if want is None or place is None:  # it is new, or released
                then.append(Put(WANTS + name, encode_spec(site.codec, SingletonSpec(part.kind, part.number))))
            return (await self._groups.txn(site.store.session.id, guards, then)).succeeded
