"""The program of `gateway.md`: its own test, its deploy in the simulation, and real websockets."""

import shutil
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack
from importlib import import_module
from pathlib import Path

import httpx
import pytest
from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect

import quorate
from quorate.cli.shedding import Gateway, Shedding
from quorate.node import admin_client_of
from tests.quorate.test_examples import EXAMPLES, free_base_port

from .pages import DOCS, blocks, matches, run, shell
from .reader import programs

FOLDER = EXAMPLES / "gateway"
GATEWAYS = ("n1", "n2", "n3", "n4")
DEVICES = 120
PATIENCE_S = 90


@pytest.mark.parametrize("name", ["devices.py", "server.py", "test_devices.py"])
def test_the_page_prints_the_example(name: str) -> None:
    _docstring, code = (FOLDER / name).read_text().split("\n\n", 1)
    assert programs("gateway.md")[name] == f"# {name}\n{code}"


@pytest.mark.long
def test_its_own_test_passes_in_both_scopes(tmp_path: Path) -> None:
    shutil.copytree(FOLDER, tmp_path, dirs_exist_ok=True)
    code, output = run("python -m pytest -q test_devices.py --quorate-seed=1", tmp_path)
    assert code == 0 and "2 passed" in output, output


@pytest.fixture
def handler(monkeypatch):
    monkeypatch.syspath_prepend(FOLDER)
    yield import_module("test_devices").handler
    del sys.modules["test_devices"], sys.modules["devices"]


async def shed(node: quorate.Node, gateways: list[str], among: int | None) -> None:
    """What `quorate shed` does."""
    async with AsyncExitStack() as stack:
        asked = [
            Gateway(one, await stack.enter_async_context(admin_client_of(node, one))) for one in gateways
        ]
        await Shedding(node.lowlevel.runtime.clock, asked, "device/", 100, among).run()


@pytest.mark.long
@quorate.sim_test(seeds=1, nodes=5, store="sql", faults="none")
async def test_after_a_deploy_no_gateway_has_much_more_than_its_share(sim, clients, handler) -> None:
    balanced = set(GATEWAYS)  # n5 is the operator's

    async def through_balancer(node, connection) -> None:
        if connection.node in balanced:
            await handler(node, connection)

    async def fullest_over_share() -> float:
        while sum(counts := [len(sim.node(name).registry.claims()) for name in GATEWAYS]) != DEVICES:
            await sim.run_for(1)
        return max(counts) / (DEVICES / len(GATEWAYS))

    for number in range(DEVICES):
        clients.connect(through_balancer, str(number), drop_every_s=None)
    for name in GATEWAYS:
        await fullest_over_share()
        balanced.remove(name)
        await sim.start("n5", shed(sim.node("n5"), [sim.full(name)], None))
        assert sim.node(name).registry.claims() == []
        await sim.stop(name)
        sim.restart(name)
        await sim.start(name, (await sim.up(name)).ready())
        balanced.add(name)
    assert await fullest_over_share() > 1.25

    await sim.start("n5", shed(sim.node("n5"), list(map(sim.full, GATEWAYS)), len(GATEWAYS)))

    assert await fullest_over_share() <= 1.25


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.timeout(400)
def test_real_sockets_are_replaced_listed_and_shed(tmp_path: Path) -> None:
    shutil.copytree(FOLDER, tmp_path, dirs_exist_ok=True)
    _install, export, command, _ = blocks((DOCS / "gateway.md").read_text(), "sh")[0].splitlines()
    with ExitStack() as stack:
        http = stack.enter_context(httpx.Client(trust_env=False, timeout=PATIENCE_S))
        threads = stack.enter_context(ThreadPoolExecutor())

        def start():
            port = free_base_port(())
            own = command.replace("8001", str(port)).removesuffix("&")
            server = stack.enter_context(shell(f"{export}; exec {own}", tmp_path))
            next(matches(server, "Uvicorn running"))
            return server, f"127.0.0.1:{port}"

        def dial(address: str):
            url = f"ws://{address}/devices/lamp"
            return stack.enter_context(connect(url, proxy=None, open_timeout=PATIENCE_S, close_timeout=0))

        def blink(address: str):
            return threads.submit(http.post, f"http://{address}/devices/lamp/blink")

        (first, a), (second, b) = start(), start()
        assert blink(a).result().status_code == 404
        with http.stream("GET", f"http://{b}/online/changes") as response:
            changes = response.iter_lines()
            old = dial(a)
            assert "online lamp" in changes
            hanging = blink(b)
            assert old.recv(PATIENCE_S) == "1 blink"

            new = dial(b)
            assert hanging.result().status_code == 504
            with pytest.raises(ConnectionClosed):
                old.recv(PATIENCE_S)
            assert "online lamp" in changes
            answered = blink(a)
            new.send(new.recv(PATIENCE_S).replace("blink", "done"))
            assert answered.result().text == "done"
            assert http.get(f"http://{b}/online").json()["devices"] == ["lamp"]
            assert http.get(f"http://{a}/count").json() == 1

            code, output = run(f"{export}; quorate shed device/ --pid {second.pid}", tmp_path)
            assert code == 0, output
            with pytest.raises(ConnectionClosed):
                new.recv(PATIENCE_S)
            assert "offline lamp" in changes
        for server in first, second:
            server.terminate()
            assert "Traceback" not in (output := server.communicate()[0]), output
