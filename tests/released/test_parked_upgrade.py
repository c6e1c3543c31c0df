"""A real node of the last release parks states. They are merged once, while the cluster is upgraded node by node.

Each kind has two objects. The second one is parked in the middle of a message.
"""

import json
import shutil
from contextlib import ExitStack
from pathlib import Path

import pytest

from .club import KINDS
from .code import LAST, ROOT, Running, node_names, source_of

PROGRAM = """
import asyncio, json, os, sys
import quorate
from club import EXPORTS, KINDS, SLOW_CALLS, Guests, find, first_on

async def obey(node, order, word=None, *keys):
    if order == "own":
        unused = iter(range(1000))
        return [await first_on(node.name, node, kind, unused) for kind in [*KINDS] * 2]
    if order == "unpark":
        async with asyncio.timeout(120):
            while os.path.exists(f"{node.name}/parked/states.log"):
                await asyncio.sleep(0.05)
        return None
    refs = [await find(node, kind, int(key)) for kind, key in zip([*KINDS] * 2, keys)]
    if order == "change":
        for ref in refs[:len(KINDS)]:
            await ref.call(Guests.add, word)
        for ref in refs[len(KINDS):]:
            ref.cast(Guests.add_slowly, word)
        while len(SLOW_CALLS) < len(KINDS):
            await asyncio.sleep(0.05)
        return None
    if order != "await":
        return [await ref.call(getattr(Guests, order), word) for ref in refs]
    async with asyncio.timeout(120):
        for ref in refs:
            while word not in await ref.call(Guests.read):
                await asyncio.sleep(0.05)
    return [await ref.call(Guests.read) for ref in refs]

async def main(name, *voters):
    async with quorate.Node(name, cookie="only-for-this-test", voters=voters, data_dir=name, exports=EXPORTS) as node:
        await node.ready(timeout_s=60)
        print(json.dumps(quorate.__file__), flush=True)
        while order := await asyncio.to_thread(sys.stdin.readline):
            print(json.dumps(await obey(node, *order.split())), flush=True)
        await node.drain(10 if os.path.exists("drain") else 0.1)

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.parametrize("merger", ["old", "new"])
def test_the_states_that_an_old_node_has_parked_are_merged_once(merger, tmp_path, tmp_path_factory):
    """An old owner gets them from the upgraded node, or a new owner from the node that is still old."""
    (tmp_path / "program.py").write_text(PROGRAM)
    shutil.copy(Path(__file__).with_name("club.py"), tmp_path)
    a, b, c = names = node_names("abc")
    old, nodes = source_of(LAST, tmp_path_factory), {}

    def start(source, *some):
        for name in some:
            nodes[name] = Running(name, names, source, tmp_path)
            running.callback(nodes[name].kill)
        for name in some:
            assert Path(json.loads(nodes[name].line())).is_relative_to(source)

    def upgrade(*some):
        for name in some:
            nodes[name].stop()
            start(ROOT, name)

    def tell(name, order):
        return json.loads(nodes[name].ask(f"{order} {' '.join(map(str, keys))}"))

    with ExitStack() as running:
        start(old, a, b, c)
        keys = json.loads(nodes[a].ask("own"))
        tell(a, "save saved")
        tell(a, "change parked")
        for name in (b, c):
            nodes[name].kill()
        nodes[a].stop()
        assert (tmp_path / a / "parked/states.log").exists()

        (tmp_path / "drain").touch()
        start(old, b, c)
        tell(b, "save living")
        assert tell(b, "await living") == [["living", "saved"]] * len(keys)
        if merger == "new":
            upgrade(b, c)
        start(old if merger == "new" else ROOT, a)
        merged_once = [["living", "parked", "saved"]] * len(KINDS)
        merged_once += [["interrupted", "living", "parked", "saved"]] * len(KINDS)
        assert tell(b, "await parked") == merged_once
        upgrade(*([a] if merger == "new" else [b, c]))
        nodes[a].ask("unpark")
        assert tell(a, "await parked") == merged_once
