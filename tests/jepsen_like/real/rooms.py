"""A user's class, with its workload."""

import quorate
from quorate.jepsen_like import SimpleWorkload, sequential_model


class Room(quorate.Singleton[None], name="room"):
    visits = 0

    def visit(self) -> int:
        self.visits += 1
        quorate.always(self.visits > 0, "a visit is counted")
        return self.visits


class Unused(quorate.Singleton[None], name="unused"):
    """The program need not export it."""


class Visits(SimpleWorkload):
    exports = (Room, Unused)
    model = sequential_model("visits", initial=0, writes={"visit": lambda n, _: (n + 1, n + 1)}, reads={})

    def draw(self, random):
        return "visit", "hall", None

    async def visit(self, node, key, _):
        room = await node.singleton(quorate.Name(Room, key))
        return await room.call(Room.visit)
