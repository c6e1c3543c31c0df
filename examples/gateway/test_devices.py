"""After any faults, commands reach each device's newest connection, and all are online. In this directory, run `pytest`."""

import asyncio

import devices
import pytest

import quorate


class FakeSocket:
    """Its device answers each command with the number of the connection."""

    def __init__(self, connection):
        self.connection, self.answers = connection, asyncio.Queue()

    async def send_text(self, data):
        if not self.connection.half_open:
            self.answers.put_nowait(f"{data.split()[0]} {self.connection.number}")

    async def iter_text(self):
        closed = asyncio.create_task(self.connection.wait_closed())
        closed.add_done_callback(lambda _: self.answers.put_nowait(None))
        while answer := await self.answers.get():
            yield answer


async def handler(node, connection):
    await devices.serve(node, connection.key, FakeSocket(connection))


async def ping(node, device_id):
    try:
        return await devices.ask(node, device_id, "ping")
    except TimeoutError:  # a half-open connection
        return None


async def online(node):
    members = node.groups.members(devices.ONLINE)
    return members.complete and sorted(member.metadata for member in members)


@pytest.mark.parametrize("scope", ["strong", "available"])
@quorate.sim_test(seeds=5, nodes=3, faults="all")
async def test_the_newest_connection_wins(sim, clients, nemesis, monkeypatch, scope):
    monkeypatch.setattr(devices, "SCOPE", scope)
    lamps = [clients.connect(handler, f"lamp-{number}") for number in range(8)]
    await clients.repeat(lambda: clients.call(ping, clients.random.choice(lamps).key))
    await nemesis.heal_all()
    await sim.run_for(10)
    for lamp in lamps:
        assert await clients.insist(ping, lamp.key) == str(lamp.newest.number)
    assert await clients.insist(online) == [lamp.key for lamp in lamps]
