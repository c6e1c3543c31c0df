"""Liveness while one node is cut from all others, but not from the database: no message waits for an object on it for `bound_s`.

The rule applies if there are two other nodes or more, all nodes have sessions, and no fault but that cut and clocks touches any.
It covers the objects that another node takes. Faults seldom last long enough, so the last ones of a run stay until it is decided.
"""

from collections.abc import Collection, Iterator

from quorate.consensus import Timing
from quorate.core import LinkConfig
from quorate.jepsen_like.simulation import Simulation
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.registry.records.keys import decode_name

Wait = tuple[str, bytes]
"""A caller's node, and the name for which its messages wait."""


class IsolationProbe:
    """That of one run. `MajorityProbe` drives it. It only looks, and sends nothing."""

    def __init__(self, sim: Simulation, timing: Timing, links: LinkConfig) -> None:
        self._sim = sim
        self.bound_s = 2 * (links.heartbeat_timeout_s + links.handshake_s + 2 * timing.busy_ttl_s)
        self._cut_off: str | None = None
        self._since_s: dict[Wait, float] = {}
        self._checked = 0
        self._problems: dict[str, str] = {}

    def look(self, healthy: Collection[str]) -> None:
        """`healthy` are the nodes that no fault but partitions and clocks touches."""
        now, before, cut_off = self._sim.now, self._cut_off, self._find_cut_off(healthy)
        self._cut_off, earlier = cut_off, self._since_s if cut_off == before else {}
        if cut_off is None:
            self._since_s = {}
            return
        self._since_s = {wait: earlier.get(wait, now) for wait in self._waits(cut_off, earlier)}
        self._checked += len(earlier.keys() - self._since_s.keys())
        for (caller, name), since_s in self._since_s.items():
            if now - since_s > self.bound_s:
                text = f"at {now:.1f} s, {caller} has waited for {decode_name(name)!r} for {self.bound_s:g} s"
                self._problems.setdefault(
                    cut_off, f"{text}, which stays on {cut_off} although no node reaches that"
                )

    def stalled(self) -> bool:
        """Whether a message waits, and the verdict is still open."""
        return not self._problems and bool(self._since_s)

    def verdict(self) -> Verdict | None:
        """Return the verdict, or None if the rule never applied."""
        if not self._checked and not self._problems:
            return None
        summary = f"{self._checked:,} waits for an object on a node that was cut off, each over within {self.bound_s:g} s"
        return judge("isolations", list(self._problems.values()), self._checked, summary)

    def _find_cut_off(self, healthy: Collection[str]) -> str | None:
        sim = self._sim
        if not sim.has_database or len(sim.names) < 3 or len(healthy) < len(sim.names):
            return None
        blocked = {frozenset((link.source, link.target)) for link in sim.network.links() if link.blocked}
        if not blocked or not all(sim.node(name).store.session.valid() for name in sim.names):
            return None
        for name in sim.names:
            if blocked == {frozenset((name, other)) for other in sim.names if other != name}:
                return name
        return None

    def _waits(self, cut_off: str, earlier: Collection[Wait]) -> Iterator[Wait]:
        """A wait lasts until the object has left, also if its call has timed out and was withdrawn."""
        sim, there = self._sim, self._sim.full(cut_off)
        for caller in sim.names:
            survey = sim.node(caller).singletons.lowlevel.survey
            directory = survey.directory
            others = [one for one in directory.members.values() if one.node != there]
            names = {*survey.awaited(), *(name for node, name in earlier if node == caller)}
            for name in () if caller == cut_off else sorted(names):
                own, want = directory.owners.get(name), directory.wants.get(name)
                is_there = own is not None and own.node == there
                if is_there and want is not None and any(one.takes(want.kind, want.where) for one in others):
                    yield caller, name
