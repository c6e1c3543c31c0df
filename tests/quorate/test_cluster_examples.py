"""The examples with three nodes go on when one is killed."""

import asyncio
import importlib.util
import json
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from queue import Queue
from threading import Thread
from typing import Any

import pytest

from quorate.jepsen_like import Simulation, simulate

from .test_examples import EXAMPLES, free_base_port


class Programs:
    """Processes of one example, and the lines that they print."""

    def __init__(self, stack: ExitStack, folder: Path, example: str, parts: list[str], *options: str) -> None:
        self.port = free_base_port((1, 2, 100, 101, 102))
        self.processes: dict[str, subprocess.Popen[str]] = {}
        self._lines: Queue[tuple[str, str]] = Queue()
        for part in parts:
            command = [sys.executable, str(EXAMPLES / example), part, str(self.port), *options]
            process = subprocess.Popen(
                command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, cwd=folder
            )
            self.processes[part] = stack.enter_context(process)
            reader = Thread(target=self._read, args=(part,))
            reader.start()
            stack.callback(reader.join)
            stack.callback(process.kill)

    def _read(self, part: str) -> None:
        for line in self.processes[part].stdout or ():
            self._lines.put((part, line.strip()))

    def next(self, text: str, *, by: str = "") -> tuple[str, str]:
        """The next line that contains the text, and who has printed it."""
        while text not in (found := self._lines.get(timeout=60))[1] or by not in found[0]:
            pass
        return found

    def serving(self) -> None:
        for _ in "abc":
            self.next("Uvicorn running")

    def http(self, letter: str, path: str, method: str = "GET") -> Any:
        url = f"http://127.0.0.1:{self.port + 100 + 'abc'.index(letter)}{path}"
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(urllib.request.Request(url, method=method), timeout=60) as reply:
            return json.load(reply)


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[..., Programs]]:
    with ExitStack() as stack:
        yield lambda *arguments: Programs(stack, tmp_path, *arguments)


@pytest.mark.long
@pytest.mark.nightly
def test_each_bot_connects_again_and_none_is_refused(start: Callable[..., Programs]) -> None:
    bots, nodes = start("bots.py", ["service", *"abc"]), {}

    def until(condition: Callable[[], bool]) -> None:
        while not condition():
            bot, _, node, status = bots.next(" from ", by="service")[1].split(" ", 3)
            assert status == "200 OK"
            nodes[bot] = node[0]

    until(lambda: len(nodes) == 6 and "a" in nodes.values())
    bots.processes["a"].kill()
    until(lambda: "a" not in nodes.values())


@pytest.mark.long
@pytest.mark.nightly
def test_the_servers_of_the_document_show_the_same_lines(start: Callable[..., Programs]) -> None:
    document = start("document.py", [*"abc"])
    document.serving()
    for letter in "aab":  # the second request is a repetition
        document.http(letter, f"/notes/lines?id={letter}&text=from-{letter}", "POST")
    document.processes[document.next(" /notes/")[0]].kill()
    assert document.http("c", "/notes/lines?after=0") == ["from-a", "from-b"]
    assert document.http("c", "/other/lines?after=0") == []


@pytest.mark.long
@pytest.mark.nightly
def test_the_servers_of_the_cron_count_the_same_orders(start: Callable[..., Programs]) -> None:
    cron = start("cron.py", [*"abc"])
    cron.serving()
    for letter in "abc":
        cron.http(letter, "/orders", "POST")
    cron.processes["a"].kill()
    sales = cron.http("b", "/")
    assert sales["orders"] + sum(orders for _, orders in sales["reports"]) == 3


def test_the_cron_reports_once_for_each_minute_of_an_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    spec = importlib.util.spec_from_file_location("cron", EXAMPLES / "cron.py")
    assert spec is not None and spec.loader is not None
    cron = importlib.util.module_from_spec(spec)
    monkeypatch.setitem(sys.modules, "cron", cron)
    spec.loader.exec_module(cron)

    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[cron.Reporter]) as sim:
            await (await sim.node("n1").singleton(cron.REPORTER)).call(cron.Reporter.order)
            await sim.run_for(1)
            sim.crash("n1")
            await sim.run_for(180)
            sim.restart("n1")
            await asyncio.gather(sim.up("n1"), sim.run_for(10))
            sales = await (await sim.node("n1").singleton(cron.REPORTER)).call(cron.Reporter.read)
            assert [orders for _, orders in sales.reports][:3] == [1, 0, 0] and len(sales.reports) <= 4

    simulate(main)
