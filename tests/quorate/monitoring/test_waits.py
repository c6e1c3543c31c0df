"""What an operator sees of a node's grace, and of its waits for the store."""

import re
from contextlib import contextmanager

import pytest
from prometheus_client import CollectorRegistry

from quorate import cli
from quorate.cli import connect, output
from quorate.cli.failures import UNREACHABLE
from quorate.consensus import NoQuorum
from quorate.consensus.engines.sql.port import DatabaseProblem
from quorate.jepsen_like import Simulation, simulate
from quorate.metrics import NodeCollector
from tests.quorate.dashboard.support import Ledger, Operator
from tests.quorate.test_metrics import scraped

TIME = r"[-\d]+ [:\d]+ UTC"


async def ready(sim):
    for name in sim.names:
        sim.restart(name)
    for name in sim.names:
        await sim.start(name, (await sim.up(name)).ready())
    await sim.run_for(1)
    return sim.node(sim.names[0])


def printed(node, capsys):
    output.print_status(node.status())
    return capsys.readouterr().out


def metrics(node):
    values = scraped(NodeCollector(node, CollectorRegistry()))
    names = "grace_seconds", "store_waiting_seconds", "session_resumptions_total", "session_losses_total"
    return [values[name] for name in names]


def test_a_node_says_that_it_waits_and_later_that_it_has_resumed(capsys):
    async def main():
        async with Simulation(nodes=1, store="sql", grace_s=60, lossless_store=True) as sim:
            node = await ready(sim)
            assert node.status()["last_wait"] is None
            assert re.search(r"grace +60 s, lossless store\n", printed(node, capsys))
            began = node.lowlevel.runtime.clock.wall()
            with sim.database.trouble("refusing"):
                await sim.run_for(12.5)
                health, wait = node.health(), node.status()["last_wait"]
                assert (health.live, health.ready) == (True, False)
                assert health.why.startswith("the node waits for the store (10 s of its grace of 60 s): ")
                assert wait["since"] + wait["waited_s"] == pytest.approx(began + 12.5, abs=0.1)
                assert re.search(f"session +waits for the store since {TIME}", printed(node, capsys))
                assert metrics(node) == [60, pytest.approx(wait["waited_s"], abs=0.1), 0, 0]
            await sim.run_for(20)
            assert node.health().ready
            assert re.search(
                rf"last wait +1[0-4]\.\d s from {TIME}; the session has resumed", printed(node, capsys)
            )
            assert metrics(node) == [60, 0, 1, 0]

    simulate(main)


@pytest.mark.parametrize("grace_s", [0, 5])
def test_a_wait_that_outlasts_the_grace_is_shown_as_lost(grace_s, capsys):
    async def main():
        async with Simulation(nodes=1, store="sql", grace_s=grace_s) as sim:
            node = await ready(sim)
            with sim.database.trouble("refusing"):
                await sim.run_for(12)
                assert "waits for the store" not in node.health().why
            await sim.run_for(10)
            shown = printed(node, capsys)
            assert bool(re.search(rf"last wait +5\.0 s from {TIME}; the session was lost", shown)) == bool(
                grace_s
            )
            assert ("grace" in shown) == bool(grace_s)
            assert metrics(node) == [grace_s, 0, 0, 1]

    simulate(main)


@pytest.mark.parametrize("store", ["sql", "raft"])
def test_the_page_shows_who_waits_and_how_that_has_ended(store):
    async def main():
        nodes = ["a", "b", "ops"]
        async with Simulation(nodes=nodes, members=1, store=store, exports=[Ledger], grace_s=60) as sim:
            await ready(sim)
            operator = Operator(sim)
            await operator.read()
            with sim.database.trouble("refusing") if store == "sql" else paused(sim, "b"):
                await sim.run_for(10)
                status = (await operator.read())["status"]
                assert status["level"] == "critical"
                assert re.match(r"a, (b, )?ops waiting for the store since [:\d]+\. ", status["text"])
                assert (await operator.data("nodes"))["rows"][0]["state"] == "waiting"
            await sim.run_for(10)
            assert (await operator.read())["status"]["level"] == "ok"
            resumed = r"a has waited \d+ s for the store: its session has resumed"
            assert any(re.match(resumed, one) for one in await operator.events())

    simulate(main)


@contextmanager
def paused(sim, name):
    sim.pause(name)
    yield
    sim.resume(name)


@pytest.mark.parametrize("store", ["sql", "raft"])
def test_the_members_and_the_page_show_the_grace_of_each_node(store, capsys, monkeypatch):
    async def main():
        async with Simulation(nodes=["a", "ops"], members=1, store=store, start=False) as sim:
            sim.configure("a", grace_s=120)
            sim.configure("ops", grace_s=0)
            node = await ready(sim)
            rows = (await Operator(sim).data("nodes"))["rows"]
            assert [row["grace_s"] for row in rows] == [120, 0]
            return await sim.start("a", node.lowlevel.admin.run("members", None))

    members = simulate(main)
    monkeypatch.setattr(connect, "ask_the_leader", lambda *_, **__: members)
    assert cli.main(["members"]) == 0
    head, *rows = capsys.readouterr().out.splitlines()
    assert head.split()[-1] == "grace"
    assert {row.split()[0]: "120 s" in row for row in rows} == {"sim@a:9000": True, "sim@ops:9000": False}


def test_the_status_says_when_the_grace_is_not_in_effect(capsys):
    output.print_status({"grace_s": 120, "lossless_store": False, "grace_in_effect_s": 0})
    assert "120 s, but not in effect: a node older than 0.7.0" in capsys.readouterr().out


@pytest.mark.parametrize("error", [DatabaseProblem, NoQuorum])
def test_without_its_database_the_status_says_how_to_ask_a_node(error, capsys, monkeypatch):
    def away(*_, **__):
        raise error("the database is away")

    monkeypatch.setattr(connect, "ask", away)
    assert cli.main(["status"]) == UNREACHABLE
    assert "the database is away. To see whether a node waits" in capsys.readouterr().err
