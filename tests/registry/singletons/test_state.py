"""The state of singletons survives failed moves, stops of the whole cluster, and owners that were cut off."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum
from typing import ClassVar

import pytest

from quorate.core import ConfigError, QuorateError, TooLarge
from quorate.jepsen_like import Simulation, simulate
from quorate.registry import Name, Parked, Singleton
from quorate.registry.routing.messages import StateTransfer
from tests.registry.support import Messages, Singles, shrink
from tests.support import run


class Currency(Enum):
    EUR = "eur"


@dataclass(frozen=True, slots=True)
class Books:
    balance: int = 0
    notes: bytes = b""
    currency: Currency = Currency.EUR


class Ledger(Singleton[Books]):
    """State moves by `hand_over` and `take_over`; nothing is checkpointed unless asked for."""

    copy_every_s = 3600.0
    fails_on: ClassVar[list[str]] = []
    offered: ClassVar[list[Parked[Books]]] = []
    starts: ClassVar[int] = 0

    def __init__(self) -> None:
        self.books = Books()

    def take_over(self, state: Books | None) -> None:
        if self.pid.node in self.fails_on:
            self.fails_on.remove(self.pid.node)
            raise ConnectionError("the database does not answer yet")
        Ledger.starts += 1
        self.books = state or Books()

    def hand_over(self) -> Books:
        return self.books

    def post(self, amount: int) -> int:
        self.books = Books(self.books.balance + amount, self.books.notes)
        return self.books.balance

    async def post_durably(self, amount: int) -> int:
        self.post(amount)
        await self.checkpoint(self.books)
        return self.books.balance

    async def fail_to_save(self, limit_s: float = 0.0001) -> None:
        """With this limit, the store takes the checkpoint, but the answer comes too late."""
        with suppress(TimeoutError, TooLarge):
            async with asyncio.timeout(limit_s):
                await self.checkpoint(self.books)

    def note(self, size: int) -> None:
        self.books = Books(self.books.balance, b"x" * size)

    def read(self) -> tuple[int, int, str]:
        return self.books.balance, len(self.books.notes), self.pid.node

    def reconcile(self, parked: Parked[Books]) -> None:
        self.offered.append(parked)
        self.post(parked.state.balance - (parked.base.balance if parked.base else 0))


@pytest.fixture(autouse=True)
def _clean() -> None:
    Ledger.fails_on.clear()
    Ledger.offered.clear()
    Ledger.starts = 0


async def start_again(sim: Simulation, *, late: str | None = None) -> None:
    """Start all nodes, one of them when the others have long been at work."""
    for short in sim.names:
        if short != late:
            sim.restart(short)
    for short in sim.names:
        if short != late:
            await sim.up(short)
    if late is not None:
        await sim.run_for(10)
        sim.restart(late)
        await sim.up(late)


@pytest.mark.long
@pytest.mark.parametrize("together", [False, True])
def test_when_all_nodes_are_stopped_in_order_and_started_again_all_state_is_there(together: bool) -> None:
    async def main() -> None:
        async with Simulation(seed=5, nodes=3, exports=[Ledger]) as sim:
            await sim.run_for(2)
            names = [Name(Ledger, f"ledger/{number}") for number in range(8)]
            for number, name in enumerate(names):
                ref = await sim.node("n1").singleton(name)
                await ref.call(Ledger.post, 10)
                if number % 4 == 0:
                    await ref.call(Ledger.note, 2_000_000)  # more than the store accepts
            if together:
                await asyncio.gather(*(sim.stop(short, drain_s=5) for short in sim.names))
            else:
                for short in sim.names:
                    await sim.stop(short, drain_s=5)
            await start_again(sim)
            found = [
                await (await sim.node("n1").singleton(name)).within(60).call(Ledger.read) for name in names
            ]
            assert [balance for balance, _, _ in found] == [10] * 8
            assert [size for _, size, _ in found] == [2_000_000, 0, 0, 0] * 2
            assert Ledger.offered == [], "there was no conflict"

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("fault", ["take_over fails", "killed", "paused", "cut off"])
def test_a_state_survives_a_target_that_does_not_start(fault: str) -> None:
    size = 300_000

    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Ledger]) as sim:
            await sim.run_for(2)
            singletons = sim.node("n1").singletons
            ref = await singletons.get(Name(Ledger, "ledger"), pin=sim.full("n2"))
            await ref.call(Ledger.note, size)
            target = sim.full("n3")
            if fault == "take_over fails":
                Ledger.fails_on.append(target)
            await singletons.move("ledger", target)
            while singletons.status()[0].owner != target:
                await sim.run_for(0.0005)
            if fault == "killed":
                sim.kill("n3")
            elif fault == "paused":
                sim.pause("n3", 5)
            elif fault == "cut off":
                sim.isolate("n3")
                await sim.run_for(8)
                sim.heal()
            await sim.run_for(15)
            assert (await ref.within(20).call(Ledger.read))[1] == size

    simulate(main)


LARGE = 17_000_000  # bytes: more than one message between nodes may have


@pytest.mark.long
@pytest.mark.parametrize("stopped", ["n2", "all"])
def test_a_state_that_is_larger_than_a_message_survives_ordinary_stops(stopped: str) -> None:
    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Ledger]) as sim:
            await sim.run_for(2)
            ref = await sim.node("n1").singletons.get(Name(Ledger, "ledger"), pin=sim.full("n2"))
            await ref.call(Ledger.note, LARGE)
            for short in ["n2", "n1", "n3"] if stopped == "all" else ["n2"]:
                await sim.stop(short, drain_s=30)
            if stopped == "all":
                await start_again(sim)
            ref = await sim.node("n1").singleton(Name(Ledger, "ledger"))
            assert (await ref.within(60).call(Ledger.read))[1] == LARGE
            assert Ledger.offered == [], "there was no conflict"

    simulate(main)


@pytest.mark.long
def test_a_state_that_fits_into_a_message_only_without_its_checkpoint_is_offered() -> None:
    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Ledger]) as sim:
            await sim.run_for(2)
            singletons = sim.node("n1").singletons
            ref = await singletons.get(Name(Ledger, "ledger"), pin=sim.full("n2"))
            await ref.call(Ledger.note, 900_000)
            await ref.call(Ledger.post_durably, 5)
            await ref.call(Ledger.note, 16_000_000)
            sim.isolate("n2")
            await singletons.get(Name(Ledger, "ledger"), pin=sim.full("n3"))
            await sim.run_for(10)
            sim.heal()
            await sim.run_for(30)
            assert (await ref.call(Ledger.read))[1:] == (16_000_000, sim.full("n3"))

    simulate(main)


@pytest.mark.long
def test_a_state_that_is_too_large_to_move_stays_and_is_there_again_after_a_restart(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    shrink(monkeypatch, state_bytes=2_000_000)

    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Ledger]) as sim:
            await sim.run_for(2)
            ref = await sim.node("n1").singleton(Name(Ledger, "ledger"))
            home = sim.short((await ref.call(Ledger.read))[2])
            other = next(short for short in sim.names if short != home)
            await ref.call(Ledger.note, 2_500_000)
            singletons = sim.node(home).singletons
            await singletons.move("ledger", sim.full(other))
            await sim.run_for(50)
            assert (await ref.call(Ledger.read))[1:] == (2_500_000, sim.full(home))
            (status,) = singletons.status()
            assert status.cannot_move is not None and "over the limit of 2000000" in status.cannot_move
            assert caplog.text.count(f"'ledger' stays on {sim.full(home)}") == 1
            assert Ledger.starts == 2, "it was asked for its state once"

            await singletons.move("ledger", None)
            await sim.stop(home, drain_s=5)
            await sim.run_for(5)
            sim.restart(home)
            await sim.up(home)
            await sim.run_for(20)
            ref = await sim.node(other).singleton(Name(Ledger, "ledger"))
            assert (await ref.call(Ledger.read))[1:] == (2_500_000, sim.full(home))

    simulate(main)


@pytest.mark.long
def test_owners_that_nobody_used_leave_nothing_in_the_way_of_a_state_that_could_not_move(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    shrink(monkeypatch, state_bytes=2_000_000)

    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Ledger]) as sim:
            await sim.run_for(2)
            ref = await sim.node("n1").singleton(Name(Ledger, "ledger"))
            home = sim.short((await ref.call(Ledger.read))[2])
            await ref.call(Ledger.note, 2_500_000)
            for short in [home, *(short for short in sim.names if short != home)]:
                await sim.stop(short, drain_s=5)
                await sim.run_for(15)
            await start_again(sim)
            await sim.run_for(20)
            ref = await sim.node("n1").singleton(Name(Ledger, "ledger"))
            assert (await ref.within(60).call(Ledger.read))[1:] == (2_500_000, sim.full(home))
            assert Ledger.offered == []

    simulate(main)


@pytest.mark.parametrize("size", [pytest.param(300_000, marks=pytest.mark.long), 2_000_000])
def test_a_node_that_has_stopped_is_not_needed_when_the_next_owner_fails_to_start(size: int) -> None:
    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Ledger]) as sim:
            await sim.run_for(2)
            ref = await sim.node("n1").singletons.get(Name(Ledger, "ledger"), pin=sim.full("n2"))
            await ref.call(Ledger.note, size)
            Ledger.fails_on += [sim.full("n1"), sim.full("n3")] * 10
            await sim.stop("n2", drain_s=30)
            await sim.run_for(30)
            ref = await sim.node("n1").singleton(Name(Ledger, "ledger"))
            assert (await ref.within(60).call(Ledger.read))[1] == size
            sim.restart("n2")
            await sim.up("n2")
            await sim.run_for(20)
            assert (await ref.call(Ledger.read))[1] == size
            assert Ledger.offered == [], "there was no conflict"

    simulate(main)


class Ids(Singleton[list[int]]):
    copy_every_s = 3600.0

    def take_over(self, state: list[int] | None) -> None:
        self.ids = state or []

    def hand_over(self) -> list[int]:
        return self.ids

    def reconcile(self, parked: Parked[list[int]]) -> None:
        self.ids += parked.state

    def fill(self, count: int) -> None:
        self.ids = list(range(count))

    def count(self) -> int:
        return len(self.ids)


def test_a_state_of_more_parts_than_a_message_may_have_moves_too() -> None:
    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Ids]) as sim:
            await sim.run_for(2)
            singletons = sim.node("n1").singletons
            ref = await singletons.get(Name(Ids, "ids"), pin=sim.full("n2"))
            await ref.call(Ids.fill, 300_000)
            await singletons.move("ids", sim.full("n3"))
            await sim.run_for(5)
            assert singletons.status()[0].owner == sim.full("n3")
            assert await ref.call(Ids.count) == 300_000

    simulate(main)


def test_the_types_of_a_declared_state_are_exported_with_its_class() -> None:
    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Ledger]) as sim:  # neither Books nor Currency
            await sim.run_for(2)
            ref = await sim.node("n1").singletons.get(Name(Ledger, "ledger"), pin=sim.full("n2"))
            await ref.call(Ledger.post, 100)
            await sim.stop("n2")
            assert (await ref.within(20).call(Ledger.read))[0] == 100

    simulate(main)


@pytest.mark.long
def test_what_the_next_owner_began_with_is_not_offered_and_the_rest_counts_once() -> None:
    async def main() -> None:
        async with Simulation(seed=5, nodes=3, exports=[Ledger]) as sim:
            await sim.run_for(2)
            singletons = sim.node("n1").singletons
            saved = await singletons.get(Name(Ledger, "saved"), pin=sim.full("n3"))
            ahead = await singletons.get(Name(Ledger, "ahead"), pin=sim.full("n3"))
            await saved.call(Ledger.post_durably, 100)
            await ahead.call(Ledger.post_durably, 100)
            await ahead.call(Ledger.post, 7)
            sim.isolate("n3")
            await sim.run_for(10)
            assert await saved.within(20).call(Ledger.post, 1) == 101
            assert await ahead.within(20).call(Ledger.post, 1) == 101
            sim.heal()
            await sim.run_for(15)
            assert await saved.within(20).call(Ledger.post, 0) == 101
            assert await ahead.within(20).call(Ledger.post, 0) == 108
            assert [(parked.state.balance, parked.base) for parked in Ledger.offered] == [(107, Books(100))]
            assert sim.node("n3").singletons.parked() == 0

    simulate(main)


@pytest.mark.long
def test_a_node_that_comes_back_late_brings_the_state_of_what_nobody_has_used_since() -> None:
    async def main() -> None:
        async with Simulation(seed=5, nodes=3, exports=[Ledger], grace_s=0) as sim:
            await sim.run_for(2)
            name = Name(Ledger, "ledger")
            ref = await sim.node("n1").singletons.get(name, pin=sim.full("n3"))
            await ref.call(Ledger.post, 10)
            for short in sim.names:
                await sim.stop(short, drain_s=5)
            await start_again(sim, late="n3")
            assert sim.node("n1").singletons.status()[0].owner not in (None, sim.full("n3")), (
                "it continues without the state"
            )
            await sim.run_for(10)
            assert (await (await sim.node("n1").singleton(name)).call(Ledger.read))[0] == 10
            assert Ledger.offered == [], "there was no conflict"

    simulate(main)


class Poller(Ledger):
    """Works without being asked."""

    async def poll(self) -> None:
        while True:
            await asyncio.sleep(1)
            self.post(1)

    def take_over(self, state: Books | None) -> None:
        super().take_over(state)
        self.task = asyncio.ensure_future(self.poll())


@pytest.mark.long
def test_an_owner_that_works_by_itself_reconciles_and_loses_nothing() -> None:
    async def main() -> None:
        async with Simulation(seed=5, nodes=3, exports=[Poller]) as sim:
            await sim.run_for(2)
            await sim.node("n1").singletons.get(Name(Poller, "poller"), pin=sim.full("n3"))
            await sim.run_for(10)
            sim.isolate("n3")
            await sim.run_for(10)
            sim.heal()
            await sim.run_for(8)
            ref = await sim.node("n1").singletons.get(Name(Poller, "poller"))
            assert (await ref.within(20).call(Poller.read))[0] > 22
            assert len(Ledger.offered) == 1

    simulate(main)


class Grim(Ledger):
    def reconcile(self, parked: Parked[Books]) -> None:
        self.offered.append(parked)
        raise ValueError("a balance cannot be merged")


@pytest.mark.long
def test_a_state_that_reconcile_refuses_is_set_aside_after_some_tries(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    shrink(monkeypatch, refused_s=28)

    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Grim]) as sim:
            await sim.run_for(2)
            ref = await sim.node("n1").singletons.get(Name(Grim, "grim"), pin=sim.full("n3"))
            await ref.call(Grim.post, 5)
            sim.isolate("n3")
            await sim.run_for(10)
            await ref.within(20).call(Grim.post_durably, 1)
            sim.heal()
            Ledger.starts = 0
            for _ in range(60):
                if "not offered" in caplog.text:
                    break
                try:
                    await ref.within(5).call(Grim.post_durably, 1)
                except QuorateError:
                    await sim.run_for(0.1)
                await sim.run_for(1.0)
            assert len(Ledger.offered) == 5
            assert Ledger.starts == 6  # after each try, and after the move back
            assert sim.node("n3").singletons.parked() == 0

    simulate(main)
    told = [record.getMessage() for record in caplog.records if "not offered" in record.getMessage()]
    assert len(told) == 1 and "'grim'" in told[0] and ".aside" in told[0] and "cannot be merged" in told[0]


class Saver(Ledger):
    """Makes checkpoints in the background."""

    async def save(self) -> None:
        while True:
            await asyncio.sleep(1)
            with suppress(QuorateError):
                await self.checkpoint(self.books)

    def take_over(self, state: Books | None) -> None:
        super().take_over(state)
        self.task = asyncio.ensure_future(self.save())


@pytest.mark.long
def test_calls_answered_during_the_last_checkpoint_of_an_owner_that_is_cut_off_are_not_lost() -> None:
    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Saver]) as sim:
            await sim.run_for(2)
            name = Name(Saver, "ledger")
            ref = await sim.node("n1").singletons.get(name, pin=sim.full("n2"))
            assert await ref.call(Saver.post, 1) == 1
            here, answered = await sim.node("n2").singleton(name), 1

            async def post() -> None:
                nonlocal answered
                with suppress(QuorateError):
                    while True:
                        await here.within(0.5).call(Saver.post, 1)
                        answered += 1
                        await asyncio.sleep(0.05)

            posting = sim.start("n2", post())
            sim.isolate("n2")
            await sim.run_for(10)
            sim.heal()
            await posting
            await sim.run_for(10)
            assert answered > 20
            assert (await ref.within(20).call(Saver.read))[0] >= answered

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize(("later", "stands"), [(7, 18), (-1, 10)])
def test_a_checkpoint_that_was_given_up_is_replaced_by_memory_even_if_that_equals_the_earlier_one(
    later: int, stands: int
) -> None:
    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Ledger]) as sim:
            await sim.run_for(2)
            ref = await sim.node("n1").singletons.get(Name(Ledger, "ledger"), pin=sim.full("n2"))
            await ref.call(Ledger.post_durably, 10)
            await ref.call(Ledger.post, 1)
            await ref.call(Ledger.fail_to_save)
            await ref.call(Ledger.post, later)
            sim.isolate("n2")
            await sim.run_for(10)
            sim.heal()
            await sim.run_for(10)
            assert (await ref.within(20).call(Ledger.read))[0] == stands

    simulate(main)


class Slow(Ledger):
    """Makes a checkpoint when it takes its state back, and then goes on loading."""

    saved: ClassVar[bool] = False

    async def take_over(self, state: Books | None) -> None:  # type: ignore[override]  # it may be `async def`
        super().take_over(state)
        if self.books.balance == 10 and not Slow.saved:
            await self.post_durably(1)
            Slow.saved = True
            await asyncio.sleep(8)


@pytest.mark.long
def test_a_checkpoint_made_after_a_move_was_called_off_is_not_undone() -> None:
    async def main() -> None:
        Slow.saved = False
        async with Simulation(seed=3, nodes=3, exports=[Slow]) as sim:
            await sim.run_for(2)
            singletons = sim.node("n1").singletons
            ref = await singletons.get(Name(Slow, "ledger"), pin=sim.full("n2"))
            await ref.call(Slow.post, 10)
            await singletons.move("ledger", sim.full("n3"))
            sim.cut("n2", "n3")  # the target does not reply
            while not Slow.saved:
                await sim.run_for(0.1)
            sim.isolate("n2")
            await sim.run_for(10)
            sim.heal()
            await sim.run_for(10)
            assert (await ref.within(20).call(Slow.read))[0] == 11

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("by", ["move", "stop"])
def test_a_large_state_moves_after_a_checkpoint_whose_answer_came_too_late(by: str) -> None:
    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Ledger]) as sim:
            await sim.run_for(2)
            singletons = sim.node("n1").singletons
            ref = await singletons.get(Name(Ledger, "ledger"), pin=sim.full("n2"))
            await ref.call(Ledger.fail_to_save)
            await ref.call(Ledger.note, 2_000_000)
            if by == "move":
                await singletons.move("ledger", sim.full("n3"))
                await sim.run_for(5)
            else:
                await sim.stop("n2", drain_s=5)
            _, size, node = await ref.within(20).call(Ledger.read)
            assert size == 2_000_000 and node != sim.full("n2")

    simulate(main)


@pytest.mark.long
def test_both_owners_have_the_checkpoint_in_common_whose_answer_came_too_late() -> None:
    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Ledger]) as sim:
            await sim.run_for(2)
            ref = await sim.node("n1").singletons.get(Name(Ledger, "ledger"), pin=sim.full("n2"))
            await ref.call(Ledger.post, 10)
            await ref.call(Ledger.fail_to_save)
            await sim.run_for(1)
            await ref.call(Ledger.note, 2_000_000)
            await ref.call(Ledger.post, 10)
            await ref.call(Ledger.fail_to_save, 5)  # it is too large
            await ref.call(Ledger.note, 0)
            sim.isolate("n2")
            await sim.run_for(10)
            assert await ref.within(20).call(Ledger.post, 1) == 11
            sim.heal()
            await sim.run_for(15)
            assert (await ref.within(20).call(Ledger.read))[0] == 21
            assert [parked.base for parked in Ledger.offered] == [Books(10)]

    simulate(main)


class Merger(Ledger):
    async def reconcile(self, parked: Parked[Books]) -> None:  # type: ignore[override]  # it may be `async def`
        super().reconcile(parked)
        await self.checkpoint(self.books)


@pytest.mark.long
def test_what_reconcile_merged_and_checkpointed_survives_the_death_of_the_owner() -> None:
    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Merger]) as sim:
            await sim.run_for(2)
            ref = await sim.node("n1").singletons.get(Name(Merger, "ledger"), pin=sim.full("n2"))
            await ref.call(Merger.post, 100)
            sim.isolate("n2")
            await sim.run_for(10)
            await ref.within(20).call(Merger.post, 1)
            sim.heal()
            await sim.run_for(15)
            assert (await ref.call(Merger.read))[::2] == (101, sim.full("n2"))
            sim.kill("n2")
            await sim.run_for(10)
            assert (await ref.within(20).call(Merger.read))[0] == 101
            assert len(Ledger.offered) == 1

    simulate(main)


@pytest.mark.long
def test_a_state_is_kept_when_a_move_is_called_off_and_the_singleton_does_not_take_it_back(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    size = 300_000

    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Ledger]) as sim:
            await sim.run_for(2)
            singletons = sim.node("n1").singletons
            ref = await singletons.get(Name(Ledger, "ledger"), pin=sim.full("n2"))
            await ref.call(Ledger.note, size)
            Ledger.fails_on.append(sim.full("n2"))
            Messages(monkeypatch).hold(StateTransfer, times=1)
            await singletons.move("ledger", sim.full("n3"))
            while Ledger.fails_on:
                await sim.run_for(0.01)
            assert (await ref.within(20).call(Ledger.read))[1] == size
            await sim.run_for(5)
            assert [sim.node(short).singletons.parked() for short in sim.names] == [0, 0, 0]
            assert Ledger.offered == []

    simulate(main)


def test_a_declared_state_that_cannot_be_stored_is_refused_when_the_node_starts() -> None:
    @dataclass
    class Plan:
        jobs: int = field(default=0, init=False)

    class Scheduler(Singleton[Plan]):
        """Its state cannot be created from its fields."""

    async def main() -> None:
        async with Singles("a") as singles:
            singles.exports.export(Scheduler)
            with pytest.raises(ConfigError, match="init=False"):
                await singles["a"].lowlevel.start()

    run(main())
