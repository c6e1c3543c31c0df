"""Which ways to wait for a future are seen. They rest on the internals of asyncio, which each release of Python may change."""

import asyncio

import pytest

from quorate.core.deadlocks.awaiters import tasks_awaiting
from tests.core.nodes import ALL_LOOPS, run_on


async def awaited(future):
    await future


async def in_group(inner, body=None):
    async with asyncio.TaskGroup() as group:
        group.create_task(awaited(inner))
        if body is not None:
            await body


async def in_order(*futures):
    for one in asyncio.as_completed(futures):
        await one


async def with_callback(inner, other):
    inner.add_done_callback(asyncio.current_task().set_name)
    await other


WAYS = {
    "await": (True, lambda inner, other: inner),
    "task": (True, lambda inner, other: asyncio.create_task(awaited(inner))),
    "gather": (True, lambda inner, other: asyncio.gather(awaited(inner), other)),
    "wait_for": (True, lambda inner, other: asyncio.wait_for(awaited(inner), 60)),
    "shield": (True, lambda inner, other: asyncio.shield(awaited(inner))),
    "group": (True, lambda inner, other: in_group(inner)),
    "all": (True, lambda inner, other: asyncio.wait([inner, other])),
    "first of one": (True, lambda inner, other: asyncio.wait([inner], return_when="FIRST_COMPLETED")),
    "next of one": (True, lambda inner, other: in_order(inner)),
    "first of two": (False, lambda inner, other: asyncio.wait([inner, other], return_when="FIRST_COMPLETED")),
    "next of two": (False, in_order),
    "body of a group": (False, in_group),
    "callback": (False, with_callback),
}


async def is_seen(way):
    loop = asyncio.get_running_loop()
    inner, other = loop.create_future(), loop.create_future()
    task = asyncio.create_task(awaited(way(inner, other)))
    for _ in range(5):
        await asyncio.sleep(0)
    seen = task in tasks_awaiting(inner)
    inner.set_result(None)
    other.set_result(None)
    await task
    return seen


@pytest.mark.parametrize("loop", ALL_LOOPS)
def test_a_task_awaits_a_future_only_if_it_cannot_go_on_without_it(loop):
    async def main():
        for name, (waits, way) in WAYS.items():
            assert await is_seen(way) == waits, name

    run_on(loop, main)
