"""The calls of this node that wait for a reply from another one."""

import struct
from functools import partial
from hashlib import blake2b

from quorate.core.processes.calls import PendingCall
from quorate.core.runtime.ports import Entropy

from .peer_state import PeerState

_IDS = 256  # random numbers drawn at a time
BY_DIGEST = "digest"  # the kind of ticket for these calls


def digest_of(reply_id: int) -> bytes:
    """Identifies a call to nodes that must not learn its number."""
    return blake2b(b"%d" % reply_id, digest_size=16).digest()


class PendingCalls:
    """Each call has a number, and belongs to the peer whose loss makes it fail.

    Other nodes cannot guess the number, because any node that knows it can reply. The sender of a reply cannot be checked instead:
    the callee may forward the call to a third node, which replies.
    """

    def __init__(self, entropy: Entropy) -> None:
        self._entropy = entropy
        self._ids: list[int] = []  # for the next calls
        self._peers: dict[int, PeerState] = {}

    def __len__(self) -> int:
        return len(self._peers)

    def add(self, peer: PeerState, pending: PendingCall) -> int:
        """Register a call, and return its number."""
        reply_id = 0
        while not reply_id or reply_id in self._peers:
            if not self._ids:
                self._ids = [
                    number >> 1 for number in struct.unpack(f">{_IDS}Q", self._entropy.token(8 * _IDS))
                ]
            reply_id = self._ids.pop()
        peer.calls[reply_id] = pending
        self._peers[reply_id] = peer
        pending.forget = partial(self.take, reply_id)
        return reply_id

    def numbers(self) -> list[int]:
        return list(self._peers)

    def get(self, reply_id: int) -> PendingCall | None:
        peer = self._peers.get(reply_id)
        return None if peer is None else peer.calls[reply_id]

    def move(self, reply_id: int, to: PeerState) -> None:
        """From now on, the call with this number, if there is one, belongs to another peer."""
        if (peer := self._peers.get(reply_id)) is not None:
            to.calls[reply_id] = peer.calls.pop(reply_id)
            self._peers[reply_id] = to

    def take(self, reply_id: int) -> PendingCall | None:
        """Remove the call with this number and return it, or None."""
        peer = self._peers.pop(reply_id, None)
        if peer is None:
            return None
        pending = peer.calls.pop(reply_id)
        pending.forget = None
        return pending
