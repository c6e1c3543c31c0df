"""Faults of the network: partitions, and connections that are slow, reset, half open or never answered."""

from typing import ClassVar

from quorate.jepsen_like.nemesis import topology
from quorate.jepsen_like.nemesis.fault import Fault

from .context import FaultContext, Inapplicable, Link
from .injector import FaultInjector

AGAIN_S = 0.5
"""How often the connections of a deaf node are reset, until another node dials it."""


class LinkInjector(FaultInjector):
    """A fault of links, each in one direction. `inject` sets `links`, which may change later."""

    def __init__(self, context: FaultContext, fault: Fault) -> None:
        self.links: list[Link] = []
        self._watched: dict[Link, tuple[int, int, int]] = {}
        super().__init__(context, fault)

    def watch(self, link: Link) -> None:
        """Start counting the effects on a link. A connect that still waits counts, because its node makes no other meanwhile."""
        state = self.sim.link(*link)
        ended_connects = state.blocked_connects - sum(not one.done() for one in state.connects)
        self._watched.setdefault(link, (state.held_bytes, ended_connects, state.delayed_bytes))

    def counted(self) -> tuple[int, int, int]:
        """Return the bytes held, connects blocked and bytes delayed on the watched links since `watch`."""
        held = blocked = delayed = 0
        for link, base in self._watched.items():
            state = self.sim.link(*link)
            held += state.held_bytes - base[0]
            blocked += state.blocked_connects - base[1]
            delayed += state.delayed_bytes - base[2]
        return held, blocked, delayed

    def somebody_talks(self) -> bool:
        """Whether a node would send data over one of the links. Only nodes with the log always talk to each other."""
        return any(
            self.awake(a)
            and self.sim.running(b)
            and ({a, b} <= set(self.sim.keepers) or self.connected(a, b))
            for a, b in self.links
        )


class Partition(LinkInjector):
    """Cuts links, so that nothing gets through."""

    def aim(self) -> tuple[str, ...]:
        if self.fault.kind in ("partition-one", "partition-leader"):
            return self.context.pick(self.wanted(), 1, self.context.runs)
        if self.fault.kind.startswith("partition-two"):
            return self.context.pick(self.wanted(), 2, self.context.runs)
        return _known(self.fault.nodes, self.sim.names)

    def inject(self) -> None:
        for link in self.shape():
            self.cut(link)

    def shape(self) -> list[Link]:
        names = self.sim.names
        match self.fault.kind:
            case "partition-ring":
                return topology.ring(_all_of(self.nodes, names))
            case "partition-bridge":
                return topology.bridge(_all_of(self.nodes, names))
            case "partition-two" | "partition-two-leader":
                return topology.between(self.nodes[:1], self.nodes)
            case "partition-one-way":
                return topology.from_side(self.nodes, names)
        return topology.between(self.nodes, names)

    def cut(self, link: Link) -> None:
        self.watch(link)
        self.links.append(link)
        self.sim.cut(*link, one_way=True)

    def observe(self) -> None:
        held, blocked, _ = self.counted()
        self.evidence = held + blocked
        self.detail = f"{held} bytes held, {blocked} connects blocked"
        self.possible = self.possible or self.somebody_talks()

    def undo(self) -> None:
        for link in self.links:
            self.sim.mend(*link, one_way=True)


class Swizzle(Partition):
    """Cuts off nodes one by one in the first half of the time, and reconnects them one by one in the second."""

    def __init__(self, context: FaultContext, fault: Fault) -> None:
        super().__init__(context, fault)
        nodes = _known(fault.nodes[: len(fault.nodes) // 2], self.sim.names)
        back = _known(fault.nodes[len(fault.nodes) // 2 :], self.sim.names)
        step_s = fault.for_s / 2.0 / max(1, len(nodes))
        self._steps = [(self.began_s + i * step_s, True, name) for i, name in enumerate(nodes)]
        self._steps += [
            (self.began_s + fault.for_s / 2.0 + (i + 1) * step_s, False, name) for i, name in enumerate(back)
        ]
        self.nodes = nodes

    def inject(self) -> None:
        self._go_on()

    def act(self) -> None:
        self._go_on()

    def _go_on(self) -> None:
        while self._steps and self._steps[0][0] <= self.sim.now:
            _, stop, name = self._steps[0]
            if not stop and self.evidence == 0:
                return  # reconnect no node before a cut has had an effect
            del self._steps[0]
            for link in topology.all_of(name, self.sim.names):
                if stop:
                    self.cut(link)
                else:
                    self.links.remove(link)
                    self.sim.mend(*link, one_way=True)


class Fading(Partition):
    """Delays everything that a node receives. After a third of the time, also cuts everything that it sends.

    So replies to its last requests arrive when it is already cut off. That is the hardest case for code that counts a
    session or a lease from a reply.
    """

    def aim(self) -> tuple[str, ...]:
        return self.context.pick(self.wanted(), 1, self.context.runs)

    def inject(self) -> None:
        (node,) = self.nodes
        self._slow = [(other, node) for other in self.sim.names if other != node]
        for link in self._slow:
            self.context.shape(self, link, latency_s=max(0.0, self.fault.amount))

    def act(self) -> None:
        if not self.links and self.sim.now >= self.began_s + self.fault.for_s / 3.0:
            for other, node in self._slow:
                self.cut((node, other))

    def undo(self) -> None:
        super().undo()
        for link in self._slow:
            self.context.unshape(self, link)


class Hold(LinkInjector):
    """Holds all data between two nodes, in both directions, and delivers it at the end."""

    def aim(self) -> tuple[str, ...]:
        nodes = self.context.pick(self.fault.nodes, 2, self.context.runs)
        if len(nodes) < 2:
            raise Inapplicable("only one node is running")
        return nodes

    def inject(self) -> None:
        a, b = self.nodes
        self.links = [(a, b), (b, a)]
        for link in self.links:
            self.watch(link)
        self.sim.hold(a, b)

    def observe(self) -> None:
        held, blocked, _ = self.counted()
        self.evidence = held + blocked
        self.detail = f"{held} bytes held, {blocked} connects blocked"
        self.possible = self.possible or self.somebody_talks()

    def undo(self) -> None:
        self.sim.release(*self.nodes)


class Slow(LinkInjector):
    """Makes the links of a node, or all links, slow: by their latency or their bandwidth."""

    def aim(self) -> tuple[str, ...]:
        if self.fault.kind == "link-latency-all":
            return self.context.pick((), len(self.sim.names), self.fits)
        return super().aim()

    def inject(self) -> None:
        links = [link for name in self.nodes for link in topology.all_of(name, self.sim.names)]
        self.links = list(dict.fromkeys(links))
        for link in self.links:
            self.watch(link)
            if self.fault.kind.startswith("link-latency"):
                self.context.shape(self, link, latency_s=max(0.0, self.fault.amount))
            else:
                self.context.shape(self, link, bandwidth_bytes_s=max(1.0, self.fault.amount))

    def observe(self) -> None:
        _, _, self.evidence = self.counted()
        self.detail = f"{self.evidence} bytes delayed"
        self.possible = self.possible or self.somebody_is_in_touch()

    def undo(self) -> None:
        for link in self.links:
            self.context.unshape(self, link)


class Reset(LinkInjector):
    """Resets the connections of a node, or leaves them half open, at regular intervals."""

    def inject(self) -> None:
        self.period_s = self.fault.every_s
        self.links = [link for name in self.nodes for link in topology.all_of(name, self.sim.names)]
        self._times = 0

    def act(self) -> None:
        self._times += 1
        for name in self.nodes:
            for other in self.sim.names:
                if other == name:
                    continue
                if self.fault.kind == "link-reset":
                    self.evidence += self.sim.reset(name, other)
                elif self._times % 2:
                    self.evidence += self.sim.half_open(name, other)
                else:
                    self.evidence += self.sim.half_open(other, name)

    def observe(self) -> None:
        how = "reset" if self.fault.kind == "link-reset" else "left half open"
        self.detail = f"{self.evidence} connections {how}"
        self.possible = self.possible or self.somebody_is_in_touch()

    def undo(self) -> None:
        """Nothing has to be undone: the nodes connect again by themselves."""


class SlowReader(FaultInjector):
    """Makes a node read slowly from its sockets."""

    needs: ClassVar[str] = "reading"

    def inject(self) -> None:
        self._base = {name: self.sim.host(name).slow_bytes for name in self.nodes}
        self._before = {name: self.sim.host(name).read_bytes_s for name in self.nodes}
        for name in self.nodes:
            self.sim.host(name).read_bytes_s = max(1.0, self.fault.amount)

    def observe(self) -> None:
        self.evidence = sum(self.sim.host(name).slow_bytes - self._base[name] for name in self.nodes)
        self.detail = f"{self.evidence} bytes read slowly"
        self.possible = self.possible or self.somebody_is_in_touch()

    def undo(self) -> None:
        for name in self.nodes:
            self.sim.host(name).read_bytes_s = self._before[name]


class Deaf(FaultInjector):
    """Resets the connections of a node. Its kernel accepts new ones, but its process never responds.

    It has a data directory, because others do not dial the nodes that have none.
    """

    needs: ClassVar[str] = "hearing"

    def fits(self, name: str) -> bool:
        return super().fits(name) and name in self.sim.keepers

    def inject(self) -> None:
        self.period_s = AGAIN_S
        self._base = {name: self.sim.host(name).deaf_accepts for name in self.nodes}
        for name in self.nodes:
            self.sim.host(name).deaf = True

    def act(self) -> None:
        """Reset the connections until another node dials. If this node dials, the fault has no effect."""
        if not self.evidence:
            for name in self.nodes:
                for other in self.sim.names:
                    if other != name:
                        self.sim.reset(name, other)

    def observe(self) -> None:
        self.evidence = sum(self.sim.host(name).deaf_accepts - self._base[name] for name in self.nodes)
        self.detail = f"{self.evidence} connections never answered"
        self.possible = self.possible or self.somebody_is_in_touch()

    def undo(self) -> None:
        for name in self.nodes:
            self.sim.host(name).deaf = False


def _known(nodes: tuple[str, ...], names: tuple[str, ...]) -> tuple[str, ...]:
    """Return the nodes that this simulation has, because a plan may name more. Raises `Inapplicable`."""
    known = tuple(name for name in nodes if name in names)
    if not known or (len(set(known)) == len(names) == 1):
        raise Inapplicable("there are no two sides to separate")
    return known


def _all_of(order: tuple[str, ...], names: tuple[str, ...]) -> tuple[str, ...]:
    """Return all nodes: those in `order`, then the others."""
    return tuple(dict.fromkeys((*order, *names)))
