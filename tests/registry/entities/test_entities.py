"""Entities on three nodes: started by their first message, one at a time for each key, and stopped when they are idle."""

import asyncio
from typing import Any, ClassVar

import pytest

from quorate.core import CallTimeout, Ref, sleep
from quorate.registry import DoesNotStart, NotASingleton
from quorate.registry.records.keys import (
    ENTITIES,
)
from tests.registry.support import Ledger, Singles, next_write, of_state
from tests.support import run


def entity(singles: Singles, key: object, letter: str = "a") -> Ref[Ledger]:
    return singles[letter].entity(Ledger, key)


async def call(singles: Singles, key: object, letter: str = "a", by: int = 1) -> int:
    """Call an entity, and let time pass until it replies."""
    calling = asyncio.ensure_future(entity(singles, key, letter).within(60.0).call(Ledger.add, by))
    await singles.until(calling.done)
    return await calling


def test_a_key_may_be_any_value_that_can_be_a_name() -> None:
    async def main() -> None:
        async with Singles("a") as singles:
            for key in ("1", 1, ("room", 1), b"1"):
                assert await call(singles, key) == 1
            assert entity(singles, 1) == entity(singles, 1) != entity(singles, "1")
            with pytest.raises(NotASingleton, match="is not a subclass of Singleton"):
                singles["a"].entity(int, 1)  # type: ignore[type-var]

    run(main())


def test_an_entity_that_does_not_start_says_why(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with Singles("a") as singles:
            assert await call(singles, "bob") == 1

            def fail(self: Ledger, state: int | None) -> None:
                raise KeyError("DATABASE_URL")

            with monkeypatch.context() as patch:
                patch.setattr(Ledger, "take_over", fail)
                with pytest.raises(DoesNotStart, match="DATABASE_URL"):
                    await call(singles, "alice")
            assert await call(singles, "alice") == 1

    run(main())


def test_a_reference_works_although_its_sender_died_before_it_could_write_to_the_store() -> None:
    async def main() -> None:
        async with Singles() as singles:
            singles.stores["a"].disconnect()
            sent = singles.nodes["a"].lowlevel.kernel.codec.encode(entity(singles, "alice"))
            received: Ref[Ledger] = singles.nodes["b"].lowlevel.kernel.codec.decode(sent)
            singles.kill("a")
            assert await singles.soon(received.within(60.0).call(Ledger.add, 1)) == 1

    run(main())


class Basket(Ledger):
    """Its stop takes a moment, and its timer is short."""

    idle_after_s = 5.0

    async def terminate(self, reason: object) -> None:
        self.log.append((self.name, self.fence, "stopping"))
        await sleep(self.node.lowlevel.runtime.clock, 1.0)

    async def tell_itself(self) -> None:
        Ref.of(self).cast(Basket.add, 1)


def neighbours(singles: Singles, count: int) -> tuple[object, list[int]]:
    """A partition, and the keys of some entities in it."""
    found: dict[object, list[int]] = {}
    for key in range(1_000_000):
        part = singles["a"].partition_of(Basket, key)
        found.setdefault(part, []).append(key)
        if len(found[part]) == count:
            return part, found[part]
    raise AssertionError


def test_an_entity_that_gets_a_message_while_it_is_stopped_runs_once_after_its_partition_has_moved() -> None:
    async def main() -> None:
        async with Singles("ab", Basket) as singles:
            part, (one, other) = neighbours(singles, 2)
            a, b = (singles["a"].entity(Basket, key).within(60.0) for key in (one, other))
            await singles.soon(a.call(Basket.add, 1))
            await singles.soon(b.call(Basket.add, 1))
            await singles.clock.pass_time(5.5)  # both are being stopped
            calling = asyncio.ensure_future(a.call(Basket.add, 10))
            await singles["a"].move(part, singles.full("b" if singles.owner(part) == "a" else "a"))
            assert await singles.soon(calling) == 11
            await singles.clock.pass_time(10.0)
            running = [node.lowlevel.kernel.cells.values() for node in singles.nodes.values()]
            assert sum(cell.label == "Basket" for cells in running for cell in cells) <= 1
            assert await singles.soon(a.call(Basket.add, 1)) == 12

    run(main())


def test_entities_of_a_partition_can_call_each_other_while_it_moves() -> None:
    async def main() -> None:
        async with Singles("ab", Caller) as singles:
            first = next(key for key in range(10_000) if key and same_partition(singles, 0, key))
            calling = asyncio.ensure_future(singles["a"].entity(Caller, 0).within(60.0).call(Caller.relay))
            await singles.clock.pass_time(1.0)
            part = singles["a"].partition_of(Caller, 0)
            Caller.neighbour = singles[singles.owner(part)].entity(Caller, first).within(60.0)
            await singles["a"].move(part, singles.full("b" if singles.owner(part) == "a" else "a"))
            assert await singles.soon(calling) == 1

    run(main())


class Caller(Ledger):
    neighbour: ClassVar[Ref["Caller"]]

    async def relay(self) -> int:
        await sleep(self.node.lowlevel.runtime.clock, 3.0)
        return await self.neighbour.call(Ledger.add, 1)


def same_partition(singles: Singles, one: int, other: int) -> bool:
    return singles["a"].partition_of(Caller, one) == singles["a"].partition_of(Caller, other)


def test_a_state_that_is_not_saved_stays_with_its_entity() -> None:
    async def main() -> None:
        async with Singles("a") as singles:
            ref = singles["a"].entity(Ledger, "alice")
            assert await singles.soon(ref.call(Ledger.add, 5)) == 5
            singles.stores["a"].lose_next_reply()
            await singles.clock.pass_time(400.0)
            assert await singles.soon(ref.call(Ledger.add, 1)) == 6

    run(main())


@pytest.mark.long
def test_an_entity_that_hands_over_none_leaves_no_record() -> None:
    async def main() -> None:
        async with Singles("a") as singles:
            ref = singles["a"].entity(Forgetful, "alice")
            with pytest.raises(
                CallTimeout,
                match=r"no reply to add from the entity 'alice' \(.*Forgetful\) \(no node exports .*Forgetful\)",
            ):
                await singles.soon(ref.within(1.0).call(Forgetful.add, 5))
            singles.nodes["a"].exports.export(Forgetful)
            assert await singles.soon(ref.within(60.0).call(Forgetful.add, 5)) in (5, 10)
            await singles.soon(ref.call(Forgetful.save))
            assert singles.stores["a"].peek_range(b"se/").value
            await singles.clock.pass_time(400.0)
            assert not singles.stores["a"].peek_range(b"se/").value
            assert await singles.soon(ref.call(Forgetful.add, 1)) == 1

    run(main())


class Forgetful(Ledger):
    def hand_over(self) -> Any:
        return None


def test_states_that_were_left_are_offered_until_the_store_takes_them_and_the_other_entities_go_on() -> None:
    async def main() -> None:
        async with Singles("abc", Basket) as singles:
            part, (left, other) = neighbours(singles, 2)
            await singles.soon(singles["a"].entity(Basket, left).within(60.0).call(Basket.add, 5))
            owner = singles.owner(part)
            there = next(letter for letter in "abc" if letter != owner)
            singles.cut_off(owner)
            await singles.clock.pass_time(10.0)
            neighbour = singles[there].entity(Basket, other).within(60.0)
            assert await singles.soon(neighbour.call(Basket.add, 7)) == 7
            refused = next_write(
                singles.stores[singles.owner(part)], ENTITIES, "fails", only=of_state(5), times=2
            )
            singles.heal(owner)
            await singles.until(lambda: not singles[owner].parked(), 100.0)
            assert refused.count == 2
            for key, expected in ((left, 6), (other, 8)):
                assert await singles.soon(singles[there].entity(Basket, key).call(Basket.add, 1)) == expected

    run(main())


def test_a_session_that_ends_while_an_idle_entity_stops_costs_its_neighbours_nothing() -> None:
    async def main() -> None:
        async with Singles("abc", Basket) as singles:
            part, keys = neighbours(singles, 2)
            idle, busy = (singles["a"].entity(Basket, key).within(60.0) for key in keys)
            assert await singles.soon(idle.call(Basket.add, 5)) == 5
            await singles.clock.pass_time(3.0)
            assert await singles.soon(busy.call(Basket.add, 7)) == 7
            Ledger.log.clear()
            await singles.until(lambda: any(what == "stopping" for _, _, what in Ledger.log))
            owner = singles.owner(part)
            singles.cut_off(owner)
            await singles.clock.pass_time(30.0)
            singles.heal(owner)
            await singles.until(lambda: not singles[owner].parked(), 100.0)
            there = next(letter for letter in "abc" if letter != owner)
            for key, expected in zip(keys, (6, 8), strict=True):
                assert await singles.soon(singles[there].entity(Basket, key).call(Basket.add, 1)) == expected

    run(main())
