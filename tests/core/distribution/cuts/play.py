"""Plays all scenarios across one cut between two nodes, and returns what each process has observed.

The scenarios share the cut, so it has to be noticed only once. Each runs in both directions. Steps are separated by
round trips between the nodes, and never by time.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, aclosing
from typing import Protocol

from .scenarios import SCENARIOS, Scenario
from .wire import Wire

CUTS = {
    "closed": (0, 1),  # both nodes see the connection close
    "black hole": (0, 1),  # both notice the silence
    "half-open": (0,),  # one sees it close; the other learns of it from the next connection
    "stall": (),  # the bytes are only late
}
"""The kinds of cuts, and the nodes that notice them before the network heals."""

PATIENCE_S = 600  # of silence, where it must not be noticed
SILENCE_S = 8  # where it must be; long enough for a busy machine
DIAL_S = 2

Observations = dict[str, dict[str, list[str]]]
"""By scenario and direction, then by process: its mailbox with a mark for each phase, or how it has exited."""


class Node(Protocol):
    """A node that obeys the commands listed in `cut_node.erl`."""

    async def ask(self, command: str) -> str: ...


Pair = Callable[[Wire, int], AbstractAsyncContextManager[Sequence[Node]]]
"""Starts two nodes that reach each other through the wire, and give a connection up after so many seconds of silence."""


class Play:
    def __init__(self, nodes: Sequence[Node]) -> None:
        self.nodes = nodes
        self.runs = [(title, home) for title in SCENARIOS for home in (0, 1)]  # `home` is the node of `a`
        self.exits: dict[str, str] = {}
        self.phase = ""

    def node_of(self, run: int, role: str) -> Node:
        home = self.runs[run][1]
        return self.nodes[home if role == "a" else 1 - home]

    async def start(self) -> None:
        await self.connect()
        for run in range(len(self.runs)):
            for role in ("a", "b", "server"):
                await self.node_of(run, role).ask(f"start {role}{run}")
            await self.node_of(run, "a").ask(f"meet a{run} b{run} server{run}")
            await self.node_of(run, "b").ask(f"meet b{run} a{run} a{run}")

    async def connect(self) -> None:
        for node in self.nodes:
            while await node.ask("ping") != "pong":  # noqa: ASYNC110 -- a node may refuse until its next dial
                await asyncio.sleep(0.02)

    async def settle(self) -> None:
        """Wait until all signals have arrived, and also those that they cause."""
        for node in (*self.nodes, *self.nodes):
            assert await node.ask("ping") == "pong"

    async def begin(self, phase: str) -> None:
        await self.note_exits()
        self.phase = phase
        for node in self.nodes:
            await node.ask(f"mark [{phase}]")

    async def note_exits(self) -> None:
        for node in self.nodes:
            for one in filter(None, (await node.ask("exits")).split(";")):
                name, reason = one.split(" ", 1)
                self.exits.setdefault(name, f"exited {reason} [{self.phase}]")

    async def steps(self, *, connected: bool) -> None:
        """Take the first step of each scenario in this phase, then the second, and so on."""
        index = Scenario._fields.index(self.phase)
        steps = [list(filter(None, SCENARIOS[title][index].split(", "))) for title, _ in self.runs]
        for position in range(max(map(len, steps))):
            for run, own in enumerate(steps):
                if position < len(own):
                    role, action = own[position].split(" ", 1)
                    await self.node_of(run, role).ask(f"do {role}{run} {action}")
            if connected:
                await self.settle()

    async def observations(self) -> Observations:
        await self.note_exits()
        found: Observations = {}
        for run, (title, home) in enumerate(self.runs):
            seen = found[f"{title}, from node {home}"] = {}
            for role in ("a", "b", "server"):
                name = f"{role}{run}"
                report = self.exits.get(name) or await self.node_of(run, role).ask(f"report {name}")
                seen[role] = list(filter(None, report.split(";")))
        return found


async def play(pair: Pair, cut: str) -> Observations:
    silence_s = SILENCE_S if cut == "black hole" else PATIENCE_S
    async with aclosing(Wire()) as wire, pair(wire, silence_s) as nodes:
        return await _play(Play(nodes), wire, cut)


async def _play(stage: Play, wire: Wire, cut: str) -> Observations:
    noticing = [stage.nodes[index] for index in CUTS[cut]]
    await stage.start()
    await stage.begin("before")
    await stage.steps(connected=True)

    await stage.begin("in_flight")
    wire.hold()
    await stage.steps(connected=False)

    await stage.begin("cut")
    if cut in ("closed", "half-open"):
        wire.reset(CUTS[cut])
    for node in noticing:
        await node.ask("await_nodedown")
    await stage.steps(connected=False)
    for node in noticing:  # the dials that these steps have caused must fail before the network heals
        assert await node.ask("ping") == "noconnection"

    await stage.begin("after")
    wire.admit()
    if noticing:
        await stage.connect()
    wire.release()  # so the bytes of the old connection arrive after the new one was made
    await stage.settle()
    await stage.steps(connected=True)
    return await stage.observations()
