"""The state of a node as metrics for Prometheus."""

import asyncio
import signal
import threading
from pathlib import Path
from urllib.request import urlopen

import pytest
from prometheus_client import CollectorRegistry

import quorate
from quorate import cli, metrics
from quorate.cli.failures import DONE, FAILED, USAGE
from quorate.consensus import Put
from quorate.jepsen_like import Simulation, simulate
from quorate.metrics import COUNTERS, GAUGES, NodeCollector
from tests.support import run

from .node_in_thread import COOKIE, free_port
from .test_node import names, node
from .test_serving import serving


def scraped(collector: NodeCollector) -> dict[str, float]:
    """The values by the names of their gauges, followed by that of the replica if they have one."""
    return {
        f"{sample.name.removeprefix('quorate_')} {sample.labels.get('replica', '')}".strip(): sample.value
        for family in collector.collect()
        for sample in family.samples
    }


def test_the_leader_shows_a_follower_that_falls_behind_and_each_node_its_readiness() -> None:
    async def main() -> None:
        async with Simulation() as sim:
            await sim.run_for(5)
            leader = sim.leader()
            assert leader is not None
            late = next(name for name in sim.names if name != leader)
            first, second = (NodeCollector(sim.node(name)) for name in (leader, late))
            names = {name.split()[0] for name in scraped(first)}
            assert names >= {*GAUGES, "lane_bytes_sent_total"} and len(names) == len(GAUGES) + len(COUNTERS)
            assert (
                scraped(second).items() >= {"ready": 1, "store_has_leader": 1, "store_is_leader": 0}.items()
            )
            assert not [name for name in scraped(second) if name.startswith("replica")]
            sim.isolate(late)
            for number in range(20):
                await sim.node(leader).store.txn([], [Put(b"%d" % number, b"")])
            await sim.run_for(10)
            assert scraped(first)[f"replica_behind_entries {sim.full(late)}"] >= 20
            assert scraped(first)[f"replica_running {sim.full(late)}"] == 0
            assert scraped(second).items() >= {"live": 1, "ready": 0, "store_has_leader": 0}.items()
            sim.heal()
            await sim.run_for(10)
            assert scraped(first)[f"replica_behind_entries {sim.full(late)}"] == 0

    simulate(main)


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


def test_the_page_for_operators_names_each_gauge() -> None:
    page = (Path(__file__).parents[2] / "docs" / "production.md").read_text()
    assert [gauge for gauge in GAUGES if f"`quorate_{gauge}`" not in page] == []
