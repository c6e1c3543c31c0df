"""The promises of a grace. No node that has resumed has a lease on a session that another node with a lease knows to be over.

And an outage of the store that is shorter than the grace, and comes alone, restarts nothing.
That rule applies if all nodes have the grace, no process starts or ends, and the run has no other faults. Then no node loses its session,
and no singleton ledger that waits for the store starts again in place, unless a client has tried to move it. The workload's own checkers judge the rest.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import groupby, pairwise

from quorate.consensus import Timing
from quorate.consensus.engines.client.store_client import StoreClient
from quorate.jepsen_like.history import History, Op
from quorate.jepsen_like.nemesis.outages import Grace
from quorate.jepsen_like.record import FaultRecord
from quorate.jepsen_like.simulation import Simulation
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.registry.description import waits_for_store
from quorate.registry.grace import resumptions

_NS = 1_000_000_000


class GraceProbe:
    """That of one run. It only looks, from now until `finish`. All nodes must be ready."""

    def __init__(self, sim: Simulation, grace: Grace, timing: Timing) -> None:
        self._sim = sim
        self._grace = grace
        self._timing = timing
        self._boots = self._running_boots()
        self._watches = [
            sim.node(name).store.session.subscribe(partial(self._session_changed, name)) for name in sim.names
        ]
        self._losses: list[str] = []
        self._singletons: set[str] = set()
        self._resumptions = 0
        self._outlived: dict[int, str] = {}  # by session
        self._until_s: float | None = None  # set if the same processes have run throughout

    def look(self) -> None:
        """Compare the leases with the copies of the store. A copy whose node has no lease may have rows that a failover has lost."""
        sim = self._sim
        stores = {
            name: sim.node(name).store for name in sim.names if sim.ready(name) and not sim.paused(name)
        }
        if not any(resumptions(store.session) for store in stores.values()):
            return
        leased = {
            name: one for name, one in stores.items() if isinstance(one, StoreClient) and one.status().session
        }
        held = {name: store.status().session for name, store in leased.items()}
        for witness, copy in leased.items():
            living, revision = {one.id for one in copy.peek_sessions()}, copy.status().revision
            for name, session in held.items():
                if session < revision and session not in living:
                    problem = f"{name} has a lease at {sim.now:.3f} s, but {witness} knows that its session {session} has ended"
                    self._outlived.setdefault(session, problem)

    def outlived(self) -> list[Verdict]:
        """Return a verdict if a lease has outlived its session."""
        problems = list(self._outlived.values())
        return [judge("sessions", problems, len(problems), "leases on ended sessions")] if problems else []

    def finish(self) -> None:
        for watch in self._watches:
            watch.cancel()
        if self._boots == self._running_boots():
            nodes = [self._sim.node(name) for name in self._sim.names]
            self._until_s = self._sim.now
            self._resumptions = sum(resumptions(node.store.session) for node in nodes)
            statuses = nodes[0].singletons.status()
            waiting = [one for one in statuses if waits_for_store(nodes[0].exports.startable(one.kind))]
            self._singletons = {str(one.name) for one in waiting if one.partition is None}

    def verdict(self, history: History, faults: Sequence[FaultRecord]) -> Verdict | None:
        """Return the verdict, or None if the rule does not apply, or no lease has ended."""
        if self._until_s is None or not self._are_short_outages(faults):
            return None
        problems = [*self._losses, *self._restarts(history, faults[0].from_ns / _NS, self._until_s)]
        if not (problems or self._resumptions):
            return None
        summary = f"{self._resumptions:,} resumptions after outages shorter than the grace of {self._grace.seconds:g} s"
        return judge("grace", problems, self._resumptions, summary)

    def _running_boots(self) -> dict[str, int]:
        return {name: self._sim.boot(name) for name in self._sim.names if self._sim.ready(name)}

    def _session_changed(self, name: str, session: int, opened: bool) -> None:
        if not opened:
            self._losses.append(f"{name} has lost its session at {self._sim.now:.3f} s")

    def _are_short_outages(self, faults: Sequence[FaultRecord]) -> bool:
        names, free_ns = set(self._sim.names), 0.0
        for from_ns, group in groupby(faults, lambda fault: fault.from_ns):
            parts = list(group)
            kind, until_ns = parts[0].kind, parts[0].until_ns
            if until_ns is None or any((one.kind, one.until_ns) != (kind, until_ns) for one in parts):
                return False
            if kind.startswith("database") != self._sim.has_database or from_ns < free_ns:
                return False
            hit = {name for one in parts for name in one.nodes}
            needed = set(self._sim.keepers) if kind == "disk-stall" else names
            if not hit >= needed or until_ns - from_ns > self._grace.outlasts_s(kind, self._timing) * _NS:
                return False
            free_ns = until_ns + 1.5 * self._timing.busy_ttl_s * _NS
        return bool(faults) and names == set(self._grace.nodes)

    def _restarts(self, history: History, since_s: float, until_s: float) -> Iterator[str]:
        starts = [op for op in history.notes("effect") if op.value.get("what") == "take over"]
        for key in sorted(self._singletons):
            for start, later in pairwise(op for op in starts if op.key == key):
                # A move that is called off ends with a `take_over` under the same fence.
                is_in_place = start.value["owner"] == later.value["owner"] and start.value != later.value
                if is_in_place and since_s < later.time_s < until_s and not _may_move(history, start, later):
                    yield f"{key} has restarted on {later.value['owner']} (entry {later.index})"


def _may_move(history: History, start: Op, later: Op) -> bool:
    """Whether a move can have had its effect between these starts."""
    return any(
        pair.invoked.key == start.key
        and pair.invoked.index < later.index
        and (pair.completed is None or pair.outcome == "info" or pair.completed.index > start.index)
        for pair in history.pairs("move")
    )
