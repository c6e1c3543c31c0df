"""The formats of `club.py` open as 7c7612ce and each later release have stored them. `write_club.py` says how each cluster came about."""

import pytest

from quorate.jepsen_like import simulate
from quorate.registry.names.survey import LOCK, PROCESS, NameSurvey

from . import club
from .club import Guests, Scale, find
from .support import directories, facts, start, stopped_cluster

pytestmark = pytest.mark.long


def in_cluster(release, folder, steps):
    """`steps` gets the stopped cluster, and what the release's run has noted."""
    found = directories(release / folder)

    async def main():
        async with stopped_cluster(found, club.EXPORTS) as sim:
            await steps(sim, facts(release)[folder])

    simulate(main)


async def check_merged_once(sim, objects, *more):
    """Also after all nodes have started again."""
    for _ in range(2):
        await sim.run_for(60)
        for kind, key, is_interrupted in objects:
            expected = ["saved", "parked", "living", *["interrupted"] * is_interrupted, *more]
            ref = await find(sim.node("n2"), kind, key)
            assert await ref.call(Guests.read) == sorted(expected), (kind, key)
        for name in filter(sim.running, sim.names):
            await sim.stop(name)
            await start(sim, name)
    assert [name for name in sim.names if "parked/states.log" in sim.disk(name).files()] == []


@pytest.mark.parametrize("is_late", [False, True])
def test_the_states_on_a_disk_are_merged_once(sixth, is_late):
    async def steps(sim, objects):
        await start(sim, "n2", "n3")
        await sim.run_for(30 * is_late)
        await start(sim, "n1")
        await check_merged_once(sim, objects)

    in_cluster(sixth, "club/disk", steps)


@pytest.mark.parametrize("folder", ["club/ledger", "club/deposits"])
def test_the_states_that_only_the_store_has_are_merged_once(sixth, folder):
    async def steps(sim, objects):
        await start(sim, *sim.names)
        await check_merged_once(sim, objects)

    in_cluster(sixth, folder, steps)


@pytest.mark.parametrize("folder", ["club/marked singleton", "club/marked entity"])
def test_a_merge_that_only_a_mark_records_is_not_repeated(sixth, folder):
    async def steps(sim, written):
        ((kind, key, _),), second = written["objects"], written["second"]
        node = await start(sim, *(name for name in sim.names if name != second))
        await (await find(node, kind, key)).call(Guests.save, "third")
        await sim.run_for(60)
        await start(sim, second)
        await check_merged_once(sim, written["objects"], "second", "third")

    in_cluster(sixth, folder, steps)


def test_names_and_tickets_have_their_origins(sixth):
    async def steps(sim, written):
        node = await start(sim, "n2", "n3")
        survey = NameSurvey(node.registry)
        name, lock = await survey.lookup("host"), await survey.lookup("door", 5)
        assert (name.kind, name.entry.metadata) == (PROCESS, "kept")
        assert (lock.kind, lock.entry.metadata) == (LOCK, sim.full("n1"))
        (waiter,) = lock.others
        assert waiter.pid != lock.holder.pid
        for party, after_s in ((name.holder, 0), (lock.holder, 0), (waiter, 5)):
            assert (party.origin.hostname, party.origin.process_id) == club.PLACE
            assert party.origin.since - written["since"] == pytest.approx(after_s, abs=1)

    in_cluster(sixth, "club/cluster", steps)


def test_a_singleton_begins_with_the_state_of_its_creation(sixth):
    async def steps(sim, _):
        node = await start(sim, *sim.names)
        for kind in ("singleton", "partitioned"):
            assert not await node.singletons.create(club.name_of(kind, "created"), ["another"])
            assert await (await find(node, kind, "created")).call(Guests.read) == ["first"]

    in_cluster(sixth, "club/cluster", steps)


@pytest.mark.parametrize("sixth", ["7c7612ce", "c604209c"], indirect=True)  # later ones do not record it
def test_a_checkpoint_is_known_to_be_copied(sixth, monkeypatch, caplog):
    monkeypatch.setattr(Scale, "own_checkpoints", "formerly")

    async def steps(sim, _):
        node = await start(sim, *sim.names)
        assert await node.entity(Scale, 1).within(60).call(Scale.read) == (None, 70)

    in_cluster(sixth, "club/cluster", steps)
    assert "counts as copied" not in caplog.text  # the warning for a state that does not say so
