"""While `merge` runs, the loser of an available name acknowledges nothing that would be lost."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from quorate import (
    CallTimeout,
    ConflictLost,
    Exit,
    MailboxFull,
    MailboxLimit,
    Name,
    NoProcess,
    Process,
    QuorateError,
    Ref,
    reentrant,
)
from quorate.jepsen_like import Simulation
from tests.registry.groups.support import Box, alive, on, simulated


class Cart(Box):
    @reentrant
    async def add_later(self, item: object, seconds: float) -> None:
        await asyncio.sleep(seconds)
        self.items.append(item)

    async def fetch(self, loser: "Ref[Cart]") -> None:
        self.add_new(await loser.call(Cart.read))

    @reentrant
    async def fetch_freely(self, loser: "Ref[Cart]") -> None:
        await self.fetch(loser)

    async def mark_and_fetch(self, loser: "Ref[Cart]") -> None:
        loser.cast(Cart.add_new, ["mark"])
        await self.fetch(loser)

    def fetch_in_a_task(self, loser: "Ref[Cart]") -> None:
        self.task = asyncio.ensure_future(self.fetch(loser))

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

    async def result(self) -> list[object]:
        await self.sim.run_for(10)
        return await self.sim.start("n1", self.winner.call(Cart.read))

    def kept(self, short: str) -> Ref[Cart]:
        return Ref(self.sim.node(short).kernel, self.loser.pid)

    def write(self, short: str) -> Awaitable[list[int]]:
        """Add numbers through a kept ref until that fails. Returns those that were acknowledged."""

        async def write() -> list[int]:
            acknowledged: list[int] = []
            try:
                while True:
                    await self.kept(short).call(Cart.add, len(acknowledged))
                    acknowledged.append(len(acknowledged))
                    await asyncio.sleep(0.05)
            except NoProcess:
                return acknowledged

        return self.sim.start(short, write())


@pytest.mark.parametrize("short", ["n1", "n2", "n3"])
@pytest.mark.parametrize(
    ("merge", "runs"), [(taking(0.3), 1), (closing(1.5), 1), (taking(4), 2)], ids=["fast", "closing", "slow"]
)
@with_carts
async def test_the_winner_gets_exactly_what_was_acknowledged_through_a_kept_ref(
    sim: Simulation, short: str, merge: Merge, runs: int, caplog: pytest.LogCaptureFixture
) -> None:
    conflict = await Conflict(sim).prepare(merge)
    await conflict.begin()
    acknowledged = await conflict.write(short)
    assert await conflict.result() == ["old", *acknowledged]
    assert conflict.runs == runs and not alive(sim, conflict.loser) and not losses(caplog)


@pytest.mark.parametrize("closes", [False, True])
@with_carts
async def test_a_disturbed_last_run_is_logged_as_a_loss(
    sim: Simulation, closes: bool, caplog: pytest.LogCaptureFixture
) -> None:
    async def slower_each_time(loser: Ref[Cart], winner: Ref[Cart]) -> None:
        await taking(3.5 * conflict.runs)(loser, winner)

    conflict = await Conflict(sim).prepare(closing(3.5) if closes else slower_each_time)
    await conflict.begin()
    await conflict.write("n1")
    await sim.run_for(1)
    assert conflict.runs == (1 if closes else 2)
    assert ["their changes may be lost" in loss for loss in losses(caplog)] == [True]


@with_carts
async def test_a_single_message_that_the_merge_did_not_wait_for_is_logged_as_a_loss(
    sim: Simulation, caplog: pytest.LogCaptureFixture
) -> None:
    async def merge(loser: Ref[Cart], winner: Ref[Cart]) -> None:
        await on(sim, "n3", lambda _: conflict.kept("n3").cast(Cart.add, "late"))
        await asyncio.sleep(5)

    conflict = await Conflict(sim).prepare(merge)
    await conflict.begin()
    await sim.run_for(12)
    assert conflict.runs == 2 and "their changes may be lost" in losses(caplog)[0]


@with_carts
async def test_a_held_call_that_has_timed_out_is_not_handled(sim: Simulation) -> None:
    conflict = await Conflict(sim).prepare(taking(1), on_lost="notify")
    await conflict.begin()
    with pytest.raises(CallTimeout):
        await sim.start("n2", conflict.loser.within(0.5).call(Cart.add, "late"))
    await sim.run_for(1)
    assert await sim.start("n2", conflict.loser.call(Cart.read)) == ["old", ConflictLost("cart", 0)]


@with_carts
async def test_the_losers_own_timer_is_no_loss(sim: Simulation, caplog: pytest.LogCaptureFixture) -> None:
    class Ticking(Cart):
        def __init__(self) -> None:
            super().__init__()
            self.process.send_after(0.1, self.pid, "tick")

        def handle_info(self, message: object) -> None:
            self.process.send_after(0.1, self.pid, "tick")

    loser = await sim.start("n2", sim.node("n2").start(Ticking))
    conflict = await Conflict(sim).prepare(closing(0.3), loser)
    await conflict.begin()
    await conflict.result()
    assert conflict.runs == 1 and not alive(sim, loser) and not losses(caplog)


@with_carts
async def test_a_loser_that_lives_on_hears_of_its_loss_and_then_gets_the_held_messages_in_order(
    sim: Simulation,
) -> None:
    conflict = await Conflict(sim).prepare(taking(0.3), on_lost="notify")
    await conflict.begin()

    async def send() -> int:
        for number in range(0, 600, 2):
            conflict.kept("n3").cast(Cart.add, number)
            conflict.kept("n3").send(number + 1)
        return await conflict.kept("n3").call(Cart.add, 600)

    await sim.start("n3", send())
    items = await sim.start("n2", conflict.loser.call(Cart.read))
    assert items == ["old", ConflictLost("cart", 0), *range(601)] and await conflict.result() == ["old"]


@with_carts
async def test_the_limit_of_the_mailbox_applies_to_held_messages(sim: Simulation) -> None:
    class Small(Cart):
        def __init__(self) -> None:
            super().__init__()
            self.process.limit_mailbox(MailboxLimit(3, "refuse"))

    loser = await sim.start("n2", sim.node("n2").start(Small))
    await (await Conflict(sim).prepare(taking(0.3), loser, on_lost="notify")).begin()
    await on(sim, "n2", lambda _: [loser.send(number) for number in range(3)])
    with pytest.raises(MailboxFull):
        await sim.start("n2", loser.call(Cart.add, 3))


@with_carts
async def test_casts_that_a_loser_never_gets_are_logged(
    sim: Simulation, caplog: pytest.LogCaptureFixture
) -> None:
    conflict = await Conflict(sim).prepare(taking(0.3))
    await conflict.begin()
    await on(sim, "n2", lambda _: conflict.loser.cast(Cart.add, "late"))
    assert await conflict.result() == ["old"] and "were dropped, because it had lost" in losses(caplog)[0]


@pytest.mark.parametrize(("call_s", "runs"), [(0.5, 1), (1.2, 2)])
@with_carts
async def test_a_reentrant_call_that_began_before_the_merge_is_merged(
    sim: Simulation, call_s: float, runs: int
) -> None:
    def resolve(name: object, a: Any, b: Any) -> Any:
        calls.append(sim.start("n2", conflict.loser.call(Cart.add_later, "slow", call_s)))
        return a

    calls: list[Awaitable[None]] = []
    conflict = await Conflict(sim).prepare(taking(0.6))
    await sim.start("n1", sim.node("n1").registry.register(CART, conflict.winner, resolve_conflict=resolve))
    await conflict.begin()
    await calls[0]
    assert await conflict.result() == ["old", "slow"] and conflict.runs == runs


@with_carts
async def test_a_reentrant_call_that_never_ends_does_not_stop_the_merge(sim: Simulation) -> None:
    conflict = await Conflict(sim).prepare(taking(0))
    call = sim.start("n2", conflict.loser.within(None).call(Cart.add_later, "never", 1000))
    await conflict.begin()
    with pytest.raises(QuorateError, match="was stopped"):
        await call
    assert await conflict.result() == ["old"] and conflict.runs == 1


async def from_tasks(loser: Ref[Cart], winner: Ref[Cart]) -> None:
    loser.cast(Cart.add_new, ["old"])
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
    [from_tasks, called_back, called_back_freely, started_by(Cart.fetch)],
    ids=["tasks", "call", "reentrant", "cast"],
)
@with_carts
async def test_the_merges_own_calls_pass_while_others_are_held(sim: Simulation, merge: Merge) -> None:
    async def delayed(loser: Ref[Cart], winner: Ref[Cart]) -> None:
        await asyncio.sleep(0.2)
        await merge(loser, winner)
        await asyncio.sleep(0.2)

    conflict = await Conflict(sim).prepare(delayed)
    await conflict.begin()
    assert await conflict.write("n2") == []
    assert await conflict.result() == ["old"] and conflict.runs == 1


@pytest.mark.parametrize("method", [Cart.fetch_in_a_task, Cart.ask_by_cast])
@with_carts
async def test_a_merge_that_needs_a_message_without_a_known_sender_ends(
    sim: Simulation, method: Any, caplog: pytest.LogCaptureFixture
) -> None:
    async def merge(loser: Ref[Cart], winner: Ref[Cart]) -> None:
        winner.cast(method, loser)
        while "old" not in await winner.call(Cart.read):  # noqa: ASYNC110 -- simulated time
            await asyncio.sleep(0.05)
        await asyncio.sleep(4.2 if conflict.runs == 2 else 0)  # until the second read has been delivered

    conflict = await Conflict(sim).prepare(merge)
    await conflict.begin()
    assert await conflict.result() == ["old"] and not alive(sim, conflict.loser) and not losses(caplog)


@with_carts
async def test_a_merge_can_wait_for_a_process_on_a_third_node(
    sim: Simulation, caplog: pytest.LogCaptureFixture
) -> None:
    async def merge(loser: Ref[Cart], winner: Ref[Cart]) -> None:
        helper = Ref[Cart](sim.node("n2").kernel, mover.pid)
        helper.cast(Cart.move, loser, winner)
        await helper.call(Cart.place)

    mover = await sim.start("n3", sim.node("n3").start(Cart))
    conflict = await Conflict(sim).prepare(merge)
    await conflict.begin()
    assert await conflict.result() == ["old"] and alive(sim, mover) and not losses(caplog)


@with_carts
async def test_a_call_of_the_winner_does_not_overtake_its_cast(sim: Simulation) -> None:
    conflict = await Conflict(sim).prepare(started_by(Cart.mark_and_fetch))
    await conflict.begin()
    assert await conflict.result() == ["old", "mark"]


@with_carts
async def test_a_merge_can_leave_its_work_to_another_process(sim: Simulation) -> None:
    async def merge(loser: Ref[Cart], winner: Ref[Cart]) -> None:
        mover.cast(Cart.move, loser, winner)
        await mover.call(Cart.place)
        await (await sim.node("n2").tasks.run(winner.call, Cart.add, "by a task"))

    mover = await sim.start("n2", sim.node("n2").start(Cart))
    conflict = await Conflict(sim).prepare(merge)
    await conflict.begin()
    assert await conflict.result() == ["old", "by a task"] and conflict.runs == 1


@with_carts
async def test_a_merge_that_raises_is_logged_as_a_loss(
    sim: Simulation, caplog: pytest.LogCaptureFixture
) -> None:
    async def merge(loser: Ref[Cart], winner: Ref[Cart]) -> None:
        await asyncio.sleep(0.3)
        raise ValueError("a bug")

    conflict = await Conflict(sim).prepare(merge)
    await conflict.begin()
    assert await conflict.write("n3") == [] and "has raised" in losses(caplog)[0]


@with_carts
async def test_a_loser_with_another_name_hears_of_its_loss_before_it_acknowledges_more(
    sim: Simulation,
) -> None:
    conflict = await Conflict(sim).prepare(taking(2))
    await sim.start("n2", sim.node("n2").registry.register(Name(Cart, "other", "available"), conflict.loser))
    await conflict.begin()
    await sim.start("n3", conflict.kept("n3").call(Cart.add, "new"))
    assert await sim.start("n2", conflict.loser.call(Cart.read)) == ["old", ConflictLost("cart", 0), "new"]


@with_carts
async def test_a_loser_that_gets_its_name_back_handles_the_held_call(sim: Simulation) -> None:
    async def merge(loser: Ref[Cart], winner: Ref[Cart]) -> None:
        await asyncio.sleep(0.1)
        await winner.call(Cart.quit)

    conflict = await Conflict(sim).prepare(merge)
    await conflict.begin()
    assert await sim.start("n2", conflict.loser.call(Cart.add, "held")) == 2
    assert await sim.start("n2", sim.node("n2").named(CART).call(Cart.read)) == ["old", "held"]


@with_carts
async def test_a_loser_serves_its_other_name_if_the_merge_hangs(sim: Simulation) -> None:
    conflict = await Conflict(sim).prepare(taking(1000))
    other = Name(Cart, "other", "available")
    await sim.start("n2", sim.node("n2").registry.register(other, conflict.loser))
    await conflict.begin()
    assert await sim.start("n3", sim.node("n3").named(other).call(Cart.add, "new")) == 2


@with_carts
async def test_a_plain_process_handles_only_the_merges_messages(sim: Simulation) -> None:
    async def keep(process: Process) -> None:
        while True:
            message = await process.receive()
            if isinstance(message, asyncio.Future):
                message.set_result(list(handled))
            else:
                handled.append(message)

    async def merge(loser: Ref[Any], winner: Ref[Cart]) -> None:
        loser.send(answer := asyncio.get_running_loop().create_future())
        items = await answer
        await asyncio.sleep(0.3)
        await winner.call(Cart.add_new, items)

    handled: list[object] = []
    loser = await on(sim, "n2", lambda node: Ref[Any](node.kernel, node.spawn(keep)))
    conflict = await Conflict(sim).prepare(merge, loser)
    await conflict.begin()
    await on(sim, "n3", lambda node: node.send(loser.pid, "late"))
    assert await conflict.result() == handled == ["old"]
