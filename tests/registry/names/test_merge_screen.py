"""While `merge` runs, the loser of an available name acknowledges nothing that would be lost."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import suppress
from itertools import count
from typing import Any

import pytest

from quorate import (
    CalleeExited,
    CallTimeout,
    ConflictLost,
    Exit,
    From,
    Name,
    NoProcess,
    Ref,
    RemoteError,
    reentrant,
)
from quorate.jepsen_like import Simulation
from tests.registry.groups.support import Box, alive, on, simulated


class Cart(Box):
    @reentrant
    async def add_later(self, item: object, seconds: float) -> None:
        await asyncio.sleep(seconds)
        self.items.append(item)

    async def add_slowly(self, item: object, seconds: float) -> None:
        await self.add_later(item, seconds)

    def add_deferred(self, item: object, seconds: float) -> None:
        def add() -> None:
            self.items.append(item)
            caller.reply(None)

        caller: From[None] = self.caller()
        asyncio.get_running_loop().call_later(seconds, add)
        return caller.later()

    @reentrant
    async def add_each(self, length: int) -> AsyncIterator[int]:
        for number in range(length):
            self.items.append(number)
            yield number
            await asyncio.sleep(0.1)

    async def add_to(self, other: "Ref[Cart]", item: object) -> None:
        await other.call(Cart.add, item)

    def write_to_itself(self, written: "asyncio.Future[str]") -> None:
        async def write(me: Ref[Cart]) -> None:
            try:
                await me.call(Cart.add, "late")
                written.set_result("acknowledged")
            except CalleeExited:
                written.set_result("failed")

        self.task = asyncio.ensure_future(write(Ref.of(self)))

    def own_list(self) -> list[object]:
        return self.items

    async def fetch(self, loser: "Ref[Cart]") -> None:
        self.add_new(await loser.call(Cart.read))

    @reentrant
    async def fetch_freely(self, loser: "Ref[Cart]") -> None:
        await self.fetch(loser)

    def ask_by_cast(self, loser: "Ref[Cart]") -> None:
        loser.cast(Cart.give, Ref.of(self))

    def give(self, winner: "Ref[Cart]") -> None:
        winner.cast(Cart.add_new, self.read())

    def close(self) -> None:
        self.reply(self.caller(), None)
        raise Exit("normal")

    async def move(self, loser: "Ref[Cart]", winner: "Ref[Cart]") -> None:
        await winner.call(Cart.add_new, await loser.call(Cart.read))


CART = Name(Cart, "cart", "available")
OTHER = Name(Cart, "other", "available")
Merge = Callable[[Ref[Cart], Ref[Cart]], Awaitable[object]]
with_carts = simulated(exports=[Cart])


def taking(seconds: float) -> Merge:
    async def merge(loser: Ref[Cart], winner: Ref[Cart]) -> None:
        items = await loser.call(Cart.read)
        await asyncio.sleep(seconds)
        await winner.call(Cart.add_new, items)

    return merge


def closing(seconds: float) -> Merge:
    async def merge(loser: Ref[Cart], winner: Ref[Cart]) -> None:
        await taking(seconds)(loser, winner)
        await loser.call(Cart.close)

    return merge


def losses(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [record.getMessage() for record in caplog.records if hasattr(record, "quorate_loss")]


class Conflict:
    """The winner is on n1, and the loser on n2."""

    winner: Ref[Cart]
    loser: Ref[Cart]

    def __init__(self, sim: Simulation) -> None:
        self.sim = sim
        self.runs = 0
        self.decided = asyncio.Event()
        self.merging = asyncio.Event()

    async def prepare(self, merge: Merge, loser: Ref[Any] | None = None, **options: Any) -> "Conflict":
        async def counted(loser: Ref[Cart], winner: Ref[Cart]) -> None:
            self.runs += 1
            self.merging.set()
            await merge(loser, winner)

        sim = self.sim
        sim.isolate("n1")
        await sim.run_for(4)
        self.winner = await sim.start("n1", sim.node("n1").registry.whereis_or_start(CART))
        self.loser = loser or await sim.start("n2", sim.node("n2").start(Cart))
        await sim.start("n2", sim.node("n2").registry.register(CART, self.loser, merge=counted, **options))
        await on(sim, "n2", lambda _: self.loser.send("old"))
        return self

    async def begin(self) -> None:
        self.sim.heal()
        await self.merging.wait()

    async def begin_during(
        self, work: Callable[[], Coroutine[Any, Any, Any]], short: str = "n2"
    ) -> Awaitable[Any]:
        """Start `work` just before the conflict is decided, and return its task when the merge has begun."""
        task = self.sim.start(short, self._when_decided(work))
        registry = self.sim.node("n1").registry
        await self.sim.start("n1", registry.register(CART, self.winner, resolve_conflict=self._resolve))
        await self.begin()
        return task

    def _resolve(self, name: object, a: Any, b: Any) -> Any:
        self.decided.set()
        return a

    async def _when_decided(self, work: Callable[[], Awaitable[Any]]) -> Any:
        await self.decided.wait()
        return await work()

    async def result(self) -> list[object]:
        await self.sim.run_for(10)
        return await self.sim.start("n1", self.winner.call(Cart.read))

    def kept(self, short: str) -> Ref[Cart]:
        return Ref(self.sim.node(short).lowlevel.kernel, self.loser.pid)

    def write(self, short: str) -> Awaitable[list[int]]:
        """Add numbers through a kept ref until the loser is gone. Returns those that were acknowledged."""

        async def write() -> list[int]:
            acknowledged: list[int] = []
            for number in count():
                try:
                    await self.kept(short).call(Cart.add, number)
                    acknowledged.append(number)
                except NoProcess:
                    break
                except CalleeExited, CallTimeout:
                    pass
                await asyncio.sleep(0.05)
            return acknowledged

        return self.sim.start(short, write())


@pytest.mark.parametrize("short", ["n1", "n2", "n3"])
@pytest.mark.parametrize(
    "merge",
    [taking(0.3), closing(1.5), taking(4), taking(12)],
    ids=["fast", "closing", "slow", "slower than a call"],
)
@with_carts
async def test_the_winner_gets_all_that_was_acknowledged_through_a_kept_ref(
    sim: Simulation, short: str, merge: Merge, caplog: pytest.LogCaptureFixture
) -> None:
    conflict = await Conflict(sim).prepare(merge)
    await conflict.begin()
    acknowledged = await conflict.write(short)
    assert {"old", *acknowledged} <= set(await conflict.result())
    assert conflict.runs == 1 and not alive(sim, conflict.loser) and not losses(caplog)


@pytest.mark.long
@with_carts
async def test_a_merge_that_hangs_is_cancelled_and_its_next_run_gets_what_was_acknowledged(
    sim: Simulation, caplog: pytest.LogCaptureFixture
) -> None:
    async def hangs_once(loser: Ref[Cart], winner: Ref[Cart]) -> None:
        await taking(1000 if conflict.runs == 1 else 0)(loser, winner)

    conflict = await Conflict(sim).prepare(hangs_once)
    await conflict.begin()
    await sim.start("n2", conflict.loser.within(None).call(Cart.add, "held"))
    assert await conflict.result() == ["old", "held"] and not alive(sim, conflict.loser)
    assert "cancelled after 60 s" in caplog.text and not losses(caplog)


@with_carts
async def test_the_merges_read_comes_after_earlier_casts(sim: Simulation) -> None:
    async def merge(loser: Ref[Cart], winner: Ref[Cart]) -> None:
        await Ref[Cart](sim.node("n2").lowlevel.kernel, buffer.pid).call(Cart.give, loser)
        await taking(0)(loser, winner)

    buffer = await sim.start("n3", sim.node("n3").start(Cart))
    await sim.start("n3", buffer.call(Cart.add, "buffered"))
    conflict = await Conflict(sim).prepare(merge)
    await conflict.begin()
    assert await conflict.result() == ["old", "buffered"] and conflict.runs == 1


@pytest.mark.parametrize(("method", "seconds"), [(Cart.add_slowly, 3), (Cart.add_later, 0.5)])
@with_carts
async def test_a_call_that_began_before_the_merge_is_answered_and_merged(
    sim: Simulation, method: Any, seconds: float
) -> None:
    conflict = await Conflict(sim).prepare(taking(0.6))
    call = await conflict.begin_during(lambda: conflict.loser.call(method, "slow", seconds))
    await call
    assert await conflict.result() == ["old", "slow"] and conflict.runs == 1


@pytest.mark.parametrize("method", [Cart.add_later, Cart.add_deferred])
@with_carts
async def test_an_earlier_call_that_ends_during_the_merge_is_not_acknowledged(
    sim: Simulation, method: Any
) -> None:
    conflict = await Conflict(sim).prepare(taking(0.6))
    call = await conflict.begin_during(lambda: conflict.loser.call(method, "slow", 1.2))
    with pytest.raises(CalleeExited, match="outcome is unknown"):
        await call
    assert await conflict.result() == ["old"] and conflict.runs == 1


@with_carts
async def test_a_reentrant_call_that_never_ends_does_not_stop_the_merge(sim: Simulation) -> None:
    conflict = await Conflict(sim).prepare(taking(0))
    call = await conflict.begin_during(
        lambda: conflict.loser.within(None).call(Cart.add_later, "never", 1000)
    )
    with pytest.raises(CalleeExited):
        await call
    assert await conflict.result() == ["old"] and conflict.runs == 1


@pytest.mark.parametrize("method", [Cart.add_later, Cart.add_deferred])
@with_carts
async def test_no_kind_of_reply_acknowledges_a_late_write(sim: Simulation, method: Any) -> None:
    conflict = await Conflict(sim).prepare(taking(1))
    await conflict.begin()
    with pytest.raises(CalleeExited, match="outcome is unknown"):
        await sim.start("n3", conflict.kept("n3").call(method, "late", 0.1))


@with_carts
async def test_a_write_from_the_losers_own_task_is_not_acknowledged(sim: Simulation) -> None:
    conflict = await Conflict(sim).prepare(taking(1))
    await conflict.begin()
    written = asyncio.get_running_loop().create_future()
    await on(sim, "n2", lambda _: conflict.loser.cast(Cart.write_to_itself, written))
    assert await written == "failed"


@with_carts
async def test_a_write_from_the_merge_of_another_process_is_not_acknowledged(sim: Simulation) -> None:
    async def other_merge(loser: Ref[Cart], winner: Ref[Cart]) -> None:
        await asyncio.sleep(0.1)
        with suppress(CalleeExited):
            acknowledged.append(await conflict.loser.call(Cart.add, "late"))

    acknowledged: list[int] = []
    conflict = await Conflict(sim).prepare(taking(1))
    for short in ("n1", "n2"):
        await sim.start(short, sim.node(short).registry.whereis_or_start(OTHER, merge=other_merge))
    await conflict.begin()
    assert await conflict.result() == ["old"] and not acknowledged


@with_carts
async def test_a_write_from_the_winner_is_not_acknowledged(
    sim: Simulation, caplog: pytest.LogCaptureFixture
) -> None:
    conflict = await Conflict(sim).prepare(taking(0.5))
    await conflict.begin()
    with pytest.raises(RemoteError, match="CallTimeout"):
        await sim.start("n1", conflict.winner.within(20).call(Cart.add_to, conflict.kept("n1"), "gift"))
    await sim.run_for(2)
    assert "old" in await sim.start("n1", sim.node("n1").named(CART).call(Cart.read)) and not losses(caplog)


@pytest.mark.parametrize("notifies", [False, True])
@with_carts
async def test_answers_wait_until_on_lost_has_had_its_effect(sim: Simulation, notifies: bool) -> None:
    class Leaving(Cart):
        async def handle_info(self, message: object) -> None:  # type: ignore[override]
            if isinstance(message, ConflictLost):
                await asyncio.sleep(0.1)
                raise Exit("shutdown")

    async def on_lost(reason: object) -> None:
        await asyncio.sleep(0.1)
        await conflict.loser.call(Cart.close)

    loser = await sim.start("n2", sim.node("n2").start(Leaving))
    conflict = await Conflict(sim).prepare(taking(0.3), loser, on_lost="notify" if notifies else on_lost)
    await conflict.begin()
    assert await conflict.write("n3") == [] and not alive(sim, loser)


@with_carts
async def test_a_loser_that_lives_on_sends_each_reply_as_it_was_given(sim: Simulation) -> None:
    conflict = await Conflict(sim).prepare(taking(0.3), on_lost="notify")
    await conflict.begin()
    assert await sim.start("n3", conflict.kept("n3").call(Cart.own_list)) == ["old"]
    assert await sim.start("n2", conflict.loser.call(Cart.read)) == ["old", ConflictLost("cart", 0)]


@pytest.mark.parametrize("short", ["n2", "n3"])
@pytest.mark.parametrize("is_earlier", [False, True])
@pytest.mark.parametrize("on_lost", ["exit", "notify"])
@with_carts
async def test_the_items_of_a_stream_wait_too(
    sim: Simulation, on_lost: str, is_earlier: bool, short: str
) -> None:
    async def read() -> list[int]:
        numbers: list[int] = []
        with suppress(CalleeExited):
            async for number in conflict.kept(short).stream(Cart.add_each, 40):
                numbers.append(number)  # noqa: PERF401 -- the stream may break
        return numbers

    conflict = await Conflict(sim).prepare(taking(1), on_lost=on_lost)
    if is_earlier:
        reading = await conflict.begin_during(read, short)
    else:
        await conflict.begin()
        reading = sim.start(short, read())
    numbers = await reading
    if on_lost == "notify":
        assert numbers == list(range(40))
    else:
        assert set(numbers) <= set(await conflict.result()) and bool(numbers) is is_earlier


async def from_tasks(loser: Ref[Cart], winner: Ref[Cart]) -> None:
    for items in await asyncio.gather(loser.call(Cart.read), loser.within(0.1).call(Cart.read)):
        await winner.call(Cart.add_new, items)


async def called_back(loser: Ref[Cart], winner: Ref[Cart]) -> None:
    await winner.call(Cart.fetch, loser)


async def called_back_freely(loser: Ref[Cart], winner: Ref[Cart]) -> None:
    await winner.call(Cart.fetch_freely, loser)


def started_by(method: Any) -> Merge:
    async def merge(loser: Ref[Cart], winner: Ref[Cart]) -> None:
        winner.cast(method, loser)
        while "old" not in await winner.call(Cart.read):  # noqa: ASYNC110 -- simulated time
            await asyncio.sleep(0.05)

    return merge


@pytest.mark.parametrize(
    "merge",
    [from_tasks, called_back, called_back_freely, started_by(Cart.fetch), started_by(Cart.ask_by_cast)],
    ids=["tasks", "call", "reentrant", "cast", "casts both ways"],
)
@with_carts
async def test_the_merges_own_calls_are_answered_while_others_wait(
    sim: Simulation, merge: Merge, caplog: pytest.LogCaptureFixture
) -> None:
    async def delayed(loser: Ref[Cart], winner: Ref[Cart]) -> None:
        await asyncio.sleep(0.2)
        await merge(loser, winner)

    conflict = await Conflict(sim).prepare(delayed)
    await conflict.begin()
    assert await conflict.write("n2") == []
    assert "old" in await conflict.result() and conflict.runs == 1 and not losses(caplog)


def through(sim: Simulation, mover: Ref[Cart], limit_s: float | None = None) -> Merge:
    async def merge(loser: Ref[Cart], winner: Ref[Cart]) -> None:
        helper = Ref[Cart](sim.node("n2").lowlevel.kernel, mover.pid)
        helper.cast(Cart.move, loser, winner)
        async with asyncio.timeout(limit_s):
            await helper.call(Cart.place)

    return merge


@with_carts
async def test_a_merge_can_leave_its_work_to_a_helper_on_its_node(sim: Simulation) -> None:
    mover = await sim.start("n2", sim.node("n2").start(Cart))
    conflict = await Conflict(sim).prepare(through(sim, mover))
    await conflict.begin()
    assert await conflict.result() == ["old"] and conflict.runs == 1
    assert alive(sim, mover) and not alive(sim, conflict.loser)


@pytest.mark.parametrize("limit_s", [None, 2])
@with_carts
async def test_a_merge_whose_helper_gets_no_answer_fails_with_its_cure_and_loses_nothing(
    sim: Simulation, limit_s: float | None, caplog: pytest.LogCaptureFixture
) -> None:
    mover = await sim.start("n3", sim.node("n3").start(Cart))
    conflict = await Conflict(sim).prepare(through(sim, mover, limit_s))
    await conflict.begin()
    await sim.run_for(7)
    assert "let it call the loser itself" in caplog.text
    assert alive(sim, conflict.loser) and not losses(caplog)


@with_carts
async def test_a_loser_that_is_stopped_before_the_read_is_logged_as_a_loss(
    sim: Simulation, caplog: pytest.LogCaptureFixture
) -> None:
    async def merge(loser: Ref[Cart], winner: Ref[Cart]) -> None:
        await asyncio.sleep(0.3)
        await taking(0)(loser, winner)

    conflict = await Conflict(sim).prepare(merge)
    await conflict.begin()
    await on(sim, "n2", lambda node: node.exit(conflict.loser.pid, "kill"))
    assert await conflict.result() == [] and ["has exited before" in loss for loss in losses(caplog)] == [
        True
    ]


@with_carts
async def test_a_loser_that_gets_its_name_back_answers_the_waiting_call(sim: Simulation) -> None:
    async def merge(loser: Ref[Cart], winner: Ref[Cart]) -> None:
        await asyncio.sleep(0.1)
        await winner.call(Cart.quit)

    conflict = await Conflict(sim).prepare(merge)
    await conflict.begin()
    assert await sim.start("n2", conflict.loser.call(Cart.add, "held")) == 2
    assert await sim.start("n2", sim.node("n2").named(CART).call(Cart.read)) == ["old", "held"]


@pytest.mark.parametrize("short", ["n2", "n3"])
@with_carts
async def test_a_loser_answers_calls_by_its_other_name(sim: Simulation, short: str) -> None:
    conflict = await Conflict(sim).prepare(taking(1000))
    await sim.start("n2", sim.node("n2").registry.register(OTHER, conflict.loser))
    await conflict.begin()
    assert await sim.start(short, sim.node(short).named(OTHER).call(Cart.add, "new")) == 2


@pytest.mark.long
@with_carts
async def test_the_merges_of_one_process_do_not_disturb_each_other(
    sim: Simulation, caplog: pytest.LogCaptureFixture
) -> None:
    conflict = await Conflict(sim).prepare(taking(1))  # together, they take 4 s
    for short, ref in (("n1", conflict.winner), ("n2", conflict.loser)):
        names = [(f"name {number}", ref) for number in range(350)]
        register = sim.node(short).registry.register_many
        await sim.start(short, register(names, scope="available", merge=merge_numbers))
    await conflict.begin()
    acknowledged = await conflict.write("n2")
    assert set(acknowledged) <= set(await conflict.result()) and not losses(caplog)


@with_carts
async def test_answers_wait_while_the_merge_of_another_name_is_repeated(sim: Simulation) -> None:
    errors = [CallTimeout("the winner is slow")]

    async def merge_nothing(loser: Ref[Cart], winner: Ref[Cart]) -> None:
        await asyncio.sleep(0.6)
        if errors:
            raise errors.pop()

    conflict = await Conflict(sim).prepare(taking(0.3))
    for short, ref in (("n1", conflict.winner), ("n2", conflict.loser)):
        registry = sim.node(short).registry
        await sim.start(short, registry.register(OTHER, ref, merge=merge_nothing))
    await conflict.begin()
    acknowledged = await conflict.write("n2")
    assert set(acknowledged) <= set(await conflict.result()) and not errors


@with_carts
async def test_a_merge_that_has_ended_withholds_answers_during_a_slow_one(sim: Simulation) -> None:
    async def merge_slowly(loser: Ref[Cart], winner: Ref[Cart]) -> None:
        await asyncio.sleep(6)

    conflict = await Conflict(sim).prepare(taking(0))
    for short, ref in (("n1", conflict.winner), ("n2", conflict.loser)):
        registry = sim.node(short).registry
        await sim.start(short, registry.register(OTHER, ref, merge=merge_slowly))
    await conflict.begin()
    acknowledged = await conflict.write("n2")
    assert set(acknowledged) <= set(await conflict.result())


async def merge_numbers(loser: Ref[Cart], winner: Ref[Cart]) -> None:
    items = await loser.call(Cart.read)
    await asyncio.sleep(1)
    await winner.call(Cart.add_new, [item for item in items if type(item) is int])
