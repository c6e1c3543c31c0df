"""A link to one peer: two TCP connections ("lanes") that are closed together, and their heartbeats.

The link owns both connections from the end of their handshakes. It reports its loss to its owner once. Heartbeats use
both lanes, because a firewall may drop only the quieter one.
"""

import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Protocol, cast

from quorate.core.authentication.ident import Ident
from quorate.core.errors import DecodeError, TooLarge
from quorate.core.goals import reachable
from quorate.core.host.hurry import LONG_S
from quorate.core.lanes.clocks import STAMP, SkewMeter
from quorate.core.lanes.fragments import Assembly
from quorate.core.lanes.rate import Rate, Throttle
from quorate.core.lanes.receipts import Receipts
from quorate.core.lanes.send_queue import Outgoing
from quorate.core.lanes.signal_lane import RESERVE_BYTES, AwaitedLane
from quorate.core.lanes.signal_sender import SenderCounters, SignalSender
from quorate.core.lanes.stats import LaneStats, LinkStats
from quorate.core.runtime.ports import Timer
from quorate.core.values.address import Address
from quorate.core.values.frames import FRAME_BYTES, Channel, Internal, Lane, WhenFull

from .config import KIB
from .connection import Connection
from .endpoint import Endpoint
from .heartbeat import SILENCE, Heartbeat, HeartbeatAction
from .lane_move import LaneMove

log = logging.getLogger("quorate.links")

PROBE_BYTES = 8
UNCAPPED_BYTES = 1024  # frames on the control lane up to this size pass any cap on its rate
UNNEEDED = "neither node needs it"
_REASON_LIMIT_BYTES = 512
_RAFT = Channel.RAFT.value
_SIGNALS = Channel.SIGNALS.value
_FRAGMENT = Internal.FRAGMENT.value


@dataclass(frozen=True, slots=True)
class Peer:
    """A node that is linked to this one.

    `creation` identifies one start of that node. `link_number` identifies this link: it grows with each link that this
    node makes, to any peer. `features` are those that both nodes have. `address` comes from the peer's name. `cluster` is
    the id of the peer's cluster, if it had one when the link was made. For the rest, see `Ident`.
    """

    name: str
    creation: int
    link_number: int
    features: frozenset[str]
    address: Address
    cluster: bytes = b""
    temporary: bool = False
    on_demand: bool = False
    eras: tuple[int, ...] = ()
    relays: bool = False


Handler = Callable[[Peer, bytes], object]  # receives the frames of one channel


class LinkOwner(Protocol):
    """Is notified of names that the peer sends, and of the loss of the link."""

    def needs(self, link: "Link") -> bool:
        """Whether processes of this node use the link."""
        ...

    def link_names(self, link: "Link", payload: bytes) -> None:
        """The peer sent the names of nodes that it is linked to."""
        ...

    def link_over(self, link: "Link", reason: str) -> None:
        """The link is lost. Called once, but not if the owner closed the link itself."""
        ...


class Link:
    """One link to a peer. Call `start` when the owner is ready to receive frames."""

    def __init__(
        self,
        peer: Peer,
        ident: Ident,
        lanes: tuple[Connection, Connection],
        owner: LinkOwner,
        handlers: Mapping[Channel, Handler],
        endpoint: Endpoint,
    ) -> None:
        clock, config = endpoint.runtime.clock, endpoint.config
        self.peer = peer
        self.over = False
        self.via = ident.via  # the node that relays it
        self._control, self._signals = lanes
        self._relayed = dict(zip(Lane, lanes, strict=True)) if ident.via else {}
        self._carriers = {
            channel.value: self._signals if channel.lane is Lane.SIGNALS else self._control
            for channel in Channel
        }
        self._owner = owner
        self._handlers = cast("Mapping[int, Handler]", handlers)
        self._clock = clock
        self._config = config
        self._counters = endpoint.counters
        self._limited_log = endpoint.limited_log
        self._hybrid = self._control.hybrid = self._signals.hybrid = endpoint.hybrid
        self._signals.postponed = endpoint.postponed
        self._skew = SkewMeter()
        self._skewed = False  # that has been logged
        self._control_limit = min(config.control_frame_limit_bytes, ident.control_limit_bytes)
        self._control_counters = SenderCounters()
        self._control_throttle: Throttle | None = None
        limit_bytes = min(config.message_limit_bytes, max(KIB, ident.signal_limit_bytes))  # errors must fit
        self.signals = SignalSender(peer.name, self._signals, clock, config, limit_bytes, self.fail)
        self._signals.on_writable = self.signals.write
        self._assembly = Assembly(config.message_limit_bytes)
        self._receipts = Receipts(clock, self._signals.after_read, self._confirm)
        now = clock.monotonic()
        self._hearts = {
            lane: Heartbeat(config.heartbeat_s, config.heartbeat_timeout_s, now)
            for lane in (Lane.CONTROL, Lane.SIGNALS)
        }
        self._stalled_at: dict[Lane, float | None] = dict.fromkeys(Lane)
        self._stalled_since = dict.fromkeys(Lane, now)
        self._timer: Timer | None = None
        self._probes: dict[bytes, Callable[[], None]] = {}
        self._peer_reason: str | None = None  # why the peer is closing the link; None: it is not
        self._finished: set[Connection] = set()  # lanes on which the closing peer has sent everything
        self._received = 0  # frames that have completed signals
        self._waiting: AwaitedLane | None = None  # signals, while the peer is asked whether it needs the link
        self._used = (0, now)  # how many signals there were at the last look, and when there were fewer
        self.made_at = now
        for lane, rate in ((Lane.CONTROL, config.control_rate), (Lane.SIGNALS, config.signal_rate)):
            self.limit_rate(lane, endpoint.rates.get((peer.name, lane), rate))

    @property
    def closed_by_peer(self) -> bool:
        """Whether the peer has closed the link on purpose."""
        return self._peer_reason is not None

    def start(self) -> None:
        """Start heartbeats and the delivery of frames. Delivers the frames that have already arrived."""
        if self.over:
            return
        self._timer = self._clock.call_later(self._config.heartbeat_s, self._tick)
        self._control.attach(self, frame_limit_bytes=self._config.control_frame_limit_bytes)
        if not self.over:
            self._signals.attach(
                self, frame_limit_bytes=min(FRAME_BYTES, self._config.message_limit_bytes), frames_at_once=1
            )

    # -- sending -------------------------------------------------------------------------------------------

    def send(self, channel: Channel, payload: bytes) -> bool:
        """See `Links.send`."""
        if self.over or self._peer_reason is not None:
            return False
        size = len(payload)
        if channel == _SIGNALS:
            self.signals.send(Outgoing(payload, size, alone=True), WhenFull.REFUSE)
            return True
        if size > self._control_limit:
            raise TooLarge(
                f"The message on the {channel.name} channel to {self.peer.name} has {size} bytes, over the limit of "
                f"{self._control_limit}, so it was not sent.",
                size_bytes=size,
                limit_bytes=self._control_limit,
            )
        full, throttle = (
            self._control.queued_bytes >= self._config.control_buffer_bytes,
            self._control_throttle,
        )
        if full or (throttle is not None and not self._within_rate(throttle, size)):
            self._counters.dropped += 1
            self._control_counters.refused += 1
            return False
        self._control_counters.messages_sent += 1
        if channel == _RAFT:  # a replica has grouped the work of a turn already
            self._control.send_now(channel, payload)
        else:
            self._control.send(channel, payload)
        return True

    def flush_control(self) -> Connection:
        """Write what is queued on the control lane, and return that."""
        self._control.flush()
        return self._control

    def _within_rate(self, throttle: Throttle, size: int) -> bool:
        """Whether the control lane may send a frame. Small ones always pass, because heartbeats and keepalives must not wait."""
        if size <= UNCAPPED_BYTES:
            return True
        now = self._clock.monotonic()
        if throttle.wait_s(now):
            return False
        throttle.sent(now, size, 1)
        return True

    def limit_rate(self, lane: Lane, rate: Rate | None) -> None:
        if lane is Lane.SIGNALS:
            self.signals.limit_rate(rate)
        else:
            self._control_throttle = None if rate is None else Throttle(rate)

    def stats(self) -> LinkStats:
        def of(connection: Connection, counters: SenderCounters, queued_bytes: int) -> LaneStats:
            queued_bytes += connection.queued_bytes + connection.transport_bytes
            return LaneStats(
                connection.bytes_sent,
                connection.bytes_received,
                queued_bytes,
                counters.messages_sent,
                counters.suspended,
                counters.refused,
                counters.throttled_s,
            )

        return LinkStats(
            of(self._control, self._control_counters, 0),
            of(self._signals, self.signals.counters, self.signals.queued_bytes),
            self._skew.skew_s,
            self._missed(),
            self.via,
        )

    def _missed(self) -> int:
        return 0 if self._control.heard else self._hearts[Lane.CONTROL].missed()

    def is_heard(self) -> bool:
        """Whether the peer has missed at most one heartbeat."""
        return self._missed() <= 1

    def silent_s(self) -> float:
        """Return the seconds since data has last arrived on the control lane, to within one heartbeat."""
        return 0.0 if self._control.heard else self._hearts[Lane.CONTROL].silent_s(self._clock.monotonic())

    def control_bytes_received(self) -> int:
        """Return a number that changes whenever data arrives on the control lane."""
        return self._control.bytes_received

    def send_names(self, payload: bytes) -> None:
        if self._peer_reason is None:
            self._control.send(Internal.NAMES, payload)

    def probe(self, token: bytes, answered: Callable[[], None]) -> None:
        """Ask the peer to prove that it is alive. `answered` is called if it replies. `token` has eight bytes."""
        assert len(token) == PROBE_BYTES
        self._probes[token] = answered
        self._clock.call_later(self._config.probe_s, self._probes.pop, token, None)
        self._control.send(Internal.PROBE, token)

    # -- a relayed link ------------------------------------------------------------------------------------

    def relayed_lanes(self) -> list[Lane]:
        return list(self._relayed)

    def may_move(self, lane: Lane) -> bool:
        """Whether the lane is relayed and open, and has finished its last move."""
        connection = self._relayed.get(lane)
        if connection is None or self._peer_reason is not None:
            return False
        return connection.is_open and not _is_moving(connection)

    def move(self, lane: Lane, new: Connection, via: str) -> None:
        """Continue a relayed lane on a connection that has just finished its handshake. `via` is its relay, if it has one."""
        connection = self._relayed[lane]
        if not via:
            del self._relayed[lane]
            self.via = self.via if self._relayed else ""
        elif lane is Lane.CONTROL:
            self.via = via
        LaneMove(connection, *new.release())

    def round_trip_s(self) -> float:
        """Return the round trip that the last heartbeat of the control lane has measured."""
        return 2 * self._skew.error_s

    # -- a link that nobody needs --------------------------------------------------------------------------

    def retire_if_idle(self, idle_s: float | None = None) -> None:
        """If there was no signal for some time, ask the peer to close the link, unless it needs it.

        Signals wait until it has replied. It closes the link only if it has received all signals of this node, and this
        node all of its own. So nothing is lost: what waits here is sent over a new link.
        """
        now, signals = self._clock.monotonic(), self.signals.completed + self._received
        if signals != self._used[0] or self.signals.queued_bytes or len(self._assembly):
            self._used = signals, now
        elif (
            now - self._used[1] >= (idle_s or self._config.idle_s)
            and self._waiting is None
            and not self._owner.needs(self)
        ):
            self._waiting = AwaitedLane(self.peer.name, self._config, self.signals.limit_bytes)
            self.signals.divert(self._waiting)
            self._signals.send(Internal.UNNEEDED, self._received.to_bytes(8, "big"))

    def unsent(self) -> AwaitedLane | None:
        """Signals that wait for a new link, because the peer has agreed to close this one. None if there are none."""
        return self._waiting if self._peer_reason == UNNEEDED and self._waiting else None

    def _unneeded(self, payload: bytes) -> None:
        waits = self.signals.queued_bytes or (self._waiting is not None and len(self._waiting))
        if (
            int.from_bytes(payload, "big") == self.signals.completed
            and not waits
            and not self._owner.needs(self)
        ):
            self.fail(UNNEEDED)
        else:
            self._reply(self._signals, Internal.NEEDED, b"")

    def _needed(self) -> None:
        self._used = self.signals.completed + self._received, self._clock.monotonic()
        waiting, self._waiting = self._waiting, None
        self.signals.divert(None)
        if waiting is not None:
            waiting.linked(self.signals)

    # -- frames --------------------------------------------------------------------------------------------

    def frame(self, connection: Connection, channel: int, payload: bytes) -> None:
        """Pass a frame to the handler of its channel. An unexpected exception there does not close the link."""
        carrier = self._carriers.get(channel)
        if carrier is None:
            self._internal(connection, channel, payload)
        elif carrier is not connection:
            self.fail(f"the peer sent a frame of channel {Channel(channel).name} on the wrong lane")
        else:
            self._received += channel == _SIGNALS
            try:
                if (handler := self._handlers.get(channel)) is not None:
                    handler(self.peer, payload)
            except Exception as error:  # noqa: BLE001 -- it is logged
                self._handler_failed(Channel(channel), error)

    def _handler_failed(self, channel: Channel, error: Exception) -> None:
        if isinstance(error, DecodeError):
            reachable("links: an invalid message closes a link")
            self._limited_log.error(
                "%s sent an invalid message on channel %s, so the link is closed: %s",
                self.peer.name,
                channel.name,
                error,
            )
            self.fail(f"the peer sent an invalid message on channel {channel.name}: {error}")
        else:
            self._counters.listener_errors += 1
            self._limited_log.exception(
                "the handler of channel %s raised an exception for a message from %s",
                channel.name,
                self.peer.name,
            )

    def _fragment(self, channel: int, payload: bytes) -> None:
        try:
            if channel != _FRAGMENT:
                self._assembly.begin(payload)
                return
            whole = self._assembly.add(payload)
        except DecodeError as error:
            self._limited_log.error(
                "%s sent an invalid fragment, so the link is closed: %s", self.peer.name, error
            )
            self.fail(f"the peer sent an invalid fragment: {error}")
            return
        if whole is not None:
            self.frame(self._signals, _SIGNALS, whole)
        if not self.over:
            self._receipts.arrived(self._assembly.received_bytes, self._received - self._assembly.completed)

    def _confirm(self, received_bytes: int) -> None:
        if self._peer_reason is None:
            self._reply(self._signals, Internal.RECEIVED, received_bytes.to_bytes(8), more=True)
            self._signals.flush()

    def _internal(self, connection: Connection, channel: int, payload: bytes) -> None:
        """Handle a frame of the link itself. Ignore channels that only later versions know."""
        if (channel == _FRAGMENT or channel == Internal.BEGIN) and connection is self._signals:
            self._fragment(channel, payload)
        elif channel == Internal.RECEIVED:
            self.signals.confirmed(int.from_bytes(payload[:8]))
        elif channel == Internal.HEARTBEAT:
            self._skew.heard(payload, self._clock.wall(), self._clock.monotonic())
        elif channel == Internal.CLOCK and len(payload) >= STAMP.size:
            self._hybrid.merge(STAMP.unpack_from(payload)[0], self._clock.wall())
        elif channel == Internal.PROBE and len(payload) == PROBE_BYTES:
            self._reply(connection, Internal.PROBE_REPLY, payload)
        elif channel == Internal.PROBE_REPLY:
            answered = self._probes.pop(payload, None)
            if answered is not None:
                answered()
        elif channel == Internal.BEHIND and (lane := int.from_bytes(payload)) in self._stalled_since:
            self._stalled_since[Lane(lane)] = self._clock.monotonic()
        elif channel == Internal.NAMES:
            self._owner.link_names(self, payload)
        elif channel == Internal.UNNEEDED:
            self._unneeded(payload)
        elif channel == Internal.NEEDED:
            self._needed()
        elif channel == Internal.CLOSING:
            self._peer_reason = payload[:_REASON_LIMIT_BYTES].decode("utf-8", "replace")
            self.signals.stop()
            self._finish(connection)

    def _reply(self, connection: Connection, channel: int, payload: bytes, *, more: bool = False) -> None:
        """Reply to a frame of the link itself. Only such replies can fill the buffer this far."""
        if connection.queued_bytes > 2 * (self._config.control_buffer_bytes + self._control_limit):
            self.fail("the peer keeps asking, but does not read the replies")
        else:
            connection.send(channel, payload, more=more)

    def lane_over(self, connection: Connection, reason: str) -> None:
        if self._peer_reason is not None:
            self._finish(connection)
        else:
            self.fail(reason)

    def _finish(self, connection: Connection) -> None:
        """The peer is closing the link, and has finished this lane. Earlier frames may still arrive on the other one.

        Until then, nothing is sent: the peer's system would answer with a reset, and what is not read yet would be lost.
        """
        self._finished.add(connection)
        if len(self._finished) == 2:
            self._end(f'the peer closed the link: "{self._peer_reason}"', tell=False)

    # -- heartbeats and closing ----------------------------------------------------------------------------

    def _tick(self) -> None:
        now = self._clock.monotonic()
        # The peer's BEHIND may wait in the new connection.
        if self._control.heard and _is_moving(self._control):
            self._stalled_since = dict.fromkeys(Lane, now)
        for lane, connection in ((Lane.CONTROL, self._control), (Lane.SIGNALS, self._signals)):
            if connection in self._finished:
                continue
            heart = self._hearts[lane]
            verdict = heart.tick(now, connection.heard)
            if connection.heard and self._peer_reason is None and _is_moving(connection):
                self._control.send(Internal.BEHIND, lane.to_bytes())
            connection.heard = False
            if verdict is HeartbeatAction.DEAD:
                reachable("links: a silent peer is given up")
                self.fail(f"{SILENCE} on the {lane.label} connection for {heart.silent_s(now):.1f} s")
                return
            if self._peer_reason is not None:
                continue
            if not connection.paused:  # if it is, other data is waiting and a heartbeat would add nothing
                times = self._skew.beat(self._clock.wall(), now) if lane is Lane.CONTROL else b""
                connection.send(Internal.HEARTBEAT, times)
                if heart.late_s >= LONG_S:  # the next turn may be too late
                    connection.flush()
            if self._stalled(lane, connection, now):
                self.fail(
                    f"the peer read nothing from the {lane.label} connection for {self._config.stall_s:g} s"
                )
                return
        self._check_skew()
        self._timer = self._clock.call_later(self._config.heartbeat_s, self._tick)

    def _check_skew(self) -> None:
        """Warn once if the clocks differ too much, and again only after they have agreed in between."""
        skew_s, limit_s = self._skew.skew_s or 0.0, self._config.skew_limit_s
        if self._skewed:
            self._skewed = abs(skew_s) + self._skew.error_s > limit_s / 2
        elif self._skew.least_s() > limit_s:
            self._skewed = True
            log.warning(
                "the clock of %s is %.1f s %s this node's. Periodic jobs and reminders may run early or late; leases do not "
                "depend on it. Check NTP on both machines",
                self.peer.name,
                abs(skew_s),
                "ahead of" if skew_s > 0 else "behind",
            )

    def _stalled(self, lane: Lane, connection: Connection, now: float) -> bool:
        """Whether data has waited for `stall_s`, while the peer took none."""
        taken = self.signals.stalled_at if lane is Lane.SIGNALS else None
        if lane is Lane.SIGNALS and self._waiting is not None:  # for the reply to UNNEEDED
            taken = 0
        if taken is not None:  # its reply may wait behind its own signals
            taken += self._assembly.received_bytes + self._received
        if connection.paused:
            taken = connection.bytes_sent - connection.transport_bytes
        if taken is None or taken != self._stalled_at[lane]:
            self._stalled_at[lane], self._stalled_since[lane] = taken, now
        return now - self._stalled_since[lane] >= self._config.stall_s

    def close(self, reason: str) -> None:
        """Close the link. Queued frames are still sent, then the reason. The owner is not notified."""
        self._end(reason, tell=True, report=False)

    def fail(self, reason: str) -> None:
        """End the link because of an error. The peer and the owner are notified."""
        self._end(reason, tell=True)

    def _end(self, reason: str, *, tell: bool, report: bool = True) -> None:
        if self.over:
            return
        self.over = True
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._assembly.clear()
        self._receipts.stop()
        if self._waiting is not None and self.unsent() is None:
            self._waiting.drop()
        # All of it is copied to the transport now, so after an error, only a little is.
        unconfirmed = self.signals.stop(self._config.high_water_bytes + (0 if report else RESERVE_BYTES))
        if tell:
            for connection in (self._control, self._signals):
                connection.send(Internal.CLOSING, reason.encode()[:_REASON_LIMIT_BYTES])
        self._control.close(reason)
        self._signals.close(reason, linger=unconfirmed and not report)
        if report:
            self._owner.link_over(self, reason)


def _is_moving(connection: Connection) -> bool:
    return connection.is_open and isinstance(connection.transport, LaneMove)
