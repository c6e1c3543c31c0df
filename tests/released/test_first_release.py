"""What 7a9f9be has stored opens, whole. Its data directories have format 1."""

import inspect
from contextlib import suppress
from itertools import count, permutations

import pytest

from quorate.cli import main
from quorate.cli.failures import DONE, FAILED
from quorate.consensus import LogCorrupt, RaftStoreConfig, VoterPlan, WrongDataDir, open_data_dir
from quorate.consensus.engines.raft.backup import read_directory
from quorate.consensus.engines.raft.recovery import recover
from quorate.core import DataDirError
from quorate.jepsen_like import simulate
from tests.support import SeededEntropy, run

from .program import LARGE, Books, Merging, Note, Plain, Scripted, singleton
from .support import (
    NEW,
    check_checkpoints,
    check_names,
    directories,
    disk_with,
    facts,
    files_in,
    restore,
    start,
    state_of,
    stopped_cluster,
)

NODES = ("n1", "n2", "n3")


@pytest.fixture(autouse=True)
def _merges_outlast_moves(monkeypatch):
    """`Merging` does not hand over what it has merged, and the cluster may move it at any time."""
    by_name = {}
    merged = property(
        lambda self: by_name.get(self.name, ()), lambda self, value: by_name.update({self.name: value})
    )
    monkeypatch.setattr(Merging, "merged", merged)


async def start_with_n3_last(sim):
    node = await start(sim, "n1", "n2")
    await sim.run_for(2)
    await start(sim, "n3")
    return node


async def check_committed(node, fences):
    await check_checkpoints(node, fences)
    assert await state_of(node, Plain, "last") == Books("last")
    assert await state_of(node, Merging, "cut off") == Books("after the cut")
    assert (await node.store.get(b"app/compared")).value == b"held"


async def check_parked(node, *, with_last_entries):
    """The last entries of n3, which were not committed, make one of its parked states the checkpoint."""
    assert await state_of(node, Merging, "parked") == (Books("parked") if with_last_entries else None)
    expected = {
        "parked": () if with_last_entries else ((Books("parked"), "sim@n3:9000"),),
        "large": ((Books(LARGE), "sim@n3:9000"),),
        "cut off": ((Books("before the cut"), "sim@n1:9000"),),
        "moved": (),  # the next owner has got that state by the move
    }
    for key, merged in expected.items():
        assert await (await singleton(node, Merging, key)).call(Merging.reconciled) == merged, key


@pytest.mark.long
@pytest.mark.parametrize("order", list(permutations(NODES)), ids="-".join)
def test_any_two_nodes_have_all_that_was_committed_and_the_third_can_come_later(first, order):
    found, fences = directories(first / "cluster"), facts(first)["fences"]

    async def main():
        async with stopped_cluster(found) as sim:
            node = await start(sim, order[0])
            await sim.run_for(5)
            await start(sim, order[1])
            await check_committed(node, fences)
            late = await start(sim, order[2])
            await sim.run_for(5)
            sim.kill(order[0])
            await sim.run_for(5)
            await check_committed(late, fences)
            assert late.store.status().voters == tuple(map(sim.full, NODES))

    simulate(main)


def test_names_last_until_their_session_ends(first):
    found = directories(first / "cluster")

    async def main():
        async with stopped_cluster(found) as sim:
            node = await start(sim, "n1", "n2")
            await check_names(node)
            await sim.run_for(10)
            assert await node.registry.lookup(("name", "ledger")) is None

    simulate(main)


@pytest.mark.long
def test_parked_states_reach_reconcile_once(first, caplog):
    found = directories(first / "cluster")

    async def main():
        async with stopped_cluster(found) as sim:
            node = await start_with_n3_last(sim)
            await sim.run_for(20)
            await check_parked(node, with_last_entries=False)
            assert await state_of(node, Plain, "without reconcile") == Books("saved")
            return [path for name in NODES for path in sim.disk(name).files() if path.endswith(".parked")]

    (kept,) = simulate(main)
    assert f"{kept} is kept" in caplog.text and "'without reconcile' continues without it" in caplog.text


@pytest.mark.long
def test_a_parked_state_that_is_damaged_or_refused_stays_in_its_file(first, caplog, monkeypatch):
    found = directories(first / "cluster")
    parked = sorted(path for path in found["n3"] if path.endswith(".parked"))
    large = max(parked, key=lambda path: len(found["n3"][path]))
    found["n3"][large] = found["n3"][large][:-1]
    monkeypatch.setattr(Merging, "reconcile", lambda self, parked: 1 / 0)

    async def main():
        async with stopped_cluster(found) as sim:
            await start_with_n3_last(sim)
            await sim.run_for(60)
            assert [path for path in sim.disk("n3").files() if path.endswith(".parked")] == parked

    simulate(main)
    assert "checksum is wrong" in caplog.text
    assert "reconcile() of the singleton 'parked' has failed" in caplog.text


def test_the_classes_of_a_script_keep_their_singletons_and_states(first, monkeypatch):
    monkeypatch.setattr("__main__.__spec__", None)
    monkeypatch.setattr("__main__.__file__", "ledger.py", raising=False)
    found = directories(first / "cluster")

    async def main():
        async with stopped_cluster(found) as sim:
            assert await state_of(await start(sim, *NODES), Scripted, "scripted") == Note("kept")

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("pair", [("n1", "n2"), ("n1", "n3"), ("n2", "n3")], ids="-".join)
def test_a_cluster_without_snapshots_goes_on_although_one_log_is_empty(first, pair):
    found = directories(first / "young")

    async def main():
        async with stopped_cluster(found) as sim:
            assert await state_of(await start(sim, *pair), Plain, "last") == Books("last")

    simulate(main)


@pytest.mark.long
def test_an_empty_directory_does_not_take_over_the_vote_of_an_old_one(first):
    """n1 lacks most writes, so it must not get a majority with a node that has forgotten them."""
    found, fences = directories(first / "cluster") | {"n2": {}}, facts(first)["fences"]

    async def main():
        async with stopped_cluster(found) as sim:
            node = await start(sim, "n1", "n2")
            await sim.run_for(20)
            assert sim.leader() is None
            await start(sim, "n3")
            await check_committed(node, fences)

    simulate(main)


def test_replicas_with_different_snapshots_convert_the_same_entries_to_the_same_state(first):
    """A conversion of a snapshot and one of the entries before it must agree."""
    files = files_in(first / "cluster/n2")
    older, newer = sorted(path for path in files if path.startswith("snapshots/"))

    async def state(*without):
        disk = await disk_with({path: data for path, data in files.items() if path not in without})
        return (await read_directory(disk)).machine.snapshot()

    assert run(state()) == run(state(newer)) == run(state(older, newer))


class Stop(BaseException):
    pass


class Interrupted:
    """A disk, or one of its files, that raises `Stop` instead of an operation, after so many others."""

    def __init__(self, real, left):
        self._real, self._left = real, left

    def __getattr__(self, name):
        method = getattr(self._real, name)

        def call(*args, **kwargs):
            if name in (
                "open",
                "create",
                "append",
                "truncate",
                "sync",
                "sync_dir",
                "rename",
                "remove",
                "make_dir",
            ):
                self._left[0] -= 1
                if self._left[0] < 0:
                    raise Stop
            result = method(*args, **kwargs)
            return wrapped(result) if inspect.isawaitable(result) else wrap(result)

        def wrap(result):
            return Interrupted(result, self._left) if name in ("open", "create") else result

        async def wrapped(result):
            return wrap(await result)

        return call


async def opened(disk, name):
    """Open the directory as a node does. Returns its ids, its term, its vote and its log."""
    node = f"sim@{name}:9000"
    data_dir = await open_data_dir(disk, node, token=SeededEntropy(1).token)
    try:
        parts = await recover(node, data_dir, RaftStoreConfig(VoterPlan()), rng=lambda: 0.5, now=0.0)
    finally:
        data_dir.close()
    parts.storage.abandon()
    raft = parts.raft
    return raft.id, data_dir.cluster_id, raft.term, raft.vote, raft.last_index, raft.configuration


async def content(disk):
    found = await read_directory(disk)
    return found.machine.snapshot(), found.term, found.voters


@pytest.mark.long
@pytest.mark.parametrize("how", ["kill", "power", "out of order"])
@pytest.mark.parametrize("directory", ["cluster/n1", "young/n1", "young/n2"])
def test_the_conversion_can_be_interrupted_at_every_operation_and_then_again(first, directory, how):
    files, name = files_in(first / directory), directory[-2:]

    async def interrupted(disk, after, seed):
        """Returns the disk of the next start, and whether this one has ended early."""
        left = [after]
        with suppress(Stop):
            await opened(Interrupted(disk, left), name)
        if how == "kill":
            return disk.kill(), left[0] < 0
        return disk.crash(SeededEntropy(seed), out_of_order=how == "out of order"), left[0] < 0

    async def main():
        whole = await disk_with(files)
        stored, expected = await content(whole), await opened(whole, name)
        for after in count():
            disk, early = await interrupted(await disk_with(files), after, after)
            assert await content(disk) == stored, after
            disk, _ = await interrupted(disk, after * 7 % 50, -after)
            assert await opened(disk, name) == expected, after
            assert await content(disk) == stored, after
            assert all(
                disk.content(path) == data for path, data in files.items() if path.startswith("parked/")
            )
            assert "log/0000000000000001.log" not in disk.files()
            if not early:
                return after

    assert run(main()) > 30


def test_the_conversion_keeps_the_vote(first):
    async def main():
        found = [
            await opened(await disk_with(files), name) for name, files in directories(first / "young").items()
        ]
        ids, clusters, _, votes, *_ = zip(*found, strict=True)
        assert len(set(clusters)) == 1 and votes[0] is None and votes[1] == votes[2] in ids[1:]

    run(main())


def test_a_conversion_on_a_full_disk_goes_on_when_there_is_room(first):
    files = files_in(first / "cluster/n2")

    async def main():
        disk = await disk_with(files)
        stored = await content(disk)
        disk.set_capacity(sum(map(len, files.values())) + 1000)
        with pytest.raises(DataDirError, match="No space left"):
            await opened(disk, "n2")
        disk.set_capacity(None)
        await opened(disk, "n2")
        assert await content(disk) == stored

    run(main())


def test_a_directory_of_another_node_or_with_a_damaged_log_is_not_converted(first):
    files, log = files_in(first / "cluster/n2"), "log/0000000000000001.log"

    async def main():
        disk = await disk_with(files)
        with pytest.raises(WrongDataDir, match="belongs to node sim@n2:9000"):
            await opened(disk, "n1")
        assert {path: disk.content(path) for path in disk.files()} == files
        disk.flip(log, 1000)
        with pytest.raises(LogCorrupt, match="corrupt at byte"):
            await opened(disk, "n2")
        disk.flip(log, 1000)
        assert all(disk.content(path) == data for path, data in files.items() if path != "identity")

    run(main())


def test_recover_and_restore_read_the_directories_and_change_nothing(first, tmp_path, capsys):
    old, fences = [str(first / "cluster" / name) for name in NODES], facts(first)["fences"]
    before = directories(first / "cluster")
    assert main(["recover", *old]) == DONE
    assert f"quorate restore {' '.join(old)} --data-dir" in capsys.readouterr().out
    assert restore(tmp_path / "restored", *old[1:]) == FAILED
    assert "any on sim@n1:9000" in capsys.readouterr().err
    assert restore(tmp_path / "restored", *old) == DONE
    assert directories(first / "cluster") == before
    found = directories(tmp_path / "restored")

    async def check():
        async with stopped_cluster(found) as sim:
            node = await start(sim, "new")
            await sim.run_for(20)
            await check_committed(node, fences)
            await check_parked(node, with_last_entries=True)

    simulate(check)


@pytest.mark.parametrize("source", ["directory", "snapshot"])
def test_the_store_alone_can_be_copied(first, tmp_path, capsys, source):
    target, fences = tmp_path / "copied", facts(first)["fences"]
    if source == "snapshot":
        assert restore(target, max((first / "cluster/n2/snapshots").iterdir())) == DONE
    else:
        copy = ["store", "copy", str(first / "cluster/n2"), str(target / "new"), "--name", NEW]
        assert main(copy) == FAILED
        assert "Start all nodes with this version" in capsys.readouterr().err
        assert main([*copy, "--force"]) == DONE
    found = directories(target)

    async def check():
        async with stopped_cluster(found) as sim:
            node = await start(sim, "new")
            await check_checkpoints(node, fences)
            assert await state_of(node, Merging, "moved") == Books("moved")

    simulate(check)
