"""What 9c7a5bea has stored opens, whole: in place, and by `restore`."""

import pytest

from quorate.cli.failures import DONE, FAILED, USAGE
from quorate.jepsen_like import simulate
from tests.support import run

from .program import ALONE, KEYS, LARGE, Books, Cart, Hourly, Plain, Shared, alone, filled, singleton
from .support import (
    check_checkpoints,
    check_names,
    directories,
    facts,
    restore,
    start,
    state_of,
    stopped_cluster,
)

NODES = ("n1", "n2", "n3")


async def check_durable(node):
    listed = [key async for key in node.entities(Cart, timeout_s=60) if key != "armed"]
    assert sorted(listed, key=repr) == sorted(KEYS, key=repr)
    assert await state_of(node, Cart, "durable") == filled("durable")
    for key in KEYS:
        assert await node.entity(Cart, key).within(60).call(Cart.get) == filled(key)


async def check_saved(node, written):
    await check_checkpoints(node, written["fences"])
    await check_durable(node)
    plain = [key async for key in node.entities(Plain)]
    assert [plain.count(key) for key in KEYS] == [1] * len(KEYS)
    for key in KEYS:
        assert await state_of(node, Shared, ("shared", key)) == Books(key)
        assert await node.entity(Plain, key).call(Plain.get) == Books(key)
    assert [one.name for one in node.singletons.status() if one.paused] == ["paused"]
    await node.singletons.resume("paused")
    assert await state_of(node, Plain, "paused") == Books("paused")
    assert await node.entity(Cart, "armed").call(Cart.rung) == "due"
    runs = await (await singleton(node, Hourly, "hourly")).call(Hourly.runs)
    assert runs == [written["first run"] + hour for hour in range(5)]


async def check_parked(node, written):
    assert await state_of(node, Plain, "parked") == Books("parked")
    assert await state_of(node, Plain, "large") == Books(LARGE)
    for key in written["parked entities"]:
        assert await node.entity(Plain, key).call(Plain.get) == Books(key)
    for key in written["parked shared"]:
        assert await state_of(node, Shared, key) == Books(key)


def check_cluster(folder, written, *, parked):
    found = directories(folder)

    async def main():
        async with stopped_cluster(found) as sim:
            node = await start(sim, *found)
            await sim.run_for(20)
            await check_saved(node, written)
            if parked:
                await check_parked(node, written)
            else:
                assert await state_of(node, Plain, "parked") == Books("saved")

    simulate(main)


@pytest.mark.long
def test_a_cluster_has_every_kind_of_record(second):
    check_cluster(second / "cluster", facts(second), parked=True)


def test_names_last_until_their_session_ends(second):
    found = directories(second / "cluster")

    async def main():
        async with stopped_cluster(found) as sim:
            node = await start(sim, "n1", "n2")
            await check_names(node)
            await sim.run_for(10)
            assert await node.registry.lookup(("name", "ledger")) is None

    simulate(main)


async def check_alone(directory, states):
    async with alone(directory, states) as node:
        await check_durable(node)


def test_durable_states_in_sqlite(second):
    run(check_alone(second / "sqlite/node", f"sqlite://{second}/sqlite/states.db"))


def test_durable_states_on_the_voters_in_place_and_restored(second, tmp_path):
    assert restore(tmp_path, second / "voters/node", name=ALONE) == DONE
    run(check_alone(second / "voters/node", "voters"))
    run(check_alone(tmp_path / "new", "voters"))


def test_a_backup_has_what_was_saved_and_restore_says_what_it_lacks(second, tmp_path, capsys):
    assert restore(tmp_path / "restored", second / "store.backup") == DONE
    warning = capsys.readouterr().err
    assert "no state that was only in memory or parked" in warning and "on sim@n3:9000" in warning
    check_cluster(tmp_path / "restored", facts(second), parked=False)


def test_restore_brings_the_parked_states_of_all_directories(second, tmp_path, capsys):
    before = directories(second / "cluster")
    assert restore(tmp_path / "restored", *(second / "cluster" / name for name in NODES)) == DONE
    assert not capsys.readouterr().err
    assert directories(second / "cluster") == before
    check_cluster(tmp_path / "restored", facts(second), parked=True)


@pytest.mark.long
@pytest.mark.parametrize("name", ["n1", "n3"])
def test_restore_brings_them_to_a_node_with_an_old_name(second, tmp_path, name):
    sources = (second / "cluster" / one for one in NODES)
    assert restore(tmp_path / "restored", *sources, name=f"sim@{name}:9000") == DONE
    (tmp_path / "restored/new").rename(tmp_path / "restored" / name)
    check_cluster(tmp_path / "restored", facts(second), parked=True)


def test_restore_names_the_missing_states_and_goes_on_without_them_only_if_told(second, tmp_path, capsys):
    sources = second / "cluster/n1", second / "cluster/n2"
    assert restore(tmp_path / "restored", *sources) == FAILED
    error = capsys.readouterr().err
    assert "on sim@n3:9000, such as" in error and "--force" in error and "sim@n1" not in error
    assert not (tmp_path / "restored").exists()
    assert restore(tmp_path / "restored", *sources, "--force") == DONE
    assert "are lost" in capsys.readouterr().err
    check_cluster(tmp_path / "restored", facts(second), parked=False)


def test_restore_refuses_parked_states_that_are_damaged(second, tmp_path, capsys):
    (second / "cluster/n3/parked/1.state").write_bytes(b"")
    assert restore(tmp_path, *(second / "cluster" / name for name in NODES)) == FAILED
    assert "parked/ of sim@n3:9000 is damaged" in capsys.readouterr().err


def test_restore_does_not_mix_sources(second, tmp_path, capsys):
    assert restore(tmp_path, second / "cluster/n1", second / "voters/node") == FAILED
    assert "different clusters" in capsys.readouterr().err
    assert restore(tmp_path, second / "cluster/n1", second / "store.backup") == USAGE
    assert "either one backup" in capsys.readouterr().err
