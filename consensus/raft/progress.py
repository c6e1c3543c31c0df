"""A leader's record of one peer: how far their logs certainly agree, and what is in flight.

`Leader` owns it, for as long as that leadership lasts. `match_index` never covers anything that the peer has not
reported as durable. It decreases only if the peer turns out to have lost that. (After etcd's tracker.Progress.)
"""

from collections import deque
from math import inf

from .config import RaftConfig
from .log import Log
from .ready import PeerProgress, PeerState
from .types import NodeId, Snapshot

DRIFT = 0.1
"""A delay that grows at a lower rate than this is taken for a difference between the rates of the clocks."""


class InboundDelay:
    """How much longer the replies of one follower take to arrive than they did at best. 0 if it sends no clock."""

    __slots__ = ("_arrived_at", "_sent_at", "seconds")

    def __init__(self) -> None:
        self.seconds = 0.0
        self._sent_at = -inf  # by the follower's clock
        self._arrived_at = 0.0

    def observe(self, sent_at: float, now: float) -> None:
        """A reply has arrived. The clocks have different origins, so only their advances are compared."""
        growth_s = (now - self._arrived_at) - (sent_at - self._sent_at)
        if growth_s > 0:
            growth_s = max(0.0, growth_s - DRIFT * (now - self._arrived_at))
        self.seconds = max(0.0, self.seconds + growth_s)
        self._sent_at, self._arrived_at = sent_at, now

    def limit(self, round_trip_s: float) -> None:
        """A whole round trip took at most this long. A larger delay came from a clock that was stopped or reset."""
        self.seconds = min(self.seconds, round_trip_s)


class Progress:
    """The state of replication to `peer`."""

    __slots__ = (
        "_inflight",
        "_inflight_bytes",
        "_probe_bytes",
        "_probe_round",
        "acked_round",
        "applied_index",
        "asked_round",
        "commit_sent",
        "contact",
        "fresh_round",
        "inbound",
        "match_index",
        "next_index",
        "nudge",
        "offset_acked",
        "offset_sent",
        "peer",
        "prompt_contact",
        "snapshot",
        "state",
    )

    def __init__(self, peer: NodeId, next_index: int, now: float) -> None:
        self.peer = peer
        self.state = PeerState.PROBE
        self.match_index = 0
        self.applied_index = 0
        self.next_index = next_index
        self.contact = now  # at first, it has time to reply
        self.prompt_contact = now  # the same, without replies that were late on their way here
        self.inbound = InboundDelay()
        self.acked_round = 0  # latest round that it replied to
        self.asked_round = 0  # round of the last entries, probe or chunks sent; 0: no reply is awaited
        self.fresh_round = 0  # refusals of earlier rounds are about messages that no longer matter
        self.commit_sent = 0
        self.nudge = False  # ask whether it has received what was sent
        self._inflight: deque[tuple[int, int]] = deque()  # last index and size of each unacknowledged message
        self._inflight_bytes = 0
        # The last probe or chunk. It may still be on its way when the reply to an earlier copy starts replication.
        self._probe_round = self._probe_bytes = 0
        self.snapshot: Snapshot | None = None
        self.offset_sent = 0
        self.offset_acked = 0

    def become_probe(self, next_index: int, round_: int) -> None:
        """Find out where the logs agree, one message at a time."""
        self.state = PeerState.PROBE
        assert next_index > self.match_index
        self.next_index = next_index
        self.fresh_round = round_ + 1
        self.asked_round = 0
        self.commit_sent = 0
        self.nudge = False
        self.snapshot = None
        self._forget_inflight()

    def become_replicate(self, round_: int) -> None:
        """The logs agree up to `match_index`: send what follows without waiting for replies."""
        self.state = PeerState.REPLICATE
        self.next_index = self.match_index + 1
        self.fresh_round = round_ + 1
        self.snapshot = None
        self._forget_inflight()

    def become_snapshot(self, snapshot: Snapshot, round_: int) -> None:
        """The log no longer has what this peer needs next."""
        self.state = PeerState.SNAPSHOT
        self.snapshot = snapshot
        self.fresh_round = round_ + 1
        self.asked_round = 0
        self.nudge = False
        self.offset_sent = self.offset_acked = 0
        self._forget_inflight()

    def rewind_snapshot(self, offset: int, round_: int) -> None:
        """Send the snapshot again from `offset` on."""
        self.offset_sent = self.offset_acked = offset
        self.fresh_round = round_ + 1

    def _forget_inflight(self) -> None:
        self._inflight.clear()
        self._inflight_bytes = 0

    def may_send(self, log: Log, config: RaftConfig) -> bool:
        """Whether entries (or a probe) can be sent to this peer now. An entry over the limit in bytes travels alone."""
        if self.state is PeerState.PROBE:
            return self.asked_round == 0
        if self.next_index > log.last_index or len(self._inflight) >= config.max_inflight:
            return False
        on_way_bytes = self._inflight_bytes + (
            self._probe_bytes if self.acked_round < self._probe_round else 0
        )
        if not on_way_bytes or self.next_index <= log.base_index:
            return not on_way_bytes
        next_bytes = max(config.max_batch_bytes, log.size_bytes(self.next_index, self.next_index))
        return on_way_bytes + next_bytes <= config.max_inflight_bytes

    def sent(self, last_index: int, size_bytes: int, commit_index: int, round_: int) -> None:
        """Entries up to `last_index` were sent, with `size_bytes` of data."""
        if self.state is not PeerState.REPLICATE:
            self.probed(size_bytes, round_)
            return
        self.asked_round = round_
        self._inflight.append((last_index, size_bytes))
        self._inflight_bytes += size_bytes
        self.next_index = last_index + 1
        self.commit_sent = max(self.commit_sent, min(commit_index, last_index))

    def probed(self, size_bytes: int, round_: int) -> None:
        """A probe or a chunk of a snapshot was sent, with `size_bytes` of data."""
        self.asked_round = self._probe_round = round_
        self._probe_bytes = size_bytes

    def maybe_match(self, index: int) -> bool:
        """The peer has made everything up to `index` durable. Returns True if this was not known."""
        inflight = self._inflight
        while inflight and inflight[0][0] <= index:
            self._inflight_bytes -= inflight.popleft()[1]
        if index <= self.match_index:
            return False
        self.match_index = index
        self.next_index = max(self.next_index, index + 1)
        return True

    def held_index(self) -> int:
        """Up to which index it needs no entries, because it has them or a snapshot of them is being sent."""
        return self.snapshot.meta.index if self.snapshot is not None else self.match_index

    def view(self) -> PeerProgress:
        return PeerProgress(
            self.state,
            self.match_index,
            self.applied_index,
            self.next_index,
            len(self._inflight),
            self.contact if self.acked_round else -inf,
        )
