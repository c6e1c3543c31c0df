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

from quorate.consensus import Store, StoreError
from quorate.core import Backlog, Clock, DecodeError
from quorate.registry.placement.chooser import Chooser
from quorate.registry.records.keys import OWNERS
from quorate.registry.records.singleton_records import partition_spec
from quorate.registry.records.txn_groups import TxnGroups
from quorate.registry.routing.probes import Probes
from quorate.registry.routing.transport import SingletonTransport

from .partition_machine import PartitionMachine

ATTEMPTS = 2  # the leader's assignment may come between the first look and its transaction
AT_A_TURN = 16  # of the loop. Each takes about half a millisecond, and a crowd of callers may need thousands


class Appointments:
    """`add_want` is `Wants.add_partition`."""

    def __init__(
        self,
        machine: PartitionMachine,
        store: Store,
        clock: Clock,
        transport: SingletonTransport,
        probes: Probes,
        add_want: Callable[[bytes], Awaitable[bytes]],
    ) -> None:
        self._machine, self._store, self._transport = machine, store, transport
        self._probes = probes
        self._add_want = add_want
        self._groups = TxnGroups(store, clock)  # those of the shards may have a long queue
        self._chooser = Chooser(machine.directory)
        self._turns = Backlog(clock, AT_A_TURN)
        self._expected = 0  # see `expect`

    async def add_partition(self, name: bytes) -> bytes:
        """`Wants.add_partition`, for a partition that is needed now."""
        turn = asyncio.Event()
        self._turns.add(asyncio.Event.set, [turn])
        await turn.wait()
        with suppress(StoreError, DecodeError):
            for _ in range(ATTEMPTS):
                if appointed := await self._appoint(name):
                    return name
                if appointed is None:
                    break
        return await self._add_want(name)

    def expect(self, fence: int) -> None:
        """A message or a flush has arrived for an ownership that does not run here.

        Read the store without waiting for its notification, which a database may delay.
        """
        if fence > max(self._expected, self._store.status().revision):
            if not self._expected:
                self._transport.task(self._catch_up())
            self._expected = fence

    async def _catch_up(self) -> None:
        store, asked = self._store, 0
        with suppress(StoreError):
            while self._expected > max(asked, store.status().revision):
                asked = self._expected
                await store.get(OWNERS)
        self._expected = 0

    async def _appoint(self, name: bytes) -> bool | None:
        """Returns whether the transaction has given the partition an owner, or None if there was none."""
        if (vacancy := self._machine.vacancy(name)) is None:
            return None
        chosen = self._chooser.choose(name, partition_spec(name, vacancy.version), vacancy.assigned)
        try:
            candidate = self._machine.candidate(name, chosen.node)
            if candidate is None or not await self._probes.is_alive(candidate[0].host):
                return None
            txn = self._machine.appointment(vacancy, *candidate)
            return (await self._groups.txn(self._store.session.id, *txn)).succeeded
        finally:
            self._chooser.forget(chosen)
