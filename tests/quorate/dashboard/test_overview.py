"""What the views say about a simulated cluster in which things go wrong."""

import asyncio
import json
import re
from typing import Any

import pytest

from quorate import (
    GenServer,
    Node,
    RemoteError,
    RemoteName,
    ServerStatus,
    Supervisor,
    Where,
    child,
)
from quorate import Name as Named
from quorate.consensus import StoreError
from quorate.core.scheduling.profile import Profile
from quorate.dashboard import alarms
from quorate.dashboard.cluster import Cluster
from quorate.dashboard.names import Names
from quorate.dashboard.query import VIEWS
from quorate.jepsen_like import Simulation
from quorate.operations import journal, processes, reports
from quorate.registry import survey

from .support import VIEWER, VOTERS, Broken, Device, Ledger, Operator, operated, owners

pytestmark = pytest.mark.long


def owned_by(sim: Simulation, node: str) -> int:
    return list(owners(sim).values()).count(node)


def reasons(row: Any) -> list[str]:
    return [change["reason"] for change in row["changes"]]


@operated
async def test_a_healthy_cluster_is_one_short_sentence(sim: Simulation, operator: Operator) -> None:
    await operator.start_many(12)
    assert (await operator.read())["status"] == {
        "level": "ok",
        "text": "3 of 3 voters, 1 other node; 12 singletons, all owned",
    }


@operated
async def test_the_death_of_the_node_that_was_asked_is_shown_within_a_second_and_then_its_failover(
    sim: Simulation, operator: Operator
) -> None:
    await operator.start_many(12)
    await operator.read()
    had, killed_at = owned_by(sim, "a"), sim.now
    sim.kill("a")
    says = await operator.says()
    assert sim.now - killed_at < 1
    assert says.startswith("2 of 3 voters") and says.endswith(f"{had} on a suspect node; no answer from a")
    await sim.run_for(8)
    assert re.fullmatch(
        rf"2 of 3 voters, 1 other node; 12 singletons, all owned; a lost \d\d:\d\d:\d\d, {had} moved",
        await operator.says(),
    )
    assert f"{had} singletons moved from a to b, c: the session of a ended" in await operator.events()
    sim.restart("a")
    await sim.run_for(3)
    assert (await operator.read())["status"]["level"] == "ok"
    assert "a joined: it has a session again" in await operator.events()


@operated
async def test_a_node_that_is_cut_off_is_shown_within_a_second_and_delays_the_page_only_once(
    sim: Simulation, operator: Operator
) -> None:
    await operator.start("ledger", on="b")
    await operator.read()
    sim.isolate("b")
    cut_at = sim.now
    (row,) = (found := await operator.read("singletons"))["data"]["rows"]
    assert sim.now - cut_at < 1
    assert "no answer from b" in found["status"]["text"] and row["phase"] == "unknown"
    asked_at = sim.now
    await operator.read()
    assert sim.now - asked_at < 0.6


@operated
async def test_an_operator_who_looks_only_afterwards_still_learns_what_happened(
    sim: Simulation, operator: Operator
) -> None:
    await operator.start("ledger", on="b")
    await sim.run_for(1)
    sim.kill("b")
    await sim.run_for(10)
    sim.restart("b")
    await sim.run_for(10)
    row = await Operator(sim, seed="b").row("ledger")  # b itself has forgotten it
    assert [change["owner"] is None for change in row["changes"]] == [False, True, False, False]
    assert reasons(row) == [
        "it had no owner",
        *["the session of b ended"] * 2,
        "an operator or the program pinned it there",
    ]
    assert (row["owner"], row["restarts"], row["fence"]) == (sim.full("b"), 1, row["changes"][-1]["fence"])


@operated
async def test_without_a_quorum_the_page_says_so_and_shows_what_was_known(
    sim: Simulation, operator: Operator
) -> None:
    await operator.start_many(3)
    await operator.read()
    sim.kill("b")
    sim.kill("c")
    await sim.run_for(6)
    for view in VIEWS:
        found = await operator.read(view)
        assert found["status"]["level"] == "critical" and found["data"] is not None
        assert "No node that answers has a quorum" in found["status"]["text"]
    assert {row["phase"] for row in (await operator.data("singletons"))["rows"]} == {"unknown"}


@operated
async def test_if_no_node_answers_there_is_no_data(sim: Simulation, operator: Operator) -> None:
    sim.kill("a")
    found = await operator.read()
    assert found["data"] is None and found["status"]["text"].startswith("No node answers: nothing listens")


@operated
async def test_a_cut_in_one_direction_is_in_the_grid_and_the_sentence(
    sim: Simulation, operator: Operator
) -> None:
    deaf, mute = [name for name in VOTERS if name != sim.leader()]
    await operator.read()
    sim.cut(mute, deaf, one_way=True)
    await sim.run_for(1.5)  # the link still lasts
    found = await operator.read("nodes")
    hears = found["data"]["hears"]
    assert hears[sim.full(deaf)][sim.full(mute)] == "silent"
    assert hears[sim.full(mute)][sim.full(deaf)] == "yes"
    assert found["status"]["text"].endswith(f"{deaf} does not hear {mute}")
    await sim.run_for(60)
    found = await operator.read("nodes")
    hears = found["data"]["hears"]
    assert hears[sim.full(deaf)][sim.full(mute)] == hears[sim.full(mute)][sim.full(deaf)] == "relayed"
    relay = sim.short(sim.node(deaf).link_stats()[sim.full(mute)].via)
    assert found["status"]["text"].endswith(f"{deaf} and {mute} are linked only through {relay}")
    assert found["status"]["level"] == "warning"
    sim.heal()
    await sim.run_for(10)
    assert (await operator.read("nodes"))["status"]["level"] == "ok"


@operated
async def test_the_nodes_show_their_clock_skew_and_the_store_its_commits(
    sim: Simulation, operator: Operator
) -> None:
    ledger = await operator.start("ledger")
    source = sim.short((await operator.read())["source"])
    skewed = next(name for name in VOTERS if name != source)
    sim.jump(skewed, 3)
    await sim.run_for(10)
    skews = {sim.short(row["node"]): row["skew_s"] for row in (await operator.data("nodes"))["rows"]}
    assert round(skews[skewed]) == 3 and skews[source] == 0
    assert (await operator.data("store"))["commits_per_s"] is None
    for _ in range(10):
        await sim.start(VIEWER, ledger.call(Ledger.post))
    store = await operator.data("store")
    assert 10 <= store["commits_per_s"] <= 22 and store["leader"] == sim.full(sim.leader() or "")
    assert [sim.short(row["node"]) for row in store["rows"] if row["log_bytes"]] == list(VOTERS)


@operated
async def test_a_row_has_the_mailbox_and_the_age_of_the_checkpoint(
    sim: Simulation, operator: Operator
) -> None:
    for kind in (Ledger, Device):
        ledger = await operator.start(kind.__name__, kind)
        await sim.run_for(1)
        assert (await operator.row(kind.__name__))["checkpoint_age_s"] is None
        await sim.start(VIEWER, ledger.call(Ledger.post))

        async def send(ledger: Any = ledger) -> None:
            for _ in range(4):
                ledger.cast(Ledger.nap, 100)

        await sim.start(VIEWER, send())
        await sim.run_for(20)
        row = await operator.row(kind.__name__)
        assert (row["phase"], row["mailbox"]) == ("running", 3) and 20 <= row["checkpoint_age_s"] <= 22


@operated
async def test_each_change_of_an_owner_has_its_reason(sim: Simulation, operator: Operator) -> None:
    ledger, singletons = await operator.start("ledger", on="a"), sim.node(VIEWER).singletons
    with pytest.raises(RemoteError):
        await sim.start(VIEWER, ledger.call(Ledger.crash))
    for change in (
        singletons.pause("ledger"),
        singletons.resume("ledger"),
        singletons.move("ledger", sim.full("b")),
    ):
        await sim.run_for(2)
        await sim.start(VIEWER, change)
    await sim.run_for(2)
    await sim.stop("b")
    row = await operator.row("ledger")
    assert reasons(row) == [
        "it had no owner",
        *["its process on a ended: a crash, a restart or a stop"] * 2,
        "it was paused",
        "it was resumed",
        "an operator or the program pinned it there",
        "b is draining",
    ]
    assert row["restarts"] == 1
    assert "b left: it was drained" in await operator.events()
    assert re.search(r"; b left [\d:]+$", await operator.says())
    await sim.start(VIEWER, singletons.remove("ledger"))
    assert (await operator.events())[0].endswith(": it was removed")
    assert sim.node("a").singletons.lowlevel.survey.directory.timeline.changes == {}


@operated
async def test_singletons_that_do_not_run_come_first_and_say_why(sim: Simulation, operator: Operator) -> None:
    await operator.start_many(3)
    await operator.start("x/broken", Broken)
    await sim.start(
        VIEWER, sim.node(VIEWER).singletons.ensure(Named(Ledger, "y/picky"), where=Where(roles=["gpu"]))
    )
    await sim.run_for(20)
    found = await operator.read("singletons", order="state", limit=2)
    broken, picky = found["data"]["rows"]
    assert (broken["phase"], picky["phase"]) == ("failing", "waiting")
    assert "no database" in broken["problem"] and "gpu" in picky["problem"]
    assert found["status"]["text"].endswith("5 singletons, 1 failing, 1 without an owner")
    assert len(await operator.events()) < 20  # one that fails again and again does not push out all else


@operated
async def test_pages_and_filters_cover_all_singletons_whatever_their_kind(
    sim: Simulation, operator: Operator
) -> None:
    await operator.start_many(20, Device)
    await operator.start("Zoë")
    await sim.start(VIEWER, sim.node(VIEWER).entity(Ledger, 7).call(Ledger.post))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(survey, "AT_ONCE", 3)
        pages = [
            await operator.data("singletons", order="name", offset=offset, limit=8)
            for offset in (0, 8, 16, 99)
        ]
    assert [page["total"] for page in pages] == [22] * 4
    *names, partition = [row["name"] for page in pages for row in page["rows"]]
    assert re.fullmatch(r"partition \d+ of Ledger", partition) and pages[0]["partitions"] == 1
    assert names == [
        "Zoë",
        *(f"ledger/{number:02d}" for number in range(20)),
    ]
    assert "21 singletons and 1 entity in 1 partition, all owned" in await operator.says()
    for text, count in (("LEDGER/1", 10), ("zoË", 1), ("running", 22), ("nothing", 0)):
        assert (await operator.data("singletons", filter=text))["total"] == count


@operated
async def test_partitions_are_never_called_singletons(sim: Simulation, operator: Operator) -> None:
    await operator.start("ledger", on="b")
    for key in range(12):  # without a reminder, a partition would be released instead of moving
        await sim.start(VIEWER, sim.node(VIEWER).entity(Ledger, key).call(Ledger.post_tomorrow))
    await sim.run_for(10)
    now = await operator.data()
    had = next(row["partitions"] for row in now["nodes"] if row["node"] == sim.full("b"))
    assert had > 1 and now["census"]["partition_states"] == {"running": 12}
    both = f"1 singleton and {had} partitions"
    checks = [check["text"] for check in (await operator.data("drain", node="b"))["checks"]]
    assert f"{both} of entities would move to other nodes." in checks
    sim.kill("b")
    assert f"{both} on a suspect node" in await operator.says()
    await sim.run_for(8)
    assert (await operator.says()).endswith(f", {both} of entities moved")
    events = await operator.events()
    assert f"{both} of entities moved from b to a, c: the session of b ended" in events
    assert not any("singletons" in event for event in events)


@operated
async def test_a_red_figure_is_in_the_sentence_of_every_view(sim: Simulation, operator: Operator) -> None:
    ledger = await operator.start("ledger", on="a")
    slow = next(name for name in VOTERS if name != sim.leader())
    sim.disk(slow).latency_s = 0.4
    await sim.start(VIEWER, ledger.call(Ledger.post))
    await sim.run_for(3)
    for view in VIEWS:
        status = (await operator.read(view))["status"]
        assert status["level"] == "warning" and status["text"].endswith(f"; a slow disk on {slow}"), view
    red = {sim.short(row["node"]): row["alarms"] for row in (await operator.data("nodes"))["rows"]}
    assert red == {name: ["fsync_p99_s"] * (name == slow) for name in sim.names}


@operated
async def test_a_long_mailbox_is_in_the_sentence_while_its_row_is_shown(
    sim: Simulation, operator: Operator
) -> None:
    ledger = await operator.start("ledger", on="a")

    async def send() -> None:
        for _ in range(alarms.MAILBOX + 1):
            ledger.cast(Ledger.nap, 100)

    await sim.start(VIEWER, send())
    await sim.run_for(1)
    for view in ("singletons", "processes"):
        found = await operator.read(view, node="a")
        assert found["data"]["rows"][0]["alarms"] == ["mailbox"] and found["status"]["level"] == "warning"
        assert "a long mailbox in" in found["status"]["text"]


@operated
async def test_a_lost_node_is_red_only_if_the_sentence_is_not_green(
    sim: Simulation, operator: Operator
) -> None:
    watching = Operator(sim, viewer="a")
    for name, level, overall in ((VIEWER, "plain", "ok"), ("c", "critical", "warning")):
        sim.kill(name)
        await sim.run_for(8)
        found = await watching.read("nodes")
        (row,) = [row for row in found["data"]["rows"] if row["node"] == sim.full(name)]
        assert (row["state"], row["level"], found["status"]["level"]) == ("lost", level, overall)


@operated
async def test_the_ring_shows_shares_and_what_a_new_node_would_get(
    sim: Simulation, operator: Operator
) -> None:
    await operator.start_many(24)
    ring = await operator.data("ring")
    assert {sim.short(row["node"]): row["owned"] for row in ring["rows"]} == {
        name: owned_by(sim, name) for name in VOTERS
    }
    assert {row["fair_share"] for row in ring["rows"]} == {1 / 3}
    assert sum(length for _, length in ring["arcs"]) == survey.ARCS
    assert sum(move["count"] for move in ring["moves"] if move["to"] == ring["joining"]) == 6


class Vault(GenServer):
    def __init__(self) -> None:
        self.password = "hunter2"
        self.rows = [f"{number:01000d}" for number in range(1000)]

    async def wait(self, secret: str) -> None:
        await asyncio.sleep(1000)


class OpenVault(Vault):
    def format_status(self, status: ServerStatus) -> ServerStatus:
        return status.show(rows=len(self.rows))


class Bank(Supervisor):
    def __init__(self) -> None:
        super().__init__([child(Vault), child(OpenVault)])


async def bank(sim: Simulation) -> None:
    async def start() -> None:
        node = sim.node("a")
        for one in await (await node.start(Bank)).call(Bank.which_children):
            assert one.pid is not None
            for _ in range(5):
                node.ref(one.pid, Vault).cast(Vault.wait, "hunter2" * (one.id == "Vault"))

    await sim.start("a", start())


@operated
async def test_a_process_shows_its_stack_and_supervisor_and_only_the_state_that_its_class_allows(
    sim: Simulation, operator: Operator
) -> None:
    await bank(sim)
    for order in ("memory", "mailbox"):
        rows = (await operator.data("processes", node="a", order=order))["rows"][:2]
        assert sorted(row["class"] for row in rows) == ["OpenVault", "Vault"]
        assert all(row["mailbox"] == 4 and 1e6 < row["memory_bytes"] < 1.2e6 for row in rows)
    found = {
        row["class"]: (await operator.data("processes", node="a", open=str(row["id"])))["open"]
        for row in rows
    }
    assert "hunter2" not in json.dumps(found)
    assert found["Vault"]["state"] is None and found["OpenVault"]["state"]["password"] == "<str of 7>"
    assert any(place.endswith("in Vault.wait") for place in found["Vault"]["stack"])
    (supervisor,) = found["Vault"]["supervisors"]
    assert found["Vault"]["links"] == [supervisor]
    above = (await operator.data("processes", node="a", open=str(supervisor["id"])))["open"]
    assert [one["class"] for one in above["children"]] == ["Vault", "OpenVault"]


@operated
async def test_nothing_is_asked_or_measured_while_nobody_looks(sim: Simulation, operator: Operator) -> None:
    node = sim.node("a")
    await operator.read("processes", node="a")
    assert isinstance(node.lowlevel.kernel.scheduler.monitor, Profile) and node.lowlevel.admin._sessions
    await sim.run_for(2 * processes.WINDOW_S + 1)
    assert not isinstance(node.lowlevel.kernel.scheduler.monitor, Profile)
    assert not any(sim.node(name).lowlevel.admin._sessions for name in sim.names)
    assert operator.peers._timer is None


@operated
async def test_what_has_not_changed_is_not_asked_for_again(sim: Simulation, operator: Operator) -> None:
    await operator.start_many(3)
    await sim.run_for(10)
    asked: list[str] = []
    for name in sim.names:
        admin = sim.node(name).lowlevel.admin
        admin.run = lambda op, args, run=admin.run: asked.append(op) or run(op, args)  # type: ignore[method-assign, misc, func-returns-value]  # a spy
    for _ in range(6):
        await operator.read("singletons")
    assert asked.count("page.cluster") == asked.count("page.singletons") == 1


@operated
async def test_hidden_names_are_in_no_view_and_cannot_be_guessed_with_the_filter(
    sim: Simulation, operator: Operator
) -> None:
    hiding = Operator(sim, Names(b"key"))
    ledger = await operator.start("customer/alice", on="a")
    await operator.start("customer/bob", Broken)
    await sim.start(VIEWER, ledger.call(Ledger.post))
    await sim.run_for(2)
    rows = (await hiding.data("singletons"))["rows"]
    seen = [await hiding.read(view, node="a") for view in VIEWS]
    seen += [await hiding.read("singletons", open=row["id"]) for row in rows]
    assert all(document["data"]["open"] for document in seen[-2:])
    for node in ("a", VIEWER):
        seen += [
            await hiding.read("processes", node=node, open=str(pid.serial))
            for pid in sim.node(node).processes()
        ]
    for secret in ("customer", b"customer".hex(), "no database"):
        assert secret not in json.dumps(seen)
    assert (await hiding.data("singletons", filter="alice"))["total"] == 0
    assert await hiding.act("pause", rows[0]["name"], id=rows[0]["id"]) == f"pause {rows[0]['name']}: done"


@operated
async def test_a_leader_that_keeps_its_session_but_cannot_commit_is_critical_and_not_ready(
    sim: Simulation, operator: Operator
) -> None:
    leader = sim.leader() or ""
    for name in VOTERS:
        if name != leader:
            sim.disk(name).latency_s = 1e5
    with pytest.raises(StoreError):
        await sim.start(leader, sim.node(leader).singleton(Named(Ledger, "ledger")))
    await sim.run_for(5)
    status = (await operator.read())["status"]
    assert status["level"] == "critical" and "Nothing has been committed" in status["text"]
    assert "committed nothing" in sim.node(leader).health().why


@operated
async def test_a_singleton_that_keeps_crashing_is_a_warning_for_a_while_and_one_event(
    sim: Simulation, operator: Operator
) -> None:
    ledger = await operator.start("ledger", on="a")
    for _ in range(4):
        with pytest.raises(RemoteError):
            await sim.start(VIEWER, ledger.call(Ledger.crash))
        await sim.run_for(12)
    assert (await operator.says()).endswith(
        "1 singleton, 1 restarting often; Ledger.crash keeps raising an error"
    )
    stopped = [event for event in await operator.events() if " stopped on a" in event.partition(":")[0]]
    assert len(stopped) == 1 and stopped[0].startswith("ledger stopped on a, 4 times:")
    later = Cluster({"engine": "raft", "voters": []}, operator.overview._facts or {}, {}, {}, 2e10)
    assert "restarting" not in later._singletons()[0]


@pytest.mark.nightly
@operated
async def test_singletons_that_come_and_go_do_not_push_the_loss_of_a_node_out_of_the_history(
    sim: Simulation, operator: Operator
) -> None:
    sim.kill("b")
    await sim.run_for(8)
    for number in range(journal.EVENTS_LIMIT // 2):
        await operator.start(f"job/{number}")
        await sim.run_for(journal.QUIET_S + 0.1)
        await sim.start(VIEWER, sim.node(VIEWER).singletons.remove(f"job/{number}"))
    events = await operator.events()
    assert len(events) == journal.EVENTS_LIMIT and any(event.startswith("b was lost") for event in events)


@operated
async def test_a_lost_link_to_the_leader_is_no_election(sim: Simulation, operator: Operator) -> None:
    before = {name: len(journal_of(sim, name).events) for name in sim.names}
    for name in VOTERS:
        sim.reset(VIEWER, name)
    await sim.run_for(3)
    assert {name: len(journal_of(sim, name).events) for name in sim.names} == before


def journal_of(sim: Simulation, name: str) -> journal.Journal:
    found = sim.node(name)._operations._reports
    assert found is not None
    return found._journal


@operated
async def test_a_full_page_of_one_owner_with_an_open_row(sim: Simulation, operator: Operator) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(reports, "ROWS_LIMIT", 1)
        await operator.start("ledger")
        row = await operator.row("ledger")
    assert row["mailbox"] == 0


@operated
async def test_a_cordoned_node_is_not_expected_to_take_its_share(sim: Simulation, operator: Operator) -> None:
    await operator.act("cordon", "a", node=sim.full("a"))
    await operator.start_many(4)
    assert [row["fair_share"] for row in (await operator.data("ring"))["rows"]] == [0, 0.5, 0.5]


@operated
async def test_a_viewer_with_many_queries_does_not_take_the_page_from_the_others(
    sim: Simulation, operator: Operator
) -> None:
    await operator.start_many(3)
    admin = sim.node(sim.short((await Operator(sim).read())["source"])).lowlevel.admin
    under_way: list[str] = []
    most = 0

    async def slowly(op: str, args: object, run: Any = admin.run) -> object:
        nonlocal most
        if op == "page.singletons":
            under_way.append(op)
            most = max(most, len(under_way))
            await asyncio.sleep(0.2)
            under_way.pop()
        return await run(op, args)

    admin.run = slowly  # type: ignore[method-assign]  # a slow node
    await operator.read()
    await asyncio.gather(*(operator.read("singletons", filter=str(number)) for number in range(100)))
    assert (await operator.read())["status"]["level"] == "ok" and most == 2


@pytest.mark.nightly
@operated
async def test_a_healed_cut_is_forgotten_although_the_member_does_not_dial_again(
    sim: Simulation, operator: Operator
) -> None:
    await sim.start(VIEWER, reach(sim.node(VIEWER), sim.full("b")))
    await sim.run_for(1)
    sim.cut(VIEWER, "b")
    await sim.run_for(20)
    await sim.start(VIEWER, reach(sim.node(VIEWER), sim.full("b")))
    await sim.run_for(70)  # until it has given up
    sim.heal()
    await sim.run_for(60)
    assert (await operator.read())["status"]["level"] == "ok"


async def reach(node: Node, peer: str) -> None:
    node.send(RemoteName(peer, "nobody"), "hello")


@operated
async def test_a_voter_of_an_earlier_version_counts_as_working(sim: Simulation, operator: Operator) -> None:
    del sim.node("b").lowlevel.admin._operations["page.pulse"]
    assert (await operator.says()).startswith("3 of 3 voters")
    assert "lacks this view" in (await operator.data("nodes"))["rows"][1]["problem"]
