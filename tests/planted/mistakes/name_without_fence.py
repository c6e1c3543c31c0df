"""A process with a registered name writes without its fence."""

from contextlib import suppress
from itertools import count

import quorate
from quorate.jepsen_like import FencedTable, Nemesis, Simulation
from quorate.jepsen_like.testing.clients import Clients

from . import Switch

TABLE = FencedTable()


class Recorder(quorate.GenServer):
    async def record(self, reading: int, fence: int) -> None:
        with suppress(PermissionError):
            await TABLE.awrite("meter", "latest", reading, fence=fence if Switch.mended else None)


EXPORTS = [Recorder]


async def record(node: quorate.Node, reading: int) -> None:
    recorder = await node.registry.whereis_or_start(quorate.Name(Recorder, "recorder"))
    entry = await node.registry.lookup("recorder")
    if entry is not None and entry.pid == recorder.pid:
        await recorder.call(Recorder.record, reading, entry.fence)


async def scenario(clients: Clients, nemesis: Nemesis, sim: Simulation) -> None:
    readings = count()
    await clients.repeat(lambda: clients.call(record, next(readings)))
