"""The bytes of signals on the wire. If this test fails, the change breaks rolling upgrades, and needs a new protocol version."""

import asyncio
from typing import Any

from quorate.core import Process, ProcessNode, RemoteName
from quorate.core.lanes.send_queue import Outgoing, SendQueue
from quorate.core.values.frames import encode_frame
from tests.core.nodes import A, B, World, run_on
from tests.core.sample_servers import Counter

SENT = [
    "960ea7636f756e746572cf0365bce4d4315b05019080",  # START
    "94010101d70192a568656c6c6f01",  # SEND
    "9302a66e6f626f6479c0",  # SEND_NAME
    "940b020101",  # MONITOR
    "920c02",  # DEMONITOR
    "9408010101",  # LINK
    "950901010103",  # UNLINK
    "9b040101a0a4696e6372cf13b9faa37e1e4a0da00191019081a2627902",  # CALL
    "940b040101",  # MONITOR
    "960701010100c407a6656e6f756768",  # EXIT
    "9b040101a0a4696e6372cf5bae983ab9834972a00191019080",  # CALL
]
ANSWERED = [
    "9405cf0365bce4d4315b0501c7140593b062403132372e302e302e313a393130320101",  # REPLY
    "950a01010103",  # UNLINKED
    "9405cf13b9faa37e1e4a0d0102",  # REPLY
    "930d04c407a6656e6f756768",  # GONE
    (
        "950fcf5bae983ab98349720102c43ed93c7468657265206973206e6f2070726f63657373203c62403132372e302e302e"
        "313a393130322f312e313e3b206e6f7468696e672068617070656e6564"
    ),  # FAILURE
]


async def talk(self: Process, node: ProcessNode, counter: Any) -> None:
    self.send(counter.pid, ("hello", 1))
    self.send(RemoteName(B, "nobody"), None)
    self.demonitor(self.monitor(counter.pid))
    self.link(counter.pid)
    self.unlink(counter.pid)
    await counter.call(Counter.incr, by=2)
    self.monitor(counter.pid)
    self.exit(counter.pid, "enough")
    await self.receive()
    await asyncio.gather(counter.call(Counter.incr), return_exceptions=True)


def test_each_signal_has_its_bytes() -> None:
    frames: dict[str, list[str]] = {A: [], B: []}

    async def main() -> None:
        world = World()
        a, b = await world.node(A), await world.node(B)
        for node in (a, b):
            node.export(Counter, "counter")
        world.join(a, b)
        for here, there in ((a, b), (b, a)):
            wire, seen = world.wire(here, there), frames[here.name]
            vars(wire)["send"] = lambda channel, payload, send=wire.send, seen=seen: (
                seen.append(payload.hex()),
                send(channel, payload),
            )
        await a.down(a.spawn(talk, a, await a.start_on(B, Counter)))
        await world.close()

    run_on("asyncio", main)
    assert frames == {A: SENT, B: ANSWERED}


def test_batches_and_fragments_have_their_bytes() -> None:
    queue = SendQueue(1000)
    queue.set_sizes(1024, 256)
    for payload, attachments in ((b"\x91\x01", []), (b"\x91\x02", []), (b"\x91\x03", [b"abc"])):
        queue.add(Outgoing(payload, len(payload) + sum(map(len, attachments)), attachments=attachments))
    frames = [
        encode_frame(one.channel, b"".join(one.pieces)).hex(" ") for one in iter(queue.next_frame, None)
    ]
    assert frames == [
        "00 00 00 07 01 dc 00 02 91 01 91 02",
        "00 00 00 09 19 3f 00 00 00 02 00 00 00 03",
        "00 00 00 03 1a 3f 91 03",
        "00 00 00 04 1a 3f 61 62 63",
    ]
