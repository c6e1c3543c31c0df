"""Everyday messages take the short paths."""

from dataclasses import replace

from quorate.core import GenServer, Kernel, ProcessNode, Ref
from quorate.core.servers import server_cell
from tests.core.conftest import Play
from tests.core.nodes import World


class Counter(GenServer):
    seen = 0

    def handle_info(self, message: object) -> None:
        self.seen += 1

    def count(self) -> int:
        return self.seen


def test_an_equal_pid_needs_no_look_up_and_none_is_not_tested_for_awaiting(play: Play, monkeypatch) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        started = await node.start(Counter)
        ref: Ref[Counter] = Ref(node.lowlevel.kernel, replace(started.pid))
        await world.settle()
        detours: list[object] = []
        find = Kernel.find
        with monkeypatch.context() as patch:
            patch.setattr(Kernel, "find", lambda kernel, pid: detours.append(pid) or find(kernel, pid))
            patch.setattr(server_cell, "isawaitable", detours.append)
            ref.send("hello")
            await world.settle()
            assert await ref.call(Counter.count) == 1
        assert detours == []

    play.one(main)
