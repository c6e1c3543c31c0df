"""Takes messages to replicas without a direct link, by way of another replica that is linked with both.

A firewall rule, a broken cable or a wrong route can separate two nodes that reach all others. If one of them led, the
other would have no leader, and so no store. With detours, it is enough that some replica reaches both.

A link that carries nothing is given up only when a session has almost run out. So a leader and its followers, who hear each
other with every heartbeat, look for a detour as soon as the other is silent. They return to the link when a message has
gone there and back on it.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass

from quorate.consensus.engines.client.leader_client import Outbox
from quorate.consensus.engines.client.protocol import ID_BYTES, Linked, Message, Relayed, encode
from quorate.consensus.transport import StoreChannel, Transport
from quorate.core import backoff_s
from quorate.core.goals import reachable

PATIENCE = 3  # intervals without a message by way of a replica, before others are tried
MAX_DELAY = 8  # intervals between two searches for a detour to the same replica
# The ids of empty messages that ask for a reply. The second also says that its sender hears nothing on the link.
ASK, UNHEARD = 1, 2


@dataclass(slots=True)
class _Detour:
    relay: str
    heard_at: float  # when a message last came by way of it
    beside_link: bool  # there is a link, which has not been seen to work since


class Detours:
    """The `Transport` of one replica. `look` must be called every `look_s`, and finds the detours.

    A detour is used once a message has come by way of it, and for as long as more come. To make sure of that, both ends
    send an empty message every `interval_s`, and reply to it. `cluster_id()` is the id of the cluster, or b"".
    """

    def __init__(
        self,
        name: str,
        transport: Transport,
        cluster_id: Callable[[], bytes],
        interval_s: float,
        look_s: float,
    ) -> None:
        self._name = name
        self._transport = transport
        self._outbox = Outbox(transport)
        self._cluster_id = cluster_id
        self._interval_s = interval_s
        self._silent_looks = round(
            interval_s / look_s
        )  # not a time, so that a pause of this node does not count
        # By replica that is expected to send: the looks since it did. The receiver of a message on its link resets that.
        self.unheard: dict[str, int] = {}
        self._detours: dict[str, _Detour] = {}  # by replica without a working link
        # By replica without a working link: when to look for a detour, or to check it, and how often that was in vain.
        self._next: dict[str, tuple[float, int]] = {}

    def send(self, peer: str, channel: StoreChannel, payload: bytes) -> bool:
        """See the port. Returns True if the message was sent to the replica that is to pass it on."""
        detour = self._detours.get(peer)
        if detour is None:
            return self._transport.send(peer, channel, payload)
        return self._say(detour.relay, Relayed(0, self._name, peer, channel, payload))

    def linked(self) -> Collection[str]:
        return self._transport.linked()

    def elsewhere(self) -> Mapping[str, bytes]:
        return self._transport.elsewhere()

    def keep_linked(self, nodes: Collection[str]) -> None:
        self._transport.keep_linked(nodes)

    def joined(self, cluster_id: bytes) -> None:
        self._transport.joined(cluster_id)

    def expect(self, peers: Collection[str]) -> None:
        """From now on, these replicas send something with every heartbeat."""
        self.unheard = {peer: self.unheard.get(peer, 0) for peer in sorted(peers) if peer != self._name}

    def look(self, replicas: Collection[str], now: float) -> list[str]:
        """Check all detours, and look for new ones. Returns the replicas to which messages may have been lost."""
        linked = {self._name, *self._transport.linked()}
        silent: set[str] = set()
        for peer in self.unheard:
            self.unheard[peer] += 1
            if self.unheard[peer] > self._silent_looks:
                silent.add(peer)
        if not silent and not self._detours and not self._next and linked.issuperset(replicas):
            return []
        linked.remove(self._name)
        lost = []
        for peer, detour in list(self._detours.items()):
            detour.beside_link &= peer in linked
            if peer in linked and not detour.beside_link:
                self._return_to_link(peer)
            elif detour.relay not in linked or now - detour.heard_at > PATIENCE * self._interval_s:
                lost.append(peer)
                self._end(peer)
        working = linked.difference(silent, self._detours)
        away = sorted(set(replicas) - working - {self._name})
        self._next = {peer: self._next[peer] for peer in away if peer in self._next}
        for peer in away:
            at, in_vain = self._next.get(peer, (now, 0))
            if now < at:
                continue
            known = self._detours.get(peer)
            question = UNHEARD if peer in silent and peer in linked else ASK
            for relay in [known.relay] if known else sorted(working.intersection(replicas)):
                self._say(relay, Relayed(question, self._name, peer, StoreChannel.STORE, b""))
            if known and known.beside_link:
                self._say(peer, Relayed(ASK, self._name, peer, StoreChannel.STORE, b""))
            if known:
                self._next[peer] = now + self._interval_s, 0
            else:  # it may be dead
                self._next[peer] = now + backoff_s(in_vain, 1, MAX_DELAY) * self._interval_s, in_vain + 1
        return lost

    def arrived(self, relay: str, message: Relayed, now: float) -> None:
        """A message for this replica came by way of `relay`. If that is its source, it tests the link."""
        source = message.source
        detour = self._detours.get(source)
        if relay == source:
            if detour is not None and not message.id:
                self._return_to_link(source)
        elif detour is None:
            linked = source in self._transport.linked()
            if not linked or message.id == UNHEARD or self.unheard.get(source, 0) > self._silent_looks:
                reachable("raft: two replicas talk by way of a third")
                self._detours[source] = _Detour(relay, now, beside_link=linked)
                if linked:
                    self._next.pop(source, None)  # test the link immediately
        elif detour.relay == relay:
            detour.heard_at = now
        if message.id:
            self._say(relay, Relayed(0, self._name, source, StoreChannel.STORE, b""))

    def refused(self, relay: str, answer: Linked) -> bool:
        """`relay` has said whom it is linked with. Returns True if messages that it was to pass on may be lost."""
        detour = self._detours.get(answer.node)
        if answer.linked or detour is None or detour.relay != relay:
            return False
        self._end(answer.node)
        return True

    def peer_down(self, relay: str) -> list[str]:
        """The link to this node broke. Returns the replicas that were reached by way of it."""
        lost = [peer for peer, detour in self._detours.items() if detour.relay == relay]
        for peer in lost:
            self._end(peer)
        return lost

    def pass_on(self, message: Relayed) -> None:
        """Deliver another node's message if there is a link. Otherwise, tell its sender."""
        if message.target in self._transport.linked():
            self._say(message.target, message)  # if a rate cap drops it, the detour is still good
        else:
            self._say(message.source, Linked(0, message.target, False))

    def _return_to_link(self, peer: str) -> None:
        self._end(peer)
        if peer in self.unheard:
            self.unheard[peer] = 0

    def _end(self, peer: str) -> None:
        del self._detours[peer]
        self._next.pop(peer, None)  # look for another one immediately

    def _say(self, peer: str, message: Message) -> bool:
        """Send to a node that is linked."""
        cluster_id = self._cluster_id() or bytes(ID_BYTES)
        return self._outbox.send(peer, StoreChannel.STORE, cluster_id + encode(message))
