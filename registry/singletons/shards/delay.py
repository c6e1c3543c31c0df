"""Keeps a loop or a job from starting while a request of its interrupted predecessor may be in flight: for one session lifetime.

A node knows what it has cancelled itself. For the next owner, the shard's history says how the last ownership has ended. That holds for
the whole shard, and counts from the takeover, because clocks may differ. An ownership that has ended with its session counts as
interrupted, because a cut-off node works until just before the expiry.
"""

from collections import OrderedDict
from math import inf

from quorate.consensus.endings import lifetime_s
from quorate.registry.records.singleton_records import Ending

from .site import Site


class Delay:
    """That of a shard whose last ownership had this `ending`. It lasts through restarts, until another node is the owner."""

    __slots__ = ("_by_key", "_for_all", "_site")

    def __init__(self, site: Site, ending: Ending) -> None:
        self._site = site
        self._by_key: OrderedDict[bytes, float] = OrderedDict()  # when the waits end, in order
        self._for_all = -inf if ending is Ending.CALM else site.now() + lifetime_s(site.store)

    def interrupted(self, key: bytes) -> None:
        """A loop or a job of this object was cancelled or killed just now."""
        now, by_key = self._site.now(), self._by_key
        by_key.pop(key, None)
        by_key[key] = now + lifetime_s(self._site.store)
        while next(iter(by_key.values())) < now:
            by_key.popitem(last=False)

    def left_s(self, key: bytes) -> float:
        return max(0.0, max(self._for_all, self._by_key.get(key, -inf)) - self._site.now())

    def ending(self) -> Ending:
        """For an ownership that ends now, in order."""
        last = next(reversed(self._by_key), b"")
        return Ending.INTERRUPTED if self.left_s(last) else Ending.CALM
