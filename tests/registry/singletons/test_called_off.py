"""Moves that are called off, and what follows them: no acknowledged call is lost, and nothing stands still."""

import asyncio
from typing import Any

import pytest

from quorate.consensus import Delete
from quorate.core import Ref, RemoteError, reentrant, sleep
from quorate.registry import Name, every
from quorate.registry.records.keys import OWNERS
from tests.registry.support import Ledger, Singles
from tests.support import run, turns


async def moving(
    singles: Singles, kind: type[Ledger] = Ledger
) -> tuple[Ref[Any], asyncio.Event, asyncio.Future[Any]]:
    """A singleton that is to move from a to b, and waits for a call in progress, which ends with the event.

    If it has a method `follow`, that is called before.
    """
    other = await singles["a"].get(Name(Ledger, "other"), pin=singles.full("b"))
    await singles.soon(other.call(Ledger.add, 1))  # so that a notices when b dies
    ref = await singles["a"].get(Name(kind, "x"), pin=singles.full("a"))
    assert await singles.soon(ref.call(Ledger.add, 5)) == 5
    if (follow := getattr(kind, "follow", None)) is not None:
        ref.cast(follow)
        await turns()
    event = asyncio.Event()
    waiting = asyncio.ensure_future(ref.within(None).call(Ledger.wait, event))
    await turns()
    await singles["a"].move("x", singles.full("b"))
    await singles.clock.pass_time(1.0)
    return ref, event, waiting


@pytest.mark.long
@pytest.mark.parametrize("turns_before", [0, 5, 12])
def test_no_call_is_lost_if_a_singleton_is_paused_when_its_move_is_called_off(turns_before: int) -> None:
    async def main() -> None:
        async with Singles() as singles:
            ref, event, _ = await moving(singles)
            await singles["a"].pause("x")
            await singles.clock.pass_time(1.0)
            singles.kill("b")
            await turns(turns_before)
            calls = [ref.within(None).call(Ledger.add, 1) for _ in range(500)]
            done = asyncio.gather(*calls)
            event.set()
            await singles.clock.pass_time(20.0)
            await singles["a"].move("x", singles.full("a"))
            await singles["a"].resume("x")
            await singles.soon(done)
            assert await singles.soon(ref.within(None).call(Ledger.add, 0)) == 505

    run(main())


def test_a_pause_that_cuts_off_the_call_for_which_a_move_waited_keeps_the_earlier_changes() -> None:
    async def main() -> None:
        async with Singles() as singles:
            ref, _, waiting = await moving(singles)
            await singles["a"].pause("x")
            singles.kill("b")
            await singles.until(lambda: not singles.fence("x"), 90.0)
            await asyncio.gather(waiting, return_exceptions=True)
            await singles["a"].move("x", singles.full("a"))
            await singles["a"].resume("x")
            assert await singles.soon(ref.within(None).call(Ledger.add, 0)) == 5

    run(main())


class CallsItself(Ledger):
    @every(0.5)
    async def job(self) -> None:
        await Ref.of(self).within(None).call(CallsItself.add, 0)


def test_a_job_that_calls_its_own_singleton_delays_neither_calls_nor_a_move() -> None:
    async def main() -> None:
        async with Singles("ab", CallsItself) as singles:
            await singles["a"].get(Name(CallsItself, "x"))
            await singles.until(lambda: singles.owner_or_none("x") is not None)
            here = singles.owner("x")
            there, event = "b" if here == "a" else "a", asyncio.Event()
            ref = await singles[here].get(Name(CallsItself, "x"))
            waiting = asyncio.ensure_future(ref.within(None).call(Ledger.wait, event))
            await turns()
            await singles[here].move("x", singles.full(there))
            await singles.clock.pass_time(2.0)
            event.set()
            await singles.soon(waiting)
            before = singles.clock.monotonic()
            await singles.soon(ref.within(None).call(Ledger.add, 1))
            assert singles.clock.monotonic() < before + 2.0
            await singles.runs_on("x", there)

    run(main())


class Cancelled(Ledger):
    """Below 0, its `hand_over` raises `CancelledError`, as the result of a task that was cancelled does."""

    def hand_over(self) -> int:
        if self.n >= 0:
            return self.n
        late: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        late.cancel()
        return late.result()


def test_a_hand_over_that_raises_cancelled_error_has_failed_like_any_other() -> None:
    async def main() -> None:
        async with Singles("ab", Cancelled) as singles:
            singleton = await singles["a"].get(Name(Cancelled, "x"), pin=singles.full("a"))
            for ref in (singleton.within(None), singles["a"].entity(Cancelled, "k").within(None)):
                await singles.soon(ref.call(Ledger.add, 5))
                with pytest.raises(RemoteError, match="CancelledError"):
                    await singles.soon(ref.call(Ledger.add, -10))
                assert await singles.soon(ref.call(Ledger.add, 0)) == 5

    run(main())


class Ticks(Ledger):
    """A callback of the event loop starts a task for it now and then, also after the handover."""

    acts: list[bool]
    handed: bool
    over = False
    count = 0

    def take_over(self, state: int | None) -> None:
        super().take_over(state)
        if not self.over:
            self.loop = asyncio.get_running_loop()
            self.loop.call_soon(self.tick)

    def tick(self) -> None:
        if not self.over:
            self.count += 1
            if self.count % 11 == 0:
                self.loop.create_task(self.act())
            self.loop.call_soon(self.tick)

    async def act(self) -> None:
        self.acts.append(self.handed)


def test_no_task_that_is_started_after_the_handover_runs() -> None:
    async def main() -> None:
        Ticks.acts, Ticks.handed = [], False
        async with Singles("ab", Ticks) as singles:
            ref = await singles["a"].get(Name(Ticks, "x"), pin=singles.full("a"))
            await singles.soon(ref.call(Ledger.add, 5))
            store, txn = singles.stores["a"], singles.stores["a"].txn

            async def slow(*args: Any, **kwargs: Any) -> Any:
                Ticks.handed |= any(isinstance(op, Delete) and op.key.startswith(OWNERS) for op in args[1])
                await sleep(singles.clock, 0.5)
                return await txn(*args, **kwargs)

            store.txn = slow  # type: ignore[method-assign]
            await singles.soon(singles["a"].pause("x"))
            await singles.until(lambda: not singles.fence("x"))
            assert Ticks.handed and Ticks.acts and not any(Ticks.acts)
            Ticks.over = True

    run(main())


def test_a_call_that_waits_for_news_goes_on_if_the_move_is_called_off() -> None:
    ended: list[BaseException] = []

    class Feed(Ledger):
        @reentrant
        async def follow(self) -> None:
            try:
                await asyncio.Event().wait()
            except BaseException as error:
                ended.append(error)
                raise

    async def main() -> None:
        async with Singles("abc", Feed) as singles:
            _, event, waiting = await moving(singles, Feed)
            await singles.clock.pass_time(30.0)
            singles.kill("b")
            event.set()
            await singles.soon(waiting)
            await singles.clock.pass_time(2.0)
            assert singles.owner("x") == "a" and not ended

    run(main(), allow_unhandled=True)
