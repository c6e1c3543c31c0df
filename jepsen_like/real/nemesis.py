"""The nemesis of real runs: injects faults into a `RealCluster`, and records them with their evidence.

    nemesis = RealNemesis(cluster)
    record = await nemesis.inject(Fault(0, "partition-one", 4.0, ("n1",)))     # returns when the fault is over

A fault that has had no effect when its time is over continues for a while. If it ends with `evidence` 0, the verdict of the
run is `unknown`.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping

from quorate.jepsen_like.nemesis import Fault
from quorate.jepsen_like.nemesis.kinds import ALL_KINDS
from quorate.jepsen_like.nemesis.nemesis import StillDown
from quorate.jepsen_like.record import FaultRecord

from .cluster import RealCluster
from .faults import WAYS, lane_of, ways_of
from .injectors import HEAL_S, PATIENCE_S, Strike

LEADER_S = 5.0  # how long a fault of the leader waits for one


class RealNemesis:
    """Injects faults into one cluster. Those of one lane (`faults.py`) wait for each other.

    `served` says whether enough clients were served during faults. Until then, `run` goes on, and a fault that has stopped all nodes
    includes their recovery. Each takes up to `PATIENCE_S` longer.
    """

    def __init__(self, cluster: RealCluster, served: Callable[[], bool] = lambda: True) -> None:
        self._served = served
        self.under_way: list[Strike] = []
        self._cluster = cluster
        self._records: list[FaultRecord] = []
        self._lanes: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._hurry = asyncio.Event()

    @property
    def records(self) -> tuple[FaultRecord, ...]:
        """Faults in progress have no `until_ns`, and the evidence so far."""
        records = [*self._records, *(_record(strike, None) for strike in self.under_way)]
        return tuple(sorted(records, key=lambda record: record.from_ns))

    async def inject(self, fault: Fault, hurry: asyncio.Event | None = None) -> FaultRecord:
        """Inject a fault now, and return its record when it is over and its nodes run again.

        With `hurry`, that event ends the fault early, and `heal` does not.
        """
        cluster = self._cluster
        async with self._lanes[lane_of(fault.kind)]:
            if fault.kind.endswith("-leader") or fault.kind.startswith("voter-"):
                await cluster.until(cluster.leader, LEADER_S * cluster.workload.needs_node)
            strike = Strike(cluster, fault, hurry or self._hurry)
            self.under_way.append(strike)
            self._note("fault", {"kind": strike.kind, "nodes": list(strike.nodes)})
            await ways_of(cluster.spec)[fault.kind].inject(strike)
            if ALL_KINDS[fault.kind].group in ("kill", "pause") and {*strike.nodes} == {*cluster.spec.names}:
                await cluster.until(self._served, PATIENCE_S)
            self._note("fault over", {"kind": strike.kind, "nodes": list(strike.nodes)})
            self.under_way.remove(strike)
            self._records.append(_record(strike, cluster.context.now))
            return self._records[-1]

    async def run(
        self, lanes: Mapping[str, Iterator[Fault]], time_s: float, required: Collection[str]
    ) -> None:
        """Inject the plans of all lanes for `time_s` seconds, and longer until each required kind or group has had its turn."""
        context = self._cluster.context
        end_s = context.now + time_s
        missing = set(required)

        def over() -> bool:
            return context.now >= end_s and (context.now >= end_s + PATIENCE_S or self._served())

        async def lane(faults: Iterator[Fault]) -> None:
            for fault in faults:
                names = {fault.kind, ALL_KINDS[fault.kind].group}
                if over() and not names & missing:
                    if not any(lane_of(kind) == lane_of(fault.kind) for kind in _kinds_of(missing)):
                        return
                    continue
                await asyncio.sleep(fault.at_s)
                await self.inject(fault)
                missing.difference_update(names)

        async with asyncio.TaskGroup() as group:
            group.create_task(asyncio.sleep(time_s))
            for faults in lanes.values():
                group.create_task(lane(faults))

    async def heal(self) -> None:
        """End the faults in progress early, and wait until every node serves. Raises `StillDown`, `CallFailed`."""
        cluster = self._cluster
        self._hurry.set()
        for lock in list(self._lanes.values()):
            async with lock:
                pass
        self._hurry.clear()
        self._note("healed", {"lost": []})
        if not await cluster.until(lambda: not cluster.not_serving(), HEAL_S):
            raise StillDown(tuple(cluster.not_serving()), HEAL_S, cluster.findings)
        await cluster.check_exports()

    def _note(self, f: str, value: object) -> None:
        self._cluster.context.note("nemesis", f, None, value, type_="info")


def _kinds_of(words: Collection[str]) -> list[str]:
    return [kind for kind in WAYS if kind in words or ALL_KINDS[kind].group in words]


def _record(strike: Strike, until_s: float | None) -> FaultRecord:
    until_ns = None if until_s is None else round(until_s * 1e9)
    from_ns = round(strike.began_s * 1e9)
    return FaultRecord(strike.kind, strike.nodes, from_ns, until_ns, strike.evidence, strike.detail)
