"""The singletons of the registry workload, which clients create, find and remove. `linear/singletons.py` has their model."""

from typing import Any

from quorate.core import CallError
from quorate.jepsen_like.linear.singletons import CREATE, FIND, REMOVE
from quorate.jepsen_like.simulation import Stream
from quorate.node import Node
from quorate.registry import Name, Singleton, SingletonConflict, SingletonError

from .base import PlannedOp, Skipped
from .context import Outcome, RunContext

PATIENCE_S = 3.0  # for a singleton to reply, or to stop


class Room(Singleton[str]):
    """Keeps the state with which it was created."""

    def take_over(self, state: str | None) -> None:
        self._first = state

    def first(self) -> str | None:
        return self._first


class PartitionedRoom(Room):
    partitioned = True


ROOMS = {"room/alone": Room, "room/partitioned": PartitionedRoom}


def draw_room_operation(stream: Stream) -> tuple[str, str, Any]:
    f = stream.choice((CREATE, CREATE, FIND, FIND, FIND, REMOVE))
    state = f"lot {stream.below(10**9)}" if f == CREATE else None
    return f, stream.choice(list(ROOMS)), state


async def act_on_room(context: RunContext, node: Node, process: int, op: PlannedOp) -> bool:
    """See `Workload.act`."""
    if op.key not in ROOMS:
        raise Skipped  # it has the prefix of an attached cluster, where a singleton would outlast the run
    name = Name(ROOMS[op.key], op.key)

    async def action() -> Outcome:
        if op.f == CREATE:
            return await _create(node, name, op.value)
        return await (_find if op.f == FIND else _remove)(node, name)

    return await context.operation(process, op.f, op.key, op.value, action)


async def _create(node: Node, name: Name[Room], state: str) -> Outcome:
    try:
        return "ok", await node.singletons.create(name, state, timeout_s=PATIENCE_S)
    except SingletonConflict:
        return "fail", {"error": "the removed one has not stopped"}


async def _find(node: Node, name: Name[Room]) -> Outcome:
    """The call reaches the singleton that was found, or a later one. So the state is of some moment during this operation."""
    if (room := await node.registry.whereis(name)) is None:
        return "ok", None
    try:
        return "ok", {"state": await room.within(PATIENCE_S).call(Room.first)}
    except CallError:
        return "ok", {}


async def _remove(node: Node, name: Name[Room]) -> Outcome:
    try:
        await node.singletons.remove(name, timeout_s=PATIENCE_S)
    except SingletonError as error:
        return "ok", error.outcome == "yes"
    return "ok", True
