"""The part of `write.py` that runs `club.py`: a simulated cluster for each place where a parked state can wait, and one for the rest.

Each of these states has the word "parked". Its object has saved "saved" before, and a later owner has saved "living".
"""

from functools import partial
from unittest.mock import patch

from quorate.core import Runtime
from quorate.jepsen_like import Simulation, simulate

from . import club
from .club import BEFORE_MERGE, EXPORTS, KINDS, Guests, Scale, find, first_on
from .hotel import hold


def of_the_club(keep):
    """Returns what only the run knows, by cluster."""

    async def write(folder, steps, settings):
        BEFORE_MERGE.clear()
        async with Simulation(exports=EXPORTS, **settings) as sim:
            await sim.run_for(3)
            facts = await steps(sim)
            for name in filter(sim.running, sim.names):
                sim.kill(name)
            keep(sim, folder)
            return facts

    clusters = {
        "club/disk": (on_a_disk, {}),
        "club/ledger": (in_ledgers, {}),
        "club/deposits": (in_deposits, {"nodes": 5, "members": 2}),
        "club/marked singleton": (partial(behind_a_mark, "singleton"), {}),
        "club/marked entity": (partial(behind_a_mark, "entity"), {}),
        "club/cluster": (with_the_rest, {}),
    }
    located = partial(Runtime, locate=lambda: club.PLACE)  # a simulated node has no host name of its own
    with patch(f"{Simulation.__module__}.Runtime", located):
        return {folder: simulate(partial(write, folder, *how)) for folder, how in clusters.items()}


async def park(sim, owner, kinds=KINDS, *, interrupts=True):
    """Cuts the owner off. Returns the objects, as their kind, their key, and whether a message was interrupted."""
    node, objects = sim.node("n3"), []
    for kind in kinds:
        keys = iter(range(1000))
        for is_interrupted in (False, True) if interrupts else (False,):
            key = await first_on(sim.full(owner), node, kind, keys)
            objects.append((kind, key, is_interrupted))
    await sim.run_for(1)
    for kind, key, is_interrupted in objects:
        ref = await find(node, kind, key)
        assert await ref.call(Guests.place) == sim.full(owner)
        await ref.call(Guests.save, "saved")
        if is_interrupted:
            ref.cast(Guests.add_slowly, "parked")
        else:
            await ref.call(Guests.add, "parked")
    await sim.run_for(1)
    sim.isolate(owner)
    await sim.run_for(15)
    for kind, key, _ in objects:
        ref = await find(node, kind, key)
        await ref.call(Guests.save, "living")
        assert await ref.call(Guests.read) == ["living", "saved"]
    return objects


async def on_a_disk(sim):
    objects = await park(sim, "n1")
    assert "parked/states.log" in sim.disk("n1").files()
    return objects


async def in_ledgers(sim):
    """Only the store has the states, because `reconcile` has refused them."""

    def refuse(_):
        raise ValueError("not yet")

    objects = await park(sim, "n1", ["partitioned", "entity"])
    BEFORE_MERGE.append(refuse)
    sim.heal()
    await sim.run_for(30)
    waiting = [one for one in await sim.node("n3").store.range(b"se/") if b"parked" in one.value]
    assert len(waiting) == len(objects) and "parked/states.log" not in sim.disk("n1").files()
    return objects


async def in_deposits(sim):
    """The member n4 stops while the new owner, n5, is paused."""
    for name in sim.keepers:
        sim.kill(name)
        sim.configure(name, weight=0)
        sim.restart(name)
        await sim.run_for(10)
    objects = await park(sim, "n4")
    sim.pause("n5")
    sim.heal()
    await sim.stop("n4")
    deposits = await sim.node("n3").store.range(b"sl/")
    assert sum(b"parked" in one.value for one in deposits) == len(objects), deposits
    return objects


async def behind_a_mark(kind, sim):
    """The second owner is busy, and is cut off in its merge. So both its disk and that of n1, or the ledger, have the state."""
    objects = await park(sim, "n1", [kind], interrupts=False)
    ref = await find(sim.node("n3"), kind, objects[0][1])
    await ref.call(Guests.get_busy)
    await ref.call(Guests.add, "second")
    second = sim.short(await ref.call(Guests.place))
    BEFORE_MERGE.append(lambda _: sim.isolate(second))
    sim.heal()
    await sim.run_for(30)
    assert await sim.node("n1").store.range(b"sm/") and "parked/states.log" in sim.disk(second).files()
    return {"objects": objects, "second": second}


async def with_the_rest(sim):
    """First states, a copied checkpoint, and origins: n1 has a name, a lock, and a ticket for that lock."""

    async def lock(node):
        async with node.registry.lock("door", metadata=node.name):
            await sim.run_for(3600)

    await sim.node("n1").entity(Scale, 1).call(Scale.weigh, 70)
    for name in sim.names:
        sim.kill(name)
    for name in sim.names:
        sim.restart(name)
    await sim.run_for(15)
    n1 = sim.node("n1")
    assert await n1.entity(Scale, 1).call(Scale.read) == (70, 70)

    await sim.start("n1", hold(n1, "host", metadata="kept"))
    since = n1.runtime.clock.wall()
    for _ in ("holder", "waiter"):
        sim.start("n1", lock(n1))
        await sim.run_for(5)
    for kind in ("singleton", "partitioned"):
        assert await n1.singletons.create(club.name_of(kind, "created"), ["first"])
    return {"since": since}
