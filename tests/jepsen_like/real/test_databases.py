"""Real runs and the demo, with a database as the store."""

import asyncio
import json
import subprocess
from functools import partial

import pytest

from quorate.cli import main
from quorate.demo import steps
from quorate.demo.workload import Demo
from quorate.jepsen_like.checkers import check_claims
from quorate.jepsen_like.history import History
from quorate.jepsen_like.losses import LOG_LOST, lost_ends
from quorate.jepsen_like.real import faults
from quorate.jepsen_like.real.cluster import HarnessContext, RealCluster
from quorate.jepsen_like.real.layout import Layout
from quorate.jepsen_like.real.runner import check_writes
from quorate.jepsen_like.real.spec import RealSpec
from quorate.jepsen_like.simulation import SimEvent
from tests import servers
from tests.core.links.support import free_port

from .test_runs import run, told

pytestmark = pytest.mark.timeout(400)


@pytest.mark.parametrize(
    ("times_s", "outcome"),
    [((1, 1.9), "invalid"), ((1, 2.1), "valid"), ((3.9, 9), "valid"), ((4.1, 5), "invalid")],
)
def test_a_lost_write_is_excused_only_if_it_was_in_progress_while_the_standby_lagged(times_s, outcome):
    history = History()
    history.note(0.0, "nemesis", "fault")
    history.note(4.0, "nemesis", LOG_LOST, None, {"since_s": 2.0, "rows": 1})
    assert check_writes({"n1/1/0": times_s}, [], lost_ends(history)).outcome == outcome


def test_a_run_on_postgresql_lasts_until_it_has_had_each_fault_of_the_database():
    choice = faults.choose(RealSpec("store", faults="database", network="proxy", store="postgresql"))
    assert {*choice.required} == {"database", "database-cut", "database-restart", "database-failover"}


@pytest.mark.parametrize(("taken_s", "outcome"), [(1.9, "invalid"), (2.1, "valid")])
def test_the_claims_of_a_killed_node_end_at_the_kill_however_late_the_demo_hears_of_it(taken_s, outcome):
    context, demo = HarnessContext(Layout({}, 0.0, 0, 0), None), Demo()
    demo.deaths_are_seen = True  # as with SQLite
    demo.hold(context, "n1", "name", 1, 1.0)
    demo.hold(context, "n2", "name", 2, taken_s)
    demo.happened(context, SimEvent(2.0, "killed", "n1", ""))
    assert check_claims(context.history).outcome == outcome


def assert_sound(record, kinds):
    """On a slow computer, so short a run may serve too few clients during its faults for the checker `evidence`."""
    assert all(one.valid for one in record.verdicts if one.checker != "evidence"), told(record)
    assert {fault.kind for fault in record.faults if fault.evidence > 0} == {*kinds.split(",")}, told(record)


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.nightly
def test_names_in_sqlite_survive_a_kill_and_a_cut_between_nodes_that_had_no_link(monkeypatch):
    monkeypatch.setattr("quorate.jepsen_like.real.runner.AFTER_S", 0.5)
    kinds = "kill-leader,partition-two"
    assert_sound(run("registry", kinds, network="proxy", store="sqlite"), kinds)


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.nightly
def test_singletons_in_postgresql_survive_a_restart_and_a_standby_that_lacks_rows(monkeypatch):
    servers.program("initdb")
    servers.program("pgbouncer")
    monkeypatch.setattr(faults, "DATABASE_GAP", (0.1, 0.3))
    kinds = "database-restart,database-failover,database-cut"
    record = run("singletons", kinds, network="proxy", store="postgresql")
    assert_sound(record, kinds)
    assert lost_ends(record.history)
    assert "archive recovery complete" in record.logs["postgres"]


@pytest.fixture
def play(monkeypatch, capsys):
    """Runs some steps of the demo, with sessions that outlast a stall of the computer. Returns the text of its checks."""

    def play(store, *middle):
        chosen = steps.start_nodes, steps.register_names, steps.start_counters, *middle, steps.check_history
        monkeypatch.setattr("quorate.demo.main.STEPS", {step.__name__: step for step in chosen})
        monkeypatch.setattr("quorate.demo.main.STEP_S", 120.0)
        monkeypatch.setattr("quorate.demo.scene.RealSpec", partial(RealSpec, preset="wan"))
        code, said = main(["demo", "--json", "--store", store]), capsys.readouterr().out
        assert code == 0 and json.loads(said)["held"], said
        return said

    return play


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.nightly
def test_the_demo_holds_on_sqlite_and_leaves_the_file_alone(tmp_path, play):
    path = tmp_path / "app.db"
    path.write_text("of an application")
    said = play(f"sqlite://{path}", steps.cut_off, steps.heal, steps.kill_leader)
    assert (
        "its counters run elsewhere"
        in said.partition("it keeps its names")[2].partition("the cut was real")[0]
    )
    assert "elect" not in said and "data directory" not in said
    assert list(tmp_path.iterdir()) == [path] and path.read_text() == "of an application"


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.nightly
def test_the_demo_holds_on_postgresql_and_leaves_the_database_as_it_was(play):
    port = str(free_port())
    url = f"postgresql://test:secret@127.0.0.1:{port}/postgres"

    def ask(query):
        return subprocess.check_output([servers.program("psql"), "-XAtc", query, url], text=True)

    async def is_direct(store):
        async with RealCluster(RealSpec("store", nodes=1, network="proxy"), store=store) as cluster:
            return cluster.store.direct

    state = (
        "SELECT pg_postmaster_start_time(), (TABLE app.quorate_head), array_agg(nspname) FROM pg_namespace"
    )
    with servers.folder() as sockets, servers.postgres(sockets, None, "-h", "127.0.0.1", "-p", port) as local:
        ask("CREATE SCHEMA app; CREATE TABLE app.quorate_head AS SELECT 'of an application'")
        before = ask(state)
        said = play(f"{url}?schema=app", steps.cut_off, steps.heal)
        assert "without the store, it reports NoQuorum" in said and "secret" not in said
        assert asyncio.run(is_direct(f"{local}&port={port}&search_path=app"))
        assert ask(state) == before
