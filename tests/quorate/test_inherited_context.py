"""Threads that inherit the context of their starter, as they do by default on the free-threaded build."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from quorate.core.host.thread_context import PREFIX

PROGRAM = """
import asyncio, contextvars
from concurrent.futures import ThreadPoolExecutor
import quorate

POOLS = ThreadPoolExecutor(1), ThreadPoolExecutor(1)
OWN = contextvars.ContextVar("own")

from dataclasses import dataclass

@dataclass
class Nothing: ...

class Report(quorate.Durable[Nothing], name="report"):
    async def render(self):
        OWN.set("inherited")
        await asyncio.get_running_loop().run_in_executor(POOLS[0], int)
        POOLS[1].submit(int).result()

class Echo(quorate.Durable[Nothing], name="echo"):
    def say(self, word):
        return word

with quorate.start(store="memory", exports=[Report, Echo], preset="wan", cookie="only-for-this-test") as cluster:
    cluster.entity(Report, "june").within(30).call(Report.render)
    cluster.run(cluster.node.entities(Report).delete("june"))
    for pool in POOLS:
        print(pool.submit(lambda: cluster.entity(Echo, 1).within(30).call(Echo.say, OWN.get())).result())
"""


@pytest.mark.long
def test_a_thread_of_a_pool_outlives_the_object_that_has_caused_its_start():
    command = [sys.executable, "-X", "thread_inherit_context=1", "-c", PROGRAM]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.stdout.split() == ["inherited", "inherited"], done.stderr


def test_each_context_variable_of_the_library_has_the_prefix():
    root = Path(__file__).parents[2]
    sources = [
        path
        for folder in ("core", "consensus", "registry", "quorate")
        for path in (root / folder).rglob("*.py")
    ]
    names = [
        name for path in sources for name in re.findall(r'ContextVar\(\s*"(\w+)"', path.read_text("utf-8"))
    ]
    assert names and [name for name in names if not name.startswith(PREFIX)] == []
