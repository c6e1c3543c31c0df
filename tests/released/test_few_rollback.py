"""0.6.0 cannot run a singleton with `partitioned = 64`, and neither starts a second one nor leaves the state of one that it removes."""

import subprocess
import sys

import pytest

from .code import LAST, ROOT, environment, source_of

pytestmark = pytest.mark.long

PROGRAM = """
import sys
import quorate

class Room(quorate.Singleton[int], name="room"):
    partitioned = 64

    def take_over(self, state):
        self.visits = state or 0

    async def visit(self):
        self.visits += 1
        await self.checkpoint(self.visits)
        return self.visits

async def main(*orders):
    async with quorate.Node(store="sqlite://quorate.db", topology="none", preset="wan", exports=[Room]) as node:
        await node.ready()
        for order, key in map(str.split, orders):
            try:
                if order == "remove":
                    print(await node.singletons.remove(key))
                elif order == "ask":
                    await node.singletons.ref_of(key).within(1).call(Room.visit)
                elif order == "kinds":
                    print(*{one.name.kind for one in node.singletons.partitions()})
                else:
                    ref = await node.singletons.get(quorate.Name(Room, key), timeout_s=60)
                    print(await ref.within(60).call(Room.visit))
            except (quorate.SingletonConflict, quorate.CallTimeout) as error:
                print(error)

quorate.run(main(*sys.argv[1:]))
"""


def test_the_last_release_refuses_calls_and_removes_whole(tmp_path, tmp_path_factory):
    (tmp_path / "program.py").write_text(PROGRAM)

    def run(source, *orders):
        command = [sys.executable, "program.py", *orders]
        options = {"cwd": tmp_path, "env": environment(source), "text": True}
        return subprocess.check_output(command, **options).splitlines()

    assert run(ROOT, "visit kept", "visit removed") == ["1", "1"]
    call, _, removal, creation = run(
        source_of(LAST, tmp_path_factory), "visit kept", "ask kept", "remove removed", "visit removed"
    )
    assert "needs Quorate 0.7" in call and removal == "None" and "its name is not free" in creation
    assert run(ROOT, "visit kept", "visit removed", "kinds all") == ["2", "1", "room"]
