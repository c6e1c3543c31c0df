"""The store checks who joins: the name, the preset and the state store."""

import asyncio
import json
from contextlib import AsyncExitStack
from dataclasses import dataclass

import pytest

import quorate
from quorate import ConfigError, DoesNotStart, Durable, Node
from quorate.cli import main as command
from quorate.consensus import Delete
from quorate.core import NameInUse
from quorate.durable.stores.records import SETTING
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records.members import decode_member, member_key
from tests.core.links.support import free_port, until
from tests.models import Nothing
from tests.quorate.durable.stores.support import Database
from tests.quorate.test_node_database import COOKIE, PATIENT

stores = pytest.mark.parametrize("store", ["raft", "sql"])


@dataclass
class AccountState:
    balance: int = 0


class Account(Durable[AccountState], name="account"):
    def post(self, amount):
        self.state.balance += amount
        return self.state.balance


def database(where, same_as=None):
    made = Database()
    made.where = where
    if same_as is not None:
        made.fences, made.parts = same_as.fences, same_as.parts
    return made


async def start(sim, name, **settings):
    sim.configure(name, **settings)
    sim.restart(name)
    node = await sim.up(name)
    await node.ready()
    return node


async def post(node, amount, keys=range(4)):
    return {await node.entity(Account, key).within(30).call(Account.post, amount) for key in keys}


def play(store, scene, **settings):
    """The node n1 runs throughout, keeps the log of Raft, and has no singletons."""

    async def main():
        async with Simulation(nodes=4, members=3, store=store, exports=[Account], start=False) as sim:
            await scene(sim, await start(sim, "n1", weight=0, **settings))

    simulate(main)


async def refusal(sim, name, **settings):
    with pytest.raises(ConfigError) as raised:
        await start(sim, name, **settings)
    return str(raised.value)


@stores
def test_a_ready_node_is_a_member_with_its_version(store):
    async def scene(sim, client):
        node = await start(sim, "n2")
        assert node.health().ready
        assert {one.node: one.library for one in node.members()}[node.name] == quorate.__version__

    play(store, scene)


def test_a_ready_node_offers_a_class_that_was_renamed():
    class Purse(Durable[Nothing]):
        pass

    async def scene(sim, client):
        node = await start(sim, "n2")
        node.export(Purse, "purse", formerly=["wallet"])
        await node.ready()
        record = decode_member(node.lowlevel.kernel.codec, node.store.peek(member_key(node.name)).value)
        assert "purse" in record.exports

    play("sql", scene)


@stores
@pytest.mark.parametrize("stored", [False, True])
@pytest.mark.parametrize("other", ["the coordination store", "db://other"])
def test_a_node_with_other_states_is_refused_with_both_values(store, stored, other):
    async def scene(sim, client):
        await start(sim, "n2", states=database("db://right"))
        await post(client, 0, range(stored))
        joined = []
        client.monitor_members(lambda before, now: joined.append(now.node))
        wrong = database(other) if "://" in other else None
        assert f"in db://right, but this node in {other}" in await refusal(sim, "n3", states=wrong)
        assert sim.full("n3") not in joined
        assert await post(client, 5) == {5}

    play(store, scene)


def test_another_address_of_the_database_and_a_node_without_durable_classes_are_admitted():
    async def scene(sim, client):
        await start(sim, "n2", states=(states := database("db://direct")))
        await post(client, 5)
        await start(sim, "n3", states=database("db://pooler", states))
        await start(sim, "n4", exports=[])
        await sim.stop("n2")
        assert await post(client, 1) == {6}

    play("sql", scene)


@pytest.mark.long
@pytest.mark.parametrize("recorded", [True, False], ids=["this release", "an earlier release"])
@pytest.mark.parametrize("empty", [False, True], ids=["no states", "an empty database"])
def test_a_mistaken_first_node_stores_nothing_and_yields(recorded, empty):
    async def scene(sim, client):
        await start(sim, "n2", states=database("db://right"))
        await post(client, 5)
        await sim.stop("n2")
        if not recorded:
            await client.store.txn([], [Delete(SETTING)])
        odd = await start(sim, "n3", states=database("db://other") if empty else None)
        assert not odd.health().ready
        with pytest.raises(DoesNotStart, match="the cluster keeps its states in"):
            await post(client, 1, ["new"])
        await start(sim, "n2")
        assert isinstance(await odd.failed(), ConfigError)
        assert await post(client, 1) == {6}

    play("sql", scene)


@pytest.mark.long
@stores
def test_states_change_after_a_stop_of_all_nodes(store):
    async def scene(sim, client):
        await start(sim, "n2", states=database("db://unused"))
        sim.kill("n2")
        await start(sim, "n3", states=database("db://old"))
        await post(client, 5)
        sim.kill("n3")
        node = await start(sim, "n4", states=(new := database("db://new")))
        assert await node.singletons.hidden_states() == (0, 4)
        await node.singletons.accept_state_store()
        await start(sim, "n2", states=new)
        assert await post(client, 1) == {1}
        await sim.run_for(3)
        assert node.health().ready
        assert "in db://new, but this node in db://old" in await refusal(sim, "n3")

    play(store, scene)


@stores
def test_another_preset_is_refused_until_all_nodes_have_stopped(store):
    async def scene(sim, client):
        await start(sim, "n2")
        why = await refusal(sim, "n3", preset="wan")
        assert "cluster has the preset lan" in why and "this node has the preset wan" in why
        sim.kill("n2")
        assert (await start(sim, "n4", preset="wan")).health().ready

    play(store, scene)


def test_of_two_first_nodes_with_different_presets_one_is_refused():
    async def scene(sim, client):
        starts = start(sim, "n2"), start(sim, "n3", preset="local")
        ends = await asyncio.gather(*starts, return_exceptions=True)
        assert sorted(isinstance(one, ConfigError) for one in ends) == [False, True]

    play("sql", scene)


@stores
def test_a_crashed_node_returns_under_its_name_and_a_lost_record_is_restored(store):
    async def scene(sim, client):
        await start(sim, "n2")
        await post(client, 5)
        sim.crash("n2")
        node = await start(sim, "n2")
        assert await post(node, 1) == {6}
        await node.store.txn([], [Delete(member_key(node.name))])
        await sim.run_for(2)
        assert node.name in [one.node for one in client.members()]

    play(store, scene)


@pytest.mark.long
@stores
def test_a_second_node_with_a_living_name_is_refused_and_the_first_goes_on(store, tmp_path):
    name, hub = (f"{app}@127.0.0.1:{free_port()}" for app in ("app", "hub"))
    shared = {"cluster": [hub]} if store == "raft" else {"store": f"sqlite://{tmp_path}/quorate.db"}
    shared |= {"cookie": COOKIE, "exports": [Account], "timing": quorate.Timing(session_ttl_s=5)}

    async def main():
        async with AsyncExitStack() as stack:
            client = await stack.enter_async_context(Node(hub, data_dir=tmp_path / "hub", weight=0, **shared))
            first = await stack.enter_async_context(Node(name, **shared))
            await first.ready()
            await post(client, 5)
            async with Node(name, listen_host="127.0.0.2", **shared) as second:
                with pytest.raises(NameInUse):
                    await second.ready()
                assert await post(client, 1) == {6}
            assert await post(client, 1) == {7}
            assert first.lowlevel.creation in [one.creation for one in client.members()]

    asyncio.run(main())


@pytest.mark.long
def test_the_commands_show_hidden_states_and_versions(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("QUORATE_COOKIE", COOKIE)
    monkeypatch.setattr("typer.confirm", lambda question, **_: print(question))
    shared = {"store": f"sqlite://{tmp_path}/quorate.db", "exports": [Account], **PATIENT}

    async def main():
        async with Node(**shared) as node:
            await post(node, 5)
        async with Node(states=f"sqlite://{tmp_path}/states.db", **shared) as node:
            await node.ready()

            async def output(*words):
                await asyncio.to_thread(command, [*words, "--node", node.name])
                return capsys.readouterr().out

            assert quorate.__version__ in await output("members")
            assert "This hides 4 state(s)" in await output("accept-states")
            accepted = json.loads(await output("accept-states", "--yes", "--json"))
            assert accepted["hidden"] == {"states": 4, "owners": 0}

    asyncio.run(main())


@pytest.mark.long
def test_a_second_machine_gets_the_vote_of_a_name_only_when_the_first_has_stopped(tmp_path):
    names = [f"{app}@127.0.0.1:{free_port()}" for app in "abc"]
    shared = {"voters": names, "cookie": COOKIE, "timing": quorate.Timing(session_ttl_s=5)}

    async def main():
        a, b, first = (Node(name, data_dir=tmp_path / name[0], **shared) for name in names)
        second = Node(
            first.name, data_dir=tmp_path / "new", listen_host="127.0.0.2", join_only=True, **shared
        )
        async with a, b, AsyncExitStack() as stack:
            async with first:
                await asyncio.gather(a.ready(), b.ready(), first.ready())
                await until(lambda: a.is_linked(first.name) and b.is_linked(first.name))
                session = first.store.session.id
                await stack.enter_async_context(second)
                with pytest.raises(NameInUse):
                    await second.ready()
                await first.store.txn([], [Delete(b"any key")])
                assert first.store.session.id == session
            await until(lambda: second.health().ready and second.store.status().role != "learner")

    asyncio.run(main())
