"""A reader of shown items is to the method like one that takes each item."""

from collections.abc import AsyncIterator

import pytest

from quorate.core import GenServer, ProcessNode, raises
from quorate.core.servers.read_ahead import NOT_SHOWN, ReadAhead
from tests.core.conftest import Play
from tests.core.nodes import World


class Numbers(GenServer):
    @raises(KeyError)
    async def count(self, end: int) -> AsyncIterator[int]:
        for number in range(end):
            yield number
        raise KeyError(end)


def test_a_reader_that_slows_down_keeps_its_stream_and_gets_the_error_last(play: Play) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        stream, ahead, trips = (await node.start(Numbers)).stream(Numbers.count, 2000), ReadAhead(), 0
        for number in range(2000):
            if (item := ahead.take()) is NOT_SHOWN:
                ahead.settle(stream)
                item, trips = await anext(stream), trips + 1
                ahead.show(stream)
            assert (item, stream.position + ahead.read) == (number, number + 1)
            if 100 <= number < 110:
                await world.clock.pass_time(4.0)
        assert trips < 100 and ahead.take() is NOT_SHOWN
        ahead.settle(stream)
        with pytest.raises(KeyError):
            await anext(stream)

    play.one(main)
