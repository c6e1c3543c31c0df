"""Group commit: when a batch leaves, and what it takes along."""

import asyncio
from collections import deque

from quorate.registry.records.batcher import PATIENCE_S, UNDER_WAY, Batcher
from tests.support import ManualClock, run


class Sent:
    """Batches of at most three numbers, each of which is under way until the test ends it."""

    def __init__(self) -> None:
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
        return [waiting.popleft() for _ in range(min(3, len(waiting)))]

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
