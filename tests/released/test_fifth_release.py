"""The formats of `hotel.py` open as c9c6f4a1 and each later release have stored them. `test_fourth_release.py` opens the earlier formats."""

import asyncio
import json
import re

import pytest

import quorate
from quorate import cli
from quorate.cli.failures import DONE
from quorate.consensus import Delete
from quorate.durable.outbox.control import unsent
from quorate.jepsen_like import simulate
from quorate.registry.names.replacements import PRECEDENCE_S
from quorate.registry.records.keys import NAMES
from tests.support import run

from . import hotel
from .hotel import Bill, Desk, FormerBill, Guest, Lift, Safe, hold
from .program import KEYS
from .shop import SETUPS, shop
from .support import directories, start, stopped_cluster
from .test_third_release import server_with

pytestmark = pytest.mark.long


async def check_values(node):
    for key in KEYS:
        assert await node.entity(Guest, key).within(60).call(Guest.read) == hotel.set_fields(hotel.stay())
        converted, set_fields = await node.entity(Safe, key).within(60).call(Safe.read)
        assert converted == hotel.CONVERTED
        assert set_fields == {row: {"floor"} for row in KEYS}


async def check_hotel(node):
    await check_values(node)
    bills = node.entities(Bill)
    assert (await bills.show("upgraded")).also_stored == {"before_upgrade": 1}
    assert await node.entity(Bill, "upgraded").within(60).call(Bill.add, 1) == 43
    assert await bills.import_state(hotel.IMPORTED, overwrite=True) == "repeated"
    assert await node.entity(Bill, "imported").once("first").call(Bill.add, 1) == 6
    assert [one.method for one in await unsent(node.entity(Bill, "deleted"))] == ["add_later"]
    assert await bills.show("deleted") is None
    assert (await node.entities(Lift).show(1)).state == {"rides": 1}
    with pytest.raises(quorate.QuorateError, match="may or may not contain the old checkpoint"):
        await node.entity(Lift, 1).within(60).call(Lift.ride)


def in_cluster(folder, steps, exports=hotel.EXPORTS):
    """Without n3, whose session has the tickets and the replacement."""
    found = directories(folder / "hotel/cluster")

    async def main():
        async with stopped_cluster(found, exports) as sim:
            await steps(sim, await start(sim, "n2", "n1"))

    simulate(main)


async def free_names(node):
    await node.store.txn([], [Delete(item.key) for item in await node.store.range(NAMES)])


@pytest.mark.slow
@pytest.mark.parametrize("setup", SETUPS)
def test_each_store_has_its_unset_fields_replies_and_marks(fifth, setup):
    async def main():
        async with shop(setup, fifth / "hotel", server, hotel.EXPORTS) as node:
            await check_hotel(node)

    with server_with(fifth / "hotel" / setup) as server:
        run(main())


def test_tickets_are_served_in_order_until_their_session_ends(fifth):
    async def steps(sim, node):
        for place in range(2):
            await free_names(node)
            with pytest.raises(quorate.NameTaken):
                await hold(node, "queued")
            assert (await node.registry.lookup("queued")).metadata == place
        await sim.run_for(15)
        assert (await hold(node, "queued")).valid()

    in_cluster(fifth, steps)


def test_a_registration_gives_way_to_a_stored_replacement(fifth):
    async def steps(sim, node):
        await free_names(node)
        await hold(node, "another")
        registration = sim.start("n2", hold(node, "replaced"))
        await sim.run_for(0.9 * PRECEDENCE_S)
        assert not registration.done()
        assert (await registration).valid()

    in_cluster(fifth, steps)


def test_replies_are_kept_and_then_expire_without_a_call(fifth):
    async def steps(sim, node):
        await sim.run_for(15)
        desks = node.entities(Desk)
        assert [(await desks.show(key)).also_stored for key in (1, 2)] == [{"replies": 2}, {"replies": 1}]
        assert await node.entity(Desk, 1).once("kept").call(Desk.count) == 2
        for name in sim.names:
            sim.jump(name, 3 * Desk.once_for_s)
        await sim.run_for(120)
        assert [(await desks.show(key)).also_stored for key in (1, 2)] == [{}, {}]
        await check_hotel(node)

    in_cluster(fifth, steps)


def test_an_upgrade_is_rolled_back_only_on_request(fifth, monkeypatch):
    async def unasked(sim, node):
        await sim.run_for(15)
        with pytest.raises(quorate.QuorateError, match="roll_back_before") as refusal:
            await node.entity(FormerBill, "upgraded").call(FormerBill.add, 1)
        (time,) = re.findall('roll_back_before = "(.*?)"', str(refusal.value))
        monkeypatch.setattr(FormerBill, "roll_back_before", time)

    async def steps(sim, node):
        await sim.run_for(15)
        assert await node.entity(FormerBill, "upgraded").call(FormerBill.add, 1) == 22

    in_cluster(fifth, unasked, [FormerBill])
    in_cluster(fifth, steps, [FormerBill])


@pytest.mark.parametrize(("folder", "outcome"), [("hotel", "unchanged"), ("empty", "created")])
def test_an_exact_export_is_imported(fifth, folder, outcome, capsys, monkeypatch):
    monkeypatch.setenv("QUORATE_COOKIE", "only for released data")
    (fifth / "empty/sqlite").mkdir(parents=True)
    options = "--store", f"sqlite://{fifth}/{folder}/sqlite/store.db", "--create", "--json"

    async def main():
        async with shop("sqlite", fifth / folder, None, hotel.EXPORTS) as node:
            for kind, count in (("guest", len(KEYS)), ("safe", len(KEYS)), ("bill", 2)):
                words = ["entities", kind, "--import", f"{fifth}/hotel/{kind}.jsonl", *options]
                assert await asyncio.to_thread(cli.main, words) == DONE
                assert json.loads(capsys.readouterr().out)[outcome] == count
            await check_values(node)
            for text in (fifth / "hotel/bill.jsonl").read_text().splitlines():
                line = json.loads(text) | {"state": {"total": 9}}
                assert await node.entities(Bill).import_state(line, overwrite=folder == "empty") == "changed"

    run(main())
