"""Group commit: when a batch leaves, and what it takes along."""

import asyncio
from collections import deque

from quorate.registry.records.batcher import GATHER_S, PATIENCE_S, UNDER_WAY, Batcher
from tests.support import ManualClock, run


class Sent:
    """Batches of at most `limit` numbers, each of which is under way until the test ends it."""

    def __init__(self, limit: int = 3) -> None:
        self.limit = limit
        self.clock = ManualClock()
        self.batches: list[list[int]] = []
        self.ends: list[asyncio.Event] = []
        self._batcher = Batcher(self.clock, asyncio.ensure_future, self._take, self._send)

    async def add(self, *numbers: int) -> None:
        for number in numbers:
            self._batcher.add(number)
        for _ in range(2 * UNDER_WAY):
            await asyncio.sleep(0)

    def _take(self, waiting: deque[int]) -> list[int]:
        return [waiting.popleft() for _ in range(min(self.limit, len(waiting)))]

    async def _send(self, batch: list[int]) -> None:
        self.batches.append(batch)
        self.ends.append(end := asyncio.Event())
        await end.wait()


def test_what_comes_in_one_turn_or_during_a_batch_goes_together() -> None:
    async def main() -> None:
        sent = Sent()
        await sent.add(1, 2)
        await sent.add(3)
        await sent.add(4)
        assert sent.batches == [[1, 2]]
        sent.ends[0].set()
        await sent.add()
        assert sent.batches == [[1, 2], [3, 4]]

    run(main())


def test_full_batches_do_not_wait_for_each_other_up_to_a_limit() -> None:
    async def main() -> None:
        sent = Sent()
        await sent.add(*range(100))
        assert len(sent.batches) == UNDER_WAY
        sent.ends[0].set()
        await sent.add()
        assert [number for batch in sent.batches for number in batch] == list(range(3 * UNDER_WAY + 3))

    run(main())


def test_a_batch_that_hangs_holds_up_the_next_ones_only_once() -> None:
    async def main() -> None:
        sent = Sent()
        await sent.add(1)
        await sent.add(2)
        sent.clock.advance(PATIENCE_S)
        await sent.add()
        sent.ends[1].set()
        await sent.add()
        await sent.add(3)
        assert sent.batches == [[1], [2], [3]]

    run(main())


def test_after_a_crowd_the_next_batch_waits_for_most_of_it_but_not_for_long() -> None:
    async def main() -> None:
        sent = Sent(limit=100)
        await sent.add(*range(12))
        for sizes in ((5, 4), (1, 1)):
            sent.clock.advance(GATHER_S)
            sent.ends[-1].set()
            await sent.add()
            for size in sizes:
                await sent.add(*range(size))
        assert list(map(len, sent.batches)) == [12, 9]
        sent.clock.advance(GATHER_S)
        await sent.add()
        assert list(map(len, sent.batches)) == [12, 9, 2]

    run(main())
