"""The traffic of a node's links under labels that last. A label for each random name would add series without end."""

import re
from collections.abc import Mapping

from quorate.core.lanes.stats import LinkStats

Key = tuple[str, str, str]  # the peer, the lane, and the attribute of `LaneStats`

LANES = ("control", "signals")
COUNTED = ("bytes_sent", "bytes_received", "messages_sent", "suspended", "refused", "throttled_s")


def lasting_name(name: str) -> str:
    """`app-*` for a name with the random part that a client or a node without a name gets. Others stay as they are."""
    return re.sub(r"(-[0-9a-f]{12})+@.*", "-*", name)


class PeerTraffic:
    """Peers with the same `lasting_name` share their counters, which keep what a peer had added before it left."""

    def __init__(self) -> None:
        self._last: dict[Key, float] = {}
        self._ended: dict[Key, float] = {}

    def read(self, links: Mapping[str, LinkStats]) -> dict[Key, float]:
        labels = {peer: lasting_name(peer) for peer in links}
        now: dict[Key, float] = {
            (peer, lane, name): getattr(getattr(link, lane), name)
            for peer, link in links.items()
            for lane in LANES
            for name in (*COUNTED, "queued_bytes")
        }
        for (peer, lane, name), value in self._last.items():
            if (
                name in COUNTED
                and now.get((peer, lane, name), -1) < value
                and (label := lasting_name(peer)) != peer
            ):
                self._ended[label, lane, name] = self._ended.get((label, lane, name), 0) + value
        self._last, sums = now, dict(self._ended)
        for (peer, lane, name), value in now.items():
            sums[labels[peer], lane, name] = sums.get((labels[peer], lane, name), 0) + value
        return sums
