"""The part of `write.py` that runs `club.py`: a simulated cluster for each place where a parked state can wait, and one for the rest.

Each of these states has the word "parked". Its object has saved "saved" before, and a later owner has saved "living".
In the clusters "large", it has `LONG_WORD` instead. In "unused", no later owner has started.
"""

import asyncio
import time
from functools import partial
from unittest.mock import patch

import quorate
from quorate.core import Runtime
from quorate.jepsen_like import Simulation, simulate

from . import club
from .club import BEFORE_MERGE, EXPORTS, KINDS, LONG_WORD, Cloakroom, Guests, Scale, find, first_on
from .hotel import hold

DEATHS = 5


def of_the_club(keep, out):
    """Returns what only the run knows, by cluster. `keep` copies the disks of a simulation to the folder `out`."""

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
    if hasattr(quorate.consensus.store, "Terms"):
        large = {"word": LONG_WORD, "interrupts": False}
        clusters |= {
            "club/large disk": (partial(on_a_disk, **large), {}),
            "club/large ledger": (partial(in_ledgers, kinds=["entity"], **large), {}),
            "club/large deposits": (
                partial(in_deposits, kinds=["partitioned"], **large),
                {"nodes": 5, "members": 2},
            ),
            "club/unused": (before_any_successor, {}),
            "club/grace": (with_a_grace, {"grace_s": 120}),
            "club/troubles": (with_troubles, {}),
        }
        asyncio.run(with_a_resumed_session(out / "club/resumed"))
    located = partial(Runtime, locate=lambda: club.PLACE)  # a simulated node has no host name of its own
    with patch(f"{Simulation.__module__}.Runtime", located):
        return {folder: simulate(partial(write, folder, *how)) for folder, how in clusters.items()}


async def change(sim, owner, kinds=KINDS, *, word="parked", interrupts=True):
    """Leaves unsaved changes on the owner. Returns the objects, as their kind, their key, and whether a message was interrupted."""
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
            ref.cast(Guests.add_slowly, word)
        else:
            await ref.call(Guests.add, word)
    await sim.run_for(1)
    return objects


async def park(sim, owner, kinds=KINDS, **how):
    """Cuts the owner off after `change`, and returns its objects."""
    node, objects = sim.node("n3"), await change(sim, owner, kinds, **how)
    sim.isolate(owner)
    await sim.run_for(15)
    for kind, key, _ in objects:
        ref = await find(node, kind, key)
        await ref.call(Guests.save, "living")
        assert await ref.call(Guests.read) == ["living", "saved"]
    return objects


async def on_a_disk(sim, **how):
    objects = await park(sim, "n1", **how)
    assert "parked/states.log" in sim.disk("n1").files()
    return objects


async def before_any_successor(sim):
    """n1 stops without a majority."""
    objects = await change(sim, "n1")
    sim.kill("n2")
    sim.kill("n3")
    await sim.stop("n1", drain_s=None)
    assert "parked/states.log" in sim.disk("n1").files()
    return objects


async def in_ledgers(sim, kinds=("partitioned", "few", "entity"), **how):
    """Only the store has the states, because `reconcile` has refused them."""

    def refuse(_):
        raise ValueError("not yet")

    objects = await park(sim, "n1", kinds, **how)
    BEFORE_MERGE.append(refuse)
    sim.heal()
    await sim.run_for(30)
    assert (
        await count_stored(sim, b"se/") == len(objects) and "parked/states.log" not in sim.disk("n1").files()
    )
    return objects


async def in_deposits(sim, **how):
    """The member n4 stops while the new owner, n5, is paused."""
    for name in sim.keepers:
        sim.kill(name)
        sim.configure(name, weight=0)
        sim.restart(name)
        await sim.run_for(10)
    objects = await park(sim, "n4", **how)
    sim.pause("n5")
    sim.heal()
    await sim.stop("n4")
    assert await count_stored(sim, b"sl/") == len(objects)
    return objects


async def count_stored(sim, prefix):
    """The parked states under this prefix, and the large ones, each of which has a first piece."""
    store = sim.node("n3").store
    small = sum(one.value.count(b"parked") for one in await store.range(prefix))
    large = sum(one.key.endswith(bytes(2)) for one in await store.range(b"sg/"))
    return small + large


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
    since = n1.lowlevel.kernel.clock.wall()
    for _ in ("holder", "waiter"):
        sim.start("n1", lock(n1))
        await sim.run_for(5)
    for kind in ("singleton", "partitioned"):
        assert await n1.singletons.create(club.name_of(kind, "created"), ["first"])
    return {"since": since}


async def with_a_grace(sim):
    """n1 has a name, and has resumed its session after an outage. Returns the name's fence."""
    n1 = sim.node("n1")
    claim = await sim.start("n1", hold(n1, "host", on_lost="pause"))
    for name in sim.names:
        sim.isolate(name)
    await sim.run_for(30)
    sim.heal()
    await sim.run_for(10)
    assert claim.valid() and n1.store.session.resumptions
    return claim.fence


async def with_a_resumed_session(folder):
    """A real node on SQLite, whose log has a resumption between two saves."""
    folder.mkdir(parents=True)
    async with club.on_sqlite(folder, grace_s=120) as node:
        ref = await find(node, "few", 1)
        await ref.call(Guests.save, "before")
        while not node.store.session.resumptions:
            time.sleep(node.store.session.valid_for_s() + 0.01)  # noqa: ASYNC251 - this ends the lease
            await node.ready()
        await ref.call(Guests.save, "after")


async def with_troubles(sim):
    """A state of "coats" is dropped. Then the nodes of "singleton doomed" die, until it is held back."""
    from quorate.monitoring.troubles import list_troubles

    node = sim.node("n3")
    coats = (await node.singletons.get(quorate.Name(Cloakroom, "coats"), pin=sim.full("n1"))).within(60)
    await coats.call(Cloakroom.hang, "dropped")
    await node.singletons.move("coats", None)
    sim.isolate("n1")
    await sim.run_for(15)
    await coats.call(Cloakroom.save, club.COAT)
    sim.heal()
    await sim.run_for(30)
    await node.singletons.pause("coats")

    await (await find(node, "singleton", "doomed")).call(Guests.save, "saved")
    for _ in range(DEATHS):
        ref = await find(sim.node("n3"), "singleton", "doomed")
        owner = sim.short(await ref.within(600).call(Guests.place))
        sim.kill(owner)
        sim.restart(owner)
        await (await sim.up(owner)).ready()
    await sim.run_for(8)
    node = sim.node("n3")
    lowlevel = getattr(node.singletons, "lowlevel", node.singletons)  # 0.7.0 has none
    troubles = list_troubles(node.store, lowlevel.survey.directory, None)
    assert sorted(one["kind"] for one in troubles) == ["death", "drop"], troubles
    return {"now": sim.now, "troubles": troubles}
