"""Decides where the messages of one node to one singleton go: a pure state machine, one per name.

The store is the authority over ownership. This machine only remembers what it has learned, and what it has
sent where. A message is addressed to one *ownership* (a host and a fence), never to "the present owner". All
messages with the same address take the same path, so they stay in order, even if the singleton has moved
meanwhile.

A message is sent to a later owner only when no earlier one of this node can still be on its way there. A
message that may have been handled is never sent again.

    IDLE       no owner is known: messages are held
    DIRECT     messages go to `label`, the ownership that they are addressed to
    SWITCHING  the owner has changed, or messages were returned. New messages are held, and a flush follows those
               that were sent. Once it is answered, each of them has reached the owner that answered, or was returned
    CUT        there is no link with the owner's host, but the store still names it as the owner: messages are held

While this node waits for the store, its routes are *paused*, unless their owner is known to serve. They pass through the same phases,
but hold all messages. So a call that times out is known not to have happened.

The new owner's reply to a flush may overtake the former owner's replies to calls. So if calls are still in flight, the route sends
the former host a flush for `NO_FENCE`, which that host answers itself. If its link is lost before that answer, these calls fail.

Every method returns the effects to perform, in order.
"""

from collections.abc import Callable, Collection
from enum import Enum
from typing import Any

from quorate.core import Pid, record
from quorate.core.goals import reachable
from quorate.registry.records.singleton_records import Owner

FLUSHES = 20  # without a reply, before a route gives up the old path if there is a new owner
CONFIRMED = 0  # the token of a flush that needs no reply
NO_FENCE = 0  # no ownership has it
HELD_LIMIT = 10_000  # messages; the proxy refuses more than that
HELD_LIMIT_BYTES = 64 * 1024 * 1024


@record(frozen=True, slots=True)
class RoutedMessage:
    """A message of this node. `sequence` grows with each send; `call` says that a caller waits for a reply."""

    sequence: int
    body: Any
    call: bool


@record(frozen=True, slots=True)
class Send:
    """Send this message to the owner's host, addressed to this ownership."""

    owner: Owner
    message: RoutedMessage


@record(frozen=True, slots=True)
class SendFlush:
    """Send a flush after everything that was sent to `owner`. All ownerships up to the fence `over` have ended."""

    owner: Owner
    token: int
    over: int


class Failure(Enum):
    """Why a message will get no reply."""

    UNKNOWN = "unknown"  # the link to the owner was lost: it may or may not have been handled
    CLOSED = "closed"  # the node is stopping: it was not handled
    NO_OWNER = "no owner"  # the singleton does not start: it was not handled
    FORBIDDEN = "forbidden"  # a topology does not allow a link with the owner: it was not handled
    REMOVED = "removed"  # there is no such singleton any more: it was not handled


@record(frozen=True, slots=True)
class Fail:
    """Report to the sender of this message that it failed."""

    message: RoutedMessage
    failure: Failure


Effect = Send | SendFlush | Fail


class Phase(Enum):
    IDLE = "idle"
    DIRECT = "direct"
    SWITCHING = "switching"
    CUT = "cut"


class Route:
    """The state machine of one name on one node.

    `linked` says whether there is a link with a host, and causes one to be made if there is none. The loss of a link that
    it has found must be reported to `host_down`. Sequences and tokens begin `after` those of any earlier route of the name.
    `weigh(body)` is the size of a message that has to wait.
    """

    __slots__ = (
        "_bounced",
        "_dead",
        "_flushes",
        "_former",
        "_held",
        "_in_flight",
        "_is_paused",
        "_linked",
        "_lost_up_to",
        "_owner",
        "_owner_revision",
        "_sequence",
        "_settled_at",
        "_token",
        "_weigh",
        "direct_to",
        "label",
        "phase",
        "steady",
        "strays",
        "waiting_bytes",
    )

    def __init__(
        self, linked: Callable[[Pid], bool], after: int = 0, weigh: Callable[[Any], int] = lambda _: 0
    ) -> None:
        self._linked = linked
        self._weigh = weigh
        self.waiting_bytes = 0
        self.phase = Phase.IDLE
        self._is_paused = False
        self._owner: Owner | None = None  # the owner according to the store, as last seen
        self._owner_revision = 0  # the store's revision at which that was true
        self.label: Owner | None = None  # the ownership that messages are addressed to, or were last
        self._dead = 0  # ownerships up to this fence have ended, even if `_owner` says otherwise
        self._token = after
        self._flushes = 0  # how often the present flush was repeated
        self._sequence = after
        self._lost_up_to = after  # messages up to this sequence were given up; nothing more is done for them
        self._settled_at = after  # the last sequence before the present phase
        self.direct_to: Owner | None = None  # the label, while the phase is `DIRECT` and it is not paused
        self.steady = False
        """The phase is `DIRECT`, and a call that was sent in it has its reply.

        So the owner's host knows this router, waits for its flush after a move, and refuses all that it has given up. Further calls
        need not pass the host's `Delivery`.
        """
        self.strays = False
        """Messages were given up since the route was last steady, and may still arrive.

        Then even a call to an owner on this node has to pass its `Delivery`, which refuses them from then on.
        """
        self._held: dict[object, RoutedMessage] = {}  # by body; they get their sequences when they are sent
        # By sequence: returned unhandled. They are sent again before those in `_held`.
        self._bounced: dict[int, RoutedMessage] = {}
        # By sequence: the bodies of calls that were sent and have no reply yet.
        self._in_flight: dict[int, Any] = {}
        # By former host: replies up to this sequence may still be on their way from there.
        self._former: dict[Pid, int] = {}

    @property
    def waiting(self) -> int:
        """The number of messages held here."""
        return len(self._held) + len(self._bounced)

    @property
    def is_empty(self) -> bool:
        """Whether there is no owner, and no message is held or in flight."""
        return self.phase is Phase.IDLE and not self.waiting and not self._in_flight

    @property
    def last_number(self) -> int:
        """The highest sequence or token that was used."""
        return max(self._sequence, self._token)

    # Messages of this node

    def send(self, body: object, *, call: bool) -> list[Effect]:
        """A process of this node (or one that uses this node's proxy) sends a message. No two bodies are equal."""
        if self.direct_to is not None:
            return [self._send(body, call)]
        self._held[body] = RoutedMessage(0, body, call)
        self.waiting_bytes += self._weigh(body)
        return []

    def send_call(self, body: object) -> int:
        """`send` for a call on a `steady` route. Returns its sequence. It is addressed to `direct_to`."""
        assert self.steady
        self._sequence += 1
        self._in_flight[self._sequence] = body
        return self._sequence

    def take_back(self, body: object, sequence: int = 0) -> bool:
        """Remove a message that is held, or was returned with this sequence. Returns False if it does not wait here."""
        if (self._held.pop(body, None) or self._bounced.pop(sequence, None)) is None:
            return False
        self.waiting_bytes -= self._weigh(body)
        return True

    def refuse_all(self, failure: Failure) -> list[Fail]:
        """Fail the messages that wait."""
        return [Fail(message, failure) for message in self._take_waiting()]

    def refuse_calls(self, failure: Failure) -> list[Fail]:
        """Fail the calls that wait. Messages that need no reply keep waiting."""
        refused = [message for message in self._bounced.values() if message.call]
        for message in refused:
            del self._bounced[message.sequence]
        refused += [message for message in self._held.values() if message.call]
        self._held = {body: message for body, message in self._held.items() if not message.call}
        self.waiting_bytes -= sum(self._weigh(message.body) for message in refused)
        return [Fail(message, failure) for message in refused]

    def sent(self, sequence: int) -> Any:
        """The body of the call with this sequence if it is in flight, or None."""
        return self._in_flight.get(sequence)

    def answered(self, sequence: int) -> Any:
        """The reply to a call arrived. Returns the body of the call, or None if it was given up before."""
        if sequence > self._settled_at and self.direct_to is not None:
            self.steady, self.strays = True, False
        body = self._in_flight.pop(sequence, None)
        if not self._in_flight:
            self._in_flight.clear()  # frees its table: most of thousands of routes are idle
        return body

    def withdraw(self, sequence: int) -> None:
        """The message with this sequence could not be sent."""
        self._in_flight.pop(sequence, None)

    # Events from the store

    def owner_seen(self, owner: Owner | None, revision: int) -> list[Effect]:
        """The store said at `revision` who owns the singleton. Information older than what is known is ignored."""
        if revision < self._owner_revision:
            return []
        self._owner, self._owner_revision = owner, revision
        if self.phase is Phase.SWITCHING:
            self._meet_owner()
            return []
        if self.phase is Phase.DIRECT:
            return [] if self._owner_is_label() else self._switch()
        return self._settle()

    def set_paused(self, is_paused: bool) -> list[Effect]:
        self._is_paused = is_paused
        if self.phase is not Phase.DIRECT:
            return []
        self.direct_to, self.steady = None if is_paused else self.label, False
        return self._send_waiting()

    # Messages from hosts

    def bounced(self, message: RoutedMessage) -> list[Effect]:
        """A message was returned. The host that it was sent to has not handled it, and never will."""
        if message.sequence <= self._lost_up_to:
            return []
        if message.call and self._in_flight.pop(message.sequence, None) is None:
            return []  # it has failed already
        self._bounced[message.sequence] = message
        self.waiting_bytes += self._weigh(message.body)
        return self._switch() if self.phase is Phase.DIRECT else []

    def flushed(self, token: int, owner: Owner, torn: int = 0, *, alive: bool) -> list[Effect]:
        """The flush reached `owner`, after everything that was sent.

        Replies to calls up to the sequence `torn`, or these calls themselves, may be lost. If not `alive`,
        that ownership has ended, and the messages that it did not handle were returned before this reply.
        """
        if owner.fence == NO_FENCE:
            if self._former.get(owner.host) == token:
                del self._former[owner.host]
            return []
        if self.phase is not Phase.SWITCHING or token != self._token:
            return []
        effects: list[Effect] = [*self._fail_calls(torn), *self._leave_for(owner)]
        if not alive:
            self._dead = max(self._dead, owner.fence)
            return effects + self._settle()
        if owner.fence > self._owner_revision:
            self._owner, self._owner_revision = owner, owner.fence
        self.label = owner
        # If the store names a later owner, flush again.
        return effects + (self._settle() if self._owner_is_label() else self._switch())

    def lost(self, via: int) -> list[Effect]:
        """Messages that were forwarded from the ownership `via` to the next one may be lost."""
        if not self._sending() or self.label is None or via < self.label.fence:
            return []  # everything that was sent had already passed there
        return self._start_over(via)

    # Events from links

    def depends_on(self, hosts: Collection[Pid]) -> bool:
        """Whether `host_down` may change anything."""
        return bool(self._former) or (self.label is not None and self.label.host in hosts)

    def host_down(self, *hosts: Pid) -> list[Effect]:
        """The links to these hosts are lost. Messages to them, and their replies, may be lost."""
        effects: list[Effect] = []
        for host in hosts:
            if host in self._former:
                effects += self._fail_calls(self._former.pop(host))
        if not self._sending() or self.label is None or self.label.host not in hosts:
            return effects
        return effects + self._start_over(0 if self._owner_is_label() else self.label.fence)

    def host_gone(self, host: Pid) -> list[Effect]:
        """The session of this host has ended. It acts no more, and nothing that it holds will be handled."""
        if not self._sending() or self.label is None or self.label.host != host:
            return []
        reachable("routing: a route gives up a host without a session")
        return self._start_over(self.label.fence)

    def tick(self) -> list[Effect]:
        """Called periodically, and for a new link: try again to reach the owner, or repeat the flush, because its reply may have been lost.

        The host at the end of the path may be unable to reply, because just its link to this node is cut. If the
        store names a later owner, the route gives that path up after a while. What still arrives there on the old
        path is refused once a later message has been accepted.
        """
        if self.phase is Phase.CUT:
            return self._settle()
        if self.phase is not Phase.SWITCHING:
            return []
        assert self.label is not None
        self._flushes += 1
        if self._flushes <= FLUSHES or self._owner is None or self._owner.fence <= self.label.fence:
            return [self._flush()]
        reachable("routing: a route gives up a flush without a reply")
        return self._start_over(self.label.fence)

    def close(self) -> list[Fail]:
        """The node is stopping: everything that waits or is in flight fails."""
        self._enter(Phase.IDLE)
        return [*self._give_up(), *self.refuse_all(Failure.CLOSED)]

    # Internal

    def _enter(self, phase: Phase) -> None:
        self.phase, self._settled_at, self.steady = phase, self._sequence, False
        self.direct_to = self.label if phase is Phase.DIRECT and not self._is_paused else None

    def _take_waiting(self) -> list[RoutedMessage]:
        """Remove all messages that wait, and return them in order."""
        waiting = [self._bounced[sequence] for sequence in sorted(self._bounced)] + [*self._held.values()]
        self._bounced.clear()
        self._held.clear()
        self.waiting_bytes = 0
        return waiting

    def _owner_is_label(self) -> bool:
        return self._owner is not None and self.label is not None and self._owner.fence == self.label.fence

    def _send(self, body: object, call: bool) -> Send:
        assert self.label is not None
        self._sequence += 1
        message = RoutedMessage(self._sequence, body, call)
        if call:
            self._in_flight[message.sequence] = body
        return Send(self.label, message)

    def _switch(self) -> list[Effect]:
        self._enter(Phase.SWITCHING)
        self._flushes = 0
        self._token += 1
        return [self._flush()]

    def _flush(self) -> SendFlush:
        assert self.label is not None
        self._meet_owner()
        over = self._owner_revision if self._owner is None else self._owner.fence - 1
        return SendFlush(self.label, self._token, over)

    def _leave_for(self, owner: Owner) -> list[Effect]:
        """The flush has reached `owner`. The confirmation comes last, because the former host may stop when it has that."""
        former, effects = self.label, list[Effect]()
        if former is None or former == owner:
            return []
        if self._in_flight and former.host != owner.host:
            reachable("routing: replies are still expected from a former owner")
            self._former[former.host] = self._sequence
            effects.append(SendFlush(Owner(former.host, NO_FENCE), self._sequence, 0))
        return [*effects, SendFlush(former, CONFIRMED, 0)]

    def _meet_owner(self) -> None:
        """Have a link made with the present owner, which may be unable to dial this node in order to reply."""
        if self._owner is not None:
            self._linked(self._owner.host)

    def _sending(self) -> bool:
        return self.phase is Phase.DIRECT or self.phase is Phase.SWITCHING

    def _start_over(self, dead: int) -> list[Effect]:
        """Give up all that was sent. The ownerships up to the fence `dead` have ended."""
        self._dead = max(self._dead, dead)
        return [*self._give_up(), *self._settle()]

    def _give_up(self) -> list[Fail]:
        self._lost_up_to = self._sequence
        self.strays = True
        return self._fail_calls(self._sequence)

    def _fail_calls(self, up_to: int) -> list[Fail]:
        lost = [sequence for sequence in self._in_flight if sequence <= up_to]
        return [Fail(RoutedMessage(one, self._in_flight.pop(one), True), Failure.UNKNOWN) for one in lost]

    def _settle(self) -> list[Effect]:
        """Nothing from this node is in transit: send the held messages to the present owner, if there is one."""
        owner = self._owner
        if owner is None or owner.fence <= self._dead:
            self._enter(Phase.IDLE)
            return []
        if not self._linked(owner.host):
            reachable("routing: messages wait for a link with the owner")
            self._enter(Phase.CUT)
            return []
        self.label = owner
        self._enter(Phase.DIRECT)
        return self._send_waiting()

    def _send_waiting(self) -> list[Effect]:
        waiting = self._take_waiting() if (self._held or self._bounced) and not self._is_paused else ()
        return [self._send(message.body, message.call) for message in waiting]
