"""Which sessions have expired, as any node can tell from their beats. Pure.

A holder numbers its keepalives, and counts one once the database has that beat. Suppose that a read which *ended* at `t` has
shown a session's beat, and one that *began* a lifetime after `t` shows the same. Then each keepalive that was confirmed before
the second read was sent before `t`. So the holder has given the session up, and no late confirmation brings it back (points 1
and 6 of `sessions.py`). No lock and no clock of the database is needed.
"""

from collections.abc import Iterable, Mapping
from math import inf

from quorate.consensus.store import SessionInfo


class Beats:
    """`due` is when the next read can find an expired session.

    `silent` are the sessions of the first read that have not been renewed since. Their holders may have died long ago.
    """

    def __init__(self) -> None:
        self._seen: dict[int, tuple[int, float]] = {}  # by session: its beat, and since when
        self._is_new = True
        self.due = inf
        self.silent: set[int] = set()

    def expired(
        self, sessions: Iterable[SessionInfo], beats: Mapping[int, int], began_at: float, ended_at: float
    ) -> list[int]:
        """Take the result of a read of these sessions. Their lifetimes must be as of the last row that it found."""
        before, self._seen, self.due = self._seen, {}, inf
        late = []
        for session in sessions:
            beat, seen = beats.get(session.id, 0), before.get(session.id)
            since = seen[1] if seen is not None and seen[0] == beat else ended_at
            self._seen[session.id] = beat, since
            if began_at >= since + session.ttl_s:
                late.append(session.id)
            else:
                self.due = min(self.due, since + session.ttl_s)
        if self._is_new:
            self._is_new, self.silent = False, set(self._seen)
        elif self.silent:
            self.silent = {one for one in self.silent if self._seen.get(one) == before[one]}
        return late
