"""Three nodes in three processes, with logs on disk: the cluster of `registry.py`, and the time without a leader."""

import asyncio
import importlib.util
import json
import signal
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Self

from . import etcd
from .table import Row, measured

FAILOVER_ROUNDS = 10
PEER_FAILOVER_ROUNDS = 5


class Child:
    """A node that runs `benchmarks.child`."""

    def __init__(self, name: str, process: asyncio.subprocess.Process) -> None:
        self.name = name
        self.process = process

    async def line(self) -> dict[str, Any]:
        assert self.process.stdout is not None
        text = await asyncio.wait_for(self.process.stdout.readline(), 60)
        if not text:
            raise RuntimeError(f"{self.name} has exited")
        answer: dict[str, Any] = json.loads(text)
        return answer

    async def ask(self, op: str, *args: object) -> Any:
        """Call a method of `Bench`."""
        assert self.process.stdin is not None
        self.process.stdin.write(json.dumps([op, *args]).encode() + b"\n")
        return (await self.line())["result"]


class Cluster:
    """Three children; `async with Cluster(folder, preset) as cluster`."""

    def __init__(self, folder: Path, preset: str, store: str = "raft") -> None:
        self.folder = folder
        self.store = store
        self.preset = preset
        self.names = [f"{app}@127.0.0.1:{port}" for app, port in zip("abc", etcd.free_ports(3), strict=True)]
        self.children: list[Child] = []

    async def __aenter__(self) -> Self:
        self.children = [await self.start(i) for i in range(3)]
        await asyncio.gather(*(child.line() for child in self.children))
        await asyncio.gather(*(child.ask("write") for child in self.children))
        return self

    async def start(self, i: int) -> Child:
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "benchmarks.child",
            self.names[i], "" if self.store.startswith("etcd") else ",".join(self.names),
            str(self.folder / str(i)), self.preset, self.store,
            stdin=asyncio.subprocess.PIPE, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.DEVNULL,
        )  # fmt: skip
        return Child(self.names[i], process)

    async def __aexit__(self, *exc: object) -> None:
        for child in self.children:
            if child.process.returncode is None:
                child.process.send_signal(signal.SIGKILL)
            await child.process.wait()

    async def leader(self) -> int:
        """Return the index of the child that leads."""
        while True:
            for i, child in enumerate(self.children):
                if (await child.ask("status"))["store"]["role"] == "leader":
                    return i
            await asyncio.sleep(0.02)


async def failover_seconds(preset: str, rounds: int, store: str = "raft") -> list[float]:
    """Return the seconds from the leader's SIGKILL until the next registration through another node succeeds."""
    seconds: list[float] = []
    with TemporaryDirectory() as folder:
        async with Cluster(Path(folder), preset, store) as cluster:
            for _ in range(rounds):
                leader = await cluster.leader()
                asked = cluster.children[(leader + 1) % 3]
                started = time.perf_counter()
                cluster.children[leader].process.send_signal(signal.SIGKILL)
                await asked.ask("write")
                seconds.append(time.perf_counter() - started)
                await cluster.children[leader].process.wait()
                cluster.children[leader] = await cluster.start(leader)
                await cluster.children[leader].line()
                await cluster.children[leader].ask("write")
    return seconds


async def etcd_failover_seconds(rounds: int) -> list[float]:
    """Return the seconds from the SIGKILL of etcd's leader until the next registration succeeds."""
    seconds: list[float] = []
    for _ in range(rounds):
        with TemporaryDirectory() as folder:
            async with (
                etcd.Etcd(Path(folder)) as members,
                Cluster(Path(folder), "lan", members.address) as cluster,
            ):
                leader = await members.leader()
                started = time.perf_counter()
                members.members[leader].send_signal(signal.SIGKILL)
                await cluster.children[0].ask("write")
                seconds.append(time.perf_counter() - started)
    return seconds


async def failover_rows() -> list[Row]:
    rows = []
    for preset in ("lan", "local"):
        seconds = await failover_seconds(preset, FAILOVER_ROUNDS)
        rows.append(measured("leader killed → next write", "quorate", "s", seconds, f"preset {preset}"))
    if importlib.util.find_spec("pysyncobj") is not None:
        seconds = await failover_seconds("lan", FAILOVER_ROUNDS, "pysyncobj")
        title = "leader killed → next write"
        rows.append(measured(title, "quorate, store pysyncobj", "s", seconds, "preset lan"))
    if etcd.installed():
        seconds = await etcd_failover_seconds(PEER_FAILOVER_ROUNDS)
        rows.append(measured("leader killed → next write", "quorate, store etcd", "s", seconds, "preset lan"))
        with TemporaryDirectory() as folder:
            seconds = await etcd.failover(Path(folder), PEER_FAILOVER_ROUNDS)
            rows.append(measured("leader killed → next write", "etcd", "s", seconds, "default timeouts"))
    return rows


def failover() -> list[Row]:
    return asyncio.run(failover_rows())
