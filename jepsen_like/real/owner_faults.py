"""The faults that test a user's application on real processes. `nemesis/owner_plans.py` has the reasons.

They come one at a time, because a second fault would often take the majority away, and no successor could work.
"""

import asyncio
import itertools
from collections.abc import Collection
from dataclasses import replace

from quorate.jepsen_like.nemesis import Fault
from quorate.jepsen_like.simulation import Stream
from quorate.presets import Preset, times_of

from .cluster import RealCluster
from .faults import drawn
from .nemesis import RealNemesis

ROUND = (
    ("partition-one", 3.0),
    ("restart-drain", 0.3),
    ("pause-one", 2.5),
    ("partition-one", 3.0),
    ("kill-one", 2.0),
)
"""Kinds, and their lengths in session lifetimes."""
SHARE = 0.85  # of a run's time, in which these faults begin
RETURN = 3.0  # session lifetimes, for a node to serve again
GAP = 0.7  # likewise: for merges, and for clients to see their results


class OwnerFaults:
    """Those of `kinds`, for one cluster. Where no owner is known, the nodes take turns."""

    def __init__(self, cluster: RealCluster, nemesis: RealNemesis, kinds: Collection[str]) -> None:
        self._cluster = cluster
        self._nemesis = nemesis
        self._round = [(kind, length) for kind, length in ROUND if kind in kinds]
        self._random = Stream(cluster.spec.seed, "plan/owners")
        self._timing = times_of(Preset(cluster.spec.preset)).timing
        self._hit: list[str] = []

    async def run(self, time_s: float) -> None:
        """Inject faults during most of `time_s`. A run that is too short for one gets none."""
        context, lifetime_s = self._cluster.context, self._timing.session_ttl_s
        began_s = context.now
        for kind, length in itertools.cycle(self._round):
            spent_s = context.now - began_s
            if spent_s > SHARE * time_s or spent_s + GAP * lifetime_s + self._length_s(length) > time_s:
                break
            if not self._hit:
                await asyncio.sleep(GAP * lifetime_s)  # clients create the first objects
            await self._strike(kind, length, asyncio.Event())

    async def one_round(self, end: asyncio.Event) -> None:
        """Inject each fault once, or fewer if `end` is set."""
        for kind, length in self._round:
            await self._strike(kind, length, end)
            if end.is_set():
                return

    async def _strike(self, kind: str, length: float, end: asyncio.Event) -> None:
        cluster, lifetime_s = self._cluster, self._timing.session_ttl_s
        await self._nemesis.inject(self._aimed(kind, length), end)
        await cluster.until(lambda: end.is_set() or not cluster.not_serving(), RETURN * lifetime_s)
        await cluster.until(end.is_set, GAP * lifetime_s)

    def _aimed(self, kind: str, length: float) -> Fault:
        spec = self._cluster.spec
        owners = self._cluster.lookout.owners() or list(spec.names)
        owner = min(self._random.sample(owners, len(owners)), key=self._hit.count)
        self._hit.append(owner)
        fault = drawn(self._random, kind, spec, self._timing)
        return replace(fault, for_s=self._length_s(length), nodes=(owner,))

    def _length_s(self, length: float) -> float:
        return self._cluster.spec.fault_time_s or length * self._timing.session_ttl_s
