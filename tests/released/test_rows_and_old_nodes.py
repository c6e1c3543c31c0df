"""A node of 0.2.0 joins new ones, whose large state has records of single rows, and takes that state over.

That is also the way back for a single node, as the changelog describes it.
"""

import asyncio
import json
from contextlib import ExitStack, contextmanager

import pytest

from quorate.core import RealEntropy, RealNetwork
from tests.ports import free_ports
from tests.quorate import test_upgrade
from tests.quorate.test_upgrade import ROOT, Running

before = test_upgrade.before

PROGRAM = """
import asyncio, json, logging, sys
import quorate

class Large(quorate.Durable, name="large"):
    def fill(self):
        self.state["rows"] = dict.fromkeys(range(2000), "x" * 50)

    def change(self, key):
        self.state["rows"][key] = "new"
        del self.state["rows"][key + 1]

    def read(self):
        return [self.state["rows"].get(key, "")[:3] for key in range(5)]

class Folded(logging.Handler):
    seen = asyncio.Event()

    def emit(self, record):
        if record.getMessage().startswith("all stored states are in the format of the second release"):
            self.seen.set()

async def main(name, voter):
    logging.getLogger("quorate.registry").setLevel("INFO")
    logging.getLogger("quorate.registry").addHandler(Folded())
    place = {"voters": [voter], "data_dir": "data"} if name == voter else {"cluster": [voter]}
    weight = int(name[0] in WORKERS)
    async with quorate.Node(name, cookie="only-for-this-test", exports=[Large], weight=weight, **place) as node:
        await node.ready(timeout_s=60)
        print("ready", flush=True)
        while words := (await asyncio.to_thread(sys.stdin.readline)).split():
            if words == ["rows"]:
                reply = sum(one.value[:1] == b"\\xc1" for one in await node.store.range(b"sp/"))
            elif words == ["folded"]:
                reply = await Folded.seen.wait()
            else:
                reply = await node.entity(Large, 1).within(60).call(getattr(Large, words[0]), *map(int, words[1:]))
            print(json.dumps(reply), flush=True)
        if name != voter:
            await node.drain(60)

asyncio.run(main(*sys.argv[1:]))
"""


pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(120),
    pytest.mark.parametrize("before", [test_upgrade.SECOND], indirect=True),
]


@contextmanager
def nodes(tmp_path, workers):
    """Yields a function that starts a, b or c. The voter is a, and only the `workers` run objects."""
    (tmp_path / "program.py").write_text(f"WORKERS = {workers!r}{PROGRAM}")
    ports = asyncio.run(free_ports(RealNetwork(), RealEntropy(), 3))
    names = [f"{letter}@127.0.0.1:{port}" for letter, port in zip("abc", ports, strict=True)]

    def start(letter, source):
        node = Running(names["abc".index(letter)], names[:1], source, tmp_path)
        running.callback(node.kill)
        assert node.line() == "ready"
        return node

    with ExitStack() as running:
        yield start


def test_a_single_node_goes_back_after_an_old_member_has_joined(before, tmp_path):
    with nodes(tmp_path, workers="a") as start:
        new = start("a", ROOT)
        new.ask("fill")
        new.ask("change 0")
        assert new.ask("rows") == "2"
        member = start("b", before)
        new.ask("folded")
        new.ask("change 2")
        new.stop()
        member.kill()
        old = start("a", before)
        assert json.loads(old.ask("read")) == ["new", "", "new", "", "xxx"]
        assert old.ask("rows") == "0"


def test_an_old_node_gets_all_changes_and_its_own_last(before, tmp_path):
    with nodes(tmp_path, workers="bc") as start:
        voter, new = start("a", ROOT), start("b", ROOT)
        voter.ask("fill")
        voter.ask("change 0")
        assert voter.ask("rows") == "2"
        old = start("c", before)
        new.stop()
        voter.ask("change 2")
        assert voter.ask("rows") == "0"
        start("b", ROOT)
        old.stop()
        assert json.loads(voter.ask("read")) == ["new", "", "new", "", "xxx"]
