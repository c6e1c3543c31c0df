"""The nemesis: injects a plan of faults into a running simulation, and collects evidence of their effects.

    nemesis = Nemesis(sim, plan)
    await nemesis.run()              # returns when the last fault is over
    await nemesis.heal_all()         # repairs everything, and waits until every node is ready
    nemesis.records

Each fault is one task, so faults overlap as planned. A fault picks its nodes when its time comes: those that it names,
if they can be hit then, otherwise others, in the order of their names. So the plan and the seed decide what happens,
and removing one fault does not change the nodes that the others pick. A fault that finds no node, or whose `Moment`
does not come, is skipped, and not recorded. A fault that has had no effect when its time is over continues until it has, for at most `patience_s` more.
Rot gets three times as long.
Then it ends with `evidence` 0, and the verdict of the run must be `unknown`. If another fault has killed its process before it
could have an effect, it ends on time, and counts as skipped.

The nemesis owns the faults that it started, and each fault undoes exactly what it did. After `heal_all` nothing is
broken any more, except for nodes with a corrupted disk, which are at most a minority.

If the simulation exports a pool, the faults also hit its runners and its back end: see `runners.py`.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

from quorate.core import QuorateError, sleep
from quorate.core.goals import watching
from quorate.jepsen_like.history import History
from quorate.jepsen_like.record import FaultRecord
from quorate.jepsen_like.simulation import Simulation

from .fault import OWN_WORK, OWNER, Fault
from .injectors.clocks import Rate, WallClock
from .injectors.context import FaultContext, Inapplicable
from .injectors.database import TROUBLES, DatabaseTrouble, LateExpiry, NewServer
from .injectors.disks import BrokenDisk, SlowDisk
from .injectors.hostile import Hostile
from .injectors.injector import LOOK_S, FaultInjector
from .injectors.loops import BusyLoop
from .injectors.network import Deaf, Fading, Hold, Partition, Reset, Slow, SlowReader, Swizzle
from .injectors.processes import (
    Drain,
    LostDirectory,
    Pause,
    ReturnedDirectory,
    Rot,
    SlowProcessor,
    Stop,
    StopWhenElected,
    StopWhileSyncing,
)
from .injectors.voters import DemotedVoter, RemovedVoter, ReplacedVoter
from .kinds import DATABASE, KINDS, SIM_KINDS, select
from .owner_aim import OwnerAim
from .runners import echoes_of

PATIENCE_S = 10.0
HEAL_S = 60.0

_NS = 1_000_000_000
_MOMENT_S = 1e-6  # a shorter time counts as 0, because of rounding errors


class StillDown(QuorateError):
    """Some nodes did not come back after everything was repaired. `nodes` names them."""

    def __init__(self, nodes: tuple[str, ...], after_s: float, why: Sequence[str]) -> None:
        said = f": {'; '.join(why)}" if why else ""
        super().__init__(
            f"{', '.join(nodes)} did not come back within {after_s:g} s after all faults had ended{said}"
        )
        self.nodes = nodes


@dataclass(frozen=True, slots=True)
class Skipped:
    """A fault that could not be injected, or had nothing to disturb, and why."""

    fault: Fault
    why: str


class Nemesis:
    """Injects one plan into one simulation, once. With a `history`, the process `nemesis` records the faults there.

    `records` are the faults that were injected, in the order in which they began, and `skipped` those that could not
    be. `findings` describes failures of nodes that no fault explains. `lost` are the nodes that cannot start any more,
    because their disk was corrupted. While `held` is true, faults whose time has come wait to begin or to end.
    """

    def __init__(
        self,
        sim: Simulation,
        plan: Sequence[Fault],
        history: History | None = None,
        *,
        patience_s: float = PATIENCE_S,
        heal_s: float = HEAL_S,
    ) -> None:
        self.plan = tuple(plan)
        for fault in self.plan:
            select([fault.kind], SIM_KINDS if sim.has_database else KINDS)  # rejects all other kinds
        self.skipped: list[Skipped] = []
        self.held = False
        self._sim = sim
        self._patience_s = patience_s
        self._heal_s = heal_s
        self._context = FaultContext(sim, history)
        self._owners = OwnerAim(sim)
        self._records: list[FaultRecord] = []
        self._under_way: dict[FaultInjector, None] = {}
        self._tasks: list[asyncio.Task[None]] = []
        self._sync_latency_s = {name: sim.disk(name).latency_s for name in sim.names}

    @property
    def records(self) -> tuple[FaultRecord, ...]:
        """Faults in progress have no `until_ns`, and the evidence so far."""
        open_ones = [self._record(injector, None) for injector in self._under_way]
        return tuple(sorted([*self._records, *open_ones], key=lambda record: record.from_ns))

    @property
    def findings(self) -> tuple[str, ...]:
        return tuple(self._context.findings)

    @property
    def lost(self) -> frozenset[str]:
        return frozenset(self._context.lost)

    def emptied(self) -> frozenset[str]:
        """Return the nodes with a new data directory that the others have not yet admitted and filled."""
        self._context.look_at_emptied()
        return frozenset(self._context.emptied)

    @property
    def under_way(self) -> tuple[FaultInjector, ...]:
        """The faults in progress."""
        return tuple(self._under_way)

    @property
    def busy(self) -> bool:
        """Whether a fault is in progress."""
        return bool(self._under_way)

    async def run(self) -> None:
        """Inject the plan; its times count from now. Returns when the last fault is over, or ended by `heal_all`."""
        begun_s = self._sim.now
        faults = sorted(self.plan, key=lambda fault: fault.at_s)
        self._tasks = [
            asyncio.create_task(self._carry_out(fault, begun_s), name=f"fault {number}: {fault.kind}")
            for number, fault in enumerate(faults)
        ]
        self._tasks += map(asyncio.create_task, echoes_of(self._context, faults))
        with watching(self._context.moments.reached):
            results = await asyncio.gather(*self._tasks, return_exceptions=True)
        for done in results:
            if isinstance(done, BaseException) and not isinstance(done, asyncio.CancelledError):
                raise done

    async def heal_all(self) -> None:
        """End all faults, repair everything, start stopped nodes, and wait until every node that is not lost is ready.

        Raises `StillDown` after `heal_s` seconds.
        """
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        sim = self._sim
        sim.heal()
        for name in sim.names:
            sim.resume(name)
            sim.skew(name, 1.0)
            sim.slow(name, 1.0)
            sim.host(name).deaf = False
            sim.host(name).read_bytes_s = None
            disk = sim.disk(name)
            disk.mend()
            disk.thaw()
            disk.set_capacity(None)
            disk.latency_s = self._sync_latency_s[name]
            self._context.revive(name)
        self._context.note("healed", {"lost": sorted(self.lost)})
        await self._all_ready()

    async def _all_ready(self) -> None:
        until_s = self._sim.now + self._heal_s
        while late := [
            name for name in self._sim.names if not self._sim.ready(name) and name not in self.lost
        ]:
            if self._sim.now >= until_s:
                raise StillDown(tuple(late), self._heal_s, self.findings)
            await sleep(self._sim.clock, LOOK_S)

    async def _carry_out(self, fault: Fault, begun_s: float) -> None:
        await sleep(self._sim.clock, begun_s + fault.at_s - self._sim.now)
        try:
            injector = await self._prepare(fault)
        except Inapplicable as error:
            self.skipped.append(Skipped(fault, str(error)))
            return
        self._under_way[injector] = None
        injector.inject()
        try:
            self._context.note("fault", {"kind": injector.kind, "nodes": list(injector.nodes)})
            await self._last(injector, fault.for_s)
        finally:
            injector.observe()
            injector.undo()
            self._context.release(injector)
            del self._under_way[injector]
            self._close(injector)

    async def _prepare(self, fault: Fault) -> FaultInjector:
        """Wait until the fault may begin, and choose its nodes. Raises `Inapplicable`.

        If its moment comes while the nemesis is held, it waits for another one afterwards.
        """
        while self.held:
            await sleep(self._sim.clock, LOOK_S)
        if fault.moment is None:
            return make_injector(self._context, fault)
        if fault.moment.mark in (OWNER, OWN_WORK):
            owner = await self._owners.wait(fault.moment)
            if self.held:
                return await self._prepare(fault)
            aimed = fault if owner is None else self._context.moments.aim(fault, owner)
            return make_injector(self._context, aimed)
        reached = await self._context.moments.wait(fault.moment)
        if reached is None:
            raise Inapplicable("its moment did not come")
        if self.held:
            return await self._prepare(fault)
        injector = make_injector(self._context, self._context.moments.aim(fault, reached.node))
        injector.occasion = (
            f"{1000 * fault.moment.delay_s:g} ms after {reached.node} reached {reached.mark!r}"
        )
        return injector

    async def _last(self, injector: FaultInjector, for_s: float) -> None:
        """Wait for the duration of the fault, and longer while it has had no effect."""
        end_s, patience_s = injector.began_s + for_s, injector.patience * self._patience_s
        while True:
            injector.observe()
            left_s = end_s - self._sim.now
            waits = not injector.evidence and injector.may_yet_act() and -left_s < patience_s
            if left_s <= _MOMENT_S and not self.held and not waits:
                return
            injector.act()
            await sleep(self._sim.clock, min(injector.period_s, left_s) if left_s > _MOMENT_S else LOOK_S)

    def _close(self, injector: FaultInjector) -> None:
        if injector.evidence == 0 and not injector.possible:
            self.skipped.append(Skipped(injector.fault, "there was no activity that it could have disturbed"))
            return
        self._records.append(self._record(injector, round(self._sim.now * _NS)))
        self._context.note("fault over", {"kind": injector.kind, "nodes": list(injector.nodes)})

    def _record(self, injector: FaultInjector, until_ns: int | None) -> FaultRecord:
        from_ns = round(injector.began_s * _NS)
        detail = "; ".join(filter(None, (injector.detail, injector.occasion)))
        return FaultRecord(injector.kind, injector.nodes, from_ns, until_ns, injector.evidence, detail)


def make_injector(context: FaultContext, fault: Fault) -> FaultInjector:
    """Return an injector for this fault, with its nodes chosen. Raises `Inapplicable`."""
    return _INJECTORS[fault.kind](context, fault)


def _table() -> dict[str, type[FaultInjector]]:
    by_group: dict[str, type[FaultInjector]] = {
        "partition": Partition,
        "kill": Stop,
        "crash": Stop,
        "pause": Pause,
        "clock": WallClock,
        "disk": BrokenDisk,
        "rot": Rot,
        "directory": LostDirectory,
        "voter": ReplacedVoter,
        "restart": Drain,
        "cpu": SlowProcessor,
        "busy": BusyLoop,
        "peer": Hostile,
        DATABASE: NewServer,
        "expiry": LateExpiry,
    }
    by_name: dict[str, type[FaultInjector]] = {
        "partition-swizzle": Swizzle,
        "partition-fading": Fading,
        "partition-fading-leader": Fading,
        "kill-all-elected": StopWhenElected,
        "crash-all-syncing": StopWhileSyncing,
        "crash-all-syncing-out-of-order": StopWhileSyncing,
        "link-hold": Hold,
        "link-latency": Slow,
        "link-latency-all": Slow,
        "link-bandwidth": Slow,
        "link-reset": Reset,
        "link-half-open": Reset,
        "link-slow-reader": SlowReader,
        "link-deaf": Deaf,
        "clock-rate": Rate,
        "directory-returned": ReturnedDirectory,
        "voter-demoted": DemotedVoter,
        "voter-removed": RemovedVoter,
        "disk-slow": SlowDisk,
        "disk-slow-all": SlowDisk,
        "disk-stall": SlowDisk,
        "disk-hang": SlowDisk,
        "disk-hang-leader": SlowDisk,
        **dict.fromkeys(TROUBLES, DatabaseTrouble),
    }
    return {name: by_name.get(name) or by_group[kind.group] for name, kind in SIM_KINDS.items()}


_INJECTORS = _table()
