"""The times of one drain. For a drain of 30 s:

     0 s    `began`     all shards begin to move; if no node can take them, they finish the messages that they have
     3.3 s  `risky_at`  a message that begins later has less time than one that began before the drain
    15 s    `halfway`   shards that have not begun to move are given up, because storing many takes time
    27 s    `saves_at`  what costs no state is cancelled: jobs, reentrant calls and `terminate`
    29.5 s  `cuts_at`   other messages and `hand_over` are cancelled, and their objects fall back to their checkpoints
    30 s    `ends_at`

A message that began during the drain has as much time as one that began before it, but at most until 33 s. Then the drain
ends with it, before `over_at`.
"""

RESERVE = 0.1  # the share of a drain that is kept for saving states
RESERVE_LIMIT_S = 3.0
LAST_SAVE_S = 0.5  # after the last message has ended
NOTICE_S = 0.2  # until the shards have seen that a time has come
SHORT_S = 10.0  # in a drain up to this length, messages have all of it, and the last save follows


class Deadline:
    """No work gets less than `least_s`, which it would have in a stop without a drain. Such a stop takes at most `stop_s`."""

    def __init__(self, began: float, length_s: float, *, least_s: float, stop_s: float) -> None:
        self._message_s = max(length_s - LAST_SAVE_S, min(length_s, SHORT_S))
        self._least_s = least_s
        self._reserve_s = min(RESERVE * length_s, RESERVE_LIMIT_S)
        self.began = began
        self.halfway = began + max(length_s / 2, length_s - stop_s)
        self.ends_at = began + length_s
        self.cuts_at = began + self._message_s
        self.risky_at = self.ends_at + self._reserve_s - self._message_s - NOTICE_S
        self.saves_at = self.ends_at - self._reserve_s
        self.over_at = self.ends_at + self._reserve_s + min(self._reserve_s, LAST_SAVE_S)

    def for_jobs(self) -> float:
        """When jobs and reentrant calls are cancelled."""
        return max(self.saves_at, self.began + self._least_s)

    def for_message(self, since: float, factor: float) -> float:
        """When a message that is in progress `since` then is cancelled. It gets at least `factor` times `least_s`."""
        latest = self.ends_at + self._reserve_s
        return max(min(since + self._message_s, latest), since + factor * self._least_s)
