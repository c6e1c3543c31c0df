"""A node of the last release joins new ones, whose large state has records of single rows, and takes that state over."""

import asyncio
import json
from contextlib import ExitStack

import pytest

from quorate.core import RealEntropy, RealNetwork
from tests.ports import free_ports
from tests.quorate import test_upgrade
from tests.quorate.test_upgrade import ROOT, Running

before = test_upgrade.before

PROGRAM = """
import asyncio, json, sys
import quorate

class Large(quorate.Durable, name="large"):
    def fill(self):
        self.state["rows"] = dict.fromkeys(range(2000), "x" * 50)

    def change(self, key):
        self.state["rows"][key] = "new"
        del self.state["rows"][key + 1]

    def read(self):
        return [self.state["rows"].get(key, "")[:3] for key in range(5)]

async def main(name, voter):
    place = {"voters": [voter], "data_dir": "data", "weight": 0} if name == voter else {"cluster": [voter]}
    async with quorate.Node(name, cookie="only-for-this-test", exports=[Large], **place) as node:
        await node.ready(timeout_s=60)
        print("ready", flush=True)
        while words := (await asyncio.to_thread(sys.stdin.readline)).split():
            if words == ["rows"]:
                reply = sum(one.value[:1] == b"\\xc1" for one in await node.store.range(b"sp/"))
            else:
                reply = await node.entity(Large, 1).within(60).call(getattr(Large, words[0]), *map(int, words[1:]))
            print(json.dumps(reply), flush=True)
        if name != voter:
            await node.drain(60)

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.timeout(120)
def test_an_old_node_gets_all_changes_and_its_own_last(before, tmp_path):
    (tmp_path / "program.py").write_text(PROGRAM)
    ports = asyncio.run(free_ports(RealNetwork(), RealEntropy(), 3))
    names = [f"{letter}@127.0.0.1:{port}" for letter, port in zip("abc", ports, strict=True)]

    def start(name, source):
        node = Running(name, names[:1], source, tmp_path)
        running.callback(node.kill)
        assert node.line() == "ready"
        return node

    with ExitStack() as running:
        voter, new = start(names[0], ROOT), start(names[1], ROOT)
        voter.ask("fill")
        voter.ask("change 0")
        assert voter.ask("rows") == "2"
        old = start(names[2], before)
        new.stop()
        voter.ask("change 2")
        assert voter.ask("rows") == "0"
        start(names[1], ROOT)
        old.stop()
        assert json.loads(voter.ask("read")) == ["new", "", "new", "", "xxx"]
