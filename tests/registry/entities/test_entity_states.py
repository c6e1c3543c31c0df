"""The state of an entity while its partition changes owners: an acknowledged one is never lost or replaced by an older one."""

import asyncio
from collections.abc import Iterator
from math import inf
from typing import Any, ClassVar

import pytest

from quorate.consensus import Delete, Put
from quorate.core import CalleeExited, Ref, pack, sleep
from quorate.registry import DoesNotStart, Name, Parked, Singleton
from quorate.registry.records.keys import (
    ENTITIES,
    PartitionName,
    encode_name,
    entity_key,
)
from tests.registry.support import (
    Ledger,
    Singles,
    Write,
    next_write,
    of_state,
)
from tests.support import run, turns

FENCE_BYTES = 8  # with which the record of an entity begins
LARGE = b"x" * 1_200_000


class Cart(Ledger):
    """An entity that is saved only by a stop or a checkpoint, and whose hooks can be made to fail."""

    idle_after_s: ClassVar[float | None] = 5.0
    copy_every_s: ClassVar[float | None] = 3600.0
    fails = False
    refuses = 0
    neighbour: ClassVar[Ref["Cart"]]

    def take_over(self, state: int | None) -> None:
        if self.refuses and state:
            type(self).refuses -= 1
            raise ConnectionError("the database is away")
        super().take_over(state)

    async def add_saved(self, by: int) -> int:
        self.n += by
        await self.checkpoint(self.n)
        return self.n

    async def clear(self) -> None:
        self.n = 0
        await self.checkpoint(None)  # type: ignore[arg-type]  # None deletes the state

    async def relay(self) -> int:
        """Call a neighbour after the time limit of a move."""
        await sleep(self.node.lowlevel.runtime.clock, 33.0)
        return await self.neighbour.call(Cart.add_saved, 1000)

    async def rest(self) -> None:
        await sleep(self.node.lowlevel.runtime.clock, 100.0)

    def hand_over(self) -> Any:
        if self.n < 0:
            return LARGE
        if self.fails:
            type(self).fails = False
            raise ConnectionError("the database is away")
        return self.n or None

    def reconcile(self, parked: Parked[int]) -> None:
        """The state of the later owner stays."""


class SavedCart(Cart):
    """Is saved before each reply."""

    copy_every_s = None
    reconcile = Singleton.reconcile


@pytest.fixture(autouse=True)
def _reset() -> Iterator[None]:
    yield
    Cart.idle_after_s, Cart.fails, Cart.refuses = 5.0, False, 0


def carts(singles: Singles, count: int) -> tuple[PartitionName, list[int]]:
    """Keys of entities in one partition."""
    found: dict[PartitionName, list[int]] = {}
    key = 0
    while True:
        part = singles["a"].partition_of(Cart, key)
        keys = found.setdefault(part, [])
        keys.append(key)
        if len(keys) == count:
            return part, keys
        key += 1


def cart(singles: Singles, letter: str, key: object) -> Ref[Cart]:
    return singles[letter].entity(Cart, key).within(60.0)


def other(owner: str) -> str:
    return next(letter for letter in "abc" if letter != owner)


async def cut_off(singles: Singles, part: PartitionName) -> str:
    """Cut the owner of a partition off until it has lost its session. Returns the owner."""
    owner = singles.owner(part)
    singles.cut_off(owner)
    await singles.clock.pass_time(10.0)
    return owner


async def come_back(singles: Singles, letter: str) -> None:
    """Connect a node again, and let it offer what it has left."""
    singles.heal(letter)
    await singles.clock.pass_time(20.0)


def slow_put(singles: Singles, letter: str, state: int) -> Write:
    """Delay the first transaction that writes this state by half a second."""
    store = singles.stores[letter]
    return next_write(
        store, ENTITIES, "succeeds", only=of_state(state), before=lambda: sleep(singles.clock, 0.5)
    )


@pytest.mark.parametrize("used", [False, True])
def test_a_state_that_is_too_large_costs_its_neighbours_nothing(used: bool) -> None:
    async def main() -> None:
        async with Singles("abc", Cart) as singles:
            part, (large, small) = carts(singles, 2)
            await singles.soon(cart(singles, "a", large).call(Cart.add, -1))
            assert await singles.soon(cart(singles, "a", small).call(Cart.add_saved, 7)) == 7
            owner = await cut_off(singles, part)
            there = other(owner)
            if used:
                assert await singles.soon(cart(singles, there, small).call(Cart.add_saved, 1)) == 8
            await come_back(singles, owner)
            assert await singles.soon(cart(singles, there, small).call(Cart.add, 1)) == 8 + used

    run(main())


@pytest.mark.long
def test_states_that_were_left_are_saved_together() -> None:
    """Otherwise, a partition with thousands of entities would not reply for minutes."""

    async def main() -> None:
        async with Singles("abc", Cart) as singles:
            part, keys = carts(singles, 30)
            for key in keys:
                await singles.soon(cart(singles, "a", key).call(Cart.add, 5))
            await come_back(singles, await cut_off(singles, part))
            records = singles.stores["a"].peek_range(ENTITIES).value
            assert len(records) == len(keys)
            assert len({record.mod_revision for record in records}) < 5

    run(main())


def test_a_call_that_comes_while_a_left_state_is_saved_continues_from_it() -> None:
    async def main() -> None:
        async with Singles("abc", Cart) as singles:
            part, (key, neighbour) = carts(singles, 2)
            await singles.soon(cart(singles, "a", key).call(Cart.add_saved, 100))
            await singles.soon(cart(singles, "a", key).call(Cart.add, 5))
            owner = await cut_off(singles, part)
            await singles.soon(cart(singles, other(owner), neighbour).call(Cart.add, 1))
            now = singles.owner(part)
            delayed = slow_put(singles, now, 105)
            singles.heal(owner)
            await singles.until(lambda: delayed.count == 1, 60.0, 0.01)
            assert await singles.soon(cart(singles, now, key).call(Cart.add_saved, 1)) == 106
            singles.kill(now)
            await singles.clock.pass_time(10.0)
            assert await singles.soon(cart(singles, other(now), key).call(Cart.add, 0)) == 106

    run(main())


def test_the_state_of_a_process_that_was_killed_while_it_was_saved_replaces_no_later_one() -> None:
    async def main() -> None:
        async with Singles("a", Cart) as singles:
            _, (key,) = carts(singles, 1)
            ref = cart(singles, "a", key)
            await singles.soon(ref.call(Cart.add_saved, 100))
            await singles.soon(ref.call(Cart.add, 5))
            pid, delayed = await ref.call(Cart.own_pid), slow_put(singles, "a", 105)
            await singles.until(lambda: delayed.count == 1, 60.0, 0.01)
            singles.nodes["a"].lowlevel.kernel.stop_process(pid, "kill")
            saved = await singles.soon(ref.call(Cart.add_saved, 1))
            await singles.clock.pass_time(30.0)
            assert await singles.soon(ref.call(Cart.add, 0)) == saved

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("used", [False, True])
def test_a_deleted_entity_does_not_come_back(used: bool) -> None:
    """Not from what a cut-off owner has left, whether a later owner has saved that or gets it when it has been `used`."""

    async def main() -> None:
        async with Singles("abc", Cart) as singles:
            part, (key,) = carts(singles, 1)
            await singles.soon(cart(singles, "a", key).call(Cart.add, 5))
            owner = await cut_off(singles, part)
            there = other(owner)
            if not used:
                singles.heal(owner)
                await singles.clock.pass_time(2.0)
            ref = cart(singles, there, key)
            assert await singles.soon(ref.call(Cart.add_saved, 1)) == (1 if used else 6)
            await singles.soon(ref.call(Cart.clear))
            if used:
                await singles.clock.pass_time(20.0)  # it is stopped, because it is idle
                singles.heal(owner)
                await singles.clock.pass_time(20.0)
            assert await singles.soon(ref.call(Cart.add, 0)) == 0
            now = singles.owner(part)
            singles.kill(now)
            await singles.clock.pass_time(20.0)
            assert await singles.soon(cart(singles, other(now), key).call(Cart.add, 0)) == 0

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("turns_before", [0, 2, 6])
def test_a_session_that_ends_during_a_move_costs_no_state(turns_before: int) -> None:
    async def main() -> None:
        async with Singles("abc", Cart) as singles:
            part, keys = carts(singles, 4)
            for key in keys:
                await singles.soon(cart(singles, "a", key).call(Cart.add, 5))
            owner = singles.owner(part)
            there = other(owner)
            await singles[owner].move(part, singles.full(there))
            while singles[owner].status_of(part).phase != "leaving":
                await turns(1)
            await turns(turns_before)
            singles.cut_off(owner)
            await singles.clock.pass_time(25.0)
            await come_back(singles, owner)
            assert [await singles.soon(cart(singles, there, key).call(Cart.add, 0)) for key in keys] == [
                5
            ] * 4

    run(main())


def test_an_idle_entity_whose_hand_over_fails_keeps_its_last_copy() -> None:
    async def main() -> None:
        async with Singles("a", SavedCart) as singles:
            ref = singles["a"].entity(SavedCart, "k").within(60.0)
            await singles.soon(ref.call(Cart.add, 5))
            SavedCart.fails = True
            await singles.until(lambda: not SavedCart.fails)
            assert await singles.soon(ref.call(Cart.add, 0)) == 5

    run(main())


def test_a_checkpoint_of_unknown_outcome_stands_if_the_store_has_it() -> None:
    async def main() -> None:
        async with Singles("abc", Cart) as singles:
            part, (key,) = carts(singles, 1)
            await singles.soon(cart(singles, "a", key).call(Cart.add, 1))
            owner = singles.owner(part)
            singles.stores[owner].lose_next_reply()
            assert await singles.soon(cart(singles, "a", key).call(Cart.try_to_save)) == "unknown"
            await singles.soon(cart(singles, "a", key).call(Cart.add, 10))
            singles.cut_off(owner)
            await singles.clock.pass_time(20.0)
            await come_back(singles, owner)
            assert await singles.soon(cart(singles, other(owner), key).call(Cart.add, 0)) == 1

    run(main())


def test_a_state_that_another_owner_has_saved_is_kept_even_if_it_looks_like_a_doubtful_one() -> None:
    async def main() -> None:
        async with Singles("abc", Cart) as singles:
            part, (key,) = carts(singles, 1)
            await singles.soon(cart(singles, "a", key).call(Cart.add_saved, 1))
            owner = singles.owner(part)
            await singles.soon(cart(singles, "a", key).call(Cart.add, 1))
            next_write(singles.stores[owner], ENTITIES, "is lost")
            assert await singles.soon(cart(singles, "a", key).call(Cart.try_to_save)) == "unknown"
            await singles.soon(cart(singles, "a", key).call(Cart.add, 10))
            singles.cut_off(owner)
            await singles.clock.pass_time(10.0)
            assert await singles.soon(cart(singles, other(owner), key).call(Cart.add_saved, 1)) == 2
            await singles.clock.pass_time(20.0)  # it is stopped, because it is idle
            await come_back(singles, owner)
            assert await singles.soon(cart(singles, other(owner), key).call(Cart.add, 0)) == 2

    run(main())


@pytest.mark.parametrize("deleted_by", ["the last owner", "the next owner"])
def test_a_state_that_was_left_does_not_depend_on_neighbours_that_are_deleted(deleted_by: str) -> None:
    async def main() -> None:
        async with Singles("abc", Cart) as singles:
            part, (key, neighbour) = carts(singles, 2)
            await singles.soon(cart(singles, "a", neighbour).call(Cart.add_saved, 1))
            await singles.soon(cart(singles, "a", key).call(Cart.add, 5))
            owner = singles.owner(part)
            there = other(owner)
            if deleted_by == "the last owner":
                next_write(singles.stores[owner], ENTITIES, "fails")
                await singles.soon(cart(singles, "a", neighbour).call(Cart.add, -1))  # it hands over None
                await singles[owner].move(part, singles.full(there))
                await singles.until(lambda: singles.owner(part) == there)
            else:
                singles.cut_off(owner)
                await singles.clock.pass_time(10.0)
                await singles.soon(cart(singles, there, neighbour).call(Cart.clear))
                singles.heal(owner)
                await singles.clock.pass_time(20.0)
            assert await singles.soon(cart(singles, there, key).call(Cart.add, 0)) == 5

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("link_drops", [False, True])
def test_a_long_call_to_one_entity_costs_the_others_no_state(link_drops: bool) -> None:
    """Neither in a drain, nor when a move is called off and tried again."""

    async def main() -> None:
        async with Singles("abc", Cart) as singles:
            part, keys = carts(singles, 5)
            Cart.idle_after_s = None
            for key in keys:
                await singles.soon(cart(singles, "a", key).call(Cart.add, 5))
            owner = singles.owner(part)
            target, third = (letter for letter in "cba" if letter != owner)
            for letter in (target, third):  # so that the owner notices when the links drop
                known = await singles[owner].get(Name(Ledger, letter), pin=singles.full(letter))
                await singles.soon(known.call(Ledger.add, 1))
            long = asyncio.ensure_future(cart(singles, third, keys[0]).call(Cart.rest))
            await singles.clock.pass_time(0.1)
            draining = asyncio.ensure_future(singles[owner].drain(90.0 if link_drops else 30.0))
            if link_drops:
                await singles.clock.pass_time(5.0)
                singles.wire.cut_off(singles.full(owner))
                await singles.clock.pass_time(0.3)
                singles.wire.join_all()
            await singles.soon(draining, 300.0)
            await asyncio.gather(long, return_exceptions=True)
            assert [await singles.soon(cart(singles, third, key).call(Cart.add, 0)) for key in keys] == [
                0,  # its call was cut off, and it has no checkpoint
                *[5] * 4,
            ]

    run(main())


def test_an_entity_that_is_called_while_its_partition_moves_continues_from_its_latest_state() -> None:
    async def main() -> None:
        async with Singles("abc", Cart) as singles:
            part, (key, caller) = carts(singles, 2)
            Cart.idle_after_s = None
            Cart.neighbour = cart(singles, "a", key)
            await singles.soon(cart(singles, "a", key).call(Cart.add_saved, 100))
            await singles.soon(cart(singles, "a", key).call(Cart.add, 5))
            owner = singles.owner(part)
            there = other(owner)
            calling = asyncio.ensure_future(cart(singles, "a", caller).within(None).call(Cart.relay))
            await turns(60)
            await singles[owner].move(part, singles.full(there))
            await turns(60)
            next_write(singles.stores[owner], ENTITIES, "fails", only=of_state(105))
            assert await singles.soon(calling) == 1105
            await singles.until(lambda: singles.owner_or_none(part) == there, 60.0)
            assert await singles.soon(cart(singles, there, key).call(Cart.add, 0)) == 1105

    run(main())


def test_a_deleted_entity_does_not_come_back_after_a_further_move() -> None:
    async def main() -> None:
        async with Singles("abc", Cart) as singles:
            part, (key,) = carts(singles, 1)
            Cart.idle_after_s = None
            await singles.soon(cart(singles, "a", key).call(Cart.add, 5))
            first = singles.owner(part)
            singles.cut_off(first)
            await singles.until(lambda: singles.owner_or_none(part) not in (None, first))
            second = singles.owner(part)
            third = next(letter for letter in "abc" if letter not in (first, second))
            await singles.soon(cart(singles, second, key).call(Cart.add_saved, 1))
            await singles.soon(cart(singles, second, key).call(Cart.clear))
            await singles[second].move(part, singles.full(third))
            await singles.until(lambda: singles.owner_or_none(part) == third, step_s=0.02)
            singles.heal(first)
            await singles.clock.pass_time(40.0)
            assert await singles.soon(cart(singles, second, key).call(Cart.add, 0)) == 0

    run(main())


def test_the_records_of_deleted_entities_are_removed_when_no_older_state_can_come_back() -> None:
    async def main() -> None:
        async with Singles("abc", Cart) as singles:
            part, (key,) = carts(singles, 1)
            await singles.soon(cart(singles, "a", key).call(Cart.add, 5))
            owner = await cut_off(singles, part)
            there = other(owner)
            await singles.soon(cart(singles, there, key).call(Cart.add_saved, 1))
            await singles.soon(cart(singles, there, key).call(Cart.clear))
            store = singles.stores[there]
            assert [len(item.value) for item in store.peek_range(ENTITIES).value] == [FENCE_BYTES]
            await come_back(singles, owner)
            assert await singles.soon(cart(singles, there, key).call(Cart.add, 0)) == 0  # it was released
            now = singles.owner(part)
            await singles[now].move(part, singles.full(other(now)))
            await singles.until(lambda: not store.peek_range(ENTITIES).value)

    run(main())


def test_an_entity_that_ends_without_a_state_was_used_all_the_same() -> None:
    async def main() -> None:
        async with Singles("abc", Cart) as singles:
            part, (key,) = carts(singles, 1)
            await singles.soon(cart(singles, "a", key).call(Cart.add, 5))
            owner = await cut_off(singles, part)
            ref = cart(singles, other(owner), key)
            for by in (2, -2):
                await singles.soon(ref.call(Cart.add, by))
            await singles.clock.pass_time(20.0)  # it is stopped, because it is idle
            await come_back(singles, owner)
            assert await singles.soon(ref.call(Cart.add, 0)) == 0

    run(main())


def test_a_change_that_was_not_acknowledged_is_not_logged_as_dropped(
    caplog: pytest.LogCaptureFixture,
) -> None:
    Cart.idle_after_s = None

    async def main() -> None:
        async with Singles("abc", SavedCart) as singles:
            part = singles["a"].partition_of(SavedCart, "k")
            await singles.soon(singles["a"].entity(SavedCart, "k").within(60.0).call(Cart.add, 1))
            owner = singles.owner(part)
            singles.cut_off(owner)
            unsaved = asyncio.ensure_future(
                singles[owner].entity(SavedCart, "k").within(60.0).call(Cart.add, 5)
            )
            await singles.clock.pass_time(10.0)
            ref = singles[other(owner)].entity(SavedCart, "k").within(60.0)
            assert await singles.soon(ref.call(Cart.add, 2)) == 3
            assert singles[owner].parked() == 1
            await come_back(singles, owner)
            with pytest.raises(CalleeExited):
                await unsaved
            assert singles[owner].parked() == 0 and await singles.soon(ref.call(Cart.add, 0)) == 3

    run(main())
    assert "dropped" not in caplog.text


@pytest.mark.parametrize("writer", ["the entity", "a late write"])
@pytest.mark.parametrize("meanwhile", ["an empty record is removed", "a left state is saved"])
def test_a_later_state_is_neither_cleared_nor_replaced_by_one_that_was_left(
    writer: str, meanwhile: str
) -> None:
    async def main() -> None:
        async with Singles("abc", Cart) as singles:
            part, (key, neighbour) = carts(singles, 2)
            record = entity_key(encode_name(part), encode_name(key))
            await singles.soon(cart(singles, "a", key).call(Cart.add, 5))
            first = await cut_off(singles, part)
            now = singles.owner(part)
            await singles.soon(cart(singles, now, neighbour).call(Cart.add, 0))
            if meanwhile == "a left state is saved":
                slow = next_write(singles.stores[now], ENTITIES, "hangs", only=of_state(5))
                singles.heal(first)
            else:
                await singles.soon(cart(singles, now, key).call(Cart.clear))
                slow = next_write(singles.stores[now], record, "hangs", op=Delete)
                singles.heal(first)
            await singles.until(lambda: slow.count == 1)
            ref = cart(singles, now, key)
            if writer == "the entity":
                saving = asyncio.ensure_future(ref.call(Cart.add_saved, 100))
                await turns(60)
                slow.end()
                later = await singles.soon(saving)
            else:
                later = 100
                value = singles.fence(part).to_bytes(FENCE_BYTES, "big") + pack(later)
                await singles.stores[now].txn([], [Put(record, value)])
                slow.end()
            await singles.clock.pass_time(1.0)
            item = await singles.stores[now].get(record)
            assert item is not None and item.value[FENCE_BYTES:] == pack(later)

    run(main())


def test_a_state_that_could_not_be_saved_outlives_a_failed_start() -> None:
    async def main() -> None:
        async with Singles("a", Cart) as singles:
            _, (key,) = carts(singles, 1)
            ref = cart(singles, "a", key)
            await singles.soon(ref.call(Cart.add, 5))
            Cart.refuses = 1
            saves = next_write(singles.stores["a"], ENTITIES, "fails", times=inf)
            await singles.until(lambda: saves.count > 0)  # it is idle
            with pytest.raises(DoesNotStart):
                await singles.soon(ref.call(Cart.add, 0))
            assert await singles.soon(ref.call(Cart.add, 0)) == 5
            saves.end()

    run(main())
