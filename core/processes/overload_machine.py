"""Decides which calls are refused because a queue is overloaded. Pure: the time is an argument.

A `Queue` is all that lies between the calls of one node and their replies: loops, routes, links, mailboxes and commits. It is judged
by those replies alone, in periods of at least `PERIOD_S`. It begins to *shed* when several calls could not finish in their time, and
each of the last `PERIODS` shows one of these:

* Growth. More calls came than replies, and meanwhile the delay of the replies has clearly risen, but their rate has not.
* Lateness. Most replies came after their timeouts.

So a batch or a fixed number of clients causes no refusal while its calls finish in time, because it does not grow. Nor does a
stall, which has no replies, or a slow service that works concurrently, whose delay does not rise.

A `FLOOD` takes the processor from replies and sessions. So half of the periods are enough for it. Its rate of replies is unsteady,
and may rise, as long as it stays far below that of the calls and even the quickest reply is slower than the earlier ones.

While a queue sheds, it admits enough calls to keep the callee busy, and few enough to be empty soon after the overload. That limit is only
for timeouts that have proved too short. A call with a clearly longer one may use all of it.
"""

import math
from dataclasses import dataclass

PERIOD_S = 0.5
PERIODS = 4
FEW = 4  # calls that may always wait, so that replies keep coming, and each caller's node gets a share
SHORT, LONG = 0.1, 0.8  # the wait that is admitted, as a part of the timeout: at least, and at most
RISE_S = 0.125  # of the delay for each period, below which there is no growth
STEP = 1.25  # a value is clearly greater than another if it is this many times as great
FLOOD = 1000  # waiting calls
CALM_S = 2.0  # without a refusal, after which a queue sheds no more


@dataclass(slots=True)
class Period:
    """It ends with a reply. `delays_s` and `places` are sums over its replies."""

    began: float
    length_s: float = 0.0
    offered: int = 0
    replies: int = 0
    late: int = 0
    least_s: float = math.inf
    delays_s: float = 0.0
    places: int = 0

    @property
    def delay_s(self) -> float:
        return self.delays_s / self.replies


def _rate(periods: tuple[Period, ...]) -> float:
    return sum(one.replies for one in periods) / sum(one.length_s for one in periods)


class Queue:
    """`waiting` counts the calls without a reply, also those whose callers have given up."""

    __slots__ = (
        "_admitted_s",
        "_bare_s",
        "_capacity",
        "_hopeless",
        "_level_s",
        "_needed_s",
        "_pace_s",
        "_past",
        "_patience_s",
        "_period",
        "_shed_since",
        "front",
        "margin",
        "replied_at",
        "sheds_until",
        "waiting",
    )

    def __init__(self, now: float) -> None:
        self.waiting = 0
        self.replied_at = now
        self.front = now  # when the call with the latest reply was sent
        self.sheds_until = -math.inf
        self._period = Period(now)
        self._past: tuple[Period, ...] = ()
        self._level_s = 0.0  # the delay before the queue began to grow
        self.margin = math.inf  # a call is hopeless if it would wait for so many timeouts
        self._hopeless = 0  # such calls, of which a few prove nothing
        self._pace_s = 0.0  # by which each waiting call delays a new one
        self._bare_s = math.inf  # the least delay so far
        self._capacity = 0.0  # replies a second
        self._admitted_s = 0.0  # the wait of a new call, between `SHORT` and `LONG`
        self._needed_s = 0.0  # the wait that keeps the callee busy
        self._shed_since = now
        self._patience_s = 0.0  # the longest timeout that has proved too short

    def refuses(self, now: float, timeout_s: float) -> bool:
        """Decide about a new call."""
        wait_s, calm_s = (self.waiting - FEW + 1) * self._pace_s, max(CALM_S, FEW * self._pace_s)
        silent_s = now - self.replied_at  # a long silence is a stall, which may end at any moment
        if now < self.sheds_until and timeout_s <= STEP * self._patience_s:
            is_short = wait_s <= SHORT * timeout_s or (
                wait_s <= self._admitted_s and wait_s <= LONG * timeout_s
            )
            if is_short or (silent_s > calm_s and silent_s > self._patience_s):
                return False
        else:
            if wait_s <= self.margin * timeout_s or silent_s > calm_s:
                return False
            self._hopeless += 1
            if self._hopeless < FEW:
                return False
            self._patience_s, self._shed_since = timeout_s, now
        self.sheds_until = now + calm_s
        self._period.offered += 1
        return True

    def enter(self) -> int:
        """A call was sent. Returns its place, from 1 on."""
        self._period.offered += 1
        self.waiting += 1
        return self.waiting

    def leave(self) -> None:
        """A call has ended without the callee's work, or is no longer expected to end."""
        self.waiting -= 1

    def replied(self, now: float, place: int, delay_s: float, timeout_s: float) -> None:
        """The callee has handled a call."""
        self.waiting -= 1
        self.replied_at, self.front = now, now - delay_s
        period = self._period
        period.replies += 1
        period.delays_s += delay_s
        period.places += place
        period.least_s = min(period.least_s, delay_s)
        period.late += delay_s >= timeout_s
        if now - period.began >= PERIOD_S:
            period.length_s = now - period.began
            self._level_s = self._level_s if self._past else period.delay_s
            self._bare_s = min(self._bare_s, period.least_s)
            self._past, self._period = (*self._past[1 - PERIODS :], period), Period(now)
            if len(self._past) > 1:
                self._judge()
                self._measure(now)

    def is_standing(self, timeout_s: float) -> bool:
        """Whether even the quickest of the recent calls had to wait."""
        return bool(self._past) and self._past[-1].least_s > SHORT * timeout_s / 4

    def _judge(self) -> None:
        past, recent = self._past, self._past[-2:]
        if sum(one.offered - one.replies for one in past) <= FEW:
            self._level_s = max(one.delay_s for one in past)
        is_late = all(2 * one.late > one.replies for one in past)
        is_flood = self.waiting > FLOOD and self._grows(recent)
        if is_flood or (len(past) == PERIODS and (is_late or self._grows(past))):
            self.margin = 1 + FEW / sum(one.replies for one in past)  # few replies give a rough pace
        else:
            self.margin, self._hopeless = math.inf, 0

    def _measure(self, now: float) -> None:
        recent, last, rate = self._past[-2:], self._past[-1], _rate(self._past)
        # The time between replies is too long if the callee was idle at times, and the delays are too long after a stall.
        self._pace_s = min(1 / rate, last.length_s / last.replies, last.delays_s / last.places)
        if now >= self.sheds_until or self._needed_s > self._patience_s / 2:  # more calls have not helped
            self._capacity, self._needed_s = rate, 0.0
        elif STEP * rate < self._capacity and now - last.delay_s > self._shed_since:
            self._needed_s = STEP * max(self._needed_s, last.delay_s)
        else:
            self._needed_s /= STEP
        offered = sum(one.offered for one in recent) / sum(one.length_s for one in recent)
        short_s = max(min(2 * self._bare_s, self._patience_s / 4), self._needed_s)
        self._admitted_s = short_s if offered > max(rate, self._capacity) else math.inf

    def _grows(self, periods: tuple[Period, ...]) -> bool:
        early, late = periods[: len(periods) // 2], periods[len(periods) // 2 :]
        last = late[-1]
        is_swamped = (
            self.waiting > FLOOD and last.offered > 2 * last.replies and last.least_s > early[-1].delay_s
        )
        return (
            all(one.offered > one.replies for one in periods)
            and last.delay_s > max(early[-1].delay_s, STEP * self._level_s + len(periods) * RISE_S)
            and (_rate(late) < STEP * _rate(early) or is_swamped)
        )
