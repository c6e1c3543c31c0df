"""A method that may act outside begins only when the earlier commits are durable, however it is reached."""

import asyncio

import pytest

import quorate

from .support import Typed, numbered, on_bench
from .test_convoy import add, cents, outcomes

WAYS = ("awaited", "plain", "keyed", "keyed def", "coroutine", "stream", "timer", "reminder", "outbox")


async def add_beside(self):
    async with quorate.transaction():
        return add(self)


def hold_writes_of_cents(database):
    """Returns a future for whether the first is stored."""
    verdict, real = asyncio.Future(), database.save

    async def save(owner, key, fence, changes):
        if b"cents" in changes and key == b"sx" and not verdict.done() and not await verdict:
            raise quorate.StaleFence("refused")
        await real(owner, key, fence, changes)

    database.save = save
    return verdict


@pytest.mark.parametrize(
    ("way", "stored"),
    [(way, True) for way in WAYS]
    + [(way, stored) for way in ("beside", "block") for stored in (True, False)]
    + [("awaited", False)],
)
@on_bench(Typed)
async def test_a_method_waits_for_the_commit_of_a_reentrant_call(bench, way, stored):
    kind, seen, calls = Typed, [], []

    def look(self):
        seen.append(cents(self))

    async def look_later(self):
        look(self)

    async def items(self):
        yield look(self)

    async def read_stream():
        return [item async for item in bench.ref.stream(kind.items, numbered(items))]

    async def block(self):
        await asyncio.sleep(0.5)
        async with quorate.transaction():
            look(self)

    if way == "timer":
        await bench.do(lambda self: bool(self.node.send_after(0.5, self.pid, numbered(look_later))))
    elif way == "reminder":
        await bench.do(lambda self: self.set_reminder(self.awaited, numbered(look), after_s=0.5))
    elif way == "block":
        calls.append(bench.do(block, how="beside"))
    verdict = hold_writes_of_cents(bench.database)
    calls.append(bench.do(add_beside, how="beside"))
    await asyncio.sleep(0.1)
    if way == "outbox":
        send = numbered(lambda _: bench.ref.after_save(kind.plain, numbered(look)))
        bench.node.entity(kind, "sender").cast(kind.plain, send)
    elif way == "stream":
        calls.append(asyncio.create_task(read_stream()))
    elif way not in ("timer", "reminder", "block"):
        how = {"keyed": "awaited", "keyed def": "plain", "coroutine": "plain"}.get(way, way)
        calls.append(
            bench.do(look_later if way == "coroutine" else look, how=how, key=1 if "key" in way else None)
        )
    await asyncio.sleep(1)
    assert not seen
    verdict.set_result(stored)
    await outcomes(calls)
    await asyncio.sleep(1)
    assert seen == [1] * stored


@on_bench(Typed)
async def test_later_messages_neither_overtake_nor_starve_a_reentrant_call_that_waits(bench):
    verdict = hold_writes_of_cents(bench.database)
    calls = []
    for code, how in [
        (add_beside, "beside"),
        (cents, "beside"),
        (cents, "beside"),
        (add, "plain"),
        (add, "plain"),
    ]:
        calls.append(bench.do(code, how=how))
        await asyncio.sleep(0.1)
    verdict.set_result(True)
    assert await outcomes(calls) == [1, 1, 1, 2, 3]


@on_bench(Typed)
async def test_a_task_that_keeps_saving_starves_no_message(bench):
    done, real = asyncio.Event(), bench.database.save

    async def slowly(*args):
        await asyncio.sleep(0.1)
        await real(*args)

    async def keep_saving(self):
        while not done.is_set():
            await add_beside(self)
            await quorate.commit()

    bench.database.save = slowly
    saving = bench.do(keep_saving, how="beside")
    await asyncio.sleep(0.05)
    for how in ("plain", "awaited", "beside"):
        assert await bench.do(cents, how=how) < 20
    done.set()
    await saving


@pytest.mark.parametrize("own", [True, False], ids=["own", "earlier"])
@on_bench(Typed)
async def test_a_reply_through_caller_waits_for_the_save(bench, own):
    ended = []

    def wait(self):
        self.waiter = self.caller()
        return self.waiter.later()

    async def code(self):
        self.state.cents = 1
        (self.caller() if own else self.waiter).reply("early")
        await asyncio.sleep(20)
        ended.append(True)

    bench.database.down = True
    calls = [bench.do(one) for one in ([code] if own else [wait, code])]
    await asyncio.sleep(1)
    assert not calls[0].done()
    bench.database.down = False
    assert await calls[0] == "early" and bool(ended) == (not own)
    await calls[-1]
    assert await bench.stored() == {"cents": 1}
