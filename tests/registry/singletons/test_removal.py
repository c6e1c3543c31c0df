"""Singletons that are paused or removed."""

import asyncio
from typing import ClassVar

import pytest

from quorate.consensus import Delete
from quorate.core import CalleeExited, CallTimeout, NoProcess, sleep
from quorate.registry import Name, SingletonConflict, SingletonError
from quorate.registry.records.keys import (
    WANTS,
    encode_name,
)
from tests.registry.support import (
    Ledger,
    Singles,
    next_write,
)
from tests.support import run, turns

LEDGER = Name(Ledger, "x")


def records(singles: Singles) -> list[bytes]:
    """The keys of all records about the singleton in the store."""
    kinds = (b"sw/", b"sa/", b"so/", b"sc/", b"sf/", b"sh/")
    return [kind for kind in kinds if singles.backend.machine.get(kind + encode_name("x")) is not None]


def test_a_removed_singleton_is_gone_with_its_state_and_can_begin_anew() -> None:
    async def main() -> None:
        async with Singles() as singles:
            ref = await singles["a"].get(LEDGER)
            assert await ref.call(Ledger.add, 5) == 5
            await ref.call(Ledger.save)
            await singles.soon(singles["b"].remove("x"))
            assert singles.fence("x") == 0
            await singles.until(lambda: not records(singles))
            with pytest.raises(NoProcess, match="was removed"):
                await singles.soon(ref.call(Ledger.add, 1))
            assert singles["c"].status() == []
            with pytest.raises(SingletonError, match="there is no singleton 'x'"):
                await singles.soon(singles["b"].remove("x"))
            again = await singles["c"].get(LEDGER)
            assert await singles.soon(again.call(Ledger.add, 1)) == 1
            assert await singles.soon(ref.call(Ledger.add, 1)) == 2

    run(main())


def test_it_finishes_the_message_in_progress_and_the_name_waits_for_that() -> None:
    async def main() -> None:
        async with Singles() as singles:
            ref, event = await singles["a"].get(LEDGER, pin=singles.full("a")), asyncio.Event()
            await singles.soon(ref.call(Ledger.add, 1))
            waiting = asyncio.ensure_future(ref.within(None).call(Ledger.wait, event))
            await turns()
            removing = asyncio.ensure_future(singles["a"].remove("x"))
            await singles.clock.pass_time(1.0)
            again = asyncio.ensure_future(singles["b"].get(LEDGER))
            await singles.clock.pass_time(2.0)
            assert not (removing.done() or waiting.done() or again.done())
            event.set()
            await singles.until(removing.done)
            await singles.until(again.done)
            assert await waiting == "done"
            assert await singles.soon((await again).call(Ledger.add, 1)) == 1

    run(main())


def test_a_name_is_refused_while_the_removed_singleton_does_not_stop() -> None:
    async def main() -> None:
        async with Singles() as singles:
            ref = await singles["a"].get(LEDGER, pin=singles.full("a"))
            await singles.soon(ref.call(Ledger.add, 1))
            waiting = asyncio.ensure_future(ref.within(None).call(Ledger.wait, asyncio.Event()))
            await turns()
            with pytest.raises(SingletonError, match="it may still run on a@"):
                await singles.soon(singles["a"].remove("x", timeout_s=1.0))
            with pytest.raises(SingletonConflict, match="has not stopped yet"):
                await singles.soon(singles["b"].get(LEDGER, timeout_s=3.0))
            waiting.cancel()

    run(main())


def test_a_removal_whose_end_cannot_be_seen_is_not_called_undone() -> None:
    async def main() -> None:
        async with Singles() as singles:
            ref = await singles["a"].get(LEDGER, pin=singles.full("a"))
            waiting = asyncio.ensure_future(ref.within(None).call(Ledger.wait, asyncio.Event()))
            await turns()
            removing = asyncio.ensure_future(singles["b"].remove("x"))
            await singles.clock.pass_time(1.0)
            singles.stores["b"].disconnect()
            with pytest.raises(SingletonError, match="'x' was removed, but it may still run on a@"):
                await singles.soon(removing)
            waiting.cancel()

    run(main())


def test_what_a_cut_off_owner_had_is_dropped_when_the_singleton_was_removed_meanwhile() -> None:
    async def main() -> None:
        async with Singles() as singles:
            ref = await singles["a"].get(LEDGER)
            await ref.call(Ledger.add, 5)
            owner = singles.owner("x")
            other, third = (letter for letter in "abc" if letter != owner)
            singles.cut_off(owner)
            await singles.clock.pass_time(0.5)
            await singles.soon(singles[other].remove("x"))
            await singles.clock.pass_time(20.0)
            assert singles[owner].parked() == 1 and not records(singles)
            singles.heal(owner)
            await singles.until(lambda: not singles[owner].parked())
            anew = await singles[third].get(LEDGER)
            assert await singles.soon(anew.call(Ledger.add, 1)) == 1

    run(main())


def test_a_removal_that_the_store_carries_out_late_spares_the_next_singleton_of_that_name() -> None:
    async def main() -> None:
        async with Singles() as singles:
            await singles["a"].get(LEDGER)
            late = next_write(singles.stores["a"], WANTS, "hangs", op=Delete)
            removing = asyncio.ensure_future(singles["a"].remove("x"))
            await turns()
            await singles.soon(singles["b"].remove("x"))
            again = await singles["b"].get(LEDGER)
            assert await singles.soon(again.call(Ledger.add, 1)) == 1
            late.end()
            await singles.soon(removing)
            await singles.clock.pass_time(1.0)
            assert await singles.soon(again.call(Ledger.add, 1)) == 2

    run(main())


@pytest.mark.parametrize("how", ["get", "received"])
def test_a_node_that_starts_with_an_old_copy_of_the_store_learns_of_a_removal(how: str) -> None:
    async def main() -> None:
        async with Singles("ab") as singles:
            ref = await singles["a"].get(LEDGER)
            sent = singles.nodes["a"].lowlevel.kernel.codec.encode(ref)
            await singles.open("c")
            singles.stores["c"].disconnect()
            await singles.soon(singles["a"].remove("x"))
            assert singles["c"].status_of("x") is not None
            if how == "get":
                getting = asyncio.ensure_future(singles["c"].get(LEDGER))
                await turns()
                singles.heal("c")
                assert await singles.soon((await singles.soon(getting)).call(Ledger.add, 1)) == 1
            else:
                late = singles.nodes["c"].lowlevel.kernel.codec.decode(sent)
                singles.heal("c")
                with pytest.raises(NoProcess, match="was removed"):
                    await singles.soon(late.call(Ledger.add, 1))

    run(main())


def test_a_paused_singleton_keeps_its_state_and_its_messages_wait() -> None:
    async def main() -> None:
        async with Singles() as singles:
            ref = await singles["a"].get(LEDGER)
            assert await singles.soon(ref.call(Ledger.add, 5)) == 5
            await singles["b"].pause("x")
            await singles.until(lambda: not singles.fence("x"))
            with pytest.raises(CallTimeout, match="'x', which is paused, within 2 s"):
                await singles.soon(ref.within(2.0).call(Ledger.add, 1))
            waiting = asyncio.ensure_future(ref.within(None).call(Ledger.add, 2))
            singles.kill("c")
            await singles.clock.pass_time(10.0)
            assert not waiting.done() and [one.paused for one in singles["b"].status()] == [True]
            await singles["b"].resume("x")
            assert await singles.soon(waiting) in (7, 8)  # the call that timed out may be carried out

    run(main())


def test_a_reference_that_arrives_after_the_removal_says_so_too() -> None:
    async def main() -> None:
        async with Singles() as singles:
            ref = await singles["a"].get(LEDGER)
            sent = singles.nodes["a"].lowlevel.kernel.codec.encode(ref)
            await singles.soon(singles["a"].remove("x"))
            await singles.clock.pass_time(5.0)
            late = singles.nodes["c"].lowlevel.kernel.codec.decode(sent)
            with pytest.raises(NoProcess, match="was removed"):
                await singles.soon(late.call(Ledger.add, 1))

    run(main())


def test_calls_that_wait_for_news_do_not_delay_a_removal() -> None:
    async def main() -> None:
        async with Singles() as singles:
            ref = await singles["a"].get(LEDGER)
            await singles.soon(ref.call(Ledger.add, 1))
            news = asyncio.ensure_future(ref.within(None).call(Ledger.news))
            await turns()
            before = singles.clock.monotonic()
            await singles.soon(singles["a"].remove("x"))
            assert singles.clock.monotonic() < before + 2.0
            with pytest.raises(CalleeExited):
                await singles.soon(news)

    run(main())


class Stuck(Ledger):
    async def take_over(self, state: int | None) -> None:  # type: ignore[override]
        await asyncio.Event().wait()


def test_a_singleton_whose_start_hangs_can_be_paused_and_removed() -> None:
    async def main() -> None:
        async with Singles("abc", Stuck) as singles:
            await singles["a"].get(Name(Stuck, "x"))
            await singles.until(lambda: singles.fence("x") > 0)
            await singles["a"].pause("x")
            await singles.until(lambda: not singles.fence("x"), 60.0)
            await singles["a"].resume("x")
            await singles.until(lambda: singles.fence("x") > 0)
            await singles.soon(singles["a"].remove("x", timeout_s=60.0))

    run(main())


class Failing(Ledger):
    """Its start fails after it has begun a task, which takes a while to end."""

    go: ClassVar[asyncio.Event]
    working: ClassVar[bool]

    async def take_over(self, state: int | None) -> None:  # type: ignore[override]
        self.task = asyncio.create_task(self.work())
        await self.go.wait()
        raise ValueError("as asked")

    async def work(self) -> None:
        Failing.working = True
        try:
            await asyncio.Event().wait()
        finally:
            await sleep(self.node.lowlevel.runtime.clock, 0.5)
            Failing.working = False


@pytest.mark.long
@pytest.mark.parametrize("turns_later", range(3))
def test_a_removed_singleton_whose_start_fails_is_over_before_its_ownership_is(turns_later: int) -> None:
    """The start fails at about the moment when the owner hears of the removal."""

    async def main() -> None:
        Failing.go, Failing.working = asyncio.Event(), False
        async with Singles("ab", Failing) as singles:
            await singles["a"].get(Name(Failing, "x"), pin=singles.full("a"))
            await singles.until(lambda: Failing.working)
            removing = asyncio.ensure_future(singles["b"].remove("x"))
            while b"sw/" in records(singles):
                await turns(1)
            await turns(turns_later)
            Failing.go.set()
            await singles.until(lambda: not singles.fence("x"))
            assert not Failing.working
            await singles.soon(removing)

    run(main())
