"""Accepts connections from peers and command-line clients, and runs their handshakes.

The acceptor owns a connection until its handshake is over. It also owns the first lane of a link while that waits for
the second. Only connections that `arbitration.py` has accepted become links.
"""

import logging
import ssl
from collections.abc import Callable

from quorate.core.authentication.handshake import (
    AcceptorHandshake,
    Event,
    Failed,
    Identified,
    Refusal,
    Role,
    State,
)
from quorate.core.authentication.ident import Ident
from quorate.core.errors import ConfigError
from quorate.core.goals import reachable
from quorate.core.host.hurry import PatientTimer
from quorate.core.runtime.ports import ServerTLS, Timer
from quorate.core.values.address import NodeName
from quorate.core.values.frames import Lane

from .arbitration import Attempt, Inbound, judge_inbound
from .connection import Connection
from .endpoint import Endpoint
from .link import PROBE_BYTES, Link
from .peer_table import PeerEntry, PeerPolicy, PeerTable
from .relay import Relay

log = logging.getLogger("quorate.links")

_WARNINGS_LIMIT = 100  # of different refusals under TLS that are logged


class Acceptor:
    """Owns the accepted connections that are not part of a link yet."""

    def __init__(self, endpoint: Endpoint, peers: PeerTable, policy: PeerPolicy) -> None:
        self._endpoint = endpoint
        self._peers = peers
        self._policy = policy
        self._clock = endpoint.runtime.clock
        self.relay = Relay(endpoint)
        self._closed = False
        self._unfinished: dict[Connection, None] = {}  # in order of arrival
        self._waiting: dict[Connection, tuple[PeerEntry, Timer]] = {}  # first lanes that wait for the second
        self._probing: dict[Connection, tuple[PeerEntry, Ident, Timer]] = {}  # with the name of a linked peer
        self._warned: set[str] = set()

    def server_tls(self) -> ServerTLS | None:
        """How the TCP server runs TLS handshakes. They have the same limits as the handshakes that follow them."""
        tls, config = self._endpoint.tls, self._endpoint.config
        if tls is None:
            return None
        return ServerTLS(
            lambda: tls.context(self._clock.monotonic(), server=True),
            config.handshakes_limit,
            config.handshake_s,
            self._tls_refused,
        )

    def _tls_refused(self, reason: str, error: OSError | None) -> None:
        self._endpoint.counters.refuse(reason)
        if isinstance(error, ssl.SSLCertVerificationError):
            self._warn_once(
                f"its certificate is invalid ({error.verify_message}). It needs a current one from a CA in --tls-ca"
            )
        elif reason == "no_tls":
            self._warn_once("it does not use TLS")
        elif isinstance(error, ssl.SSLError):
            self._warn_once(f"its TLS handshake failed ({error.reason})")

    def _warn_once(self, why: str) -> None:
        if why not in self._warned and len(self._warned) < _WARNINGS_LIMIT:
            self._warned.add(why)
            log.warning(
                "%s: refused a peer, because %s. Further such refusals are only counted",
                self._endpoint.name,
                why,
            )

    def protocol(self) -> Connection:
        """Create the protocol of an accepted connection. The TCP server calls this."""
        return self._endpoint.accepted(self)

    def close(self, reason: str) -> None:
        """Abort all unfinished connections, and any that arrive later."""
        self._closed = True
        for connection in list(self._unfinished):
            connection.abort(reason)
        self._unfinished.clear()

    def entry_removed(self, entry: PeerEntry) -> None:
        """A link is over, so connections that wait for its probe need not wait any longer.

        A machine that has restarted answers the probe with a reset.
        """
        for connection, (probed, ident, timer) in list(self._probing.items()):
            if probed is entry:
                del self._probing[connection]
                timer.cancel()
                self._clock.call_later(0.0, self._judge, connection, ident)  # after `link_down`

    # -- callbacks of connections --------------------------------------------------------------------------

    def connection_opened(self, connection: Connection) -> None:
        self._endpoint.opened(connection)
        if self._closed:
            connection.abort("this node is stopping")
            return
        if self._endpoint.awaits_cookie:
            connection.abort("this node does not know its cookie yet")
            return
        if len(self._unfinished) >= self._endpoint.config.handshakes_limit:
            self._make_room()
        self._unfinished[connection] = None

    def _make_room(self) -> None:
        """Drop the oldest connection that has not proven the cookie, or the oldest of all if every one has.

        A peer proves the cookie within a round trip, so silent connections cannot lock it out.
        """
        unproven = (connection for connection in self._unfinished if not connection.handshake.proven)
        oldest = next(unproven, None) or next(iter(self._unfinished))
        del self._unfinished[oldest]
        self._endpoint.counters.refuse("overloaded")
        oldest.abort("too many handshakes are in progress, so the oldest was dropped")

    def connection_closed(self, connection: Connection, reason: str) -> None:
        self._unfinished.pop(connection, None)
        self.relay.closed(connection)
        waiting = self._waiting.pop(connection, None)
        if waiting is not None:
            entry, timer = waiting
            timer.cancel()
            if self._peers.free(entry):
                self._endpoint.counters.refuse("incomplete")
        self._endpoint.closed(connection)

    def handshake_event(self, connection: Connection, event: Event) -> None:
        match event:
            case Identified(ident=ident):
                self._identified(connection, ident)
            case Failed(failure=failure, detail=detail, refusal=refusal):
                self._unfinished.pop(connection, None)
                self._endpoint.counters.refuse(failure.value if refusal is None else refusal.name.lower())
                log.debug(
                    "%s: the handshake of an incoming connection failed: %s", self._endpoint.name, detail
                )
                connection.close(detail)
            case _:
                self._unfinished.pop(connection, None)

    # -- decisions -----------------------------------------------------------------------------------------

    def _identified(self, connection: Connection, ident: Ident) -> None:
        hello = connection.handshake.peer_hello
        assert hello is not None
        if hello.role is Role.CLIENT:
            self._accept(connection)
            if not connection.closing and not self._policy.client(connection):
                self._endpoint.counters.refuse("overloaded")
                connection.close("too many command-line clients are connected")
            return
        try:
            NodeName.parse(ident.name)
        except ConfigError as error:
            self._endpoint.counters.refuse("malformed")
            connection.abort(f"the peer sent an invalid node name: {error}")
            return
        if why := self._endpoint.misnamed(connection, ident):
            self._warn_once(f"its certificate {why}")
            self._refuse(connection, Refusal.MISNAMED)
        elif ident.onward:
            self._relay(connection, ident)
        elif ident.moves:
            self._move(connection, ident, hello.lane)
        elif hello.lane is Lane.CONTROL:
            self._judge(connection, ident)
        else:
            self._join(connection, ident)

    def _relay(self, connection: Connection, ident: Ident) -> None:
        """Carry a connection from a node of this cluster to a member, if this node may link with both."""
        endpoint, refusal = self._endpoint, self._policy.refusal(ident)
        # A new member learns its cluster from a commit, for which the voters may need it as their relay.
        is_own = endpoint.cluster in (ident.cluster, b"")
        allowed = refusal is None and is_own and endpoint.may_relay_to(ident.onward)
        if allowed and self.relay.carry(connection, ident.onward):
            self._unfinished.pop(connection, None)  # the relay has its own limit
        else:
            self._refuse(connection, refusal or Refusal.NOT_RELAYED)

    def _move(self, connection: Connection, ident: Ident, lane: Lane) -> None:
        entry = self._peers.get(ident.name)
        same = entry is not None and (entry.attempt.run, entry.attempt.token) == (ident.run, ident.token)
        link = entry.link if entry is not None and same else None
        if link is None or not link.may_move(lane):
            self._refuse(connection, Refusal.DUPLICATE)
            return
        self._accept(connection)
        if connection.is_open:
            link.move(lane, connection, ident.via)

    def _judge(self, connection: Connection, ident: Ident) -> None:
        """Accept or refuse a first lane. Called again after a probe."""
        if connection.closing or connection.handshake.state is not State.DECIDING:
            return
        refusal = self._policy.refusal(ident)
        if refusal is not None:
            self._refuse(connection, refusal)
            return
        match judge_inbound(self._endpoint.name, ident, self._peers.current(ident.name)):
            case Inbound.ACCEPT:
                self._admit(connection, ident)
            case Inbound.REPLACE:
                reachable("links: a new connection replaces a link")
                self._policy.evict(ident.name, self._why_replaced(ident))
                self._admit(connection, ident)
            case Inbound.PROBE:
                self._probe(connection, ident)
            case Refusal() as refused:
                self._refuse(connection, refused)

    def _why_replaced(self, ident: Ident) -> str:
        current = self._peers.current(ident.name)
        if current is None or current.run == ident.run:
            return "the peer replaced it with a new connection"
        return f"the peer was restarted: creation {ident.creation} follows {current.creation}"

    def _admit(self, connection: Connection, ident: Ident) -> None:
        if connection.closing or self._peers.current(ident.name) is not None:
            return  # the listener reacted to the eviction, for example by disconnecting this peer
        attempt = Attempt(
            ident.name, ident.creation, ident.run, ident.token, ident.attempt, dialled_here=False
        )
        entry = self._peers.take(attempt, connection.abort)
        timer = PatientTimer(
            self._clock,
            self._endpoint.config.handshake_s + connection.grace_s,
            connection.abort,
            "the second connection of the link did not arrive in time",
        )
        self._waiting[connection] = (entry, timer)
        self._accept(connection)

    def _join(self, connection: Connection, ident: Ident) -> None:
        """Complete a link with its second lane. Refuse the lane if its first one is not waiting here."""
        entry = self._peers.get(ident.name)
        control = next((first for first, waiting in self._waiting.items() if waiting[0] is entry), None)
        if (
            entry is None
            or control is None
            or control.closing
            or (entry.attempt.creation, entry.attempt.run, entry.attempt.token)
            != (ident.creation, ident.run, ident.token)
        ):
            self._refuse(connection, Refusal.DUPLICATE)
            return
        self._waiting.pop(control)[1].cancel()
        self._accept(connection)
        self._policy.establish(entry, ident, control, connection)

    def _probe(self, connection: Connection, ident: Ident) -> None:
        """Another node claims the name of a linked peer. Refuse it if that peer is still alive."""
        entry = self._peers.get(ident.name)
        assert entry is not None and entry.link is not None
        link = entry.link
        name_in_use = self._name_in_use(connection, link)
        link.probe(self._endpoint.runtime.entropy.token(PROBE_BYTES), name_in_use)
        timer = self._clock.call_later(
            self._endpoint.config.probe_s, self._probed, connection, link, link.control_bytes_received()
        )
        self._probing[connection] = (entry, ident, timer)

    def _name_in_use(self, connection: Connection, link: Link) -> Callable[[], None]:
        def answered() -> None:
            if not connection.closing and connection.handshake.state is State.DECIDING:
                log.warning(
                    "%s: refused a second node with the name %s, because the first one is alive and linked",
                    self._endpoint.name,
                    link.peer.name,
                )
                self._refuse(connection, Refusal.NAME_IN_USE)

        return answered

    def _probed(self, connection: Connection, link: Link, received_bytes: int) -> None:
        """The time for the answer is over. If other data has arrived, the answer may be behind it, so probe again."""
        _, ident, _ = self._probing.pop(connection)
        if connection.closing or connection.handshake.state is not State.DECIDING:
            return
        if link.control_bytes_received() == received_bytes:
            self._policy.evict(
                ident.name, "the peer did not answer a probe after another node claimed its name"
            )
        self._judge(connection, ident)

    def _accept(self, connection: Connection) -> None:
        assert isinstance(connection.handshake, AcceptorHandshake)
        connection.advance(connection.handshake.accept())

    def _refuse(self, connection: Connection, refusal: Refusal) -> None:
        assert isinstance(connection.handshake, AcceptorHandshake)
        connection.advance(connection.handshake.refuse(refusal))
