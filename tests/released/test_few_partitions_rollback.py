"""The last release does not run singletons with `partitioned = 64`, starts no second instance of them, and keeps their states.

If it removes one, a later release deletes the state.
"""

import subprocess
import sys

import pytest

from .code import LAST, ROOT, environment, source_of

pytestmark = pytest.mark.long

PROGRAM = """
import asyncio, sys
from dataclasses import dataclass
import quorate

class Room(quorate.Singleton[int], name="room"):
    partitioned = 64

    def take_over(self, state):
        self.value = state or 0

    def hand_over(self):
        return self.value

    def add(self):
        self.value += 1
        return self.value

@dataclass
class Count:
    value: int = 0

class Counter(quorate.Durable[Count], name="counter"):
    partitioned = 64

    def add(self):
        self.state.value += 1
        return self.state.value

async def add(node, kind, key):
    try:
        return await (await node.singleton(quorate.Name(kind, f"{kind.__name__}/{key}"))).within(30).call(kind.add)
    except quorate.QuorateError as error:
        return type(error).__name__

async def main(*prefixes):
    async with quorate.Node(store="sqlite://quorate.db", topology="none", preset="local", exports=[Room, Counter]) as node:
        await node.ready()
        for prefix in prefixes:
            results = [add(node, kind, f"{prefix}/{number}") for kind in (Room, Counter) for number in range(100)]
            print(prefix, *set(await asyncio.gather(*results)))
        await node.drain(30)

quorate.run(main(*sys.argv[1:]))
"""


def test_they_rest_during_a_rollback_and_return_with_their_states(tmp_path, tmp_path_factory):
    def add(source, *prefixes):
        command = [sys.executable, "program.py", *prefixes]
        options = {"cwd": tmp_path, "env": environment(source), "timeout": 120}
        return subprocess.run(
            command, capture_output=True, text=True, check=True, **options
        ).stdout.splitlines()

    (tmp_path / "program.py").write_text(PROGRAM)
    assert add(ROOT, "new") == ["new 1"]
    assert add(source_of(LAST, tmp_path_factory), "old", "new") == ["old 1", "new SingletonConflict"]
    assert add(ROOT, "old", "new") == ["old 2", "new 2"]


OPERATOR = """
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
    (tmp_path / "program.py").write_text(OPERATOR)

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


SENDER = """
import asyncio, sys
from dataclasses import dataclass, field
import quorate

ALL_PINNED = asyncio.Event()

@dataclass
class Notes:
    texts: list[str] = field(default_factory=list)

class Board(quorate.Durable[Notes], name="board"):
    partitioned = 64

    def pin(self, text):
        self.state.texts.append(text)
        if len(self.state.texts) == 100:
            ALL_PINNED.set()

    def read(self):
        return self.state.texts

@dataclass
class Kept:
    board: quorate.Ref | None = None

class Writer(quorate.Durable[Kept], name="writer"):
    def write(self, *texts):
        board = self.node.singletons.ref_of("board")
        self.state.board = self.state.board or board
        for text in texts:
            board.after_save(Board.pin, text)

    async def read(self):
        return await self.state.board.call(Board.read)

async def main(order):
    async with quorate.Node(store="sqlite://quorate.db", topology="none", preset="wan", exports=[Board, Writer]) as node:
        await node.ready()
        writer = node.entity(Writer, "w").within(60)
        if order == "create":
            await (await node.singletons.get(quorate.Name(Board, "board"), timeout_s=60)).within(60).call(Board.read)
            return
        await writer.call(Writer.write, *(f"{order}{number}" for number in range(50)))
        if order == "new":
            await ALL_PINNED.wait()
            print(*await writer.call(Writer.read))

quorate.run(main(sys.argv[1]))
"""


def test_references_and_messages_that_the_last_release_has_saved_reach_them(tmp_path, tmp_path_factory):
    (tmp_path / "program.py").write_text(SENDER)

    def run(source, order):
        command = [sys.executable, "program.py", order]
        return subprocess.check_output(command, cwd=tmp_path, env=environment(source), text=True, timeout=120)

    run(ROOT, "create")
    run(source_of(LAST, tmp_path_factory), "old")
    assert run(ROOT, "new").split() == [f"{one}{number}" for one in ("old", "new") for number in range(50)]
