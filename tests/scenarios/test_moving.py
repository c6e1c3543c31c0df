"""Voters whose addresses have all changed start from their directories: `Node(moved=...)`."""

from dataclasses import dataclass

import pytest

import quorate
from quorate.cli import main as command
from quorate.cli.failures import USAGE
from quorate.consensus import Put, WrongDataDir
from quorate.consensus.storage import DataDir
from quorate.jepsen_like import Simulation, simulate
from tests.quorate.node_in_thread import free_port
from tests.support import run

OLD, NEW = ("a", "b", "c"), ("x", "y", "z")
COOKIE = "only-for-the-tests-of-moving"


class Notes(quorate.Singleton[bytes]):
    """Its state is too large for a checkpoint, so it is parked when its node stops."""

    copy_every_s = 5

    def take_over(self, state):
        self.text = state or b""

    def hand_over(self):
        return self.text

    def reconcile(self, parked):
        self.text += parked.state.removeprefix(parked.base or b"")

    def append(self, size):
        self.text += bytes(size)
        return len(self.text)


@dataclass
class AccountState:
    balance: int = 0


class Account(quorate.Durable[AccountState]):
    def deposit(self, amount):
        self.state.balance += amount
        return self.state.balance


NOTES, LARGE = quorate.Name(Notes, "notes"), 1_200_000


async def append(node, size):
    return await (await node.singleton(NOTES, timeout_s=30)).within(30).call(Notes.append, size)


async def deposit(node, amount):
    return await node.entity(Account, 1).within(30).call(Account.deposit, amount)


async def at(sim, name, work, *arguments):
    return await sim.start(name, work(sim.node(name), *arguments))


def world(**settings):
    names = [*OLD, *NEW, "member"]
    return Simulation(seed=1, nodes=names, members=1, exports=[Notes, Account], start=False, **settings)


async def start(sim, names, voters, **settings):
    for name in names:
        listed = [sim.full(one) for one in voters]
        sim.configure(name, **{"voters": listed, "cluster": [], "states": "voters"} | settings)
        sim.restart(name)
    await sim.run_for(8)


def carry(sim, old=OLD, new=NEW):
    """Move the disks, and return the value for `moved`."""
    for one, other in zip(old, new, strict=True):
        disk = sim.disk(one)
        sim.replace_disk(one)
        sim.replace_disk(other, disk)
    return {sim.full(one): sim.full(other) for one, other in zip(old, new, strict=True)}


def voters_at(sim, name):
    return tuple(sim.short(voter) for voter in sim.node(name).store.status().voters)


async def stopped_cluster(sim):
    await start(sim, OLD, OLD)
    await at(sim, "a", deposit, 100)
    for name in OLD:
        sim.kill(name)


@pytest.mark.long
@pytest.mark.parametrize("snapshot_after_bytes", [None, 2000])
@pytest.mark.parametrize("lost", ["x", "y", "z"])
def test_no_write_is_lost_although_one_directory_is_behind_and_one_is_lost(lost, snapshot_after_bytes):
    async def main():
        async with world(snapshot_after_bytes=snapshot_after_bytes) as sim:
            await start(sim, OLD, OLD)
            await at(sim, "b", deposit, 100)
            sim.kill("a")
            await sim.run_for(8)
            for _ in range(20):
                await at(sim, "b", deposit, 1)
            sim.crash("b")
            sim.crash("c")
            moved = carry(sim)
            sim.replace_disk(lost)
            await start(sim, ["x"], NEW, moved=moved)
            assert not sim.node("x").health().ready
            await start(sim, ["y", "z"], NEW, moved=moved)
            await start(sim, ["member"], NEW)
            assert await at(sim, "member", deposit, 0) == 120
            assert [voters_at(sim, name) for name in (*NEW, "member")] == [NEW] * 4
            assert all(sim.node(name).health().ready for name in NEW)
            sim.kill("y" if lost == "x" else "x")  # so the new directory has to vote
            await sim.run_for(
                0.5
            )  # it may be the owner, and a call on its link would have an unknown outcome
            assert await at(sim, "member", deposit, 1) == 121

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("count", [1, 3])
def test_a_singleton_begins_with_the_state_that_was_parked_under_an_old_name(count):
    old, new = OLD[:count], NEW[:count]

    async def main():
        async with world() as sim:
            await start(sim, old, old, weight=0)
            sim.kill(old[-1])
            await start(sim, old[-1:], old, weight=1)
            await at(sim, "a", append, LARGE)
            for name in reversed(old):
                await sim.stop(name, drain_s=2)
            moved = carry(sim, old, new)
            assert sim.disk(new[-1]).list("parked")
            for name in new:
                sim.configure(name, weight=int(name == "x"), moved=moved, states="voters", cluster=[])
                sim.configure(name, voters=[sim.full(one) for one in new])
                sim.restart(name)
            await sim.up("x")
            assert await at(sim, "x", append, 1) == LARGE + 1

    simulate(main)


@pytest.mark.long
def test_a_pin_follows_its_node():
    async def pin(node, name):
        await node.singletons.move(NOTES, name)

    async def main():
        async with world() as sim:
            await start(sim, OLD, OLD)
            await at(sim, "a", append, LARGE)
            await at(sim, "a", pin, sim.full("c"))
            for name in reversed(OLD):
                await sim.stop(name, drain_s=2)
            await start(sim, NEW, NEW, moved=carry(sim))
            assert await at(sim, "x", append, 0) == LARGE
            assert sim.node("x").singletons.status_of(NOTES).pin == sim.full("z")

    simulate(main)


@pytest.mark.long
def test_the_option_has_no_effect_later_even_if_an_old_name_votes_again():
    async def main():
        async with world() as sim:
            await stopped_cluster(sim)
            moved = carry(sim)
            settings = {"moved": moved, "voters": 3, "cluster": [sim.full(name) for name in NEW]}

            async def restart(*names):
                for name in names:
                    sim.configure(name, states="voters", **settings)
                    sim.restart(name)
                await sim.run_for(10)

            await restart(*NEW, "a")
            await sim.stop("z")  # its vote goes to a
            for name in "axy":
                sim.kill(name)
            await restart("a", "x")
            assert voters_at(sim, "x") == ("a", "x", "y")
            assert await at(sim, "a", deposit, 0) == 100

    simulate(main)


@pytest.mark.long
def test_a_voter_that_moves_while_the_others_run_at_their_old_addresses_does_not_disturb_them():
    async def main():
        async with world() as sim:
            await start(sim, OLD, OLD)
            sim.kill("a")
            carry(sim, ["a"], ["x"])
            await start(sim, ["x"], NEW, moved=carry_names(sim))
            assert not sim.node("x").health().ready
            assert await at(sim, "b", deposit, 100) == 100
            sim.kill("b")
            sim.kill("c")
            carry(sim, OLD[1:], NEW[1:])
            await start(sim, ["y"], NEW, moved=carry_names(sim))
            assert await at(sim, "x", deposit, 0) == 100

    def carry_names(sim):
        return {sim.full(old): sim.full(new) for old, new in zip(OLD, NEW, strict=True)}

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("step", ["begin_move", "rename", "end_move"])
def test_a_move_that_is_interrupted_continues_at_the_next_start(step, monkeypatch):
    async def fails(*arguments):
        raise OSError("the disk is full")

    async def main():
        async with world() as sim:
            await stopped_cluster(sim)
            moved = carry(sim)
            with monkeypatch.context() as patch:
                patch.setattr(DataDir, step, fails)
                await start(sim, NEW, NEW, moved=moved)
                waiting = list(filter(sim.running, NEW))  # for a majority, which the last step needs
                assert len(waiting) <= (step == "end_move")
                for short in waiting:
                    sim.kill(short)
            await start(sim, NEW, NEW)
            assert await at(sim, "x", deposit, 0) == 100

    simulate(main)


async def names(count):
    return [f"n{number}@127.0.0.1:{await free_port()}" for number in range(count)]


def real_node(name, directory, **settings):
    exports = [Notes, Account]
    return quorate.Node(name, cookie=COOKIE, data_dir=directory, preset="local", exports=exports, **settings)


@pytest.mark.long
def test_a_single_voter_follows_the_advice_of_its_error_on_real_sockets(tmp_path):
    async def main():
        old, new = await names(2)
        async with real_node(old, tmp_path, states="voters") as node:
            await node.ready()
            await deposit(node, 100)
            await append(node, LARGE)
            await node.drain(1)
        with pytest.raises(WrongDataDir, match=f"--moved {old}={new}"):
            await real_node(new, tmp_path).open()
        for moved in ({old: new}, {old: new}, None):
            async with real_node(new, tmp_path, states="voters", moved=moved) as node:
                await node.ready()
                assert node.store.status().voters == (new,)
                assert (await deposit(node, 0), await append(node, 0)) == (100, LARGE)
                await node.drain(1)

    run(main())


def test_mistakes_are_refused_with_their_cause(tmp_path):
    async def main():
        a, b, x, y = await names(4)
        async with (
            real_node(a, tmp_path / "a", voters=[a, b]) as node,
            real_node(b, tmp_path / "b", voters=[a, b]),
        ):
            await node.ready()
            await node.store.txn([], [Put(b"key", b"value")])
        for name, moved, cause in [
            (x, {a: x}, f"no new name for these voters: {b}"),
            (y, {a: x, b: y}, f"gives that directory to {x}"),
            (x, {a: x, b: x}, f"would both be {x}"),
        ]:
            with pytest.raises(WrongDataDir, match=cause):
                await real_node(name, tmp_path / "a", voters=[x, y], moved=moved).open()
        settings = {"voters": [x, y], "moved": {a: x, b: y}}
        async with real_node(x, tmp_path / "a", **settings):
            pass
        with pytest.raises(WrongDataDir, match="is not complete"):
            await real_node(x, tmp_path / "a", voters=[x, y]).open()
        async with real_node(x, tmp_path / "a", **settings) as node, real_node(y, tmp_path / "b", **settings):
            await node.ready()
            assert (await node.store.get(b"key")).value == b"value"

    run(main())


@pytest.mark.parametrize(
    ("moved", "cause"),
    [
        (True, "must map old names to new ones"),
        ({"a@h:1": None}, "must map old names to new ones"),
        ({"h:1": "a@h:2"}, "has no '@'"),
        ({"a@h:1": "a@h:2", "a@h:2": "a@h:3"}, "a@h:2 both as an old and as a new name"),
    ],
)
def test_invalid_names_are_refused(moved, cause):
    with pytest.raises(quorate.ConfigError, match=cause):
        quorate.Node("a@h:2", cookie=COOKIE, moved=moved)


@pytest.mark.parametrize(
    ("value", "cause"),
    [
        ("a@h:1", "is not OLD=NEW"),
        ("a@h:1=a@h:2,a@h:1=a@h:3", "two new names"),
        ("a@h:1=a@h:1", "both as an old"),
    ],
)
def test_the_command_reads_pairs_of_names(value, cause, capsys, monkeypatch):
    monkeypatch.setenv("QUORATE_COOKIE", COOKIE)
    assert command(["node", "--name", "a@127.0.0.1:9101", "--moved", value]) == USAGE
    assert cause in capsys.readouterr().err
