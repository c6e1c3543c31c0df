"""What 0.6.0 has stored about singletons with `partitioned = 64`, during a rollback from 0.7.0, opens."""

import subprocess
import sys

import pytest

from .code import ROOT, environment, source_of

pytestmark = pytest.mark.long

SIXTH, SEVENTH = "7c7612ce", "c604209c"
OPERATOR = """
import sys
import os, quorate

class Room(quorate.Singleton[int], name="room"):
    partitioned = 64

    def take_over(self, state):
        self.visits = state or 0

    async def visit(self):
        self.visits += 1
        await self.checkpoint(self.visits)
        return self.visits

async def main(*orders):
    async with quorate.Node(store="sqlite://" + os.path.abspath("quorate.db"), topology="none", preset="wan", exports=[Room]) as node:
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


def test_a_removal_by_the_sixth_release_is_completed(tmp_path, tmp_path_factory):
    (tmp_path / "program.py").write_text(OPERATOR)

    def run(source, *orders):
        command = [sys.executable, "program.py", *orders]
        options = {"cwd": tmp_path, "env": environment(source), "text": True}
        return subprocess.check_output(command, **options).splitlines()

    assert run(source_of(SEVENTH, tmp_path_factory), "visit kept", "visit removed") == ["1", "1"]
    run(source_of(SIXTH, tmp_path_factory), "visit kept", "ask kept", "remove removed")
    assert run(ROOT, "visit kept", "visit removed", "kinds all") == ["2", "1", "room"]


SENDER = """
import asyncio, sys
from dataclasses import dataclass, field
import os, quorate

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
    async with quorate.Node(store="sqlite://" + os.path.abspath("quorate.db"), topology="none", preset="wan", exports=[Board, Writer]) as node:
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


def test_references_and_messages_that_the_sixth_release_has_saved_reach_them(tmp_path, tmp_path_factory):
    (tmp_path / "program.py").write_text(SENDER)

    def run(source, order):
        command = [sys.executable, "program.py", order]
        return subprocess.check_output(command, cwd=tmp_path, env=environment(source), text=True, timeout=120)

    run(source_of(SEVENTH, tmp_path_factory), "create")
    run(source_of(SIXTH, tmp_path_factory), "old")
    assert run(ROOT, "new").split() == [f"{one}{number}" for one in ("old", "new") for number in range(50)]
