"""A synchronous iterator gets many items in one trip to the event loop."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass
from itertools import count, islice
from pathlib import Path

import pytest

import quorate
from quorate.loop_thread import LoopThread
from quorate.registry.records.keys import encode_name, partition_of
from tests.contract.test_entities import on_client


@dataclass
class Total:
    value: int = 0


class Tally(quorate.Durable[Total]):
    def add(self) -> None:
        self.state.value += 1

    def size(self) -> int:
        return self.state.value

    async def count(self, end: int) -> AsyncIterator[int]:
        for number in range(end):
            yield number


@pytest.mark.long
def test_streams_and_keys_come_in_batches(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    trips: list[None] = []
    run = LoopThread.run
    monkeypatch.setattr(LoopThread, "run", lambda thread, work: trips.append(None) or run(thread, work))
    with quorate.start(exports=[Tally], store=f"sqlite://{tmp_path / 'quorate.db'}") as cluster:
        cluster.ready()
        neighbours = (key for key in count() if partition_of("any", encode_name(key)).number == 0)
        keys = list(islice(neighbours, 8))
        for key in keys:
            cluster.entity(Tally, key).within(30).call(Tally.add)
        trips.clear()
        assert sorted(cluster.entities(Tally)) == keys and len(trips) <= 3

        tally = cluster.entity(Tally, keys[0]).within(30)
        with tally.stream(Tally.count, 600) as stream:
            assert next(stream) == 0
            tally.call(Tally.size)  # it waits for the end of the method
            trips.clear()
            assert (list(islice(stream, 499)), stream.position) == (list(range(1, 500)), 500)
            assert len(trips) <= 3
        assert (list(stream), stream.position) == ([], 500)


@pytest.mark.long
def test_outcomes_come_in_batches_and_no_call_begins_while_one_is_read() -> None:
    async def story(sim, node):
        await asyncio.gather(*(node.entity(Tally, key).call(Tally.add) for key in range(12)))
        sizes = []
        async for batch in node.entities(Tally, concurrency=4)._result_batches(Tally.add, (), {}):
            sizes.append(len(batch))
            await asyncio.sleep(1)
            done = sum([await node.entity(Tally, key).call(Tally.size) - 1 for key in range(12)])
            assert done <= sum(sizes) + 4
        assert sum(sizes) == 12 and len(sizes) < 9

    on_client(story, Tally)
