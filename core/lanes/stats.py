"""What `Node.link_stats` returns."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class LaneStats:
    """The traffic on one lane, since its link was made."""

    bytes_sent: int
    bytes_received: int
    queued_bytes: int  # that wait now
    messages_sent: int
    suspended: int  # how often a sender had to wait for room
    refused: int  # messages that were not sent, because the queue was full or the rate used up
    throttled_s: float  # for which the rate has held the lane back


@dataclass(frozen=True, slots=True)
class LinkStats:
    """The traffic on the link to one peer."""

    control: LaneStats
    signals: LaneStats
    skew_s: float | None  # by which the wall clock of the peer is ahead; None until that is measured
    missed_heartbeats: int  # in a row, from the peer
    via: str = ""  # the node that relays the link
