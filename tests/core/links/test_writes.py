"""When a link writes: a lone signal immediately, replies at the end of a read, and everything else once per turn."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from quorate.core.lanes.rate import Rate
from quorate.core.links.config import LinkConfig
from quorate.core.links.connection import Connection
from quorate.core.links.link import Peer
from quorate.core.values.frames import FRAMES_AT_ONCE, Channel, Lane
from quorate.core.values.packing import pack
from tests.core.links.support import Knot, both_loops, names_of, run_on, running
from tests.support import turns

QUIET = LinkConfig(heartbeat_s=100, heartbeat_timeout_s=200, discovery_s=100)  # only the test writes


class Dialogue:
    """Two linked nodes, which send each other numbered signals."""

    def __init__(self, left: Knot, right: Knot) -> None:
        self.left, self.right = left, right
        self.sent: list[bytes] = []
        self._answers = 0

    def say(self, count: int = 1, size: int = 0) -> int:
        """Send signals from left to right. Returns how many writes they have caused immediately."""
        before = self.left.links.counters.writes
        for _ in range(count):
            self.sent.append(pack([len(self.sent), bytes(size)]))
            self.left.recorder.lanes[self.right.name].send_signal(self.sent[-1])
        return self.left.links.counters.writes - before

    async def answer(self) -> None:
        """Wait until all signals have arrived, in order. Then send one back, and wait for that."""
        await self.right.recorder.until_received(self.left.name, Channel.SIGNALS, len(self.sent))
        assert self.right.recorder.received_by[self.left.name, Channel.SIGNALS] == self.sent
        self._answers += 1
        self.right.recorder.lanes[self.left.name].send_signal(pack([]))
        await self.left.recorder.until_received(self.right.name, Channel.SIGNALS, self._answers)


@asynccontextmanager
async def dialogue() -> AsyncIterator[Dialogue]:
    a, b = names_of("ab")
    left, right = Knot(a, config=QUIET), Knot(b, seeds=[a], config=QUIET)
    async with running(left, right):
        await left.until_linked(b)
        await right.until_linked(a)
        talk = Dialogue(left, right)
        for _ in range(2):
            talk.say()
            await talk.answer()
        yield talk


@both_loops
def test_a_signal_in_a_dialogue_is_written_immediately_and_those_after_it_together(loop: str) -> None:
    async def main() -> None:
        async with dialogue() as talk:
            assert talk.say() == 1
            await talk.answer()
            before = talk.left.links.counters.writes
            assert talk.say(50) == 1
            await talk.answer()
            assert talk.left.links.counters.writes == before + 2
            assert talk.say(50) == 0, "after a batch, another one is expected"
            await talk.answer()
            assert talk.left.links.counters.writes == before + 3
            assert talk.left.links.stats()[talk.right.name].signals.messages_sent == len(talk.sent)

    run_on(loop, main())


@both_loops
def test_a_signal_in_a_dialogue_does_not_overtake_a_large_one(loop: str) -> None:
    async def main() -> None:
        async with dialogue() as talk:
            talk.say(size=200_000)
            talk.say()
            await talk.answer()

    run_on(loop, main())


@both_loops
def test_a_signal_that_is_sent_during_a_read_does_not_overtake_a_queued_one(loop: str) -> None:
    async def main() -> None:
        async with dialogue() as talk:
            # The queue waits for the next turn. Meanwhile, data arrives.
            [link] = talk.left.links._peers.links()
            talk.say(2)
            link._signals.data_received(b"\0\0\0\0\x10")
            talk.say()
            await talk.answer()

    run_on(loop, main())


@both_loops
def test_all_bytes_go_through_the_write_of_a_wrapped_transport(
    loop: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    sizes: list[int] = []

    class Counting:
        def __init__(self, inner: asyncio.Transport) -> None:
            self._inner = inner

        def __getattr__(self, name: str) -> Any:
            return getattr(self._inner, name)

        def write(self, data: bytes) -> None:
            sizes.append(len(data))
            self._inner.write(data)

    made: Any = Connection.connection_made
    monkeypatch.setattr(Connection, "connection_made", lambda self, inner: made(self, Counting(inner)))

    async def main() -> None:
        async with dialogue() as talk:
            talk.say(size=500_000)
            await talk.answer()
            assert sum(sizes) > 500_000

    run_on(loop, main())


def test_a_dialogue_keeps_to_a_cap_on_the_rate() -> None:
    async def main() -> None:
        async with dialogue() as talk:
            talk.left.links.limit_rate(talk.right.name, Lane.SIGNALS, Rate(messages_per_s=0.001))
            talk.say()
            await talk.answer()
            before = talk.left.links.counters.writes
            talk.say()
            await turns(3)
            assert talk.left.links.counters.writes == before

    run_on("asyncio", main())


def test_a_signal_in_a_dialogue_carries_the_hybrid_clock() -> None:
    async def main() -> None:
        async with dialogue() as talk:
            latest = max(talk.left.links.hybrid_time() for _ in range(1000))
            assert talk.say() == 1
            await talk.answer()
            assert talk.right.links._endpoint.hybrid.last == latest

    run_on("asyncio", main())


def test_more_frames_in_one_read_than_are_parsed_at_once_all_arrive() -> None:
    async def main() -> None:
        async with dialogue() as talk:
            sent = [b"%d" % number for number in range(3 * FRAMES_AT_ONCE)]
            for payload in sent:
                talk.left.links.send(talk.right.name, Channel.STORE, payload)
            await talk.right.recorder.until_received(talk.left.name, Channel.STORE, len(sent))
            assert talk.right.recorder.received_by[talk.left.name, Channel.STORE] == sent

    run_on("asyncio", main())


@both_loops
@pytest.mark.parametrize("channel", [Channel.SIGNALS, Channel.STORE])
def test_replies_leave_in_one_write_before_anything_else_runs(loop: str, channel: Channel) -> None:
    async def main() -> None:
        async with dialogue() as talk:
            left, right = talk.left, talk.right
            before, seen = right.links.counters.writes, list[int]()

            def reply(peer: Peer, channel: Channel, payload: bytes) -> None:
                asyncio.get_running_loop().call_soon(lambda: seen.append(right.links.counters.writes))
                for _ in range(3):
                    right.links.send(peer.name, channel, payload)

            right.recorder.on_received = reply
            left.links.send(right.name, channel, b"question")
            await right.recorder.until(lambda: bool(seen))
            assert seen == [before + 1]

    run_on(loop, main())
