"""A `def` method whose reply is withheld behaves like an `async def` method that waits."""

import asyncio
from typing import Any

import pytest

from quorate import CalleeExited, GenServer, Node, RemoteError
from quorate.core.scheduling.withheld import Withheld
from tests.support import run


class Slow(GenServer):
    def __init__(self, replies: "asyncio.Queue[Withheld]") -> None:
        self.replies = replies

    def echo(self, value: int) -> Any:
        self.replies.put_nowait(reply := Withheld(value))
        return reply

    async def pause(self) -> None:
        await asyncio.sleep(0)


def test_messages_wait_for_the_release_however_they_begin() -> None:
    """In the caller's turn, in a turn of the run queue, and in the task of an earlier message."""

    async def main() -> None:
        async with Node("a@127.0.0.1", cookie="a cookie for tests", tune_gc=False) as node:
            ref = await node.start(Slow, replies := asyncio.Queue[Withheld]())
            calls = [
                ref.call(Slow.echo, 1),
                ref.call(Slow.echo, 2),
                ref.call(Slow.pause),
                ref.call(Slow.echo, 3),
            ]
            tasks = list(map(asyncio.ensure_future, calls))
            for waits in (0, 1, 3):
                reply = await replies.get()
                await node.lowlevel.kernel.scheduler.caught_up()
                assert replies.empty() and not tasks[waits].done()
                reply.release(None)
            assert await asyncio.gather(*tasks) == [1, 2, None, 3]

    run(main())


@pytest.mark.parametrize("event", ["error", "exit", "closed gate"])
def test_the_value_is_not_replied_after(event: str) -> None:
    async def main() -> None:
        async with Node("a@127.0.0.1", cookie="a cookie for tests", tune_gc=False) as node:
            ref = await node.start(Slow, replies := asyncio.Queue[Withheld]())
            call = asyncio.ensure_future(ref.call(Slow.echo, 1))
            reply = await replies.get()
            if event == "exit":
                node.exit(ref.pid, "stop")
                await asyncio.wait([call])
            elif event == "closed gate":
                node.lowlevel.control(ref.pid).set_gate(lambda: False)
            reply.release(OSError("refused") if event == "error" else None)
            with pytest.raises(RemoteError if event == "error" else CalleeExited):
                await call

    run(main())
