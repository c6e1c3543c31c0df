"""What 71e70bd0 and each later release have stored opens, whole: the earlier formats, and those of `bank.py`."""

from functools import partial

import pytest

import quorate
from quorate import cli
from quorate.cli.failures import DONE
from quorate.durable.outbox.control import retry, unsent
from quorate.jepsen_like import simulate
from tests.support import run

from . import bank
from .bank import SEEN, Alarm, Customer, Depot, Meter, PlainAlarm, Tally, Till, Wallet, both, sleepers
from .shop import ROWS, SETUPS, shop, until
from .support import directories, facts, restore, start, stopped_cluster
from .test_second_release import check_alone, check_cluster
from .test_third_release import check_shop, server_with

pytestmark = pytest.mark.long
ENTRIES = {
    "ada": [-1, -2, -3],
    "bob": [1, 2, 3],
    "refunded": [-4, 4],
    "declines": [],
    "heir": [5],
    "partly": [6],
    "retired": [],
}


@pytest.fixture(autouse=True)
def _nothing_has_run():
    SEEN.clear()


async def have_run(*expected):
    return SEEN.issuperset(expected)


async def check_bank(node, *, asleep=True):
    # All that is due runs without a call.
    await until(partial(have_run, 2, 3, 4, 5, "Alarm 0", "Alarm 1", "PlainAlarm 0", "PlainAlarm 1"))
    wallet = partial(node.entity, Wallet)
    assert await wallet("ada").once("first").call(Wallet.pay, "bob", "credit", 1) == 1
    (stuck,), (refused,) = await unsent(wallet("stuck")), await unsent(node.entity(Till, 1))
    assert "PartlyDone" in stuck.error_type and refused.refused
    assert {key: await wallet(key).call(Wallet.entries) for key in ENTRIES} == ENTRIES
    await retry(node.entity(Till, 1))
    await until(partial(have_run, 7))
    for kind in (Customer, Depot):
        for ref in await both(node, kind, kind.__name__):
            assert await ref.call(kind.differences) == []
    for kind in (Alarm, PlainAlarm):
        for number, ref in enumerate(await both(node, kind, kind.__name__)):
            assert await ref.call(kind.armed) == [f"{kind.__name__} {number}", "far"]
    assert {key async for key in node.entities(Alarm)} >= set(sleepers() * asleep)
    for key in sleepers():
        assert await node.entity(Alarm, key).call(Alarm.armed) == [f"sleeper {key}"] * asleep
    for kind, name in ((Tally, "tally"), (Meter, "meter")):
        for ref in await both(node, kind, name):
            assert await ref.call(kind.add, 1) == 102


async def open_bank(setup, folder, server=None):
    async with shop(setup, folder, server, bank.EXPORTS) as node:
        await check_bank(node)


def test_a_cluster_has_every_kind_of_record(release):
    check_cluster(release / "cluster", facts(release), parked=True)


def test_a_backup_has_what_was_saved(release, tmp_path):
    assert restore(tmp_path / "restored", release / "store.backup") == DONE
    check_cluster(tmp_path / "restored", facts(release), parked=False)


def test_states_that_only_their_file_has(release):
    run(check_alone(release / "sqlite/node", f"sqlite://{release}/sqlite/states.db"))
    run(check_alone(release / "voters/node", "voters"))


@pytest.mark.slow
@pytest.mark.parametrize("setup", SETUPS)
def test_each_store_has_the_earlier_kinds_of_records(release, setup):
    async def main():
        async with shop(setup, release / "shop", server) as node:
            await check_shop(node, facts(release)[setup], ROWS + 1)

    with server_with(release / "shop" / setup) as server:
        run(main())


@pytest.mark.slow
@pytest.mark.parametrize("setup", SETUPS)
def test_each_store_has_its_models_outboxes_and_reminders(release, setup):
    with server_with(release / "bank" / setup) as server:
        run(open_bank(setup, release / "bank", server))


def test_a_released_partition_starts_for_the_hints_in_its_pages(release):
    found = directories(release / "bank/cluster")

    async def main():
        async with stopped_cluster(found, bank.EXPORTS) as sim:
            node = await start(sim, *found)
            await until(partial(have_run, *(f"sleeper {key}" for key in sleepers())))
            await check_bank(node, asleep=False)

    simulate(main)


@pytest.mark.parametrize("source", ["sqlite", "postgresql"])
def test_a_backup_has_the_tables(release, source, tmp_path):
    backup = f"{release}/bank/{source}.backup"
    (tmp_path / "sqlite").mkdir()
    assert cli.main(["store", "copy", backup, f"sqlite://{tmp_path}/sqlite/store.db"]) == DONE
    run(open_bank("sqlite", tmp_path))


def test_states_are_found_where_they_were_moved(release):
    run(open_bank("sqlite", release / "moved"))


def test_a_seal_holds_until_it_is_released(release):
    with pytest.raises(quorate.QuorateError, match="refuses nodes"):
        run(open_bank("sqlite", release / "sealed"))
    assert cli.main(["store", "release", f"sqlite://{release}/sealed/sqlite/store.db"]) == DONE
    run(open_bank("sqlite", release / "sealed"))
