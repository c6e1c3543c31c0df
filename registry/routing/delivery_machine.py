"""Decides what a host does with the messages that reach it for one singleton: a pure state machine, one per name.

Every message is addressed to one ownership (a fence). The host does one of four things with it:

* If the host has exactly that ownership, it accepts the message.
* If that ownership has moved to another host, it forwards the message there.
* If that ownership has ended without a successor, it returns the message to the router.
* If the host's copy of the store is too old to know, it holds the message.

So all messages with the same address take the same path, and stay in order.

The store is the authority over ownership; `ownership_machine.py` follows it. A message is accepted at most
once, and never after a later one of the same sender. If a message may be lost, its router is notified.

Every method returns the effects to perform, in order.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from operator import attrgetter

from quorate.core import Pid, record
from quorate.core.goals import reachable
from quorate.registry.records.singleton_records import Owner

from .route_machine import RoutedMessage

OWNERSHIPS_LIMIT = 8  # past ones kept per name to forward from: no message is on its way for that many moves

_key = attrgetter("node", "creation", "serial")  # of a pid, which is slow to hash


@record(frozen=True, slots=True)
class Envelope:
    """A message on its way from a router to the ownership `fence`."""

    router: Pid
    fence: int
    message: RoutedMessage


@dataclass(frozen=True, slots=True)
class Flush:
    """A marker that follows the messages of a router to the ownership `fence`.

    Replies up to the sequence `torn` may be lost. Each host on the way raises it to the last message of the
    router that the host forwarded, returned or answered over a link that was lost afterwards. The router has
    seen in the store that all ownerships up to the fence `over` have ended. A host that has not seen that yet
    replies once it has.

    The token `CONFIRMED` says that the router has the reply to the flush before, so the hosts on the way may stop.
    """

    router: Pid
    fence: int
    token: int
    over: int = 0
    torn: int = 0


@record(frozen=True, slots=True)
class Accept:
    """Pass this message to the singleton."""

    envelope: Envelope


@record(frozen=True, slots=True)
class Forward:
    """Send this message or flush to another host."""

    to: Pid
    item: Envelope | Flush
    via: int  # the ownership from which it goes there


@record(frozen=True, slots=True)
class Bounce:
    """Return this message to its router. It was not handled, and will not be."""

    parcel: Envelope  # the name of the field on the wire


@dataclass(frozen=True, slots=True)
class Flushed:
    """The reply to a flush. Replies up to the sequence `torn` may be lost.

    If not `alive`, the ownership has ended, and its unhandled messages have been returned.
    """

    router: Pid
    token: int
    owner: Owner
    torn: int
    alive: bool


@dataclass(frozen=True, slots=True)
class Lost:
    """Notify a router that messages forwarded from the ownership `via` may be lost."""

    router: Pid
    via: int


Effect = Accept | Forward | Bounce | Flushed | Lost


class _Ownership:
    """What was accepted under one fence, and the ownership that followed it, if any."""

    __slots__ = ("accepted", "next")

    def __init__(self) -> None:
        self.accepted: dict[str, int] = {}  # the last sequence accepted, by the node of its router
        self.next: Owner | None = None

    def takes(self, item: Envelope | Flush) -> bool:
        """Whether the item may pass. False for a message that its router gave up, once a later one has passed."""
        if isinstance(item, Flush):
            return True
        sequence = item.message.sequence
        if sequence <= self.accepted.get(item.router.node, 0):
            return False
        self.accepted[item.router.node] = sequence
        return True


class Delivery:
    """The state machine of one name on one host.

    `latest_router(node)` is the router of the last start of a node, according to the store, if it is known yet.
    """

    def __init__(self, me: Pid, latest_router: Callable[[str], Pid | None] = lambda _: None) -> None:
        self._me = me
        self._latest_router = latest_router
        self.owned = 0  # the fence of the ownership that this host has, or 0
        self._revision = 0  # the host knows all owners up to this revision of the store
        # This host's ownerships, by fence: the present one, and those that have moved.
        self._ownerships: dict[int, _Ownership] = {}
        # Items addressed to ownerships that this host does not know yet.
        self.waiting: list[Envelope | Flush] = []
        # By host: the last sequence that was forwarded for each (router, fence) ...
        self._forwarded: dict[Pid, dict[tuple[Pid, int], int]] = {}
        # ... and for each router that has sent a flush since. It repeats the flush until it has the reply.
        self._followed: dict[Pid, dict[Pid, int]] = {}
        # The latest router of each node. Earlier ones are forgotten.
        self._routers: dict[str, Pid] = {}
        # By the `_key` of a router: the last sequence that was answered or returned.
        self._returned: dict[object, int] = {}
        self._torn: dict[Pid, int] = {}  # by router: replies up to this sequence may be lost

    def senders(self) -> list[Pid]:
        """The routers that have sent something to the present ownership."""
        ownership = self._ownerships.get(self.owned)
        return [self._routers[node] for node in ownership.accepted] if ownership is not None else []

    def arrived(self, item: Envelope | Flush) -> list[Effect]:
        """Handle a message or a flush that came from a router, or was forwarded by another host."""
        router = item.router
        known = self._routers.get(router.node)
        if known is not router and known != router:
            latest = self._latest_router(router.node)
            if known is not None and latest != router and (latest == known or router < known):
                # Its node has restarted since, so nothing waits for this; or this host does not know yet that it has restarted.
                return [Bounce(item)] if isinstance(item, Envelope) else []
            if known is not None:
                self.forget(known)
            self._routers[router.node] = router
        ownership = self._ownerships.get(item.fence)
        if ownership is None:
            if item.fence > self._revision:
                reachable("routing: a message waits until the host knows its ownership")
                self.waiting.append(item)
                return []
            return [self._refuse(item)]
        return self._pass_on(item, ownership) if ownership.takes(item) else []

    def gained(self, fence: int) -> list[Effect]:
        """This host has the ownership `fence` now. Its process need not have started."""
        assert not self.owned and fence not in self._ownerships
        return self._open(fence)

    def renewed(self, fence: int) -> list[Effect]:
        """This host's ownership continues under a new fence, without a gap. Nothing changes for the messages."""
        assert 0 < self.owned < fence
        self._ownerships[self.owned].next = Owner(self._me, fence)
        return self._open(fence)

    def moved(self, to: Owner, unhandled: list[Envelope]) -> list[Effect]:
        """The ownership has moved to another host. The singleton's unhandled messages follow it, in order."""
        assert self.owned
        ownership, via = self._ownerships[self.owned], self.owned
        ownership.next = to
        self.owned = 0
        effects: list[Effect] = [self._forward(envelope, via, to) for envelope in unhandled]
        return effects + self.caught_up_to(to.fence)

    def ended(self, unhandled: list[Envelope]) -> list[Effect]:
        """The ownership has ended without a successor. The singleton's unhandled messages are returned, in order."""
        fence, self.owned = self.owned, 0
        self._ownerships.pop(fence, None)
        return [*map(self._refuse, unhandled), *self.caught_up_to(fence)]

    def caught_up_to(self, revision: int) -> list[Effect]:
        """This host knows all ownerships up to this revision of the store. (`gained` was called for its own.)"""
        self._revision = max(self._revision, revision)
        waiting, self.waiting = self.waiting, []
        return [effect for item in waiting for effect in self.arrived(item)]

    def answered(self, router: Pid, sequence: int) -> None:
        """The reply to this call was sent to its router."""
        self._returned[_key(router)] = max(sequence, self._returned.get(_key(router), 0))

    def host_down(self, host: Pid) -> list[Effect]:
        """The link to this host, which may be a router, is lost. What was sent there may be lost too."""
        if self.waiting:
            # Replies of the direct way are not in `_returned`, so a flush that passed now could hide their loss. It is repeated.
            self.waiting = [item for item in self.waiting if type(item) is not Flush or item.router != host]
        returned = self._returned.get(_key(host))
        if returned is not None:
            self._tear(host, returned)
        if not self._forwarded and not self._followed:  # true for most of the names, which may be thousands
            return []
        forwarded = self._forwarded.pop(host, {})
        for (router, _), sequence in forwarded.items():
            reachable("routing: forwarded messages may be lost with a link")
            self._tear(router, sequence)
        for router, sequence in self._followed.pop(host, {}).items():
            self._tear(router, sequence)
        return [Lost(router, via) for router, via in sorted(forwarded)]

    def refuse_beyond(self, revision: int) -> list[Effect]:
        """Refuse what is addressed to ownerships after this revision of the store.

        The store had not passed it when the last item arrived, so these ownerships do not exist.
        """
        effects = [self._refuse(item) for item in self.waiting if item.fence > revision]
        self.waiting = [item for item in self.waiting if item.fence <= revision]
        return effects

    def refuse_unknown(self) -> list[Effect]:
        """Refuse what is addressed to ownerships that this host does not know. It will never run them."""
        return self.refuse_beyond(self._revision)

    def known_routers(self) -> list[Pid]:
        return list(self._routers.values())

    def forget(self, router: Pid) -> None:
        """Nothing more will come from this router: it was replaced, or has been away for longer than a message can travel."""
        if self._routers.get(router.node) == router:
            del self._routers[router.node]
            for ownership in self._ownerships.values():
                ownership.accepted.pop(router.node, None)
        self._returned.pop(_key(router), None)
        self._torn.pop(router, None)
        for host, sent in self._forwarded.items():
            self._forwarded[host] = {key: last for key, last in sent.items() if key[0] != router}
        for followed in self._followed.values():
            followed.pop(router, None)

    def _pass_on(self, item: Envelope | Flush, ownership: _Ownership) -> list[Effect]:
        """Accept the item, or forward it to where its ownership went."""
        if ownership.next is not None:
            if ownership.next.host == self._me:
                return self.arrived(replace(item, fence=ownership.next.fence))
            return [self._forward(item, item.fence, ownership.next)]
        if isinstance(item, Flush):
            if item.over >= item.fence:
                self.waiting.append(item)  # until this host knows how the ownership ended
                return []
            return [self._flushed(item, alive=True)]
        return [Accept(item)]

    def _forward(self, item: Envelope | Flush, via: int, to: Owner) -> Forward:
        sent = self._forwarded.setdefault(to.host, {})
        if isinstance(item, Flush):
            last = sent.pop((item.router, via), 0)
            followed = self._followed.setdefault(to.host, {})
            followed[item.router] = max(last, followed.get(item.router, 0))
            return Forward(to.host, replace(item, fence=to.fence, torn=self._torn_for(item)), via)
        reachable("routing: a message is forwarded after a move")
        sent[item.router, via] = max(item.message.sequence, sent.get((item.router, via), 0))
        return Forward(to.host, replace(item, fence=to.fence), via)

    def _refuse(self, item: Envelope | Flush) -> Effect:
        if isinstance(item, Flush):
            return self._flushed(item, alive=False)
        reachable("routing: a message is returned to its sender")
        self.answered(item.router, item.message.sequence)
        return Bounce(item)

    def _flushed(self, flush: Flush, *, alive: bool) -> Flushed:
        owner = Owner(self._me, flush.fence)
        return Flushed(flush.router, flush.token, owner, self._torn_for(flush), alive)

    def _tear(self, router: Pid, sequence: int) -> None:
        self._torn[router] = max(sequence, self._torn.get(router, 0))

    def _torn_for(self, flush: Flush) -> int:
        return max(flush.torn, self._torn.get(flush.router, 0))

    def _open(self, fence: int) -> list[Effect]:
        self.owned = fence
        self._ownerships[fence] = _Ownership()
        while len(self._ownerships) > OWNERSHIPS_LIMIT:
            past = next(iter(self._ownerships))
            del self._ownerships[past]
            for host, sent in self._forwarded.items():
                self._forwarded[host] = {key: last for key, last in sent.items() if key[1] != past}
        return self.caught_up_to(fence)
