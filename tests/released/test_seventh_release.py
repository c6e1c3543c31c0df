"""What c604209c has added to the data of `club.py` opens. `write_club.py` says how each cluster came about."""

import pytest

import quorate
from quorate.monitoring.troubles import list_troubles
from quorate.registry.records.keys import HISTORIES, encode_name
from quorate.registry.records.singleton_records import decode_history
from tests.support import run

from . import club
from .club import LONG_WORD, Cloakroom, Guests, find
from .support import LATER_S, start
from .test_sixth_release import in_cluster
from .write_club import DEATHS

pytestmark = pytest.mark.long


@pytest.mark.parametrize("folder", ["club/large disk", "club/large ledger", "club/large deposits"])
def test_a_state_that_is_too_large_for_a_checkpoint_is_merged_once(seventh, folder):
    async def check(sim, objects):
        await sim.run_for(30)
        for kind, key, _ in objects:
            words = await (await find(sim.node("n2"), kind, key)).call(Guests.read)
            assert words == ["living", "saved", LONG_WORD], (kind, key)

    async def steps(sim, objects):
        await start(sim, *sim.names)
        await check(sim, objects)
        await sim.stop("n1")
        await start(sim, "n1")
        await check(sim, objects)

    in_cluster(seventh, folder, steps)


def test_states_that_no_later_owner_has_had_are_taken_in_once(seventh):
    async def steps(sim, objects):
        node = await start(sim, *sim.names)
        await sim.run_for(60)
        for kind, key, is_interrupted in objects:
            expected = ["saved", "parked", *["interrupted"] * is_interrupted]
            assert await (await find(node, kind, key)).call(Guests.read) == sorted(expected), (kind, key)

    in_cluster(seventh, "club/unused", steps)


def test_a_session_has_its_grace_and_its_name(seventh):
    async def steps(sim, fence):
        node = await start(sim, "n2", "n3")
        (session,) = [one for one in await node.store.sessions() if one.holder == sim.full("n1")]
        assert session.grace_s == 120
        assert (await node.registry.lookup("host")).fence == fence

    in_cluster(seventh, "club/grace", steps)


def test_a_database_has_what_was_saved_before_and_after_a_resumption(seventh):
    async def main():
        async with club.on_sqlite(seventh / "club/resumed") as node:
            assert await (await find(node, "few", 1)).call(Guests.read) == ["after", "before"]

    run(main())


def test_a_drop_is_listed_and_the_later_state_is_kept(seventh):
    async def steps(sim, written):
        for name in sim.names:
            sim.jump(name, written["now"] - LATER_S)  # a drop is listed only for a while
        node = await start(sim, *sim.names)
        await node.singletons.resume("coats")
        coats = await node.singletons.get(quorate.Name(Cloakroom, "coats"), timeout_s=60)
        assert await coats.within(60).call(Cloakroom.read) == club.COAT
        listed = list_troubles(node.store, node.singletons.lowlevel.survey.directory, None)
        assert drops_in(listed) == drops_in(written["troubles"]) != []

    in_cluster(seventh, "club/troubles", steps)


def drops_in(troubles):
    fields = "class", "method", "names", "failures", "at", "nodes"
    return [[one[field] for field in fields] for one in troubles if one["kind"] == "drop"]


def test_a_singleton_has_the_deaths_of_its_owners_and_its_state(seventh):
    async def steps(sim, _):
        node = await start(sim, *sim.names)
        history = await node.store.get(HISTORIES + encode_name("singleton doomed"))
        assert len(decode_history(node.lowlevel.kernel.codec, history).row.deaths) >= DEATHS - 1
        await sim.run_for(60)
        assert await (await find(node, "singleton", "doomed")).call(Guests.read) == ["saved"]

    in_cluster(seventh, "club/troubles", steps)
