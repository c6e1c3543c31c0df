"""The interface of a network between real nodes.

Each node has a machine of its own on it, with a few ports. Faults apply to links: everything that the processes of one
machine send to those of another, on whichever connection. Traffic within a machine is never disturbed.
"""

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import ClassVar, Literal

from quorate.core import Address

Link = tuple[str, str]
"""One direction between two nodes: (from, to)."""

Ability = Literal["cut", "delay", "loss", "bandwidth", "slow-reader", "reset"]

PORTS = 4
"""How many ports each machine has."""


@dataclass(frozen=True, slots=True)
class Shape:
    """The faults of one link. The default has none."""

    cut: bool = False  # nothing arrives, and neither end is notified
    delay_s: float = 0.0
    jitter_s: float = 0.0  # at most this much is added to the delay, at random
    loss: float = 0.0  # the share of packets that are dropped
    bytes_per_s: float | None = None  # the bandwidth
    read_bytes_per_s: float | None = None  # the receiver reads slowly, so the sender's buffers fill


@dataclass(frozen=True, slots=True)
class Counts:
    """What faults have done to the traffic of one link since the network was opened, in packets or chunks of bytes."""

    blocked: int = 0
    delayed: int = 0
    lost: int = 0
    throttled: int = 0  # held back by the bandwidth or by a slow reader


class Backend(ABC):
    """A network for these nodes. After `close`, or the death of this process, nothing of it remains."""

    name: ClassVar[str]

    def __init__(self, nodes: Sequence[str]) -> None:
        self.nodes = tuple(nodes)

    @classmethod
    def unavailable(cls) -> str | None:
        """Return why this machine cannot have such a network, and what would help. None if it can."""
        return None

    @abstractmethod
    def abilities(self) -> frozenset[Ability]:
        """Return the faults that this network can inject. It need not be open."""

    @abstractmethod
    async def open(self) -> None:
        """Build the network. Raises `HarnessError`."""

    @abstractmethod
    async def close(self) -> None:
        """Remove the network, also after `open` has failed."""

    @abstractmethod
    def address(self, node: str, port: int = 0) -> Address:
        """Return where all machines, the node's own included, reach one of its `PORTS`."""

    @abstractmethod
    def listen_host(self, node: str) -> str:
        """Return the host on which the node's processes must listen, with the port of `address`."""

    def command(self, node: str, argv: Sequence[str]) -> list[str]:
        """Return a command that runs `argv` on the node's machine, under the same process id."""
        return list(argv)

    def started(self, node: str, pid: int) -> None:
        """Note that this process and its descendants are now the node's."""
        return

    @abstractmethod
    async def shape(self, shapes: Mapping[Link, Shape]) -> None:
        """Replace the faults of all links. Links that are not named have none. Raises `HarnessError`."""

    @abstractmethod
    async def reset(self, a: str, b: str) -> int:
        """Reset the connections between two machines, and return how many there were."""

    @abstractmethod
    async def counts(self) -> Mapping[Link, Counts]:
        """Return the evidence so far. Links without any may be missing."""
