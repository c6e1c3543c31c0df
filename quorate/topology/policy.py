"""Which nodes may link with each other, and which stay linked. Pure.

    Node(..., topology=Topology.full_mesh())
    Node(..., roles=["web"], topology=Topology.by_role(("web", "jobs"), ("jobs", "jobs")))
    Node(..., zone="eu-1a", topology=lambda here, there: here.zone == there.zone)

Each node has its own policy, and a link needs the consent of both ends. The store needs the links of nodes that keep the
log, so no policy can forbid them. A node describes itself, so a policy does not protect against a peer that lies.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from inspect import iscoroutinefunction
from typing import Self

from quorate.core import ConfigError

FORMS = "on-demand, full-mesh, hidden, none or roles:ROLE+ROLE,ROLE+ROLE"


@dataclass(frozen=True, slots=True)
class NodeInfo:
    """What a policy knows about a node: these arguments of its `Node`, and whether it keeps the store's log."""

    name: str
    roles: frozenset[str] = frozenset()
    zone: str = ""
    tags: Mapping[str, str] = field(default_factory=dict)
    keeps_log: bool = False


Rule = Callable[[NodeInfo, NodeInfo], bool]


@dataclass(frozen=True, slots=True)
class Topology:
    """A node's policy for its links. The default allows all links, and makes them when they are used.

    `allows(here, there)` says whether this node may link with another one. `keeps(here, there)` says whether it stays
    linked with one of `Node.members()`, even if the link is idle. Both run on the event loop: they must be fast, and give
    the same answer for the same nodes. If one raises, that is logged, and counts as False.

    A node that is not `listed` is hidden: it is not in `Node.members()`, so it runs no singletons and is in no mesh.
    Unless it `listens`, it opens no port and has no links.
    """

    allows: Rule | None = None
    keeps: Rule | None = None
    listed: bool = True
    listens: bool = True

    @classmethod
    def on_demand(cls) -> Self:
        """Nodes without the log link when they have something to send, and close idle links. The default."""
        return cls()

    @classmethod
    def full_mesh(cls) -> Self:
        """This node stays linked with all of `Node.members()`."""
        return cls(keeps=lambda here, there: True)

    @classmethod
    def hidden(cls) -> Self:
        """For consoles and scripts: links are made on demand, and other nodes are not told of this one."""
        return cls(listed=False)

    @classmethod
    def none(cls) -> Self:
        """For nodes that cannot reach each other: no port, no links. Singletons move through a database or etcd."""
        return cls(listens=False)

    @classmethod
    def by_role(cls, *pairs: tuple[str, str]) -> Self:
        """Two nodes may link only if one has the first role of a pair, and the other the second. Raises `ConfigError`."""
        for pair in pairs:
            match pair:
                case (str(one), str(other)) if one and other:
                    pass
                case _:
                    raise ConfigError(
                        f"a topology by role needs pairs of roles, such as ('web', 'jobs'), not {pair!r:.200}"
                    )
        allowed = [*pairs, *((other, one) for one, other in pairs)]
        return cls(lambda here, there: any(a in here.roles and b in there.roles for a, b in allowed))

    @classmethod
    def of(cls, given: "Topology | Rule | str") -> "Topology":
        """Return the policy that a function for `allows`, or a text in one of `FORMS`, stands for. Raises `ConfigError`."""
        match given:
            case Topology():
                return given
            case "on-demand":
                return cls.on_demand()
            case "full-mesh":
                return cls.full_mesh()
            case "hidden":
                return cls.hidden()
            case "none":
                return cls.none()
            case str() if given.startswith("roles:"):
                pairs = [pair.partition("+") for pair in given.removeprefix("roles:").split(",")]
                if all(one.strip() and other.strip() and "+" not in other for one, _, other in pairs):
                    return cls.by_role(*((one.strip(), other.strip()) for one, _, other in pairs))
            case _ if callable(given):
                return cls(given)
        raise ConfigError(f"unknown topology {given!r:.200}: use {FORMS}, a Topology or a function")

    def __post_init__(self) -> None:
        for rule in (self.allows, self.keeps):
            if rule is not None and (not callable(rule) or iscoroutinefunction(rule)):
                raise ConfigError(f"a topology needs a plain function of two nodes, not {rule!r:.200}")
