"""What a process sends as it ends arrives in order: its messages, then the outcome of its calls, then its `Down`."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from quorate import Exit, GenServer, Pid, Process, QuorateError, Ref, raises
from quorate.jepsen_like import simulate

from .test_flow_control import LARGE, pair


class Talker(GenServer):
    def exits(self, to: Pid) -> None:
        self.process.send(to, LARGE)
        raise Exit("done", reply=None)

    def crashes(self, to: Pid) -> None:
        self.process.send(to, LARGE)
        raise KeyError

    @raises(KeyError)
    def refuses(self, to: Pid) -> None:
        self.crashes(to)

    def defers(self, to: Pid) -> Any:
        self.process.send(to, LARGE)
        return self.caller().later()


async def ask(self: Process, ref: Ref[Talker], method: Callable[..., Any], seen: list[Any]) -> None:
    """Call a method, and note whether its message had arrived before the call ended."""
    with suppress(QuorateError, KeyError):
        await ref.within(20).call(method, self.pid)
    seen.append(await self.receive(timeout_s=0) == LARGE)


@pytest.mark.parametrize("forwarder_exits", [False, True])
@pytest.mark.parametrize("method", [Talker.exits, Talker.crashes, Talker.refuses])
def test_a_forwarded_call_ends_after_the_messages_of_its_new_receiver(
    method: Callable[..., Any], forwarder_exits: bool
) -> None:
    async def main() -> None:
        async with pair() as (sim, node, _):
            there, seen = sim.node("n2"), list[bool]()
            first, second = await there.start(Talker), await there.start(Talker)
            for ref in (first, second):
                there.lowlevel.control(ref.pid).hold()
            node.spawn(ask, node.ref(first.pid, Talker), method, seen)
            await sim.run_for(0.1)
            there.lowlevel.control(first.pid).redirect(second.pid)
            if forwarder_exits:
                there.exit(first.pid, "kill")
                await there.down(first.pid)
            there.lowlevel.control(second.pid).release()
            await sim.run_for(4)
            assert seen == [True]

    simulate(main)


def test_the_calls_of_a_server_that_is_killed_end_after_its_messages() -> None:
    async def main() -> None:
        async with pair() as (sim, node, _):
            there, seen = sim.node("n2"), list[bool]()
            server = await there.start(Talker)
            node.spawn(ask, node.ref(server.pid, Talker), Talker.defers, seen)
            await sim.run_for(0.1)
            there.exit(server.pid, "kill")
            await sim.run_for(4)
            assert seen == [True]

    simulate(main)
