"""What all parts of a node's link layer share: the node's identity, its settings, and its open connections."""

import asyncio
import ssl
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from quorate.core.authentication.cookie import Keys
from quorate.core.authentication.handshake import NONCE_BYTES, AcceptorHandshake, DialerHandshake, Hello, Role
from quorate.core.authentication.ident import RUN_BYTES, TOKEN_BYTES, Ident
from quorate.core.authentication.tls import TLS, misnamed
from quorate.core.lanes.clocks import HybridClock
from quorate.core.lanes.rate import Rate
from quorate.core.runtime.ports import Runtime
from quorate.core.runtime.safe_logger import LimitedLogger
from quorate.core.values.frames import Lane

from .config import LinkConfig
from .connection import Connection, ConnectionOwner, LinkCounters, Postponed


class Membership(Protocol):
    """The members of a node's cluster, as it last knew them."""

    def names(self) -> list[str]: ...

    def creation(self, name: str) -> int | None:
        """That of a member. None if this is no member, or the topology does not allow a link with it.

        0 for a node that keeps the log, but has no known record: nobody knows any until there is a leader. A node that does not
        even know who keeps the log takes its contacts for those.
        """
        ...

    def may_relay(self, name: str) -> bool:
        """Whether it is a member with which this node may link."""
        ...


@dataclass(slots=True)
class Endpoint:
    """The identity, ports and settings of a node, and all its TCP connections. `Links` has one."""

    runtime: Runtime
    name: str
    creation: int
    cookie: Callable[[], Keys]  # for the next connection
    config: LinkConfig
    features: frozenset[str] = frozenset()
    cluster: bytes = b""  # see `Ident`
    eras: Callable[[], tuple[int, ...]] = tuple
    led: bool = False
    left: bytes = b""
    replicas: frozenset[str] = frozenset()  # the nodes that keep the store of that cluster
    temporary: bool = False
    on_demand: bool = False
    description: bytes = b""
    tls: TLS | None = None
    members: Membership | None = None
    awaits_cookie: bool = False  # meanwhile, `cookie` is one that no other node has
    counters: LinkCounters = field(default_factory=LinkCounters)
    rates: dict[tuple[str, Lane], Rate | None] = field(
        default_factory=dict
    )  # by peer, instead of the config's
    hybrid: HybridClock = field(init=False)
    run: bytes = b""
    connections: dict[Connection, None] = field(default_factory=dict)  # in the order in which they opened
    _nonces: dict[bytes, bool] = field(default_factory=dict)  # of current dials: True if it came back here
    postponed: Postponed = field(default_factory=Postponed, init=False)  # of the signal lanes
    _dials: int = 0
    _none_left: asyncio.Event = field(default_factory=asyncio.Event)
    limited_log: LimitedLogger = field(init=False)  # shared, because a peer can make ever new links

    def __post_init__(self) -> None:
        self.limited_log = LimitedLogger("quorate.links", self.runtime.clock)
        self.hybrid = HybridClock(self.config.skew_limit_s)
        self.run = self.runtime.entropy.token(RUN_BYTES)

    def ident(self, *, token: bytes = b"", attempt: int = 0, lost: bytes = b"") -> Ident:
        return Ident(
            name=self.name,
            creation=self.creation,
            run=self.run,
            features=self.features,
            control_limit_bytes=self.config.control_frame_limit_bytes,
            signal_limit_bytes=self.config.message_limit_bytes,
            token=token,
            attempt=attempt,
            lost=lost,
            cluster=self.cluster,
            eras=self.eras(),
            led=self.led,
            left=self.left,
            temporary=self.temporary,
            on_demand=self.on_demand,
            description=self.description,
            relays=self.config.relay,
        )

    def may_relay_to(self, name: str) -> bool:
        """Whether this node may be the first end, or the relay, of a relayed connection to that one."""
        return self.config.relay and self.creation_of(name) is not None

    def creation_of(self, name: str | None) -> int | None:
        """See `Membership.creation`."""
        return None if self.members is None or name is None else self.members.creation(name)

    def belongs_elsewhere(self, cluster: bytes, eras: tuple[int, ...] = ()) -> bool:
        """Whether a peer with this cluster id and these eras, and this node, belong to different clusters."""
        if eras and (own := self.eras()) and set(own).isdisjoint(eras):
            return True
        return bool(cluster and self.cluster and cluster != self.cluster)

    def dial_context(self) -> ssl.SSLContext | None:
        return None if self.tls is None else self.tls.context(self.runtime.clock.monotonic(), server=False)

    def misnamed(self, connection: Connection, ident: Ident) -> str:
        """Return "" if the peer may have the name that it claims. Otherwise, say what its certificate names."""
        return "" if self.tls is None else misnamed(connection.certificate(), ident.name)

    def new_token(self) -> bytes:
        return self.runtime.entropy.token(TOKEN_BYTES)

    def new_attempt(self) -> int:
        self._dials += 1
        return self._dials

    def accepted(self, owner: ConnectionOwner) -> Connection:
        """Create the protocol of an accepted connection."""
        handshake = AcceptorHandshake(
            nonce=self.runtime.entropy.token(NONCE_BYTES),
            ident=self.ident(),
            cookie=self.cookie(),
            deadline=self.runtime.clock.monotonic() + self.config.handshake_s,
            reflected=self._reflected,
        )
        return self._connection(handshake, owner)

    def dialled(self, owner: ConnectionOwner, lane: Lane, role: Role) -> Connection:
        """Create the protocol of a connection that this node dials. The caller calls `forget_dial` afterwards."""
        hello = Hello(role, lane, self.runtime.entropy.token(NONCE_BYTES))
        self._nonces[hello.nonce] = False
        deadline = self.runtime.clock.monotonic() + self.config.handshake_s
        return self._connection(DialerHandshake(hello=hello, cookie=self.cookie(), deadline=deadline), owner)

    def forget_dial(self, connection: Connection) -> None:
        assert isinstance(connection.handshake, DialerHandshake)
        self._nonces.pop(connection.handshake.hello.nonce, None)

    def came_back(self, connection: Connection) -> bool:
        """Whether the hello of this dial arrived at this node itself. Then the address leads back to this node."""
        assert isinstance(connection.handshake, DialerHandshake)
        return self._nonces.get(connection.handshake.hello.nonce, False)

    def _reflected(self, nonce: bytes) -> bool:
        if nonce not in self._nonces:
            return False
        self._nonces[nonce] = True
        return True

    def _connection(
        self, handshake: AcceptorHandshake | DialerHandshake, owner: ConnectionOwner
    ) -> Connection:
        return Connection(
            handshake,
            owner,
            self.runtime.clock,
            self.counters,
            close_s=self.config.close_s,
            has_tls=self.tls is not None,
        )

    def opened(self, connection: Connection) -> None:
        self.connections[connection] = None

    def closed(self, connection: Connection) -> None:
        self.connections.pop(connection, None)
        if not self.connections:
            self._none_left.set()

    async def all_closed(self) -> None:
        """Return when no connection is left."""
        while self.connections:
            self._none_left.clear()
            await self._none_left.wait()
