"""Decides which calls are refused because a queue is overloaded. Pure: the time is an argument.

A `Queue` is all that lies between the calls of one node and their replies: loops, routes, links, mailboxes and commits. It is judged
by those replies alone, in periods of at least `PERIOD_S`. It begins to *shed* when several calls could not finish in their time, and
each of the last `PERIODS` shows one of these:

* Growth. More calls came than replies, and meanwhile the delay of the replies has clearly risen, but their rate has not.
* Lateness. Most replies came after their timeouts.

So a batch or a fixed number of clients causes no refusal while its calls finish in time, because it does not grow. Nor does a
stall, which has no replies, or a slow service that works concurrently, whose delay does not rise.

While a queue sheds, it admits enough calls to keep the callee busy, and few enough to be empty soon after the overload.
"""

import math
from dataclasses import dataclass

PERIOD_S = 0.5
PERIODS = 4
FEW = 4  # calls that may always wait, so that replies keep coming, and each caller's node gets a share
SHORT, LONG = 0.1, 0.8  # the wait that is admitted, as a part of the timeout: at least, and at most
RISE_S = 0.5  # of the delay, below which there is no growth
STARVED, STEP = 0.8, 1.25  # below this part of its capacity, a callee gets this many times more calls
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
        "_bare_s",
        "_capacity",
        "_hopeless",
        "_level_s",
        "_needed_s",
        "_pace_s",
        "_past",
        "_patience_s",
        "_period",
        "_pressed",
        "_shed_since",
        "_suspect",
        "replied_at",
        "sheds_until",
        "waiting",
    )

    def __init__(self, now: float) -> None:
        self.waiting = 0
        self.replied_at = now
        self.sheds_until = -math.inf
        self._period = Period(now)
        self._past: tuple[Period, ...] = ()
        self._shed_since = now
        self._level_s = 0.0  # the delay before the queue began to grow
        self._suspect = False  # the periods show growth or lateness
        self._hopeless = 0  # calls since then that could not finish in their time
        self._pace_s = 0.0  # by which each waiting call delays a new one
        self._bare_s = math.inf  # the least delay so far
        self._capacity = 0.0  # replies a second
        self._pressed = False  # more calls than that are offered
        self._needed_s = 0.0  # the wait that keeps the callee busy
        self._patience_s = 0.0  # the longest timeout of a refused call

    def refuses(self, now: float, timeout_s: float) -> bool:
        """Decide about a new call."""
        sheds = now < self.sheds_until
        if not (sheds or self._suspect) or self.waiting < FEW:
            return False
        if now - self.replied_at > max(self._patience_s if sheds else 0.0, CALM_S, FEW * self._pace_s):
            return False  # a stall, which may end at any moment
        wait_s = (self.waiting - FEW + 1) * self._pace_s
        if sheds:
            if wait_s <= self._admitted_s(timeout_s):
                return False
        else:
            margin = 1 + FEW / sum(one.replies for one in self._past)  # few replies give a rough pace
            hopeless = wait_s > margin * timeout_s
            self._hopeless += hopeless
            if not hopeless or self._hopeless < FEW:
                return False
            self._patience_s, self._shed_since = 0.0, now
        self._patience_s = max(self._patience_s, timeout_s)
        self.sheds_until = now + max(CALM_S, FEW * self._pace_s)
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
        self.replied_at = now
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
            if len(self._past) == PERIODS:
                self._judge()
                self._measure(now)

    def is_standing(self, timeout_s: float) -> bool:
        """Whether even the quickest of the recent calls had to wait."""
        return bool(self._past) and self._past[-1].least_s > SHORT * timeout_s / 4

    def _judge(self) -> None:
        past, last = self._past, self._past[-1]
        if sum(one.offered - one.replies for one in past) <= FEW:
            self._level_s = max(one.delay_s for one in past)
        grows = (
            all(one.offered > one.replies for one in past)
            and last.delay_s > max(past[1].delay_s, STEP * self._level_s + RISE_S)
            and _rate(past[2:]) < STEP * _rate(past[:2])
        )
        self._suspect = grows or all(2 * one.late > one.replies for one in past)
        if not self._suspect:
            self._hopeless = 0

    def _measure(self, now: float) -> None:
        past, recent, last = self._past, self._past[-2:], self._past[-1]
        rate = _rate(past)
        # The time between replies is too long if the callee was idle at times, and the delays are too long after a stall.
        self._pace_s = min(1 / rate, last.length_s / last.replies, last.delays_s / last.places)
        if now >= self.sheds_until or self._needed_s > self._patience_s / 2:  # more calls have not helped
            self._capacity, self._needed_s = rate, 0.0
        elif rate < STARVED * self._capacity and now - last.delay_s > self._shed_since:
            self._needed_s = STEP * max(self._needed_s, last.delay_s)
        else:
            self._needed_s /= STEP
        offered = sum(one.offered for one in recent) / sum(one.length_s for one in recent)
        self._pressed = offered > max(rate, self._capacity)

    def _admitted_s(self, timeout_s: float) -> float:
        """The longest wait of a new call. One with a longer timeout than those that cause the overload may use the difference."""
        usual_s = min(timeout_s, self._patience_s)
        short_s = max(SHORT * usual_s, min(2 * self._bare_s, usual_s / 4), self._needed_s)
        return timeout_s - usual_s + min(LONG * usual_s, short_s if self._pressed else math.inf)


class Unsent:
    """The policy for calls that wait on their own node, in order.

    They can be refused at any time, so no doubt has to be settled in advance. The queue sheds when it has grown for `PERIODS` and
    its newest call could not begin in time, or when more than a `FEW` calls of one period have not.
    """

    def __init__(self, now: float) -> None:
        self._sheds_until = -math.inf
        self._began = now  # the period
        self._before = self._growing = self._expired = self._served = 0
        self._rates: tuple[float, ...] = ()

    def sheds(self, now: float) -> bool:
        return now < self._sheds_until

    def served(self, count: int) -> None:
        """What the queue waits for has room for so many more calls."""
        self._served += count

    def refuses(self, now: float, waiting: int, timeout_s: float) -> bool:
        """Decide about a new call."""
        if now - self._began >= PERIOD_S:
            self._growing = self._growing + 1 if waiting > self._before else 0
            self._rates = (*self._rates[1 - PERIODS :], self._served / (now - self._began))
            self._began, self._before, self._served, self._expired = now, waiting, 0, 0
        if now < self._sheds_until:
            timeout_s *= SHORT / 2
        elif self._growing < PERIODS:
            return False
        if timeout_s == math.inf or waiting <= FEW + max(self._rates, default=0.0) * timeout_s:
            return False
        if now >= self._sheds_until and not self._is_general():
            return False
        self._sheds_until = now + CALM_S
        return True

    def drops(self, now: float, used: float) -> bool:
        """Decide about the oldest call, which has `used` this part of its timeout."""
        if used >= 1 and self._is_general():
            self._sheds_until = now + CALM_S
        return used >= (2 * SHORT if now < self._sheds_until else 1)

    def _is_general(self) -> bool:
        """Count a call that cannot begin in time. A lone one proves no overload."""
        self._expired += 1
        return self._expired > FEW
