"""The state that concurrent faults share: nodes that are held down, corrupted disks, and clocks that are in use.

It knows why a node is down. A node that exits by itself is restarted after a moment, as the operating system's
supervisor would do. If a current fault holds it down or keeps its disk broken, the end of that fault restarts it
instead. If a node exits, or refuses to start, and no fault explains it, that is a finding.

A majority of the data directories always contains everything. Another directory may be corrupted or lost only if the
damaged ones remain a minority; those that the other nodes have filled again do not count. A node with a corrupted disk
heals itself only if a majority answers in time, so it counts as damaged for the rest of the run.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from quorate.jepsen_like.history import History
from quorate.jepsen_like.nemesis.planning import minority
from quorate.jepsen_like.simulation import SimEvent, Simulation

from .moments import Moments

RESTART_S = 0.5
"""How long a node that exited by itself stays down."""

Link = tuple[str, str]


class Inapplicable(Exception):
    """This fault cannot be injected now. The message says why."""


class FaultContext:
    """The shared state of one nemesis. An `owner` is the injector that changed something and must undo it."""

    def __init__(self, sim: Simulation, history: History | None = None) -> None:
        self.sim = sim
        self.moments = Moments(sim)
        self._history = history
        self.rotten: set[str] = set()
        """Nodes whose disk was corrupted."""
        self.lost: set[str] = set()
        """Those of them that refused to start. They stay down."""
        self.findings: list[str] = []
        """Descriptions of failures that no fault explains."""
        self.broken: set[str] = set()
        """Nodes whose disk fails or hangs now. The end of that fault restarts them."""
        self.emptied: dict[str, int | None] = {}
        """Nodes with a new data directory, and the log index up to which it must be filled (None: no leader since)."""
        self._claims: dict[tuple[str, str], object] = {}
        self._down: dict[str, set[object]] = {name: set() for name in sim.names}
        self._failures_at_boot = {name: sim.disk(name).failures for name in sim.names}
        self._shapes: dict[Link, list[tuple[object, float, float | None]]] = {}
        self._unshaped: dict[Link, tuple[float, float, float | None]] = {}
        sim.on_event(self._happened)
        sim.runners.on_event(self._happened_to_runner)

    def note(self, f: str, value: dict[str, Any]) -> None:
        """Record an action of the nemesis, if there is a history."""
        if self._history is not None:
            self._history.note(self.sim.now, "nemesis", f, None, value, type_="info")

    # -- choosing ------------------------------------------------------------------------------------------

    def pick(self, wanted: Sequence[str], count: int, fits: Callable[[str], bool]) -> tuple[str, ...]:
        """Return at most `count` nodes that fit: the `wanted` ones, then others, in order after the first wanted one.

        Raises `Inapplicable` if none fits.
        """
        names = self.sim.names
        start = names.index(wanted[0]) if wanted and wanted[0] in names else 0
        around = names[start:] + names[:start]
        fitting = [name for name in dict.fromkeys((*wanted, *around)) if name in names and fits(name)]
        if not fitting:
            raise Inapplicable("no node is in a suitable state")
        return tuple(fitting[:count])

    def runs(self, name: str) -> bool:
        """Whether the node's process exists and no fault is about to stop or start it."""
        return self.sim.running(name) and name not in self.lost and not self._down[name]

    def is_free(self, what: str, name: str) -> bool:
        """Whether no injector has claimed `what` of this node."""
        return (what, name) not in self._claims

    def claim(self, owner: object, what: str, name: str) -> None:
        """Reserve `what` of a node until `release`. It must be free."""
        assert self.is_free(what, name), f"{what} of {name} is claimed twice"
        self._claims[what, name] = owner

    def release(self, owner: object) -> None:
        """Release all claims of an owner."""
        self._claims = {key: value for key, value in self._claims.items() if value is not owner}

    # -- processes -----------------------------------------------------------------------------------------

    def hold_down(self, owner: object, name: str) -> None:
        """Prevent this node from being started until `let_up`. The caller stops it."""
        self._down[name].add(owner)

    def let_up(self, owner: object, names: Iterable[str]) -> None:
        """End `hold_down`, and start the nodes that no other owner holds down."""
        for name in names:
            self._down[name].discard(owner)
            self.revive(name)

    def revive(self, name: str) -> None:
        """Start a node unless it runs, is lost, or is held down."""
        if name not in self.lost and not self._down[name]:
            self.sim.restart(name)

    def can_lose(self) -> bool:
        """Whether a majority of intact data directories remains if another one is lost."""
        self.look_at_emptied()
        damaged = self.rotten | self.emptied.keys()
        if self.sim.voters_change:
            return not damaged and len(self.sim.voters()) > 2
        return len(damaged) < minority(len(self.sim.keepers))

    def look_at_emptied(self) -> None:
        """Find out which new directories have been filled, with all that was committed when they were first checked."""
        leader = self.sim.leader()
        for name, index in list(self.emptied.items()):
            if index is None:
                if leader is not None and leader != name:
                    self.emptied[name] = self.sim.node(leader).store.status().commit_index
            elif self._is_filled(name, index):
                del self.emptied[name]

    def _is_filled(self, name: str, index: int) -> bool:
        """Whether a node has the log up to `index` again, and its vote, unless that belongs to another node now."""
        if not self.sim.ready(name) or self.sim.node(name).store.status().applied_index < index:
            return False
        if name not in self.sim.voters():
            return True
        return self.sim.node(name).store.status().role != "learner"

    def _happened(self, event: SimEvent) -> None:
        name = event.node
        if event.kind == "started":
            self._failures_at_boot[name] = self.sim.disk(name).failures
        if event.kind not in ("failed", "refused"):
            return
        if name not in self.broken and self.sim.disk(name).failures == self._failures_at_boot[name]:
            if name in self.rotten and event.kind == "refused":
                self.lost.add(name)
                return
            self.findings.append(
                f"{name} {event.kind} at {event.at_s:.3f} s, and no fault explains it: {event.detail}"
            )
        self.sim.clock.call_later(RESTART_S, self._supervise, name)

    def _happened_to_runner(self, event: SimEvent) -> None:
        if event.kind == "refused":
            self.findings.append(
                f"the runner {event.node} did not open at {event.at_s:.3f} s: {event.detail}"
            )

    def _supervise(self, name: str) -> None:
        if name not in self.broken:
            self.revive(name)

    # -- the shape of links --------------------------------------------------------------------------------

    def shape(
        self, owner: object, link: Link, *, latency_s: float = 0.0, bandwidth_bytes_s: float | None = None
    ) -> None:
        """Add latency to a link, which varies by plus or minus half, or limit its bandwidth. Shapes add up."""
        self._shapes.setdefault(link, []).append((owner, latency_s, bandwidth_bytes_s))
        self._reshape(link)

    def unshape(self, owner: object, link: Link) -> None:
        """Undo what this owner changed on a link."""
        self._shapes[link] = [shape for shape in self._shapes[link] if shape[0] is not owner]
        self._reshape(link)

    def _reshape(self, link: Link) -> None:
        state, shapes = self.sim.link(*link), self._shapes[link]
        base = self._unshaped.setdefault(link, (state.latency_s, state.jitter_s, state.bandwidth_bytes_s))
        added_s = sum(latency_s for _, latency_s, _ in shapes)
        widths = [width for width in (base[2], *(width for *_, width in shapes)) if width is not None]
        state.latency_s = base[0] + added_s / 2.0
        state.jitter_s = base[1] + added_s
        state.bandwidth_bytes_s = min(widths, default=None)
        state.slowed = bool(shapes)
        if not shapes:
            del self._shapes[link], self._unshaped[link]
