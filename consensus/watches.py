"""Watches and subscriptions, the difference between two states, and the age of a node's copy. All pure.

`Watches` and `Subscribers` own nothing but their lists. The shell of an engine calls them from the loop, never from
inside an operation of the store. Callbacks are foreign code. If one raises, the error is logged, and neither the other
callbacks nor the engine are affected: an engine that is interrupted in the middle of an entry is unusable.
"""

import logging
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from heapq import merge
from itertools import chain, islice
from operator import attrgetter
from typing import ParamSpec, TypeVar

from .store import Event, KeyValue

P = ParamSpec("P")
T = TypeVar("T")
WatchCallback = Callable[[Sequence[Event]], None]

DIFFERENCE_SLICE = 500  # keys compared, or events returned, in one step: about a millisecond

logger = logging.getLogger("quorate.consensus")
_revision_of = attrgetter("revision")


def call_isolated(callback: Callable[P, object], *args: P.args, **kwargs: P.kwargs) -> None:
    """Call `callback`. Log whatever it raises, including `CancelledError`, unless the program is exiting."""
    try:
        callback(*args, **kwargs)
    except KeyboardInterrupt, SystemExit:
        raise
    except BaseException:
        logger.exception("a store callback raised an error; the store continues: %r", callback)


class Subscription:
    """A running watch or subscription: the `Watch` of the port."""

    __slots__ = ("_forget", "active")

    def __init__(self, forget: Callable[["Subscription"], None]) -> None:
        self._forget = forget
        self.active = True

    def cancel(self) -> None:
        """Stop. No further callback runs, not even one that is already due."""
        if self.active:
            self.active = False
            self._forget(self)


class Subscribers:
    """Callbacks that all receive the same notifications, in the order in which they subscribed."""

    def __init__(self) -> None:
        self._callbacks: dict[Subscription, Callable[..., object]] = {}

    def add(self, callback: Callable[..., object]) -> Subscription:
        subscription = Subscription(self._forget)
        self._callbacks[subscription] = callback
        return subscription

    def tell(self, *args: object) -> None:
        """Call every current subscriber, unless it is cancelled before its turn."""
        for subscription, callback in list(self._callbacks.items()):
            if subscription.active:
                call_isolated(callback, *args)

    def clear(self) -> None:
        """Cancel all subscriptions."""
        for subscription in list(self._callbacks):
            subscription.cancel()

    def _forget(self, subscription: Subscription) -> None:
        self._callbacks.pop(subscription, None)


class Watches:
    """Watches of key prefixes. An event costs one look-up per length of the prefixes that begin like its key."""

    def __init__(self) -> None:
        self._by_prefix: dict[bytes, dict[Subscription, tuple[WatchCallback, int]]] = {}
        self._lengths: dict[bytes, list[int]] = {}  # by the first byte of a key; a cache

    def add(self, prefix: bytes, callback: WatchCallback, revision: int = 0) -> Subscription:
        """Call `callback` with changes later than `revision`, the revision of the state that this node shows now."""

        def forget(subscription: Subscription) -> None:
            watching = self._by_prefix.get(prefix)
            if watching is not None:
                watching.pop(subscription, None)
                if not watching:
                    del self._by_prefix[prefix]
                    self._lengths.clear()

        subscription = Subscription(forget)
        self._by_prefix.setdefault(prefix, {})[subscription] = callback, revision
        for head, lengths in self._lengths.items():
            if prefix[:1] in (head, b""):
                lengths[:] = sorted({*lengths, len(prefix)})
        return subscription

    def dispatch(self, events: Iterable[Event]) -> None:
        """Call each watch once with all of its events. They must be in the order of their revisions."""
        watched, lengths = self._by_prefix, self._lengths
        found: dict[bytes, list[Event]] = {}
        for event in events:
            key = event.key
            if (head := key[:1]) not in lengths:
                lengths[head] = sorted({len(one) for one in watched if one[:1] in (head, b"")})
            for length in lengths[head]:
                prefix = key[:length]
                if prefix in watched and len(prefix) == length:
                    if prefix in found:
                        found[prefix].append(event)
                    else:
                        found[prefix] = [event]
        due: list[tuple[Subscription, WatchCallback, tuple[Event, ...]]] = []
        for prefix, matching in found.items():
            for subscription, (callback, since) in watched[prefix].items():
                first = 0 if matching[0].revision > since else bisect_right(matching, since, key=_revision_of)
                if first < len(matching):
                    due.append((subscription, callback, tuple(matching[first:])))
        for subscription, callback, later in due:
            if subscription.active:
                call_isolated(callback, later)

    def clear(self) -> None:
        """Cancel all watches."""
        for watching in list(self._by_prefix.values()):
            for subscription in list(watching):
                subscription.cancel()


def difference(
    before: Mapping[bytes, KeyValue], after: Mapping[bytes, KeyValue], revision: int
) -> tuple[Event, ...]:
    """The events that lead from one state to a later one, as of `revision` (that of the later state).

    For a node that skipped the entries in between. The events show each key as it is now; intermediate values are lost.
    A key that was deleted and created again appears as a deletion and a creation, because its earlier owner no longer
    has it. A deletion is dated at the last revision at which the key was absent: the one before its new creation, or
    else `revision`. Watchers rely on that absence. The events are sorted by revision, then by key.
    """
    return tuple(chain.from_iterable(differences(before, after, revision)))


def differences(
    before: Mapping[bytes, KeyValue], after: Mapping[bytes, KeyValue], revision: int, since: int = 0
) -> Iterator[list[Event]]:
    """`difference` in steps of about a millisecond, many of them without events. Neither state may change meanwhile.

    All events are later than `since`, the revision of `before`, also for keys that went back because writes were lost.
    """
    # Each run is sorted. No two entries have the same first three parts.
    runs: list[list[tuple[int, bytes, int, Event]]] = []
    for changed in _slices(after.items()):
        run: list[tuple[int, bytes, int, Event]] = []
        for key, now in changed:
            was = before.get(key)
            if was is now or was == now:
                continue
            at = now.mod_revision if now.mod_revision > since else revision
            if was is not None and was.create_revision != now.create_revision:
                gone_at = max(now.create_revision - 1, since + 1) if now.create_revision > since else at
                run.append((gone_at, key, 0, Event(key, gone_at, None, was)))
                was = None
            run.append((at, key, 1, Event(key, at, now, was)))
        runs.append(sorted(run))
        yield []
    for removed in _slices(before.items()):
        runs.append(
            sorted(
                (revision, key, 0, Event(key, revision, None, was))
                for key, was in removed
                if key not in after
            )
        )
        yield []
    for found in _slices(merge(*runs)):
        yield [event for _, _, _, event in found]


def _slices(items: Iterable[T]) -> Iterator[list[T]]:
    rest = iter(items)
    while part := list(islice(rest, DIFFERENCE_SLICE)):
        yield part


class Freshness:
    """The age of the state that this node has applied, in seconds of its own monotonic clock.

    If the leader confirms with index `i` a read or keepalive that was SENT at `sent_at`, then a node that has applied
    `i` knows everything that had been acknowledged to any client at `sent_at`.
    """

    def __init__(self) -> None:
        self.as_of = float("-inf")
        """The applied state has everything that had been acknowledged at this moment."""
        self._applied_index = 0
        self._waiting: list[tuple[int, float]] = []  # confirmed but not applied yet; both parts increase

    def confirmed(self, sent_at: float, index: int) -> None:
        """A read or keepalive sent at `sent_at` was confirmed with `index`."""
        if index <= self._applied_index:
            self.as_of = max(self.as_of, sent_at)
            return
        if any(known <= index and sent >= sent_at for known, sent in self._waiting):
            return
        self._waiting = [(known, sent) for known, sent in self._waiting if known < index or sent > sent_at]
        self._waiting.append((index, sent_at))
        self._waiting.sort()

    def applied(self, index: int) -> None:
        """This node has applied everything up to `index`."""
        self._applied_index = max(self._applied_index, index)
        while self._waiting and self._waiting[0][0] <= self._applied_index:
            self.as_of = max(self.as_of, self._waiting.pop(0)[1])

    def age_s(self, now: float) -> float:
        """How many seconds the applied state can be out of date at most; inf if it was never confirmed."""
        return now - self.as_of if now > self.as_of else 0.0
