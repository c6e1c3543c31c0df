"""Liveness during faults: a majority of nodes that no fault touches keeps working.

The rule, with `bound_s` of ten election timeouts and three session lifetimes:

    If the same majority of nodes has been ready and untouched for `bound_s`, each of them has completed a write in that time. No
    node that was down, or waited for its disk, for `dead_s` still has a session (so the names of dead nodes are free).

`dead_s` is longer if the cluster's sessions are short, because a session that follows a lost one is not.

Faults seldom last as long as the bound. So if a node of an untouched majority has tried to write for `patience_s`, the probe
holds the nemesis: no fault begins or ends, and the run goes on, until the write succeeds or the bound has passed. The next fault
therefore cannot excuse a stall, and a write counts as a check even if the majority is left alone only briefly.

A node is touched while a fault that names it is in progress, and whenever the voters have changed. A fault of a link names both ends, so untouched nodes can always
reach each other. Clock faults do not count, since they stay within what the library tolerates. If no majority is untouched for
`settle_s` and `patience_s` together, the rule does not apply. A voter with a new directory or log counts once it has its vote back.

A leader steps down for late replies only once within `LAG_MEMORY`, and then stays (`consensus/raft/leader.py`). So a fault that
delays the replies to a leader touches all nodes, if that node had stepped down for a lag within that time before the fault began.

With the store in a database, the rule applies to each untouched node, and faults between nodes touch none.
"""

import asyncio
from collections.abc import Collection

from quorate.consensus import Put, Timing
from quorate.consensus.raft.leader import LAG_MEMORY
from quorate.core import QuorateError, sleep
from quorate.core.goals import watching
from quorate.jepsen_like.nemesis import Nemesis
from quorate.jepsen_like.nemesis.kinds import SIM_KINDS
from quorate.jepsen_like.simulation import NodeDied, NodeIsDown, Simulation
from quorate.jepsen_like.simulation.loop import current_group
from quorate.jepsen_like.verdict import Verdict, judge

from .bridges import BridgeProbe
from .isolations import IsolationProbe

LOOK_S = 0.1
LAGGED = "raft: a leader that lags steps down"  # a mark
NO_FAULT = ("clock",)  # groups whose faults leave a node healthy
NO_FAULT_IN_SQL = (*NO_FAULT, "partition", "link")
DELAYS = ("link-slow-reader", "link-bandwidth", "link-latency", "cpu-slow")  # of the replies to a leader


class MajorityProbe:
    """Runs concurrently with the clients of one run. Only nodes that are untouched for `settle_s` get writes."""

    def __init__(
        self,
        sim: Simulation,
        nemesis: Nemesis,
        timing: Timing,
        bridges: BridgeProbe | None = None,
        isolations: IsolationProbe | None = None,
    ) -> None:
        self.bound_s = 10.0 * timing.election_s + 3.0 * timing.session_ttl_s
        self.dead_s = 10.0 * timing.election_s + 3.0 * timing.busy_ttl_s
        self.settle_s = 2.0 * timing.election_s
        self.patience_s = 5.0 * timing.election_s
        self._sim = sim
        self._bridges = bridges  # it looks at the same times, and shares the hold of the nemesis
        self._isolations = isolations  # it too, but it holds the nemesis only in `finish`
        self._nemesis = nemesis
        self._voters = sim.voters()
        self._touched_s = dict.fromkeys(sim.names, sim.now)  # when it was last touched or not ready
        self._served_s = dict.fromkeys(sim.names, sim.now)  # when its last write was completed
        self._worked_s = dict.fromkeys(sim.names, sim.now)  # when the node and its disk last worked
        self._synced = dict.fromkeys(sim.names, 0)  # how many syncs its disk has completed
        self._asking: dict[str, asyncio.Task[None]] = {}
        self._waiting_s: dict[str, float] = {}  # since when it has tried to write without success
        self._memory_s = LAG_MEMORY * timing.election_s
        self._lagged_s: dict[str, float] = {}  # when it last stepped down for a lag, since it started
        self._voteless: Collection[str] = ()  # voters whose new directory or log is not admitted yet
        self._voteless_s = dict.fromkeys(sim.names, sim.now)  # when it was last one of those
        self._finishing = False
        self._checked = 0
        self._problems: dict[str, str] = {}  # by problem and node, so that each is reported once

    async def run(self) -> None:
        """Check the nodes until cancelled."""
        try:
            with watching(self._reached):
                while True:
                    self._look()
                    await self._sim.run_for(LOOK_S)
        finally:
            self._nemesis.held = False
            if self._bridges is not None:
                self._bridges.stop()
            for task in self._asking.values():
                task.cancel()

    async def finish(self) -> None:
        """Keep the faults as they are, and wait until no write is stalled. `run` must be running."""
        self._finishing = self._nemesis.held = True
        while self._stalled() or (self._isolations is not None and self._isolations.stalled()):
            await self._sim.run_for(LOOK_S)

    def verdict(self) -> Verdict | None:
        """Return the verdict, or None if the rule never applied."""
        if not self._checked and not self._problems:
            return None
        summary = f"{self._checked:,} writes of nodes in a majority that no fault touched, each due within {self.bound_s:g} s"
        return judge("majority", list(self._problems.values()), self._checked, summary)

    def _look(self) -> None:
        sim, now = self._sim, self._sim.now
        if self._voters != (voters := sim.voters()):
            self._voters = voters
            self._touched_s = dict.fromkeys(sim.names, now)
        learners = {
            name for name in filter(sim.ready, voters) if sim.node(name).store.status().role == "learner"
        }
        self._voteless = learners | self._nemesis.emptied()
        self._voteless_s.update(dict.fromkeys(self._voteless, now))
        touched = self._touched(NO_FAULT_IN_SQL if sim.has_database else NO_FAULT)
        if self._lags_again():
            touched = set(sim.names)
        for name in sim.names:
            if name in touched or not sim.ready(name) or sim.paused(name):
                self._touched_s[name] = now
            if sim.running(name):
                disk = sim.disk(name)
                synced = (
                    disk.syncs - disk.frozen_syncs()
                )  # it also grows if the disk worked only between two checks
                if synced != self._synced[name] or not disk.frozen_syncs():
                    self._worked_s[name] = now
                self._synced[name] = synced
        settled = self._untouched_majority(self.settle_s)
        self._waiting_s = {name: since_s for name, since_s in self._waiting_s.items() if name in settled}
        for name in settled:
            if name not in self._asking or self._asking[name].done():
                self._waiting_s.setdefault(name, now)
                self._asking[name] = asyncio.create_task(self._ask(name), name=f"probe of {name}")
        for name in self._untouched_majority(self.bound_s):
            silent_s = now - self._served_s[name]
            if silent_s > self.bound_s and self._had_votes_throughout():
                self._tell(f"{name} writes", f"{name} has written nothing for {silent_s:.1f} s")
        hurt = self._touched((*NO_FAULT, "partition"))
        healthy = [one for one in sim.names if one not in hurt and sim.ready(one) and not sim.paused(one)]
        for probe in (self._bridges, self._isolations):
            if probe is not None:
                probe.look(healthy)
        self._nemesis.held = self._finishing or self._stalled()

    def _had_votes_throughout(self) -> bool:
        """Whether the untouched nodes were a majority for all of `bound_s`. Before a cluster's first start, they have no votes."""
        since_s = self._sim.now - self.bound_s
        votes = sum(max(self._touched_s[name], self._voteless_s[name]) <= since_s for name in self._voters)
        return not self._voters or 2 * votes > len(self._voters)

    def _touched(self, harmless: Collection[str]) -> set[str]:
        """The nodes that a fault names, unless it is in one of these groups."""
        injuries = self._nemesis.under_way
        return {
            name for one in injuries if SIM_KINDS[one.fault.kind].group not in harmless for name in one.nodes
        }

    def _reached(self, mark: str, is_library: bool) -> None:
        if mark == LAGGED and (group := current_group()) is not None:
            self._lagged_s[group.name] = self._sim.now

    def _lags_again(self) -> bool:
        """Whether a fault delays a leader that remembers an earlier lag, and so stays."""
        sim, leader = self._sim, self._sim.leader()
        self._lagged_s = {name: at_s for name, at_s in self._lagged_s.items() if sim.running(name)}
        if leader is None or leader not in self._lagged_s:
            return False
        lagged_s = self._lagged_s[leader]
        return any(
            injury.fault.kind in DELAYS
            and leader in injury.nodes
            and lagged_s < injury.began_s < lagged_s + self._memory_s
            for injury in self._nemesis.under_way
        )

    def _stalled(self) -> bool:
        """Whether a write or a call is overdue, and the verdict is still open."""
        if self._bridges is not None and self._bridges.stalled():
            return True
        since_s = self._sim.now - self.patience_s
        return not self._problems and any(began_s <= since_s for began_s in self._waiting_s.values())

    def _untouched_majority(self, for_s: float) -> Collection[str]:
        """Return the nodes that have been untouched for `for_s` seconds, if they are a majority."""
        since_s = self._sim.now - for_s
        names = [name for name in self._sim.names if self._touched_s[name] <= since_s]
        voters = self._voters
        votes = sum(name in voters and name not in self._voteless for name in names)
        return names if not voters or 2 * votes > len(voters) else ()

    async def _ask(self, name: str) -> None:
        """Let a node write, then check which nodes have sessions."""
        sim = self._sim
        dead = {sim.full(other) for other in sim.names if self._worked_s[other] <= sim.now - self.dead_s}
        applies = name in self._untouched_majority(self.bound_s)

        async def write() -> set[str]:
            store = sim.node(name).store
            await store.txn([], [Put(f"alone/{name}".encode(), b"")], timeout_s=self.bound_s / 4.0)
            self._served_s[name] = sim.now
            self._waiting_s.pop(name, None)
            self._checked += name in self._untouched_majority(self.settle_s + self.patience_s)
            if not (applies and dead):
                return set()
            return {session.holder for session in await store.sessions(timeout_s=self.bound_s / 4.0)}

        try:
            holders = await sim.start(name, write())
            for holder in sorted(dead & holders):
                self._tell(
                    f"{holder} dead", f"{holder}, which was down or stuck all that time, still has a session"
                )
        except QuorateError, NodeDied, NodeIsDown:
            await sleep(sim.clock, self.settle_s / 2.0)  # it only has to succeed in time
        else:
            await sleep(sim.clock, self.patience_s)

    def _tell(self, key: str, problem: str) -> None:
        alone = ", ".join(self._untouched_majority(self.bound_s))
        self._problems.setdefault(
            key,
            f"at {self._sim.now:.1f} s, when no fault had touched {alone} for {self.bound_s:g} s: {problem}",
        )
