"""A partitioned singleton that is created again begins with its new first state."""

import quorate
from quorate.jepsen_like import Simulation, simulate

GAMES = [{"game": number} for number in range(4)]


class Room(quorate.Singleton[dict], name="room"):
    """With `reconcile`, a deletion leaves an empty record, which the owner deletes in the background."""

    partitioned = 64

    def take_over(self, state):
        self.data = state

    def hand_over(self):
        return self.data

    def reconcile(self, parked):
        pass

    def get(self):
        return self.data


ROOM = quorate.Name(Room, "room/1")


async def first_states():
    """Create the room for each game. Its owner's statements are slower than those of the creator."""

    async def play(node):
        found = []
        for game in GAMES:
            assert await node.singletons.create(ROOM, game)
            room = await node.singleton(ROOM)
            found.append(await room.call(Room.get))
            await node.singletons.remove("room/1")
        return found

    async with Simulation(seed=1, nodes=["web", "worker"], store="sql", start=False) as sim:
        sim.configure("worker", exports=[Room])
        for name in sim.names:
            sim.restart(name)
            await (await sim.up(name)).ready()
        sim.database.latency_s = 0.001
        sim.database.trouble("slow", nodes=["worker"], delay_s=0.03)
        return await sim.start("web", play(sim.node("web")))


def test_a_start_waits_for_the_deletion_of_the_last_record():
    assert simulate(first_states) == GAMES
