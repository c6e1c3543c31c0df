"""A node of 0.3.0 owns a partition for a while, which has hints in its front and in a page."""

import json

import pytest

from tests.quorate import test_upgrade
from tests.quorate.test_upgrade import ROOT
from tests.released import test_rows_and_old_nodes as mixed

before = test_upgrade.before

PROGRAM = """
import asyncio, dataclasses, json, os, sys, time
import quorate

@dataclasses.dataclass
class Nothing:
    count: int = 0

NEW = hasattr(quorate, "transaction")
rang = asyncio.Queue()

class Bell(quorate.Durable[Nothing] if NEW else quorate.Durable, name="bell"):
    async def set(self, note):
        await self.set_reminder(self.ring, note, after_s=86_400, name=note)

    def ring(self, note):
        rang.put_nowait(note)

async def main(name, voter):
    if NEW:
        from quorate.registry.due import pages, waker
        pages.FAR_LIMIT, waker.TIDY_S = 0, 0.01
    if os.path.exists("tomorrow"):
        quorate.core.RealClock.wall = lambda _: time.time() + 86_400
    place = {"voters": [voter], "data_dir": "data"} if name == voter else {"cluster": [voter]}
    async with quorate.Node(name, cookie="only-for-this-test", exports=[Bell], weight=int(name[0] in WORKERS), **place) as node:
        await node.ready(timeout_s=60)
        print("ready", flush=True)
        while words := (await asyncio.to_thread(sys.stdin.readline)).split():
            match words:
                case ["set", key, note]:
                    reply = await node.entity(Bell, key).within(60).call(Bell.set, note)
                case ["paged"]:
                    while not (reply := any(pages.PAGE in one.key for one in await node.store.range(b"sp/"))):
                        await asyncio.sleep(0.01)
                case ["keys"]:
                    reply = sorted([key async for key in node.entities(Bell).keys()])
                case ["rang"]:
                    reply = await rang.get()
            print(json.dumps(reply), flush=True)
        if name != voter:
            await node.drain(60)

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.timeout(120)
@pytest.mark.parametrize("before", [test_upgrade.LAST], indirect=True)
def test_an_old_owner_lists_no_hint_and_the_reminders_of_both_releases_go_on(before, tmp_path, monkeypatch):
    monkeypatch.setattr(mixed, "PROGRAM", PROGRAM)
    with mixed.nodes(tmp_path, workers="bc") as start:
        voter, new = start("a", ROOT), start("b", ROOT)
        voter.ask("set x new")
        voter.ask("paged")
        old = start("c", before)
        new.stop()
        old.ask("set x old")
        assert json.loads(old.ask("keys")) == ["x"]
        (tmp_path / "tomorrow").touch()
        new, rang = start("b", ROOT), set()
        old.stop()
        while len(rang) < 2:
            rang.add(json.loads(new.ask("rang")))
        assert rang == {"new", "old"}
