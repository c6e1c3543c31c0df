"""`Node.ready` waits until the cluster is available, or reports what is missing."""

import asyncio
import math
from dataclasses import replace
from pathlib import Path

import pytest

import quorate
from quorate.consensus import RaftStore
from quorate.consensus.engines.client.protocol import voter_id
from quorate.jepsen_like.simulation import Simulation, simulate
from tests.core.links.support import names_of
from tests.support import run

from .test_node import names, node


class Counter(quorate.Singleton[int]):
    def incr(self) -> int:
        return 1


def test_a_node_of_a_first_start_is_ready_when_all_voters_run(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Counter], start=False) as sim:
            sim.restart("n1")
            sim.restart("n2")
            node = await sim.up("n1")
            with pytest.raises(
                quorate.NoQuorum, match=r"first start needs all voters; .* no link to sim@n3:9000"
            ):
                await node.ready(timeout_s=10.0)
            began = sim.now
            waiting = sim.start("n1", node.ready())
            await sim.run_for(20.0)
            assert not waiting.done()
            sim.restart("n3")
            await waiting
            assert node.store.session.valid() and sim.now < began + 25.0
            assert "sim@n1:9000: names and singletons are available after" in caplog.text  # not "again"
            await node.ready(timeout_s=0.0)
            counter = await node.singleton(quorate.Name(Counter, "counter"))
            assert await counter.call(Counter.incr) == 1

    simulate(main)


def test_a_member_whose_name_no_node_can_have_stops_nobody(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3) as sim:
            await sim.node("n1").ready()
            stores = [sim.node(name).store for name in ("n1", "n2", "n3")]
            (leader,) = (store for store in stores if isinstance(store, RaftStore) and store.leads())
            members = leader._replica.raft.configuration
            leader._replica.change(replace(members, learners=frozenset({voter_id("x", bytes(16))})))
            await sim.run_for(5.0)
            assert [store.status().role for store in stores].count("follower") == 2
            assert "cannot connect to a member of the cluster: node name 'x' has no '@'" in caplog.text

    simulate(main)


def test_a_node_that_is_not_ready_says_that_a_majority_or_its_admission_is_missing() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3) as sim:
            await sim.node("n1").ready()
            sim.kill("n2")
            sim.kill("n3")
            await sim.run_for(10.0)
            with pytest.raises(quorate.NoQuorum, match=r"no majority .* no link to sim@n2:9000, sim@n3:9000"):
                await sim.node("n1").ready(timeout_s=5.0)
            sim.replace_disk("n2")
            sim.restart("n2")
            node = await sim.up("n2")
            with pytest.raises(
                quorate.NoQuorum, match=r"knows it with another data directory, .* no link to sim@n3:9000"
            ):
                await node.ready(timeout_s=10.0)
            sim.restart("n3")
            await node.ready()

    simulate(main)


@pytest.mark.long
def test_a_node_without_a_disk_says_which_voters_know_no_leader() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=4, members=1) as sim:
            await sim.node("n4").ready()
            sim.kill("n2")
            sim.kill("n3")
            await sim.run_for(20.0)
            assert sim.node("n4").health().why == (
                "no leader is known to the voters that this node is linked to: sim@n1:9000"
            )

    simulate(main)


def test_when_two_of_three_data_directories_are_lost_the_third_node_says_how_to_go_on() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3) as sim:
            await sim.node("n1").ready()
            for lost in ("n2", "n3"):
                sim.kill(lost)
                sim.replace_disk(lost)
                sim.restart(lost)
            await sim.run_for(20.0)
            health = sim.node("n1").health()
            assert "the data directories of sim@n2:9000, sim@n3:9000 are new" in health.why
            assert health.why.endswith("If a majority is lost for good, see `quorate recover --help`")
            with pytest.raises(
                quorate.NoQuorum, match=r"no backup was made: .* see `quorate recover --help`"
            ):
                await sim.node("n1")._operations._take_backup()

    simulate(main)


def test_if_one_node_has_another_list_of_voters_the_others_say_where_to_look(tmp_path: Path) -> None:
    async def main() -> None:
        a, b, c, typo = await names(*"abcd")
        async with (
            node(a, [a, b, c], tmp_path) as first,
            node(b, [a, b, c], tmp_path),
            node(c, [a, typo, c], tmp_path),
        ):
            while len(first.nodes()) < 2:  # noqa: ASYNC110 -- there is no event for it
                await asyncio.sleep(0.01)
            assert first.health().why.endswith(
                "all voters are linked. A voter with a busy event loop delays the start. If this lasts, compare their lists of voters"
            )

    run(main())


def test_if_each_node_lists_only_the_other_one_they_say_what_to_do(tmp_path: Path) -> None:
    def node(name: str, cluster: list[str]) -> quorate.Node:
        return quorate.Node(
            name, cookie="a cookie for tests", preset="local", cluster=cluster, data_dir=tmp_path / name[0]
        )

    async def main() -> None:
        a, b = await names(*"ab")
        async with node(a, [b]) as first, node(b, [a]):
            while not first.nodes():  # noqa: ASYNC110 -- there is no event for it
                await asyncio.sleep(0.01)
            why = first.health().why
            assert f"there is no cluster on {b} either" in why
            assert "restart all of them with the same list in `cluster`, which also contains" in why
        async with node(a, [a, b]) as first, node(b, [a, b]):
            await first.ready(timeout_s=30)

    run(main())


def test_a_node_whose_cookie_all_others_refuse_does_not_wait_for_them() -> None:
    async def main() -> None:
        a, b, c = names_of("abc")
        async with (
            quorate.Node(a, cookie="a cookie for tests", preset="local"),
            quorate.Node(b, cookie="a cookie for tests", preset="local"),
            quorate.Node(c, cookie="another cookie for tests", preset="local", cluster=[a, b]) as node,
        ):
            with pytest.raises(quorate.CookieMismatch, match="has a different cookie: give both"):
                await node.ready(timeout_s=math.inf)
            assert f"there is no link to {a}, {b} (" in node.health().why
            assert "has a different cookie" in node.health().why

    run(main())


def test_a_node_that_fails_while_it_gets_ready_says_why() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3, start=False) as sim:
            sim.restart("n1")
            node = await sim.up("n1")
            waiting = sim.start("n1", node.ready())
            await sim.run_for(1.0)
            node._application_failed(quorate.ApplicationFailed("the shop has burnt down"))
            with pytest.raises(quorate.ApplicationFailed, match="burnt down"):
                await waiting

    simulate(main)


@pytest.mark.long
def test_a_node_without_a_majority_says_so_and_when_that_is_over(caplog: pytest.LogCaptureFixture) -> None:
    def told() -> list[str]:
        found = [r.getMessage() for r in caplog.records if "names and singletons" in r.getMessage()]
        caplog.clear()
        return found

    async def main() -> None:
        async with Simulation(seed=1, nodes=3) as sim:
            await sim.node("n1").ready()
            sim.pause("n3", 4.0)
            await sim.run_for(10.0)
            assert told() == []  # there was always a majority, and n3 was soon back
            sim.isolate("n1")
            await sim.run_for(60.0)
            [line] = told()
            assert line.startswith(
                "sim@n1:9000: names and singletons are unavailable on this node: no majority"
            )
            assert line.endswith("there is no link to sim@n2:9000, sim@n3:9000")
            sim.heal()
            await sim.run_for(10.0)
            [line] = told()
            assert "available again" in line

    simulate(main)


@pytest.mark.parametrize("alone", [True, False])
def test_whoever_drains_a_node_without_which_nothing_works_is_warned(
    alone: bool, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3) as sim:
            await sim.node("n1").ready()
            if alone:
                sim.crash("n3")
                await sim.run_for(10.0)
            await sim.node("n1").drain(5.0)
            warnings = [r.getMessage() for r in caplog.records if "which is no majority" in r.getMessage()]
            assert len(warnings) == alone
            assert all("Without it, only 1 of 3 voters are running" in line for line in warnings)

    simulate(main)
