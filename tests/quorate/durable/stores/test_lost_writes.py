"""A database that goes back in time is noticed, and later changes never land on its older states."""

from itertools import count

import pytest

from quorate import CallError, DoesNotStart
from quorate.jepsen_like import simulate

from .ledger import Ledger
from .support import Database, both, cluster, find, kill_owner


def losses(caplog):
    return [one.getMessage() for one in caplog.records if "gone back in time" in one.getMessage()]


async def siblings(sim):
    """Two entities in one partition."""
    singletons = sim.node("n1").singletons
    home = singletons.partition_of(Ledger, "x")
    other = next(key for key in count() if singletons.partition_of(Ledger, key) == home)
    return [await find(sim, Ledger, entity=True, key=key) for key in ("x", other)]


async def lose_a_move(ledger, database):
    """Returns the function that loses it."""
    await ledger.call(Ledger.put, a=100, b=0, c=0)
    go_back = database.snapshot()
    await ledger.call(Ledger.move, "a", "b")
    return go_back


@pytest.mark.long
@both
def test_the_next_change_is_refused_and_the_older_state_is_loaded(entity, caplog):
    async def main():
        async with cluster(Ledger, states=(database := Database())) as sim:
            ledger = await find(sim, Ledger, entity=entity)
            (await lose_a_move(ledger, database))()
            with pytest.raises(CallError, match="lost writes"):
                await ledger.call(Ledger.move, "b", "c")
            assert await ledger.call(Ledger.read) == {"a": 100, "b": 0, "c": 0}
            await ledger.call(Ledger.move, "a", "c")
            await kill_owner(sim)
            assert await ledger.call(Ledger.read) == {"a": 0, "b": 0, "c": 100}

    simulate(main)
    [loss] = losses(caplog)
    assert "the last confirmed write of" in loss and ("with changes of 'x'" in loss) == entity


@pytest.mark.parametrize("loaded", [False, True], ids=["the sibling starts", "the sibling runs"])
def test_a_sibling_that_writes_again_does_not_hide_the_loss(loaded, caplog):
    async def main():
        async with cluster(Ledger, states=(database := Database())) as sim:
            ledger, sibling = await siblings(sim)
            if loaded:
                await sibling.call(Ledger.read)
            (await lose_a_move(ledger, database))()
            if loaded:
                with pytest.raises(CallError, match="lost writes"):
                    await sibling.call(Ledger.put, z=0)
            for amount in range(5):
                await sibling.call(Ledger.put, z=amount)
            with pytest.raises(CallError, match="lost writes"):
                await ledger.call(Ledger.move, "b", "c")
            assert await ledger.call(Ledger.read) == {"a": 100, "b": 0, "c": 0}
            await sibling.call(Ledger.put, z=5)

    simulate(main)
    assert len(losses(caplog)) == 1


@pytest.mark.long
@both
def test_the_next_owner_notices_the_loss(entity, caplog):
    async def main():
        async with cluster(Ledger, states=(database := Database())) as sim:
            ledger = await find(sim, Ledger, entity=entity)
            go_back = await lose_a_move(ledger, database)
            await sim.run_for(11)
            go_back()
            for _ in range(2):
                await kill_owner(sim)
                assert await ledger.call(Ledger.read) == {"a": 100, "b": 0, "c": 0}

    simulate(main)
    assert len(losses(caplog)) == 1


def test_a_write_in_doubt_is_no_loss(caplog):
    async def main():
        async with cluster(Ledger, states=(database := Database())) as sim:
            ledger = await find(sim, Ledger, entity=True)
            await ledger.call(Ledger.put, a=100, b=0)
            database.down = True
            ledger.cast(Ledger.move, "a", "b")
            await sim.run_for(1)
            database.arrive()
            database.down = False
            assert await ledger.call(Ledger.read) == {"a": 0, "b": 100}

    simulate(main)
    assert not losses(caplog)


def test_an_owner_that_is_lost_altogether_waits_until_the_store_is_accepted(caplog):
    async def main():
        async with cluster(Ledger, states=(database := Database())) as sim:
            go_back = database.snapshot()
            ledger = await find(sim, Ledger, entity=True)
            await ledger.call(Ledger.put, a=1)
            go_back()
            with pytest.raises(CallError, match="lost writes"):
                await ledger.call(Ledger.put, b=1)
            with pytest.raises(DoesNotStart, match="quorate accept-states"):
                await ledger.call(Ledger.read)
            await sim.node("n1").singletons.accept_state_store()
            await sim.run_for(1)
            assert await ledger.call(Ledger.read) == {}

    simulate(main)
    assert "all stored states" in losses(caplog)[0]
