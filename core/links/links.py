"""All links of one node: makes them, sends over them, and reports them to a `LinkListener`.

`Links` owns the node's connections, and `connected()` is the authoritative list of its peers. `dialer.py` and
`acceptor.py` make the links by the rules of `arbitration.py`. Linked nodes also send each other the names of their
peers, so that every node finds every other.

The listener is called on the event loop. For each link it gets `link_up`, any number of frames, then `link_down`. The
`link_down` of a link always comes before the `link_up` of the next link with the same peer.
"""

import asyncio
import errno
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextvars import copy_context
from dataclasses import replace
from typing import Protocol

from quorate.core.authentication.cookie import Cookie, Keys, keys_of, random_cookie
from quorate.core.authentication.handshake import Refusal
from quorate.core.authentication.ident import Ident
from quorate.core.authentication.tls import TLS
from quorate.core.discovery.discovery import Discovery
from quorate.core.errors import ConfigError, DecodeError, LinkError, LinkForbidden
from quorate.core.lanes.rate import Rate
from quorate.core.lanes.signal_lane import AwaitedLane, SignalLane
from quorate.core.lanes.stats import LinkStats
from quorate.core.runtime.background import own_task
from quorate.core.runtime.ports import Runtime, Server, Timer
from quorate.core.runtime.slices import Overtime
from quorate.core.runtime.timers import sleep, timeout
from quorate.core.values.address import NAME_LIMIT, NodeName, has_no_port, parse_seed
from quorate.core.values.frames import Channel, Lane
from quorate.core.values.packing import pack, unpack

from .acceptor import Acceptor
from .config import LinkConfig
from .connection import Connection, LinkCounters
from .dialer import NAMES_LIMIT, Dialer, forbidden_here
from .endpoint import Endpoint, Membership
from .link import Handler, Link, Peer
from .peer_table import PeerEntry, PeerTable

log = logging.getLogger("quorate.links")

_NAMES_PER_FRAME = 256
_NAMES_BYTES = 3 + _NAMES_PER_FRAME * (2 + NAME_LIMIT)  # with the headers of msgpack
_SPARE_LOOKS = 5  # at a link that may have become idle
_TARGETS_LIMIT = (
    2 * NAMES_LIMIT
)  # so the names that peers send leave room for nodes that have signals waiting


class LinkPolicy(Protocol):
    """Decides with which peers a node may link. Its methods run on the event loop, and must not raise."""

    description: bytes  # of this node, for the policies of its peers

    def allows(self, name: str, description: bytes | None) -> bool:
        """Whether this node may link with a peer. Before a dial there is no `description`; if in doubt, return True."""
        ...


class LinkListener(Protocol):
    """Is notified of links. Its methods run on the event loop: they must not block, but may call `Links`."""

    @property
    def handlers(self) -> Mapping[Channel, Handler]:
        """The handler of each channel. Frames of one lane arrive in the order in which they were sent.

        If a handler raises `DecodeError`, the link is closed.
        """
        ...

    def link_up(self, peer: Peer, lane: SignalLane) -> None:
        """A link was made. From now on, messages to this peer are sent."""
        ...

    def link_down(self, peer: Peer, reason: str, unsent: SignalLane | None) -> None:
        """The link that `peer.link_number` identifies is over. The peer itself may still be running.

        If there is an `unsent` lane, neither node needed the link, and nothing is lost: what was sent since then waits in
        that lane for the next link.
        """
        ...

    def needs(self, peer_name: str) -> bool:
        """Whether processes of this node use the link to this peer."""
        ...

    def not_reached(self, peer_name: str) -> None:
        """No link could be made for the signals that wait in the lane from `Links.reach`. They are lost."""
        ...

    def client(self, connection: Connection, endpoint: Endpoint) -> bool:
        """Take over the connection of an authenticated command-line client. If this returns False, it is closed."""
        ...


class Links:
    """All links of the node `name`, which contains the address to listen on.

    `creation` must be higher at each start of the node. `cookie` is the shared secret, or a list of two. With None, no
    connection is made or accepted until `set_cookie`. Unless the node `listens`, it has no links at all, and its name has port 0.
    `seeds` are the first peers to dial (`app@host:port` or `host:port`). More are learned from peers, from `discovery`
    and by `connect`. Each is dialled whenever it is not linked. A peer that only other nodes have named is forgotten if
    it was neither linked nor mentioned for `LinkConfig.forget_s`. A node that is `on_demand` links only with its seeds, with
    peers passed to `connect`, and with those that it has something to send to (`reach`); no other node is told of it. It uses
    the `discovery` until it has joined a cluster, and whenever it has lost all links with nodes that keep the store.
    `cluster` is as for `join`. Without a `policy`, all links are allowed. With `tls`, all connections
    use TLS. Raises `ConfigError` for an invalid name or a short cookie.
    """

    def __init__(
        self,
        runtime: Runtime,
        *,
        name: str,
        creation: int,
        cookie: Cookie | None,
        listener: LinkListener,
        seeds: Sequence[str] = (),
        config: LinkConfig | None = None,
        features: frozenset[str] = frozenset(),
        cluster: bytes = b"",
        on_demand: bool = False,
        policy: LinkPolicy | None = None,
        discovery: Discovery | None = None,
        tls: TLS | None = None,
        listens: bool = True,
        overtime: Overtime | None = None,
    ) -> None:
        self._listens = listens
        self._name = NodeName.parse(name, own=True)
        keys = keys_of(random_cookie(runtime.entropy) if cookie is None else cookie)
        self._endpoint = Endpoint(
            runtime=runtime,
            name=name,
            creation=creation,
            cookie=lambda: keys,
            awaits_cookie=cookie is None,
            config=config or LinkConfig(),
            features=features,
            cluster=cluster,
            on_demand=on_demand,
            description=b"" if policy is None else policy.description,
            tls=tls,
        )
        self._endpoint.postponed.overtime = overtime
        self._listener = listener
        self._limited_log = self._endpoint.limited_log
        self._policy = policy
        self._discovery = discovery
        self._peers = PeerTable(self._entry_removed)
        self._dialing = Dialer(self._endpoint, self._peers, self)
        self._accepting = Acceptor(self._endpoint, self._peers, self)
        self._told = 0  # how many times `_send_names_again` has sent the names of linked nodes
        self._timer: Timer | None = None
        self._unwanted: set[str] = set()
        self._users: dict[str, set[str]] = {}  # by peer: see `connect`
        self._awaited: dict[str, AwaitedLane] = {}  # by peer: signals that wait for a link
        self._last_link_number = 0
        self._stopping = False
        self._server: Server | None = None
        self._discovering: asyncio.Task[None] | None = None
        self.discovery_problem = ""
        """Why the last query of the discovery failed; empty if it did not."""
        self.on_other_cluster: Callable[[Ident], None] = lambda peer: None
        """Called whenever a node of another cluster has identified itself. No link with it is made."""
        self._seeds = dict(map(parse_seed, seeds))
        for address, expected in self._seeds.items():
            self._dialing.add(address, expected, wanted=True)

    @property
    def name(self) -> str:
        return self._endpoint.name

    @property
    def counters(self) -> LinkCounters:
        """Counters since the start of the node. Read only."""
        return self._endpoint.counters

    # -- start and stop ------------------------------------------------------------------------------------

    async def listen(self) -> str:
        """Return the node's name. If its port is 0, listen now, and put the port that the system has chosen into the name.

        Raises `LinkError`.
        """
        if self._name.port == 0 and self._listens:
            self._server = await self._listen()
            self._name = replace(self._name, port=self._server.port())
            self._endpoint.name = str(self._name)
            self._endpoint.temporary = True
        return self.name

    async def start(self) -> None:
        """Listen, and begin to dial. Raises `LinkError` if the node cannot listen on its address."""
        if not self._listens:
            return
        if self._server is None:
            self._server = await self._listen()
        if not self._endpoint.awaits_cookie:
            self._dialing.start()
        self._timer = self._endpoint.runtime.clock.call_later(self._endpoint.config.discovery_s, self._tick)
        if self._discovery is not None:
            self._discovery.announce(self.name)
            self._discovering = own_task(
                self._discover(self._discovery), name="quorate discovery", context=copy_context()
            )

    def set_cookie(self, keys: Callable[[], Keys]) -> None:
        """Ask this function for the cookie of each new connection."""
        awaited, self._endpoint.awaits_cookie = self._endpoint.awaits_cookie, False
        self._endpoint.cookie = keys
        if awaited and self._timer is not None and not self._stopping:
            self._dialing.start()

    async def stop(self) -> None:
        """Send what is queued (within `close_s`), and close all connections. The listener gets each `link_down`."""
        if self._stopping:
            return
        self._stopping = True
        reason = f"{self.name} is stopping"
        if self._server is not None:
            self._server.close()
            await self._server.wait_closed()
        if self._timer is not None:
            self._timer.cancel()
        if self._discovering is not None:
            self._discovering.cancel()
            await asyncio.gather(self._discovering, return_exceptions=True)
        await self._dialing.stop()
        for name in list(self._awaited):
            self.not_reached(name)
        for link in self._peers.links():
            self.evict(link.peer.name, reason)
        self._accepting.close(reason)
        for connection in list(self._endpoint.connections):
            connection.close(reason)
        await self._accepting.relay.stop()
        await self._endpoint.all_closed()

    async def _listen(self) -> Server:
        host = self._endpoint.config.listen_host or self._name.host
        try:
            return await self._endpoint.runtime.network.create_server(
                self._accepting.protocol, host, self._name.port, tls=self._accepting.server_tls()
            )
        except OSError as error:
            raise LinkError(self._cannot_listen(host, error)) from error

    def _cannot_listen(self, host: str, error: OSError) -> str:
        where = f"{self.name} cannot listen on {host}, port {self._name.port}"
        if error.errno == errno.EADDRINUSE:
            return (
                f"{where}: the port is in use. Stop the other program (`ss -ltnp 'sport = :{self._name.port}'` "
                "shows it), or give this node a name with another port"
            )
        if error.errno == errno.EACCES:
            return (
                f"{where}: permission denied. Ports under 1024 need privileges: use a name with a higher port"
            )
        why = error.strerror or error
        # Newer versions of asyncio report the same without the number.
        if error.errno == errno.EADDRNOTAVAIL or "could not bind on any address" in str(error):
            why = f"{host} is not an address of this machine"
        return f"{where}: {why}. Set listen_host (--listen-host) to 0.0.0.0 to listen on all addresses"

    # -- for the node --------------------------------------------------------------------------------------

    def connected(self) -> Mapping[str, Peer]:
        """Return a copy of the peers that are linked now, by name."""
        return self._peers.linked()

    def peer(self, name: str) -> Peer | None:
        """Return this peer if it is linked now."""
        entry = self._peers.get(name)
        return entry.link.peer if entry is not None and entry.link is not None else None

    def open_connections(self) -> int:
        """Return the number of TCP connections: two per link, and those of handshakes and clients."""
        return len(self._endpoint.connections)

    def dials(self, peer_name: str) -> bool:
        """Whether this node still tries to link with a peer."""
        return not has_no_port(peer_name) and self._dialing.dials(peer_name)

    def problems(self) -> Mapping[str, LinkError]:
        """Return the last error for each address that this node cannot link to now."""
        return {str(address): problem for address, problem in self._dialing.problems()}

    def cut(self) -> list[str]:
        """Return the members that this node has failed to link with, directly and through others."""
        return sorted({name for name in self._dialing.failing() if self.peer(name) is None})

    def relayed_connections(self) -> int:
        """Return how many connections this node carries for others: two for each link."""
        return self._accepting.relay.carried

    def send(self, peer: str, channel: Channel, payload: bytes) -> bool:
        """Send one message. Returns True if it was queued; it is still lost if the link is.

        Returns False if there is no link. If the send queue of the control lane is full, the message is dropped and
        counted, and this also returns False: users of that lane, such as Raft, retry anyway. On the signal lane a full
        queue raises `Busy`, because signals must arrive without gaps. Raises `TooLarge` for a message over the limit of
        either node. Messages that are sent together leave in one write per lane (see `connection.py`).
        A Raft message is written immediately, after those that are queued on its lane.
        """
        entry = self._peers.get(peer)
        if entry is None or entry.link is None:
            return False
        return entry.link.send(channel, payload)

    def flush_control(self, peers: Iterable[str]) -> list[asyncio.BaseTransport]:
        """Write what is queued on the control lanes to these nodes, and return their transports."""
        links = [entry.link for entry in map(self._peers.get, peers) if entry and entry.link]
        return [lane.transport for link in links if (lane := link.flush_control()).is_open]

    def limit_rate(self, peer: str, lane: Lane, rate: Rate | None) -> None:
        """See `Node.limit_rate`."""
        self._endpoint.rates[peer, lane] = rate
        if (entry := self._peers.get(peer)) is not None and entry.link is not None:
            entry.link.limit_rate(lane, rate)

    def hybrid_time(self) -> int:
        """See `Node.hybrid_time`."""
        return self._endpoint.hybrid.tick(self._endpoint.runtime.clock.wall())

    def stats(self) -> dict[str, LinkStats]:
        return {link.peer.name: link.stats() for link in self._peers.links()}

    def forbidden(self, peer_name: str) -> LinkForbidden | None:
        """Return why a policy does not allow a link with this peer, as far as that is known without another dial."""
        if self.peer(peer_name) is not None:
            return None
        if not self._listens or has_no_port(peer_name):
            who = "that" if self._listens else "this"
            return LinkForbidden(
                f'there can be no link with {peer_name}, because {who} node opens no port (topology="none")'
            )
        if not self._allows(peer_name):
            return forbidden_here(peer_name)
        try:
            problem = self._dialing.problem(NodeName.parse(peer_name).address)
        except ConfigError:
            return None
        return problem if isinstance(problem, LinkForbidden) else None

    def connect(self, peer_name: str, *, user: str = "program") -> None:
        """Dial this peer now, and again whenever it is not linked, until each `user` has called `relax`. Undoes `disconnect`.

        Raises `ConfigError` for an invalid name.
        """
        if has_no_port(peer_name):
            return
        name = NodeName.parse(peer_name)
        self._unwanted.discard(peer_name)
        self._users.setdefault(peer_name, set()).add(user)
        target = self._dialing.add(name.address, peer_name, wanted=True)
        if target is not None:
            self._dialing.nudge(target)

    def reach(self, peer_name: str) -> SignalLane | None:
        """Make a link because there are signals for this peer, which has none. They may wait in the lane that is returned.

        If no link can be made, the listener gets `not_reached`. Returns None if that has just happened, if a link was
        lost and this node is trying to replace it, or if the policy forbids it.
        """
        if not self._listens or self._endpoint.awaits_cookie:
            return None
        lane = self._awaited.get(peer_name)
        if lane is None and not self._stopping and peer_name not in self._unwanted:
            try:
                name = NodeName.parse(peer_name)
            except ConfigError:
                return None
            if len(self._dialing) < _TARGETS_LIMIT and self._allows(peer_name) and self._dialing.reach(name):
                lane = self._awaited[peer_name] = AwaitedLane(peer_name, self._endpoint.config)
        return lane

    def relax(self, peer_name: str, *, user: str = "program") -> None:
        """Undo `connect`: this peer may be forgotten if it is absent for long, unless it is a seed."""
        users = self._users.get(peer_name, set())
        if users == {user}:
            del self._users[peer_name]
            self._dialing.relax(peer_name, self._seeds)
        users.discard(user)

    def spare(self, peer_name: str) -> None:
        """The user for which this link was made has left it. If nobody else uses it, close it soon, and not after `idle_s`."""
        beat_s = self._endpoint.config.heartbeat_s

        def look(times: int) -> None:
            entry = self._peers.get(peer_name)
            if entry is not None and entry.link is not None:
                entry.link.retire_if_idle(beat_s)
            if times > 1 and not self._stopping:
                self._endpoint.runtime.clock.call_later(2 * beat_s, look, times - 1)

        if self._endpoint.on_demand:
            look(_SPARE_LOOKS)

    def disconnect(self, peer_name: str) -> None:
        """Close the link with this peer, stop dialling it, and refuse its connections until `connect`."""
        self._unwanted.add(peer_name)
        self._users.pop(peer_name, None)
        self._dialing.remove(peer_name)
        self.not_reached(peer_name)
        self.evict(peer_name, f"{self.name} called disconnect()")

    def join(self, cluster: bytes) -> None:
        """This node now belongs to the cluster with this id. Close and refuse links with nodes of other clusters."""
        self._endpoint.cluster = cluster
        self._evict_strangers()

    def set_eras(self, eras: Callable[[], tuple[int, ...]]) -> None:
        """Close and refuse links with nodes that have run in none of these eras (see `Ident`)."""
        self._endpoint.eras = eras
        if len(eras()) == 1:  # later links were judged in their handshakes
            self._evict_strangers()

    def _evict_strangers(self) -> None:
        for link in self._peers.links():
            if self._endpoint.belongs_elsewhere(link.peer.cluster, link.peer.eras):
                self.evict(link.peer.name, f"{link.peer.name} belongs to another cluster")

    def set_replicas(self, names: Iterable[str]) -> None:
        """Which nodes keep the store of this node's cluster. One that runs in another cluster is told when it is dialled."""
        self._endpoint.replicas = frozenset(names)

    def set_members(self, members: Membership) -> None:
        """From now on, links with these nodes may be relayed, and this node relays to them."""
        self._endpoint.members = members

    def set_left(self, cluster: bytes) -> None:
        """The id of a cluster that this node has given up. The nodes that are still in it are told in the handshake."""
        self._endpoint.left = cluster

    def set_led(self, led: bool) -> None:
        """Whether this node's cluster has a leader. Nodes of other clusters are told when they dial."""
        self._endpoint.led = led

    def evict(self, name: str, reason: str) -> None:
        """Close the link with this peer, or drop the attempt at one. It is redialled as after any other loss."""
        entry = self._peers.get(name)
        if entry is None:
            return
        if entry.link is None:
            self._peers.free(entry)
            entry.cancel(reason)
        else:
            entry.link.close(reason)
            self._down(entry, reason)

    # -- for the dialer and the acceptor (see `PeerPolicy`) ------------------------------------------------

    def refusal(self, ident: Ident) -> Refusal | None:
        if self._stopping:
            return Refusal.DRAINING
        if self._endpoint.belongs_elsewhere(ident.cluster, ident.eras):
            self._notify("on_other_cluster", self.on_other_cluster, ident)
            return Refusal.OTHER_CLUSTER
        if ident.name in self._unwanted:
            return Refusal.UNWANTED
        return None if self._allows(ident.name, ident.description) else Refusal.TOPOLOGY

    def establish(self, entry: PeerEntry, ident: Ident, control: Connection, signals: Connection) -> None:
        """Both lanes have finished their handshakes: create the link and report it."""
        endpoint = self._endpoint
        self._last_link_number += 1
        peer = Peer(
            name=ident.name,
            creation=ident.creation,
            link_number=self._last_link_number,
            features=endpoint.features & ident.features,
            address=NodeName.parse(ident.name).address,
            cluster=ident.cluster,
            temporary=ident.temporary,
            on_demand=ident.on_demand,
            eras=ident.eras,
            relays=ident.relays,
        )
        link = Link(peer, ident, (control, signals), self, self._listener.handlers, endpoint)
        self._peers.mark_up(entry, link)
        endpoint.counters.links_made += 1
        self._dialing.linked(peer)
        way = f" through {link.via}" if link.via else ""
        log.info("%s: link to %s is up%s (creation %d)", self.name, peer.name, way, peer.creation)
        awaited = self._awaited.pop(peer.name, None)
        refused = None if awaited is None else awaited.linked(link.signals)
        if refused is not None:
            link.signals.stop(endpoint.config.high_water_bytes)
        self._notify("link_up", self._listener.link_up, peer, link.signals)
        if refused is not None:
            log.error("%s: %s Later ones are dropped, too, and the link is closed", self.name, refused)
            link.fail(f"a message was over the limit of {peer.name}")
        self._introduce(link)
        link.start()

    def not_reached(self, name: str | None) -> None:
        awaited = self._awaited.pop(name or "", None)
        if awaited is not None:
            awaited.drop()
            self._notify("not_reached", self._listener.not_reached, name)

    def client(self, connection: Connection) -> bool:
        return not self._stopping and self._listener.client(connection, self._endpoint)

    # -- callbacks of links (see `LinkOwner`) --------------------------------------------------------------

    def link_over(self, link: Link, reason: str) -> None:
        entry = self._peers.get(link.peer.name)
        if entry is not None and entry.link is link:
            self._down(entry, reason)

    def needs(self, link: Link) -> bool:
        return self._dialing.wants(link.peer.name) or self._listener.needs(link.peer.name)

    def link_names(self, link: Link, payload: bytes) -> None:
        """Dial the nodes that a peer has named, unless this node links only on demand. This never removes a node."""
        if self._endpoint.on_demand:
            return
        try:
            names = unpack(payload, members_limit=_NAMES_PER_FRAME) if len(payload) <= _NAMES_BYTES else None
        except DecodeError:
            names = None
        if not isinstance(names, list):
            self._limited_log.warning("%s: %s sent an invalid list of nodes", self.name, link.peer.name)
            return
        invalid: list[ConfigError] = []
        for name in names:
            if isinstance(name, str) and name not in self._unwanted and len(self._dialing) < NAMES_LIMIT:
                try:
                    self._dialing.add(NodeName.parse(name).address, name, mentioned=True)
                except ConfigError as error:
                    invalid.append(error)
        if invalid:
            self._limited_log.warning(
                "%s: %s sent invalid node names (%d). The first: %s",
                self.name,
                link.peer.name,
                len(invalid),
                invalid[0],
            )

    # -- internal ------------------------------------------------------------------------------------------

    def _allows(self, name: str, description: bytes | None = None) -> bool:
        return self._policy is None or self._policy.allows(name, description)

    def _introduce(self, link: Link) -> None:
        """Send the names of linked nodes to the new peer, and its name to them."""
        self._send_names(link)
        if link.peer.on_demand:
            return
        for other in self._peers.links():
            if other is not link:
                other.send_names(pack([link.peer.name]))

    def _send_names(self, link: Link) -> None:
        others = [
            other.peer.name for other in self._peers.links() if other is not link and not other.peer.on_demand
        ]
        for start in range(0, len(others), _NAMES_PER_FRAME):
            link.send_names(pack(others[start : start + _NAMES_PER_FRAME]))

    def _tick(self) -> None:
        self._timer = self._endpoint.runtime.clock.call_later(self._endpoint.config.discovery_s, self._tick)
        self._send_names_again()
        if self._endpoint.on_demand:
            for link in self._peers.links():
                link.retire_if_idle()

    def _send_names_again(self) -> None:
        """Send the names of all linked nodes to one peer, a different one each time.

        So nodes find each other again even if a long partition made them forget each other.
        """
        links = list(self._peers.links())
        if links:
            self._told += 1
            self._send_names(links[self._told % len(links)])

    def _down(self, entry: PeerEntry, reason: str) -> None:
        link = entry.link
        assert link is not None
        self._peers.free(entry)
        if link.peer.temporary and link.closed_by_peer:
            self._dialing.remove(link.peer.name)
        unsent = link.unsent()
        if unsent is not None and not self._stopping:
            self._awaited[link.peer.name] = unsent
            self._dialing.again(NodeName.parse(link.peer.name))
        elif unsent is not None:
            unsent.drop()
        self._endpoint.counters.links_lost += 1
        log.info("%s: link to %s is down: %s", self.name, link.peer.name, reason)
        self._notify("link_down", self._listener.link_down, link.peer, reason, unsent)

    def _entry_removed(self, entry: PeerEntry) -> None:
        self._dialing.entry_removed(entry)
        self._accepting.entry_removed(entry)

    def _notify(self, what: str, listener: Callable[..., None], *args: object) -> None:
        """Call the listener. An exception there is logged and counted, and does not affect the link."""
        try:
            listener(*args)
        except Exception:
            self._endpoint.counters.listener_errors += 1
            log.exception("%s: the %s callback raised an exception", self.name, what)

    async def _discover(self, discovery: Discovery) -> None:
        """Query the discovery periodically, and dial the peers that it returns."""
        clock, config = self._endpoint.runtime.clock, self._endpoint.config
        try:
            while True:
                before, self.discovery_problem = self.discovery_problem, await self._query(discovery)
                if self.discovery_problem not in ("", before):
                    log.warning(
                        "%s: discovery failed (this node keeps trying): %s", self.name, self.discovery_problem
                    )
                await sleep(clock, config.discovery_s)
        finally:
            discovery.close()

    async def _query(self, discovery: Discovery) -> str:
        """Dial the peers that the discovery returns now. Returns what went wrong, or an empty text."""
        try:
            async with timeout(self._endpoint.runtime.clock, self._endpoint.config.discovery_s):
                found = sorted(map(str, await discovery.peers()))
        except (Exception, asyncio.CancelledError) as error:  # a user's discovery may raise anything
            task = asyncio.current_task()
            if task is None or task.cancelling():
                raise  # this node is stopping
            return str(error) or type(error).__name__
        if self._endpoint.on_demand and self._has_joined():
            self._dialing.settle()
            return ""
        problem = ""
        for proposed in found:
            problem = self._dial(proposed) or problem
        return problem

    def _has_joined(self) -> bool:
        """Whether this node knows its cluster, and is linked with a node that may keep the store and name the others."""
        return bool(self._endpoint.cluster) and any(not link.peer.on_demand for link in self._peers.links())

    def _dial(self, proposed: str) -> str:
        """Dial a peer that the discovery has proposed. Returns what is wrong with it, or an empty text."""
        try:
            address, name = parse_seed(proposed)
        except ConfigError as error:
            return str(error)
        if name is None or name not in self._unwanted:
            self._dialing.add(address, name)
        return ""
