"""A running cluster of the last release is upgraded node by node. `tests/released/` has the data of stopped ones."""

import asyncio
import io
import os
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from quorate.core import RealEntropy, RealNetwork
from tests.ports import free_ports

ROOT = Path(__file__).parents[2]
SPEAKS = SECOND, LAST = "9c7a5bea", "fd751cf4"
"""The releases whose protocol the present code must speak."""

PROGRAM = """
import asyncio, contextlib, sys
import quorate


class Ledger(quorate.Singleton[int]):
    balance = 0

    def take_over(self, state: int | None) -> None:
        self.balance = state or 0

    def hand_over(self) -> int:
        return self.balance

    def post(self, amount: int) -> int:
        self.balance += amount
        return self.balance

    def place(self) -> str:
        return self.pid.node


class Echo(quorate.GenServer):
    def say(self, words: str) -> str:
        return words


async def obey(node: quorate.Node, order: str, *arguments: str) -> object:
    ledger = await node.singleton(quorate.Name(Ledger, "ledger"))
    match order:
        case "post":
            return await ledger.within(30).call(Ledger.post, int(arguments[0]))
        case "move":
            async with asyncio.timeout(60):  # a node that has just started is no target yet
                while (place := await ledger.within(30).call(Ledger.place)) != arguments[0]:
                    with contextlib.suppress(quorate.SingletonError):
                        await node.singletons.move("ledger", arguments[0])
                    await asyncio.sleep(0.1)
                return place
        case "register":
            await node.registry.register(arguments[0], await node.start(Echo))
            return "registered"
        case "call":
            echo = await node.registry.whereis(quorate.Name(Echo, arguments[0]))
            return echo and await echo.call(Echo.say, "hello")


async def main(name: str, *voters: str) -> None:
    async with quorate.Node(
        name, cookie="only-for-this-test", voters=voters, data_dir=name, exports=[Ledger], preset="lan"
    ) as node:
        if hasattr(node, "set_tracer"):
            from opentelemetry.sdk.trace import TracerProvider
            from quorate.integrations.otel import instrument

            instrument(node, TracerProvider())  # earlier versions have to ignore the traces
        await node.ready(timeout_s=60)
        print("ready", flush=True)
        while order := await asyncio.to_thread(sys.stdin.readline):
            print(await obey(node, *order.split()), flush=True)


asyncio.run(main(*sys.argv[1:]))
"""


class Running:
    """One node of the cluster, as a process with the code in `source`."""

    def __init__(self, name: str, voters: list[str], source: Path, cwd: Path) -> None:
        self.name = name
        self._process = subprocess.Popen(
            [sys.executable, "program.py", name, *voters],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            cwd=cwd,
            env={**os.environ, "PYTHONPATH": str(source)},
        )

    def line(self) -> str:
        assert self._process.stdout is not None
        line = self._process.stdout.readline().strip()
        assert line, f"{self.name} has ended"
        return line

    def ask(self, order: str) -> str:
        assert self._process.stdin is not None
        self._process.stdin.write(f"{order}\n")
        self._process.stdin.flush()
        return self.line()

    def stop(self) -> None:
        """End it in good order."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        assert self._process.wait(60) == 0
        self.kill()

    def kill(self) -> None:
        self._process.kill()  # nothing, where it has ended
        with self._process:  # closes the pipes
            pass


def source_of(commit: str, folder: Path) -> Path:
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"this clone has no history back to {commit}: `git fetch --unshallow`")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extractall(folder, filter="fully_trusted")
    return folder


@pytest.fixture(params=SPEAKS)
def before(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The code of an earlier version."""
    return source_of(request.param, tmp_path_factory.mktemp("before"))


@pytest.fixture
def nodes(before: Path, tmp_path: Path) -> Iterator[dict[str, Running]]:
    """Three nodes of the version before, by name."""
    (tmp_path / "program.py").write_text(PROGRAM)
    ports = asyncio.run(free_ports(RealNetwork(), RealEntropy(), 3))
    names = [f"{letter}@127.0.0.1:{port}" for letter, port in zip("abc", ports, strict=True)]
    running = {name: Running(name, names, before, tmp_path) for name in names}
    try:
        for node in running.values():
            assert node.line() == "ready"
        yield running
    finally:
        for node in running.values():
            node.kill()


@pytest.mark.slow
@pytest.mark.long
def test_a_cluster_is_upgraded_node_by_node(nodes: dict[str, Running], tmp_path: Path) -> None:
    names = list(nodes)
    balance = 0
    for name in names:
        for asked in nodes.values():
            balance += 1
            assert asked.ask("post 1") == str(balance)
        nodes[name].stop()
        nodes[name] = Running(name, names, ROOT, tmp_path)
        assert nodes[name].line() == "ready"
        other = names[names.index(name) - 1]
        for target in (name, other, name):
            assert nodes[other].ask(f"move {target}") == target
            for asked in nodes.values():
                balance += 1
                assert asked.ask("post 1") == str(balance)
        assert nodes[name].ask(f"register echo/{name}") == "registered"
        for asked in nodes.values():
            assert asked.ask(f"call echo/{name}") == "hello"
