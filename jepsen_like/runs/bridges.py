"""Liveness during partial partitions: two nodes whose link is cut can call each other, if a third one reaches both.

The three must be ready, and no fault but partitions and clocks may touch them. Once the cut has lasted as long as a silent link
does, each of the two calls the other. The nemesis is held until that succeeds, or `bound_s` has passed.
"""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from itertools import permutations

from quorate.core import LinkConfig, QuorateError, node_itself
from quorate.jepsen_like.simulation import NodeDied, NodeIsDown, Simulation
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.registry.groups.replicator import CURSOR

Pair = tuple[str, str]


class BridgeProbe:
    """That of one run. `MajorityProbe` drives it."""

    def __init__(self, sim: Simulation, links: LinkConfig) -> None:
        self._sim = sim
        self._links = links
        self.bound_s = 2 * (links.heartbeat_timeout_s + links.handshake_s + links.backoff_max_s)
        self._since_s: dict[Pair, float] = {}  # the pairs that are bridged now
        self._served: set[Pair] = set()  # of those
        self._calling: dict[Pair, asyncio.Task[None]] = {}
        self._checked = 0
        self._problems: dict[Pair, str] = {}

    def look(self, healthy: Collection[str]) -> None:
        """`healthy` are the nodes to which the rule applies now."""
        now = self._sim.now
        self._since_s = {pair: self._since_s.get(pair, now) for pair in self._bridged(healthy)}
        self._served &= self._since_s.keys()
        for pair in self._waiting():
            if now - self._since_s[pair] > self.bound_s:
                text = f"at {now:.1f} s, {pair[0]} has been unable to call {pair[1]} for {self.bound_s:g} s"
                self._problems.setdefault(pair, f"{text}, although a third node reaches both")
            elif pair not in self._calling or self._calling[pair].done():
                self._calling[pair] = asyncio.create_task(self._call(*pair), name=f"probe of {pair}")

    def stalled(self) -> bool:
        """Whether a call is due, and the verdict is still open."""
        return not self._problems and bool(self._waiting())

    def stop(self) -> None:
        for task in self._calling.values():
            task.cancel()

    def verdict(self) -> Verdict | None:
        """Return the verdict, or None if the rule never applied."""
        if not self._checked and not self._problems:
            return None
        summary = f"{self._checked:,} calls across a cut link through a third node, each due within {self.bound_s:g} s"
        return judge("bridges", list(self._problems.values()), self._checked, summary)

    def _bridged(self, healthy: Collection[str]) -> list[Pair]:
        blocked = {(link.source, link.target) for link in self._sim.network.links() if link.blocked}
        blocked |= {(b, a) for a, b in blocked}
        return [
            (a, b)
            for a, b in permutations(healthy if blocked else (), 2)
            if (a, b) in blocked
            and any(c not in (a, b) and blocked.isdisjoint([(a, c), (b, c)]) for c in healthy)
        ]

    def _waiting(self) -> list[Pair]:
        before_s = self._sim.now - self._links.heartbeat_timeout_s
        return [pair for pair, at_s in self._since_s.items() if at_s <= before_s and pair not in self._served]

    async def _call(self, caller: str, callee: str) -> None:
        sim = self._sim

        async def call() -> None:  # each node has this service, and it changes nothing
            await sim.node(caller).lowlevel.kernel.ask(
                node_itself(sim.full(callee)), CURSOR, (), {}, self._links.probe_s
            )

        with suppress(QuorateError, NodeDied, NodeIsDown):
            await sim.start(caller, call())
            if (caller, callee) in self._since_s:
                self._served.add((caller, callee))
                self._checked += 1
