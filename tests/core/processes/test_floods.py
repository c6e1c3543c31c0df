"""Very many bodies that are woken in one turn of the loop."""

import asyncio

import pytest

from quorate.core import ProcessConfig
from tests.support import turns

CONFIG = ProcessConfig(turn_messages=10)


@pytest.mark.parametrize("wake", ["send", "exit"])
def test_a_flood_of_bodies_is_spread_over_turns(play, wake):
    ended = []

    async def body(self):
        try:
            await self.receive()
        finally:
            ended.append(self.pid)

    async def main(node, world):
        pids = [node.spawn(body) for _ in range(200)]
        await turns()
        for pid in pids:
            getattr(node, wake)(pid, "closed")
        for _ in range(30):
            before = len(ended)
            await asyncio.sleep(0)
            assert len(ended) - before <= 30
        assert ended == pids

    play.one(main, CONFIG)


@pytest.mark.parametrize("by_timeout", [False, True])
def test_a_body_whose_exit_waits_for_its_turn_only_cleans_up(play, by_timeout):
    story, limits, event = [], [], asyncio.Event()

    async def body(self):
        try:
            async with asyncio.timeout(None) as limit:
                limits.append(limit)
                await event.wait()
            story.append("went on")
        except TimeoutError:
            story.append("went on")
        finally:
            await turns(30)
            story.append("cleaned up")

    async def main(node, world):
        pids = [node.spawn(body) for _ in range(200)]
        await turns()
        for pid in pids:
            node.exit(pid, "closed")
        if by_timeout:
            for limit in limits:
                limit.reschedule(0)
        else:
            event.set()
        await turns(100)
        assert story == ["cleaned up"] * 200

    play.one(main, CONFIG)
