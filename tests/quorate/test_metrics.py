"""The state of a node as metrics for Prometheus."""

import asyncio
import signal
import threading
from collections.abc import Coroutine
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest
from prometheus_client import CollectorRegistry

import quorate
from quorate import cli, metrics
from quorate.cli.failures import DONE, FAILED, USAGE
from quorate.consensus import Put, Timing
from quorate.jepsen_like import Simulation, simulate
from quorate.metrics import COUNTERS, GAUGES, NodeCollector
from tests.support import run

from .node_in_thread import COOKIE, free_port
from .test_node import names, node
from .test_serving import serving


def scraped(collector: NodeCollector) -> dict[str, float]:
    """The values by the names of their gauges, followed by that of the replica or singleton if they have one."""
    return {
        f"{sample.name.removeprefix('quorate_')} {sample.labels.get('replica') or sample.labels.get('name', '')}".strip(): sample.value
        for family in collector.collect()
        for sample in family.samples
    }


def test_a_link_is_shown_as_relayed_and_as_cut_once_no_node_can_relay_it():
    async def main():
        async with Simulation(nodes=3, store="sql", start=False) as sim:
            for name in sim.names:
                sim.configure(name, topology="full-mesh")
                sim.restart(name)

            async def troubles():
                await sim.run_for(10)
                samples = [
                    one for family in NodeCollector(sim.node("n1")).collect() for one in family.samples
                ]
                return [
                    (one.name, one.labels["peer"]) for one in samples if "_link_" in one.name and one.value
                ]

            assert await troubles() == []
            sim.cut("n1", "n2")
            assert await troubles() == [("quorate_link_relayed", sim.full("n2"))]
            sim.cut("n3", "n2")
            assert await troubles() == [("quorate_link_cut", sim.full("n2"))]
            sim.heal()
            assert await troubles() == []

    simulate(main)


@pytest.mark.long
def test_the_leader_shows_a_follower_that_falls_behind_and_each_node_its_readiness() -> None:
    async def main() -> None:
        async with Simulation() as sim:
            await sim.run_for(5)
            leader = sim.leader()
            assert leader is not None
            late = next(name for name in sim.names if name != leader)
            first, second = (NodeCollector(sim.node(name)) for name in (leader, late))
            names = {name.split()[0].removesuffix("_total") for name in scraped(first)}
            not_simulated = {"memory_bytes", "disk_free_bytes"}
            assert names == {*GAUGES, *COUNTERS} - not_simulated - {"link_cut", "trouble"}
            assert (
                scraped(second).items() >= {"ready": 1, "store_has_leader": 1, "store_is_leader": 0}.items()
            )
            assert not [name for name in scraped(second) if name.startswith("replica")]
            sim.isolate(late)
            for number in range(20):
                await sim.node(leader).store.txn([], [Put(b"%d" % number, b"")])
            await sim.run_for(15)  # longer than the grace
            assert scraped(first)[f"replica_behind_entries {sim.full(late)}"] >= 20
            assert scraped(first)[f"replica_running {sim.full(late)}"] == 0
            assert scraped(second).items() >= {"live": 1, "ready": 0, "store_has_leader": 0}.items()
            assert [scraped(one)["session_losses_total"] for one in (first, second)] == [0, 1]
            sim.heal()
            await sim.run_for(10)
            assert scraped(first)[f"replica_behind_entries {sim.full(late)}"] == 0

    simulate(main)


class Broken(quorate.Singleton[int]):
    def take_over(self, state: int | None) -> None:
        raise OSError("no database")


class Fragile(quorate.Singleton[int]):
    def ping(self) -> None:
        pass


class Crowded(Fragile):
    partitioned = True


@pytest.mark.long
def test_singletons_are_counted_by_their_condition_through_moves_pauses_and_a_failover() -> None:
    def counts(sim: Simulation) -> list[float]:
        """Wanted, owned by the running nodes together, unowned, failing, paused."""
        found = [scraped(NodeCollector(sim.node(name))) for name in sim.names if sim.running(name)]
        rest = [found[0][f"singletons_{what}"] for what in ("unowned", "failing", "paused")]
        return [found[0]["singletons"], sum(one["singletons_owned"] for one in found), *rest]

    async def main() -> None:
        async with Simulation(seed=1, exports=[Fragile, Broken, Crowded]) as sim:
            await sim.run_for(5.0)
            node = sim.node("n1")
            singletons, collector = node.singletons, NodeCollector(node)

            async def after(change: Coroutine[Any, Any, object]) -> list[float]:
                await sim.start("n1", change)
                await sim.run_for(8.0)
                return counts(sim)

            assert await after(singletons.get(quorate.Name(Fragile, "a"), pin=sim.full("n2"))) == [
                1,
                1,
                0,
                0,
                0,
            ]
            assert await after(singletons.move("a", sim.full("n3"))) == [1, 1, 0, 0, 0]
            assert scraped(collector)["ownership_changes_total"] == 1
            sim.kill("n3")
            await sim.run_for(10.0)
            assert counts(sim) == [1, 1, 0, 0, 0]
            assert await after(singletons.pause("a")) == [1, 0, 0, 0, 1]
            assert scraped(collector)["ownership_changes_total"] == 2
            nowhere = quorate.Where(roles=["gpu"])
            assert await after(singletons.ensure(quorate.Name(Fragile, "b"), where=nowhere)) == [
                2,
                0,
                1,
                0,
                1,
            ]
            assert (await after(singletons.get(quorate.Name(Broken, "c"))))[2:] == [1, 1, 1]
            assert await after(singletons.pause("c")) == [3, 0, 1, 0, 2]
            assert await after(singletons.get(quorate.Name(Crowded, "d"))) == [4, 1, 1, 0, 2]
            assert await after(singletons.pause("d")) == [4, 1, 1, 0, 3]
            for name in "abcd":
                await after(singletons.remove(name))
            assert counts(sim) == [0, 1, 0, 0, 0]  # the partition stays

    simulate(main)


class Crashes(quorate.GenServer):
    def crash(self) -> None:
        raise OSError("on purpose")


def test_a_crash_and_its_restart_are_counted() -> None:
    async def main() -> None:
        async with quorate.Node("a@127.0.0.1", cookie=COOKIE) as one:
            supervisor = await one.start(quorate.Supervisor, [quorate.child(Crashes)])
            (child,) = await supervisor.call(quorate.Supervisor.which_children)
            assert child.pid is not None
            with pytest.raises(quorate.RemoteError):
                await one.ref(child.pid, Crashes).call(Crashes.crash)
            await supervisor.call(quorate.Supervisor.which_children)  # it has handled the exit by then
            found = scraped(NodeCollector(one))
            assert (found["process_crashes_total"], found["supervisor_restarts_total"]) == (1, 1)

    run(main())


def test_names_are_labels_only_on_request_and_never_in_a_scrape_on_the_loop(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(metrics, "AT_A_TIME", 2)
    monkeypatch.setattr(metrics, "ANSWER_S", 60.0)

    def named(collector: NodeCollector) -> dict[str, float]:
        return {name: value for name, value in scraped(collector).items() if name.startswith("singleton_")}

    async def main() -> None:
        async with quorate.Node(
            "a@127.0.0.1", cookie=COOKIE, store="memory", exports=[Fragile, Broken]
        ) as one:
            await one.ready()
            expected: dict[str, float] = {}
            for name in ("a", "b", ("c", 1)):
                await (await one.singleton(quorate.Name(Fragile, name))).call(Fragile.ping)
                status = one.singletons.status_of(name)
                assert status is not None
                expected |= {f"singleton_fence {name}": status.fence, f"singleton_mailbox_messages {name}": 0}
            asked = NodeCollector(one, per_singleton=True)
            assert await asyncio.to_thread(named, asked) == expected
            assert await asyncio.to_thread(named, NodeCollector(one)) == named(asked) == named(asked) == {}
            assert caplog.text.count("the metrics per singleton are left out") == 1
            await one.singleton(quorate.Name(Broken, "broken"))
            while "singleton_failed_starts broken" not in await asyncio.to_thread(named, asked):
                pass

    run(main())


def test_a_scrape_from_another_thread_says_when_the_loop_is_blocked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        (a,) = await names("a")
        one, registry = node(a, [], tmp_path), CollectorRegistry()
        with NodeCollector(one, registry) as collector:
            assert await asyncio.to_thread(scraped, collector) == {"responsive": 1, "live": 1, "ready": 0}
            async with one:
                await one.ready()
                assert registry.get_sample_value("quorate_ready", {"node": a}) == 1
                monkeypatch.setattr(metrics, "ANSWER_S", 0.01)
                found: list[dict[str, float]] = []
                scrape = threading.Thread(target=lambda: found.append(scraped(collector)))
                scrape.start()
                scrape.join()  # blocks the loop
                assert found == [{"responsive": 0}]
        assert list(registry.collect()) == []

    run(main())


def test_nothing_is_read_after_the_loop_has_ended_or_in_a_forked_process(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> NodeCollector:
        return NodeCollector(quorate.Node("a@127.0.0.1", cookie="a cookie for tests"))

    collector = asyncio.run(main())
    assert scraped(collector) == {"responsive": 0}
    monkeypatch.setattr("os.getpid", lambda: 0)
    assert scraped(collector) == {}


@pytest.mark.parametrize(("at", "code"), [(":9102", USAGE), ("a..b:9102", FAILED)])
def test_an_invalid_address_for_metrics_is_one_line(
    at: str, code: int, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("QUORATE_COOKIE", COOKIE)
    assert cli.main(["node", "--name", "a@127.0.0.1", "--metrics", at]) == code
    (line,) = capsys.readouterr().err.splitlines()
    assert "metrics" in line


@pytest.mark.long
def test_the_command_serves_metrics_and_says_when_their_port_is_in_use(tmp_path: Path) -> None:
    at = f"127.0.0.1:{asyncio.run(free_port())}"
    with serving("--name", "a@127.0.0.1", "--metrics", at, cwd=tmp_path) as first:
        first.until("started")
        with urlopen(f"http://{at}/metrics", timeout=30) as answer:
            assert b'quorate_live{node="a@127.0.0.1:' in answer.read()
        with serving("--name", "b@127.0.0.1", "--metrics", at, cwd=tmp_path) as second:
            assert second.end()[0] == FAILED
            assert f"cannot serve metrics at {at}" in second.told[-1]["error"]["message"]
        assert first.end(signal.SIGTERM)[0] == DONE


@pytest.mark.long
def test_clients_that_come_and_go_share_series_whose_counters_never_fall(tmp_path):
    store, timing = f"sqlite://{tmp_path}/quorate.db", Timing(session_ttl_s=30.0, request_s=30.0)

    async def main():
        async with quorate.Node(store=store, exports=[Fragile], timing=timing) as own:
            collector, peers, received = NodeCollector(own), set(), []

            def scrape():
                samples = [one for family in collector.collect() for one in family.samples]
                peers.update(one.labels["peer"] for one in samples if "peer" in one.labels)
                received.append(sum(one.value for one in samples if "bytes_received" in one.name))

            for _ in range(3):
                async with quorate.connect(store=store) as client:
                    await client.entity(Fragile, 1).within(60).call(Fragile.ping)
                    scrape()
                scrape()
            assert peers == {"client-*"}
            assert received == sorted(received) and received[0] < received[-1]

    run(main())
