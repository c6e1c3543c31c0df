"""The base class of fault injectors, which inject one fault, observe its effect, and undo it.

An injector is made when the time of its fault has come, for nodes that can be hit then, and is used once. If there are
no such nodes, it raises `Inapplicable`. An injector never undoes what another one did, and its evidence never includes
what would have happened without it.
"""

from typing import ClassVar

from quorate.jepsen_like.nemesis.fault import Fault
from quorate.jepsen_like.nemesis.kinds import without_leader

from .context import FaultContext

LOOK_S = 0.1
"""How often an injector observes its effect, in simulated seconds."""


class FaultInjector:
    """Subclasses choose `nodes` in `aim`, and record the fault's effect in `evidence` and `detail`."""

    period_s: float = LOOK_S
    """How often `observe` and `act` are called."""
    needs: ClassVar[str] = ""
    """What the fault claims of each of its nodes. No node ever has two faults with the same claim."""
    patience: ClassVar[float] = 1.0
    """How long the nemesis waits for an effect, as a multiple of its `patience_s`."""

    def __init__(self, context: FaultContext, fault: Fault) -> None:
        """Choose the nodes. Raises `Inapplicable`."""
        self.context = context
        self.sim = context.sim
        self.fault = fault
        self.evidence = 0
        self.detail = ""
        self.occasion = ""
        """The moment that the fault has waited for, in words."""
        self.possible = False
        """Whether the fault could have had an effect at some time. If not, it is skipped instead of recorded."""
        self.began_s = self.sim.now
        self.nodes: tuple[str, ...] = self.aim()
        self.kind = fault.kind
        """The kind in its record. A fault of the leader counts as one only if it hits the leader."""
        if fault.kind.endswith("-leader") and self.sim.leader() not in self.nodes:
            self.kind = without_leader(fault.kind)
        if self.needs:
            for name in self.nodes:
                context.claim(self, self.needs, name)

    def aim(self) -> tuple[str, ...]:
        """Choose the nodes to hit: as many as the fault names, of those that run and whose `needs` is free."""
        return self.context.pick(self.wanted(), max(1, len(self.fault.nodes)), self.fits)

    def wanted(self) -> tuple[str, ...]:
        """Return the preferred nodes. For a fault of the leader, the leader comes first."""
        leader = self.sim.leader() if self.fault.kind.endswith("-leader") else None
        return self.fault.nodes if leader is None else (leader, *self.fault.nodes)

    def fits(self, name: str) -> bool:
        if self.needs == "disk" and name not in self.sim.keepers:
            return False  # it has none
        return self.context.runs(name) and (not self.needs or self.context.is_free(self.needs, name))

    def somebody_is_awake(self) -> bool:
        """Whether one of the nodes runs and is not paused, so that it could notice the fault."""
        return any(self.awake(name) for name in self.nodes)

    def somebody_is_in_touch(self) -> bool:
        """Whether one of the nodes can exchange data with another: both are awake, and the links are not blocked."""
        return any(
            self.awake(a)
            and self.awake(b)
            and not self.sim.link(a, b).blocked
            and not self.sim.link(b, a).blocked
            and (not self.sim.has_database or self.connected(a, b))  # that store needs no links
            for a in self.nodes
            for b in self.sim.names
            if a != b
        )

    def connected(self, a: str, b: str) -> bool:
        return any(end.other.host is self.sim.host(b) for end in self.sim.host(a).ends)

    def awake(self, name: str) -> bool:
        """Whether a node runs and is not paused."""
        return self.sim.running(name) and not self.sim.paused(name)

    def may_yet_act(self) -> bool:
        """Whether waiting can still bring an effect. A fault of a process ends with that process."""
        return True

    def inject(self) -> None:
        """Begin the fault."""
        raise NotImplementedError

    def act(self) -> None:
        """Do the repeated part of the fault. Called after `inject`, and every `period_s` until the end."""

    def observe(self) -> None:
        """Update `evidence`, `detail` and `possible`. Called before each `act`, and at the end."""
        raise NotImplementedError

    def undo(self) -> None:
        """End the fault. Called exactly once after `inject`."""
        raise NotImplementedError
