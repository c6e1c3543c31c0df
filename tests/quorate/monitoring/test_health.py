"""A node is live while its event loop runs, and ready while it can serve: in a program, over HTTP, and for systemd."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import httpx
import pytest

import quorate
from quorate import Health
from quorate.asgi import WithHealth
from quorate.consensus import DiskFailed, Put
from quorate.core import Rate
from quorate.core.host.systemd import ServiceManager
from quorate.jepsen_like import Simulation, simulate
from tests.quorate.test_asgi import alone
from tests.support import run

READY = Health(live=True, ready=True)


@pytest.mark.long
def test_a_node_is_ready_as_soon_as_it_has_a_session_and_stays_live_without_a_majority() -> None:
    async def main() -> None:
        async with Simulation(seed=1) as sim:
            node = await sim.up("n1")
            for _ in range(2):
                await node.ready()
                assert node.health() == READY
                sim.isolate("n1")
                await sim.run_for(20.0)
                assert (node.health().live, node.health().ready) == (True, False)
                sim.heal()

    simulate(main)


@pytest.mark.long
def test_a_node_that_has_a_session_but_gets_no_entries_is_not_ready() -> None:
    async def main() -> None:
        async with Simulation(seed=1) as sim:
            await sim.run_for(5.0)
            leads = sim.leader()
            assert leads is not None
            leader, late = sim.node(leads), sim.node(next(name for name in sim.names if name != leads))
            leader.limit_rate(late.name, Rate(bytes_per_s=20_000), control=True)
            for number in range(10):
                await sim.start(leads, leader.store.txn([], [Put(b"%d" % number, bytes(200_000))]))
            await sim.run_for(10.0)
            assert late.store.session.valid() and not late.health().ready
            assert "s behind the leader's" in late.health().why
            leader.limit_rate(late.name, None, control=True)
            await sim.run_for(10.0)
            assert late.health() == READY

    simulate(main)


def test_a_node_is_not_ready_while_it_starts_drains_or_is_closed_but_while_it_is_cordoned() -> None:
    class Asks(quorate.Application):
        async def start(self, node: Any) -> Any:
            await node.ready()
            assert node.health() == Health(True, False, "the node is still starting")
            return await node.start(quorate.DynamicSupervisor)

    node = quorate.Node("a@127.0.0.1", cookie="a cookie for tests", applications=[Asks()])

    async def main() -> None:
        async with node:
            node.singletons.cordoned = True
            assert node.health() == READY
            await node.drain(1.0)
            assert node.health().live and not node.health().ready and "draining" in node.health().why
        assert node.health() == Health(True, False, "the node is not open")

    run(main())


def test_another_thread_finds_a_node_live_only_while_its_loop_runs() -> None:
    node = alone()

    async def main() -> None:
        async with node:
            await node.ready()
            assert quorate.health(node) == READY
            assert await asyncio.to_thread(quorate.health, node, timeout_s=60.0) == READY
            with ThreadPoolExecutor() as pool:
                blocked = pool.submit(quorate.health, node, timeout_s=0.01).result()
            assert blocked == Health(False, False, "the node's event loop has not responded for 0.01 s")

    assert quorate.health(node) == Health(True, False, "the node is not open")
    run(main())
    assert not quorate.health(node).live


def test_the_routes_answer_with_the_reason_and_leave_other_requests_to_the_application() -> None:
    async def app(scope: Any, receive: Any, send: Any) -> None:
        await send({"type": "http.response.start", "status": 418})
        await send({"type": "http.response.body"})

    async def main() -> None:
        async with alone() as node:
            await node.ready()
            transport = httpx.ASGITransport(WithHealth(app, node), root_path="/shop")
            async with httpx.AsyncClient(transport=transport, base_url="http://test/shop") as client:

                async def ask(path: str, method: str = "GET") -> tuple[int, str]:
                    answer = await client.request(method, path)
                    return answer.status_code, answer.text

                assert [await ask("/readyz"), await ask("/readyz", "HEAD")] == [(200, "ready\n"), (200, "")]
                assert await ask("/other") == await ask("/readyz", "POST") == (418, "")
                node.singletons.draining = True
                assert await ask("/livez") == (200, "live\n")
                assert await ask("/readyz") == (503, node.health().why + "\n")
                node._has_failed(DiskFailed("the disk is full"))
                assert await ask("/livez") == (503, "the disk is full\n")

    run(main())


def test_the_watchdog_of_systemd_is_fed_only_while_the_node_is_live(monkeypatch: pytest.MonkeyPatch) -> None:
    told: list[tuple[str, ...]] = []
    monkeypatch.setattr(ServiceManager, "tell", lambda self, *facts: told.append(facts))
    monkeypatch.setenv("NOTIFY_SOCKET", "/run/systemd/notify")
    monkeypatch.setenv("WATCHDOG_USEC", "3000000")

    async def main() -> None:
        async with Simulation(seed=1, nodes=1) as sim:
            node = await sim.up("n1")
            await node.ready()
            with quorate.notify_systemd(node):
                await sim.run_for(1.5)
                monkeypatch.setattr(node, "health", lambda: Health(False, False, "the disk\nis full"))
                await sim.run_for(1.0)
            await sim.run_for(2.0)

    simulate(main)
    fed = ("WATCHDOG=1", "STATUS=names and singletons are available")
    assert told == [("READY=1",), fed, fed, ("STATUS=the disk is full",), ("STOPPING=1",)]


@pytest.mark.long
def test_a_node_is_not_ready_while_its_log_has_no_room_and_recovers_without_traffic() -> None:
    async def main() -> None:
        async with Simulation(nodes=1, store="sql", seed=1) as sim:
            node = await sim.up("n1")
            await node.ready()
            await sim.run_for(5.0)
            session = node.store.session.id
            with sim.database.trouble("full", calls=["append"]):
                with pytest.raises(quorate.NoQuorum):
                    await sim.start("n1", node.store.txn([], [Put(b"key", b"")], timeout_s=1.0))
                assert node.health() == READY
                for _ in range(3):
                    await sim.run_for(10.0)
                    assert node.health().live and "is full" in node.health().why
                    assert await sim.start("n1", node.store.get(b"key")) is None
            await sim.run_for(5.0)
            assert node.health() == READY and node.store.session.id == session

    simulate(main)
