"""A node that has the cookie, and sends the others invalid data in addition to its own messages.

The seed decides what it sends: random bytes, messages with impossible values, the highest terms, and frames that
announce more data than they have. It sends nothing that a correct peer could send as well. Raft does not defend itself
against a voter that lies plausibly, and neither does this library: a peer with the cookie is trusted. So terms, ids and
sessions are either impossible or far beyond anything that exists.
"""

import contextlib
from collections.abc import Callable
from typing import Any

from quorate.consensus.engines.client.protocol import ID_BYTES
from quorate.consensus.transport import seal
from quorate.core import Channel, QuorateError
from quorate.core.values.frames import HEADER
from quorate.jepsen_like.simulation import Stream
from quorate.registry.routing.messages import SingletonMessage

from .injector import FaultInjector

FAR = (1 << 40, (1 << 62) - 1, 1 << 62, (1 << 64) - 1)
"""Terms, ids and indices that no cluster reaches."""
ODD: tuple[Any, ...] = (0, -1, *FAR, True, None, "", "x" * 300, b"", b"\xc1" * 40, [], [[]], {}, 0.5)
RAFT_KINDS = 9
STORE_KINDS = 13


def raft_nonsense(rng: Stream) -> bytes:
    """A message between replicas, with a known kind, a far term and arbitrary other fields."""
    rest = [rng.choice(ODD) for _ in range(rng.below(8))]
    return seal([1 + rng.below(RAFT_KINDS), rng.choice(FAR), *rest])


def raft_last_term(rng: Stream) -> bytes:
    """A well-formed reply to a candidate, or to a leader, with one of the highest possible terms."""
    term = (1 << 62) - 1 - rng.below(3)
    return rng.choice((seal([2, term, 0, False, False]), seal([4, term, 0, False, 0, 0])))


def store_nonsense(rng: Stream) -> bytes:
    """A request or a reply between stores, with arbitrary fields."""
    rest = [rng.choice(ODD) for _ in range(rng.below(4))]
    return seal([1 + rng.below(STORE_KINDS), rng.choice(FAR), *rest])


def noise(rng: Stream) -> bytes:
    """Random bytes."""
    return bytes(rng.below(256) for _ in range(1 + rng.below(200)))


def odd_message(rng: Stream) -> SingletonMessage:
    """A message between singleton hosts, for a singleton that does not exist, with an arbitrary body."""
    return SingletonMessage(noise(rng), rng.choice(ODD))


_FRAMES: tuple[tuple[Channel, Callable[[Stream], bytes]], ...] = (
    (Channel.RAFT, raft_nonsense),
    (Channel.RAFT, raft_last_term),
    (Channel.RAFT, noise),
    (Channel.STORE, store_nonsense),
    (Channel.STORE, noise),
    (Channel.SERVICE, noise),
    (Channel.SIGNALS, noise),
)


class Hostile(FaultInjector):
    """Makes nodes send invalid data; see the module docstring. The evidence is how many frames were sent."""

    def fits(self, name: str) -> bool:
        return super().fits(name) and self.sim.ready(name)

    def inject(self) -> None:
        self.period_s = self.fault.every_s
        self._rng = self.sim.tape.stream(f"hostile/{self.fault.at_s}")

    def act(self) -> None:
        for name in self.nodes:
            if self.sim.ready(name):
                self.sim.start(name, self._attack(name))

    async def _attack(self, name: str) -> None:
        """Send one frame to each of the other nodes; sometimes one that announces more data than it has."""
        rng, node = self._rng, self.sim.node(name)
        for other in self.sim.names:
            if other == name:
                continue
            if rng.chance(0.05):
                self._lie(name, other)
                continue
            with contextlib.suppress(QuorateError):
                if rng.chance(0.15) and self.sim.ready(other):
                    node.lowlevel.kernel.send(
                        self.sim.node(other).singletons.lowlevel.parts.transport.pid, odd_message(rng)
                    )
                    self.evidence += 1
                    continue
                channel, frame = rng.choice(_FRAMES)
                payload = frame(rng)
                if channel is Channel.RAFT:
                    payload = self._address(name, other) + payload
                elif channel is Channel.STORE:
                    payload = self._address(name, other)[-ID_BYTES:] + payload
                self.evidence += node.lowlevel.send_channel(self.sim.full(other), channel, payload)

    def _address(self, name: str, other: str) -> bytes:
        """Return the header of Raft messages between two nodes. Its last part, the cluster's id, is that of other store messages."""
        own, theirs = (self.sim.node(x)._data_dir if self.sim.ready(x) else None for x in (name, other))
        if own is None or theirs is None:
            return bytes(3 * ID_BYTES)
        return theirs.dir_id + own.dir_id + own.cluster_id

    def _lie(self, name: str, other: str) -> None:
        for end in list(self.sim.host(name).ends):
            if end.other.host.name == other and not end.is_closing():
                end.write(HEADER.pack((1 << 32) - 1, Channel.RAFT) + b"\x00" * 64)
                self.evidence += 1

    def observe(self) -> None:
        self.detail = f"{self.evidence} invalid frames sent"
        self.possible = self.possible or self.somebody_is_in_touch()

    def undo(self) -> None:
        """Nothing has to be undone."""
