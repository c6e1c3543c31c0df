"""Bugs in streamed replies, a context manager each, and for each a probe that returns whether the library is right."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Any
from unittest.mock import patch

from quorate.core import CallError, stream_position
from quorate.core.servers.channel import Inlet
from quorate.core.servers.generators import Producer
from quorate.durable import Durable
from quorate.registry import Name, idempotent

Planted = AbstractContextManager[Any]


def broken_stream_ends() -> Planted:
    """The loss of the producer counts as the end of its stream."""
    accept = Inlet.accept

    def ending(self: Inlet, message: Any) -> None:
        accept(self, message)
        if self._batches and self._batches[-1][0] < 0:
            self._batches.pop()
            self._batches.append([self.position + self.waiting(), 0, [], [], 0])

    return patch.object(Inlet, "accept", ending)


def stream_resumed_too_early() -> Planted:
    """A method that goes on is told the position of the last item that has arrived, not that of the next."""
    tell = Producer.tell_position
    return patch.object(Producer, "tell_position", lambda self: max(0, tell(self) - 1))


def item_before_its_save() -> Planted:
    """Each generator counts as one that has opted out of saving."""
    set_up = Durable._quorate_stream

    def unsaved(self: Durable, method: Any, producer: Producer) -> None:
        set_up(self, type("Method", (), {**vars(method), "_quorate_yields_unsaved": True}), producer)

    return patch.object(Durable, "_quorate_stream", unsaved)


@dataclass
class CounterState:
    last: int = -1


class Counter(Durable[CounterState]):
    async def count(self) -> AsyncIterator[int]:
        for number in range(stream_position(), 6):
            self.state.last = number
            yield number
            await asyncio.sleep(0.1)

    @idempotent
    async def resumed(self) -> AsyncIterator[int]:
        async for number in self.count():
            yield number

    def last(self) -> int:
        return self.state.last


def _after_a_kill(method: Any) -> tuple[list[object], int]:
    """Kill the owner after three items. Returns the items, with None for an error, and the last one that is saved."""
    from quorate.jepsen_like import Simulation, simulate

    async def read(sim: Simulation) -> tuple[list[object], int]:
        node = sim.node("n1")
        ref = (await node.singleton(Name(Counter, "counter"), timeout_s=30)).within(30)
        await ref.call(Counter.last)
        got: list[object] = []
        try:
            async for number in ref.stream(method):
                got.append(number)
                if len(got) == 3:
                    status = node.singletons.status_of("counter")
                    assert status is not None
                    sim.kill(sim.short(str(status.owner)))
        except CallError:
            got.append(None)
        return got, await ref.call(Counter.last)

    async def main() -> tuple[list[object], int]:
        async with Simulation(seed=1, nodes=3, exports=[Counter], start=False) as sim:
            sim.configure("n1", weight=0)
            for name in sim.names:
                sim.restart(name)
            await sim.run_for(3)
            return await sim.start("n1", read(sim))

    return simulate(main)


def a_broken_stream_raises() -> bool:
    return _after_a_kill(Counter.count)[0][-1] is None


def a_resumed_stream_repeats_nothing() -> bool:
    return _after_a_kill(Counter.resumed)[0] == list(range(6))


def an_item_is_saved() -> bool:
    return _after_a_kill(Counter.count)[1] >= 2
