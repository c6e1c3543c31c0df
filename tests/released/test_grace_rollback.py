"""The upgrade guide's way back to 0.6.0 works, after a session has resumed in a database."""

import subprocess
import sys

import pytest

from .code import LAST, ROOT, environment, source_of

pytestmark = pytest.mark.long

URL = "sqlite://quorate.db"
PROGRAM = f"""
import os, sys, time
from dataclasses import dataclass
import quorate

@dataclass
class Count:
    value: int = 0

class Counter(quorate.Durable[Count], name="Counter"):
    def add(self):
        self.state.value += 1
        return self.state.value

async def main(end=None):
    grace = {{"grace_s": 60}} if end else {{}}
    async with quorate.Node(store="{URL}", topology="none", preset="local", exports=[Counter], **grace) as node:
        await node.ready()
        print("count", await node.entity(Counter, "a").within(30).call(Counter.add), flush=True)
        while end and not node.store.session.resumptions:
            time.sleep(node.store.session.valid_for_s() + 0.01)
            await node.ready()
        if end == "kill":
            os._exit(0)

quorate.run(main(*sys.argv[1:]))
"""


@pytest.mark.parametrize("end", ["close", "kill"])
def test_a_seal_and_its_release_let_the_last_release_start_again(end, tmp_path, tmp_path_factory):
    def python(source, *arguments):
        ran = subprocess.run(
            [sys.executable, *arguments],
            cwd=tmp_path,
            env=environment(source),
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        return ran.stdout + ran.stderr

    old = source_of(LAST, tmp_path_factory)
    (tmp_path / "program.py").write_text(PROGRAM)
    assert "count 1" in python(ROOT, "program.py", end)
    assert "upgrade it" in python(old, "program.py")
    assert "none is running" in python(ROOT, "-m", "quorate", "status", "--store", URL)
    assert "refuses nodes" in python(ROOT, "-m", "quorate", "store", "seal", URL)
    assert "accepts nodes again" in python(ROOT, "-m", "quorate", "store", "release", URL)
    assert "count 2" in python(old, "program.py")
