"""The table of peers: at most one link, or one attempt to make a link, per peer name.

`arbitration.py` decides which of two attempts survives.
"""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Protocol

from quorate.core.authentication.handshake import Refusal
from quorate.core.authentication.ident import Ident

from .arbitration import Attempt
from .connection import Connection
from .link import Link, Peer

LOST_LIMIT = 4096  # peers whose last lost link is remembered


@dataclass(slots=True, eq=False)
class PeerEntry:
    """An attempt, `cancel` to drop it before its link is up, and then the link."""

    attempt: Attempt
    cancel: Callable[[str], None]
    link: Link | None = None

    @property
    def name(self) -> str:
        return self.attempt.name


class PeerTable:
    """Entries by peer name. `freed(entry)` is called whenever one is removed."""

    def __init__(self, freed: Callable[[PeerEntry], None]) -> None:
        self._peers: dict[str, PeerEntry] = {}
        self.get: Callable[[str], PeerEntry | None] = self._peers.get
        self._lost: dict[str, bytes] = {}
        self._linked: Mapping[str, Peer] | None = None  # None after a change
        self._freed = freed

    def current(self, name: str) -> Attempt | None:
        entry = self._peers.get(name)
        return None if entry is None else entry.attempt

    def lost(self, name: str) -> bytes:
        """Return the token of the last link with this peer that was lost, or b""."""
        return self._lost.get(name, b"")

    def forget(self, name: str) -> None:
        """Forget the last lost link, because this peer is not dialled any more."""
        self._lost.pop(name, None)

    def links(self) -> Iterator[Link]:
        """Iterate over a copy of the links that are up now."""
        return iter([entry.link for entry in self._peers.values() if entry.link is not None])

    def linked(self) -> Mapping[str, Peer]:
        """Return the peers whose links are up now, by name. The result does not change later."""
        if self._linked is None:
            self._linked = frozendict({link.peer.name: link.peer for link in self.links()})
        return self._linked

    def take(self, attempt: Attempt, cancel: Callable[[str], None]) -> PeerEntry:
        """Add an entry for this peer, which must not have one."""
        assert attempt.name not in self._peers, f"{attempt.name} has an attempt already"
        entry = PeerEntry(attempt, cancel)
        self._peers[attempt.name] = entry
        return entry

    def holds(self, entry: PeerEntry) -> bool:
        """Whether this entry is still the current one for its peer."""
        return self._peers.get(entry.name) is entry

    def mark_up(self, entry: PeerEntry, link: Link) -> None:
        assert self.holds(entry) and entry.link is None
        entry.link, self._linked = link, None
        entry.attempt = replace(entry.attempt, up=True)

    def free(self, entry: PeerEntry) -> bool:
        """Remove the entry. Returns False if it was not the current one any more."""
        if not self.holds(entry):
            return False
        del self._peers[entry.name]
        if entry.link is not None:
            self._linked = None
            self.forget(entry.name)  # so that the oldest loss comes first
            self._lost[entry.name] = entry.attempt.token
            if len(self._lost) > LOST_LIMIT:
                self.forget(next(iter(self._lost)))
        self._freed(entry)
        return True


class PeerPolicy(Protocol):
    """Decisions of `Links` that the dialer and the acceptor need."""

    def refusal(self, ident: Ident) -> Refusal | None:
        """Return why this node refuses all links with this peer, or None."""
        ...

    def evict(self, name: str, reason: str) -> None:
        """Drop the link or attempt with this peer. For a link, the listener gets `link_down`."""
        ...

    def establish(self, entry: PeerEntry, ident: Ident, control: Connection, signals: Connection) -> None: ...

    def not_reached(self, name: str | None) -> None:
        """The dial of this peer has failed, so that signals which wait for it are lost."""
        ...

    def client(self, connection: Connection) -> bool:
        """Take over an authenticated command-line client. Returns False if there are too many."""
        ...
