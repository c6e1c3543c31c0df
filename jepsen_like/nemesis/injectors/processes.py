"""Faults of processes: killed, drained, without power, paused, slow, or with a damaged data directory."""

import asyncio
from contextlib import suppress
from typing import ClassVar

from quorate.consensus import StoreError
from quorate.consensus.storage.set_aside import next_folder
from quorate.jepsen_like.nemesis.fault import Moment
from quorate.jepsen_like.simulation import NodeDied, NodeIsDown, Simulation
from quorate.jepsen_like.simulation.disk import SimDisk

from .context import Inapplicable
from .injector import LOOK_S, FaultInjector

ELECTED = "raft: a node begins to lead"
FIRST_WRITES_S = 0.005
"""How long a new leader needs to put the writes that its own node has waiting into its log."""
DRAIN_S = 5.0
"""The deadline of a drain."""


class Stop(FaultInjector):
    """Kills processes, or cuts the power of their machines. At the end they are started again."""

    def aim(self) -> tuple[str, ...]:
        if self.fault.kind.startswith(("kill-all", "crash-all")):
            return self.context.pick((), len(self.sim.names), self.context.runs)
        return super().aim()

    def inject(self) -> None:
        ready = sum(self.sim.ready(name) for name in self.nodes)
        dirty = sum(self.sim.disk(name).dirty() for name in self.nodes)
        for name in self.nodes:
            self.context.hold_down(self, name)
            if self.fault.kind.startswith("kill-"):
                self.sim.kill(name)
            else:
                self.sim.crash(name, out_of_order=self.fault.kind.endswith("out-of-order"))
        self.possible = True
        self.evidence = len(self.nodes)
        count = len(self.nodes)
        self.detail = f"{count} running process{'es' if count > 1 else ''} stopped, {ready} of them ready"
        if self.fault.kind.startswith("crash-"):
            self.detail += f"; {dirty} unsynced changes at risk"

    def observe(self) -> None:
        """The evidence is complete after `inject`."""

    def undo(self) -> None:
        self.context.let_up(self, self.nodes)


class StopWhileSyncing(FaultInjector):
    """Makes the syncs of all disks slow, and then cuts the power of every machine while data is not synced."""

    needs: ClassVar[str] = "disk"

    def aim(self) -> tuple[str, ...]:
        return self.context.pick((), len(self.sim.names), self.fits)

    def inject(self) -> None:
        self._latency_s = {name: self.sim.disk(name).latency_s for name in self.nodes}
        for name in self.nodes:
            self.sim.disk(name).latency_s += max(0.0, self.fault.amount)
        self._off = False

    def act(self) -> None:
        running = [name for name in self.nodes if self.context.runs(name)]
        if self._off or not running or self.sim.now < self.began_s + self.fault.for_s / 2.0:
            return
        self._off = self.possible = True
        dirty = sum(self.sim.disk(name).dirty() for name in running)
        for name in running:
            self.context.hold_down(self, name)
            self.sim.crash(name, out_of_order=self.fault.kind.endswith("out-of-order"))
        self.evidence = len(running)
        self.detail = f"{len(running)} machines lost power; {dirty} unsynced changes at risk"

    def observe(self) -> None:
        """The evidence is recorded when the power is cut."""

    def undo(self) -> None:
        for name in self.nodes:
            self.sim.disk(name).latency_s = self._latency_s[name]
        self.context.let_up(self, self.nodes)


class StopWhenElected(FaultInjector):
    """Makes messages slow, kills the leader, and kills all other nodes as soon as one of them is elected.

    So a leader comes back with entries that no other node has, among nodes that have only just voted for it.
    """

    def aim(self) -> tuple[str, ...]:
        leader = self.sim.leader()
        if leader is None or not self.context.runs(leader):
            raise Inapplicable("there is no leader")
        return self.context.pick((leader,), len(self.sim.names), self.context.runs)

    def inject(self) -> None:
        self._links = [(a, b) for a in self.sim.names for b in self.sim.names if a != b]
        for link in self._links:
            self.context.shape(self, link, latency_s=max(0.0, self.fault.amount))
        self._waiting = asyncio.create_task(self._stop_the_rest(), name=self.fault.kind)
        self._stop(self.nodes[:1])
        self.possible = True

    async def _stop_the_rest(self) -> None:
        elected = await self.context.moments.wait(Moment(self.fault.for_s, ELECTED, delay_s=FIRST_WRITES_S))
        if elected is not None:
            self._stop(tuple(name for name in self.nodes if self.context.runs(name)))
            self.detail += f", {elected.node} had just been elected"

    def _stop(self, names: tuple[str, ...]) -> None:
        for name in names:
            self.context.hold_down(self, name)
            self.sim.kill(name)
        self.evidence += len(names)
        self.detail = f"{self.evidence} running processes stopped"

    def observe(self) -> None:
        """The evidence is recorded when the processes are killed."""

    def undo(self) -> None:
        self._waiting.cancel()
        for link in self._links:
            self.context.unshape(self, link)
        self.context.let_up(self, self.nodes)


class Drain(FaultInjector):
    """Stops processes as SIGTERM does. In a rolling restart, each has a session again before the next one stops.

    The fault lasts until one has stopped. A process that is still stopping at the end is killed, as after a grace period.
    """

    needs: ClassVar[str] = "stopping"

    def fits(self, name: str) -> bool:
        return super().fits(name) and self.sim.ready(name)

    def inject(self) -> None:
        self._stopping: tuple[str, int] | None = None  # a node and its boot
        self._task = asyncio.create_task(self._restart(), name=self.fault.kind)

    async def _restart(self) -> None:
        sim = self.sim
        for name in self.nodes:
            if self.context.runs(name) and sim.ready(name):
                await self._stop(name)
            if self.fault.kind == "restart-rolling":
                self.context.let_up(self, [name])
                while not (sim.ready(name) and sim.node(name).store.status().session):
                    await sim.run_for(LOOK_S)

    async def _stop(self, name: str) -> None:
        boot = self.sim.boot(name)
        self._stopping = name, boot
        try:
            with suppress(StoreError):  # another fault may keep it from the store
                await self.sim.start(name, self.sim.node(name).drain(DRAIN_S))
            if self.sim.boot(name) == boot:
                await self.sim.stop(name, drain_s=None, cancel=True)
        except NodeDied, NodeIsDown:
            pass  # another fault was faster
        except Exception as error:  # noqa: BLE001 -- it is a finding
            self.context.findings.append(f"{name} could not be stopped at {self.sim.now:.3f} s: {error!r}")
        self._stopped(name)

    def _stopped(self, name: str) -> None:
        if self._stopping == (name, self.sim.boot(name)):
            self.context.hold_down(self, name)
            if self.sim.running(name):
                self.sim.kill(name)
        self._stopping = None
        self.evidence += 1
        self.detail = f"{self.evidence} stopped with SIGTERM"

    def observe(self) -> None:
        """The evidence is recorded when a process has stopped."""

    def may_yet_act(self) -> bool:
        return not self._task.done()

    def undo(self) -> None:
        self._task.cancel()
        if self._stopping is not None:
            self._stopped(self._stopping[0])
            self.detail += ", the last of them killed before it was done"
        self.context.let_up(self, self.nodes)


class Pause(FaultInjector):
    """Pauses processes. At the end, those that still exist continue."""

    needs: ClassVar[str] = "running"

    def aim(self) -> tuple[str, ...]:
        if self.fault.kind == "pause-all":
            return self.context.pick((), len(self.sim.names), self.fits)
        return super().aim()

    def fits(self, name: str) -> bool:
        return super().fits(name) and not self.sim.paused(name)

    def inject(self) -> None:
        self._boots = {name: self.sim.boot(name) for name in self.nodes}
        self._base = {name: self.sim.held_callbacks(name) for name in self.nodes}
        for name in self.nodes:
            self.sim.pause(name, after=round(max(0.0, self.fault.amount)))

    def observe(self) -> None:
        self.evidence = sum(self.sim.held_callbacks(name) - self._base[name] for name in self.nodes)
        self.detail = f"{self.evidence} callbacks held"
        # A process may exit before its pause begins, or be killed before it has anything to do.
        self.possible = any(self._exists(name) and self.sim.paused(name) for name in self.nodes)

    def may_yet_act(self) -> bool:
        return any(map(self._exists, self.nodes))

    def _exists(self, name: str) -> bool:
        return self.sim.boot(name) == self._boots[name] and self.sim.running(name)

    def undo(self) -> None:
        for name in self.nodes:
            if self.sim.boot(name) == self._boots[name]:
                self.sim.resume(name)


class LostDirectory(FaultInjector):
    """Kills a process and starts it with an empty disk, like a new machine with the old name, or one without its
    volume.

    The directory counts as lost until the other nodes have filled it again.
    """

    needs: ClassVar[str] = "disk"

    def fits(self, name: str) -> bool:
        return super().fits(name) and name not in self.context.rotten and name not in self.context.emptied

    def aim(self) -> tuple[str, ...]:
        if not self.context.can_lose():
            raise Inapplicable("no more data directories may be lost")
        return self.context.pick(self.fault.nodes, 1, self.fits)

    def inject(self) -> None:
        (name,) = self.nodes
        lost = len(self.sim.disk(name).files())
        self.old_disk = self.restart_with(name, None)
        self.possible = True
        self.evidence = lost
        self.detail = f"{lost} files lost"

    def observe(self) -> None:
        """Only check which directories have been filled: the evidence is complete after `inject`."""
        self.context.look_at_emptied()

    def undo(self) -> None:
        """Nothing has to be undone: the other nodes fill the directory."""

    def restart_with(self, name: str, disk: SimDisk | None) -> SimDisk:
        """Restart a node with another disk (None: an empty one). Returns the old disk."""
        self.context.emptied[name] = None
        self.context.hold_down(self, name)
        self.sim.kill(name)
        old = self.sim.disk(name)
        self.sim.replace_disk(name, disk)
        self.context.let_up(self, self.nodes)
        return old


class ReturnedDirectory(LostDirectory):
    """The lost directory comes back, like a volume that was mounted too late.

    The cluster has replaced it meanwhile, so this is the loss of another directory. It has to be possible then.
    """

    def undo(self) -> None:
        (name,) = self.nodes
        if self.context.can_lose() and name not in self.context.emptied and self.context.runs(name):
            self.restart_with(name, self.old_disk)
            self.detail += ", and found again"


class SlowProcessor(FaultInjector):
    """Makes the computing of a process slower. The evidence is how long it computed meanwhile, in milliseconds."""

    needs: ClassVar[str] = "processor"

    def inject(self) -> None:
        self._base_s = self._computed_s()
        for name in self.nodes:
            self.sim.slow(name, max(1.0, self.fault.amount))

    def observe(self) -> None:
        self.possible = self.possible or self.somebody_is_awake()
        self.evidence = round(1000.0 * (self._computed_s() - self._base_s))
        self.detail = f"{self.evidence} ms of computing"

    def undo(self) -> None:
        for name in self.nodes:
            self.sim.slow(name, 1.0)

    def _computed_s(self) -> float:
        return sum(self.sim.computed_s(name) for name in self.nodes)


class Rot(FaultInjector):
    """Kills a process, corrupts a synced byte on its disk, and starts it. It sets its log aside and joins again,
    refuses to start because no majority answers, or does not need the byte.

    In a log, the byte is in the older half of the durable data, so that newer records prove that it had been synced
    (`consensus/storage/segments.py`). So the node must not use that log.
    """

    needs: ClassVar[str] = "disk"
    patience: ClassVar[float] = 3.0  # the effect needs a whole start, which other faults can interrupt
    LEAST_BYTES: ClassVar[int] = 2048
    """The minimal size of a log to corrupt."""

    def fits(self, name: str) -> bool:
        """Whether this node has something to corrupt, and no `link-deaf` needs others to dial it."""
        return (
            super().fits(name)
            and name not in self.context.rotten
            and self.context.is_free("hearing", name)
            and self._path(self.sim, name) is not None
        )

    def aim(self) -> tuple[str, ...]:
        if not self.context.can_lose():
            raise Inapplicable("no more data directories may be lost")
        return self.context.pick(self.fault.nodes, 1, self.fits)

    def inject(self) -> None:
        (name,) = self.nodes
        path = self._path(self.sim, name)
        assert path is not None
        self.context.rotten.add(name)
        self.sim.kill(name)
        disk = self.sim.disk(name)
        size_bytes = len(disk.durable_content(path))
        if self.fault.kind == "rot-log":
            size_bytes //= 2
        offset = min(size_bytes - 1, int(max(0.0, self.fault.amount) * size_bytes))
        disk.flip(path, offset, 1 << offset % 8)
        self._aside = next_folder(disk)
        self._what = f"byte {offset} of {path}"
        self._told = False
        self.possible = True
        self.context.revive(name)

    def observe(self) -> None:
        (name,) = self.nodes
        if self._told:
            return
        if name in self.context.lost:
            self._told, self.evidence = True, 1
            self.detail = f"{name} refused to start, because {self._what} was corrupted"
        elif self.sim.ready(name) and self.sim.disk(name).exists(self._aside):
            self._told, self.evidence = True, 1
            self.detail = f"{name} set its log aside, because {self._what} was corrupted"
        elif self.sim.ready(name):
            self._told, self.evidence = True, 1
            self.detail = f"{name} started without needing {self._what}"
            if self.fault.kind == "rot-log":
                self.context.findings.append(f"{name} started although {self._what} was corrupted")

    def undo(self) -> None:
        """Nothing is undone: the byte stays corrupted."""

    def _path(self, sim: Simulation, name: str) -> str | None:
        """Return the file to corrupt: the newest of its kind, if enough of it is durable."""
        folder, ending, least = (
            ("log", ".log", self.LEAST_BYTES)
            if self.fault.kind == "rot-log"
            else ("snapshots", ".snapshot", 1)
        )
        disk = sim.disk(name)
        names = [file for file in disk.list(folder) if file.endswith(ending)]
        if not names or len(disk.durable_content(f"{folder}/{names[-1]}")) < least:
            return None
        return f"{folder}/{names[-1]}"
