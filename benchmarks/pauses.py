"""The longest turn of a voter's event loop while its store handles 100,000 names in one operation.

A turn is the processor time of the loop's thread between two rounds of the loop, so that other load on the machine matters less.
Elections and keepalives have to wait while a turn lasts. So no turn should grow with the number of names.
"""

import asyncio
import gc
import time
from collections.abc import Awaitable, Callable, Sequence

from quorate.consensus.engines.client.applier import Applied, Applier
from quorate.consensus.raft import Configuration, EntryBatch
from quorate.consensus.raft.types import TermRun
from quorate.consensus.state.commands import CloseSession, OpenSession, Request, encode, pack_txn
from quorate.consensus.state.machine import StoreMachine
from quorate.consensus.store import Event, Put
from quorate.consensus.watches import Watches, differences
from quorate.core import RealClock
from quorate.core.runtime.collector import COLLECTOR

from .table import Row, measured

NAMES = 100_000
ROUNDS = 3


class Store:
    """The parts of a voter's store that handle all keys, with a watch on them."""

    def __init__(self) -> None:
        self._watches = Watches()
        self._seen = 0
        self._watches.add(b"", self._told)
        self._applier = Applier(
            RealClock(), StoreMachine(), self._applied, self._watches.dispatch, self._failed
        )

    @property
    def machine(self) -> StoreMachine:
        return self._applier.machine

    async def fill(self) -> None:
        commands = [encode(OpenSession(b"nonce", "a@h:1", 1, b"directory", 3.0))]
        for first in range(0, NAMES, 100):
            puts = tuple(
                [Put(b"n/name/%09d" % number, bytes(100), 1) for number in range(first, first + 100)]
            )
            commands.append(encode(Request(1, first + 1, first + 1, pack_txn((), puts))))
        await self._apply(commands)

    async def end_session(self) -> None:
        await self._apply([encode(CloseSession(1))])

    async def capture(self) -> None:
        await self._applier.snapshot(Configuration(frozenset("a")))

    async def restore(self, data: bytes) -> None:
        machine = StoreMachine()
        for _ in machine.restoring(data):
            await asyncio.sleep(0)
        for events in differences({}, machine.keys(), machine.revision):
            self._watches.dispatch(events)
            await asyncio.sleep(0)

    async def _apply(self, commands: list[bytes]) -> None:
        first = self.machine.applied_index + 1
        self._applier.take(EntryBatch(first, (TermRun(1, len(commands)),), commands))
        await self._applier.finish()

    def _applied(self, applied: Sequence[Applied]) -> None:
        for entry in applied:
            self._watches.dispatch(entry.outcome.events)

    def _told(self, events: Sequence[Event]) -> None:
        self._seen += len(events)

    def _failed(self, error: Exception) -> None:
        raise error


async def measure() -> dict[str, float]:
    """Return the longest turn of each action, in milliseconds."""
    store = Store()
    await store.fill()
    data = store.machine.snapshot()
    return {
        "a snapshot is made": await longest_turn_ms(store.capture),
        "a snapshot is restored": await longest_turn_ms(lambda: store.restore(data)),
        "their session ends": await longest_turn_ms(store.end_session),
    }


async def longest_turn_ms(action: Callable[[], Awaitable[None]]) -> float:
    gc.collect()
    working = asyncio.ensure_future(action())
    longest_s, before = 0.0, time.thread_time()
    while not working.done():
        await asyncio.sleep(0)
        now = time.thread_time()
        longest_s, before = max(longest_s, now - before), now
    await working
    return longest_s * 1000


def run() -> list[Row]:
    COLLECTOR.tune()  # as every node does
    try:
        rounds = [asyncio.run(measure()) for _ in range(ROUNDS)]
    finally:
        COLLECTOR.restore()
    return [
        measured(f"longest turn of the loop, {NAMES:,} names", action, "ms", [one[action] for one in rounds])
        for action in rounds[0]
    ]
