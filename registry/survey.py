"""Describes the singletons of the cluster for operators, as plain values. Read only.

All of it comes from this node's copy of the store, so it works without a quorum, and may be out of date. Whatever looks at all
singletons does so in slices. A singleton is identified by its encoded name.
"""

import heapq
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from itertools import islice
from typing import Any

from quorate.core import Pid, slices
from quorate.hashing import Ring
from quorate.registry.objects.runtime import runtime_of

from .placement.controller import Controller
from .records.keys import PartitionName, decode_name, holds_singletons, is_partition
from .records.statuses import FAILING, MOVING, PAUSED, RUNNING, WAITING, condition, status_of
from .records.timeline import Change, Reason
from .routing.demand import Demand
from .singletons.host import Host
from .singletons.ownership_machine import Phase

AT_ONCE = 1000  # singletons that one turn of the loop looks at: a millisecond or two
PLANNED_AT_ONCE = 200  # the same for a forecast
OFTEN, OFTEN_S = 3, 600.0  # a singleton restarts often if its process has ended so many times in this time
EXAMPLES = 5  # names for each kind of move in a forecast
ARCS = 180  # into which the ring is divided for a drawing
NEW_NODE = "a new node"  # the name of the node that a forecast adds

_URGENCY = {FAILING: 0, WAITING: 1, MOVING: 2, PAUSED: 3, RUNNING: 4}


class Survey:
    """Entities are not listed, but their partitions are."""

    def __init__(self, host: Host, controller: Controller, demand: Demand) -> None:
        self.directory = host.site.directory
        self.keeper = host.keeper
        self._host = host
        self._controller = controller
        self._demand = demand

    def awaited(self) -> list[bytes]:
        """The encoded names of the singletons and partitions for which messages wait on this node."""
        return sorted(self._demand.unsent)

    async def census(self) -> dict[str, Any]:
        """Count the singletons and the partitions of entities: in all, by their state, and by their node.

        `states` and `nodes` count both. `partition_states` and `partition_nodes` say how many of these are partitions.
        """
        kinds: Counter[str] = Counter()
        states: Counter[str] = Counter()
        nodes: Counter[str] = Counter()
        partition_states: Counter[str] = Counter()
        partition_nodes: Counter[str] = Counter()
        restarting: list[float] = []
        changes_of, since = self.directory.timeline.changes, self._host.site.clock.wall() - OFTEN_S
        async for some in slices(self._all(), AT_ONCE):
            for name, placed in some:
                kinds["partitions" if is_partition(name) else "singletons"] += 1
                state, node, _ = condition(self.directory, name, placed)
                states[state] += 1
                partition_states[state] += is_partition(name)
                if node is not None:
                    nodes[node] += 1
                    partition_nodes[node] += is_partition(name)
                if state != FAILING and (changes := changes_of.get(placed)) and changes[-1].restarts >= OFTEN:
                    crashes = [one.at for one in changes if one.node is None and one.reason is Reason.EXITED]
                    if len(crashes) >= OFTEN and crashes[-OFTEN] > since:
                        restarting.append(crashes[-OFTEN] + OFTEN_S)
        return {
            "singletons": kinds["singletons"],
            "partitions": kinds["partitions"],
            "states": {state: states[state] for state in _URGENCY},
            "nodes": dict(nodes),
            "partition_states": dict(partition_states),
            "partition_nodes": dict(partition_nodes),
            "restarting": {"count": len(restarting), "until": max(restarting, default=0.0)},
        }

    async def page(
        self, text: str, order: str, offset: int, limit: int, *, names: bool = True
    ) -> dict[str, Any]:
        """List some of the singletons whose owner, state or (with `names`) name contains `text`.

        `order` is "changed" (the latest first), "name" or "state" (the most urgent first). Partitions of entities follow the
        singletons, or those that are as urgent. `total` counts both.
        """
        text, runs, partitions = text.lower(), [], 0
        encoded = text.encode(errors="replace")
        async for some in slices(self._all(), AT_ONCE):
            run = []
            for name, placed in some:
                state, node, _ = condition(self.directory, name, placed)
                if text and not (
                    text == state
                    or text in (node or "").lower()
                    or (names and _contains(name, text, encoded))
                ):
                    continue
                changes = self.directory.timeline.changes.get(placed)
                since = changes[-1].at if changes else 0.0
                partitions += (partition := is_partition(name))
                urgency = _URGENCY[state] * (order == "state")
                run.append((urgency, partition, -since * (order == "changed"), name))
            runs.append(sorted(run))
        found: list[tuple[int, bool, float, bytes]] = []
        async for part in slices(islice(heapq.merge(*runs), offset + limit), AT_ONCE):
            found += part
        rows = [row for *_, name in found[offset:] if (row := self.row(name)) is not None]
        return {"total": sum(map(len, runs)), "partitions": partitions, "rows": rows}

    def row(self, name: bytes) -> dict[str, Any] | None:
        """Describe one singleton, or return None if there is none with this name."""
        want = self.directory.spec(name)
        if want is None:
            return None
        placed = want.partition(name) or name
        status, changes = status_of(self.directory, name, want), self.directory.timeline.changes.get(placed)
        state, node, _ = condition(self.directory, name, placed)
        return {
            "id": name,
            "name": shown(name),
            "class": want.kind,
            "partition": is_partition(name),
            "owner": node,
            "assigned": status.assigned,
            "pin": status.pin,
            "fence": status.fence,
            "phase": state,
            "problem": status.error or status.cannot_move,
            "since": changes[-1].at or None if changes else None,
            "restarts": changes[-1].restarts if changes else 0,
        }

    def history(self, name: bytes) -> dict[str, Any] | None:
        """Like `row`, with the last changes of the owner."""
        row, want = self.row(name), self.directory.spec(name)
        if row is None or want is None:
            return None
        changes = self.directory.timeline.changes.get(want.partition(name) or name, ())
        return row | {"changes": [_described(change) for change in changes]}

    def running(self, name: bytes) -> list[Any] | None:
        """If a singleton is on this node: its phase, the serial of its process, its mailbox, and when it last saved its state."""
        owner, _ = self._host.locate(name)
        if owner is None or owner.tenure is None:
            return None
        pid, phase = self._host.pid_of(name), owner.machine.phase
        cell = self._host.site.kernel.find(pid) if pid is not None else None
        state = MOVING if phase in (Phase.LEAVING, Phase.COMMITTING) else phase.value
        if phase in (Phase.ACQUIRING, Phase.RUNNING) and (cell is None or not owner.tenure.shard.begun):
            state = "starting"
        if cell is None:
            return [state, None, None, None]
        server = getattr(cell, "server", None)
        saved_at = runtime.saved_at() if (runtime := runtime_of(server)) else None
        return [state, cell.pid.serial, cell.waiting(), saved_at]

    def ring(self) -> list[list[Any]]:
        """The ring, as pairs of a node and a length, which add up to `ARCS`."""
        members = self.directory.members.values()
        able = {one.node: one.weight for one in members if one.exports and not one.draining}
        return [list(arc) for arc in Ring(able).arcs(ARCS)]

    async def forecast(self, leaving: str | None) -> dict[str, Any]:
        """Say what would move if a node were drained or, with None, if another one like the heaviest joined."""
        from .placement.forecast import forecast

        members = dict(self.directory.members)
        if leaving is not None:
            members.pop(leaving, None)
        elif members:
            model = max(members.values(), key=lambda one: (len(one.exports) * (one.weight > 0), one.weight))
            host = Pid(NEW_NODE, 1, 1)
            members[NEW_NODE] = replace(
                model, node=NEW_NODE, host=host, draining=False, cordoned=False, isolated=False
            )
        wanted = []
        async for names in slices(list(self.directory.wants), PLANNED_AT_ONCE):
            wanted += [one for name in names if (one := self._controller.look(name)) is not None]
        moves: dict[tuple[str | None, str | None], dict[str, Any]] = {}
        async for steps in slices(forecast(members, wanted), PLANNED_AT_ONCE):
            for one, goal in filter(None, steps):
                inside = self.inside(one.name)
                want = self.directory.wants.get(one.name)
                if not inside or want is None or want.paused or (leaving is None and goal is None):
                    continue
                move = moves.setdefault(
                    (one.assigned, goal),
                    {"from": one.assigned, "to": goal, "count": 0, "partitions": 0, "pinned": 0, "names": []},
                )
                move["count"] += len(inside)
                move["partitions"] += is_partition(one.name) and not holds_singletons(one.name)
                move["pinned"] += len(inside) * (one.pin is not None and one.pin == one.assigned)
                move["names"] += map(shown, islice(inside, EXAMPLES - len(move["names"])))
        return {"moves": sorted(moves.values(), key=lambda move: -move["count"])}

    def inside(self, placed: bytes) -> dict[bytes, None]:
        """What is listed for something with an owner: the singletons of a partition, or else itself."""
        if is_partition(placed) and holds_singletons(placed):
            return self.directory.rosters.get(placed, {})
        return {placed: None}

    def _all(self) -> Iterator[tuple[bytes, bytes]]:
        """All names, each with the name of what is placed: its partition, or itself."""
        partitioned = self.directory.partitioned
        for placed in list(self.directory.wants):
            for name in list(self.inside(placed)):
                if not (name in partitioned and partitioned[name].removed):
                    yield name, placed


def shown(name: bytes) -> str:
    """An encoded name as text. That of a partition cannot be mistaken for the key of an entity."""
    term = decode_name(name)
    if isinstance(term, PartitionName):
        return f"partition {term.number} of {term.kind}"
    return term if isinstance(term, str) else repr(term)


def _contains(name: bytes, text: str, encoded: bytes) -> bool:
    if name[:1] == b"s" and name.isascii():  # most names, without decoding them
        return name.lower().find(encoded, 1) > 0
    return text in shown(name).lower()


def _described(change: Change) -> dict[str, Any]:
    return {
        "at": change.at or None,
        "owner": change.node,
        "fence": change.fence,
        "reason": change.reason.format(change.before),
    }
