"""What the operator's page costs: three nodes with 10,000 singletons, `quorate ui`, and no tab or one.

A tab is a client that reads the stream of events; the browser's own work is not counted. The nodes work also while nobody looks, so
their cost is the difference to the quiet periods before and after. Needs Linux.
"""

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import httpx

import quorate
from quorate.dashboard.access import SESSION_HEADER
from quorate.dashboard.peers import UNUSED_S
from quorate.dashboard.query import VIEWS

from .etcd import free_ports
from .table import Row, measured

COOKIE = "only-for-this-benchmark"
PRESET = "wan"  # few heartbeats, because the cost of the page is smaller than the noise in theirs
COUNT = 10_000
ROUNDS = 3
PERIOD_S = 10.0
UNIT = "% of a core"


class Thing(quorate.Singleton[int], name="Thing"):
    def ping(self) -> None:
        pass


def run(views: Sequence[str] = tuple(VIEWS), rounds: int = ROUNDS) -> list[Row]:
    if sys.platform != "linux":
        return []
    names = [f"{app}@127.0.0.1:{port}" for app, port in zip("abc", free_ports(3), strict=True)]
    with TemporaryDirectory() as folder, ExitStack() as stack:

        def start(*arguments: str) -> "subprocess.Popen[str]":
            command, environment = (
                [sys.executable, "-m", "quorate", *arguments],
                os.environ | {"QUORATE_COOKIE": COOKIE},
            )
            process = stack.enter_context(
                subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True)
            )
            stack.callback(process.kill)
            return process

        options = "--voters", ",".join(names), "--preset", PRESET, "--export", "benchmarks.dashboard:Thing"
        nodes = [
            start("node", "--name", name, "--data-dir", f"{folder}/{name[0]}", *options) for name in names
        ]
        asyncio.run(_fill(names))
        ui = start("ui", "--node", names[0], "--port", "0")
        assert ui.stdout is not None
        url, token = next(line for line in ui.stdout if "#token=" in line).strip().split("/#token=")
        client = stack.enter_context(httpx.Client(base_url=url, headers={"origin": url}, trust_env=False))
        client.headers[SESSION_HEADER] = client.post("/session", json={"token": token}).json()["session"]
        return _measure(client, ui.pid, [node.pid for node in nodes], views, rounds)


async def _fill(names: list[str]) -> None:
    async with quorate.Node(
        "filler@127.0.0.1", cookie=COOKIE, cluster=names, preset=PRESET, weight=0, exports=[Thing]
    ) as node:
        await node.ready()
        for first in range(0, COUNT, 250):
            wanted = [quorate.Name(Thing, f"thing/{number}") for number in range(first, first + 250)]
            refs = await asyncio.gather(*(node.singleton(name, timeout_s=60) for name in wanted))
            await asyncio.gather(*(ref.within(60).call(Thing.ping) for ref in refs))


def _measure(client: httpx.Client, ui: int, nodes: list[int], views: Sequence[str], rounds: int) -> list[Row]:
    def period(view: str | None) -> tuple[float, float]:
        """The load of the command, and of all nodes together."""
        if view is None:
            time.sleep(2 * UNUSED_S + 1)  # until the connections are closed
        else:
            client.get("/view", params={"view": view})  # the first look counts all singletons
        began, before = time.monotonic(), (_cpu_s([ui]), _cpu_s(nodes))
        if view is None:
            time.sleep(PERIOD_S)
        else:
            client.get("/events", params={"view": view}).raise_for_status()  # the stream ends after 10 s
        elapsed_s = time.monotonic() - began
        return 100 * (_cpu_s([ui]) - before[0]) / elapsed_s, 100 * (_cpu_s(nodes) - before[1]) / elapsed_s

    quiet = [period(None)]
    loads: dict[str, list[tuple[float, float]]] = {view: [] for view in views}
    for _ in range(rounds):
        looked = {view: period(view) for view in views}
        quiet.append(period(None))
        for view, (own, theirs) in looked.items():
            loads[view].append((own, theirs - (quiet[-2][1] + quiet[-1][1]) / 2))
    rows = [
        measured("page: nobody looks", "quorate ui", UNIT, [own for own, _ in quiet]),
        measured(
            "page: nobody looks", "three nodes, their usual work", UNIT, [theirs for _, theirs in quiet]
        ),
    ]
    for view, some in loads.items():
        rows.append(measured("page: one tab, quorate ui", view, UNIT, [own for own, _ in some]))
        rows.append(
            measured("page: one tab, added to three nodes", view, UNIT, [theirs for _, theirs in some])
        )
    return rows


def _cpu_s(pids: list[int]) -> float:
    """The processor time of the main threads."""
    return sum(int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) for pid in pids) / 1e9
