"""Keys in memory: a dictionary for look-ups, and a sorted list for ranges.

`StoreMachine` owns one with the keys of its replica, `MemoryStore` one with the view of its node. A `KeySpace` assigns
no revisions and decides nothing. A `KeyValue`, once stored, is never modified.

The keys of an ended session may be too many to remove in one turn of the loop. `hide` makes all of them absent in one
step. The owner then removes them one by one, and calls `unhide` when none is left.
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain, islice, takewhile
from types import MappingProxyType
from weakref import finalize

from quorate.consensus.store import KeyValue

RUN_LIMIT = 1024  # keys in one run: an insertion moves half as many pointers


class SortedKeys:
    """Distinct keys in order. They are stored in runs of limited length, so that no change moves many of them."""

    __slots__ = ("_bounds", "_runs")

    def __init__(self) -> None:
        self._runs: list[list[bytes]] = [[]]
        self._bounds = [b""]  # run i holds the keys from bound i up to bound i + 1, which is excluded

    def __iter__(self) -> Iterator[bytes]:
        return chain.from_iterable(self._runs)

    def __len__(self) -> int:
        return sum(map(len, self._runs))

    def add(self, key: bytes) -> None:
        """Insert a key that is not present."""
        number = bisect_right(self._bounds, key) - 1
        run = self._runs[number]
        if not run or key > run[-1]:
            run.append(key)
        else:
            insort(run, key)
        if len(run) > RUN_LIMIT:
            # A run that grows at its end stays full, because keys are often added in order.
            middle = RUN_LIMIT if run[-1] == key else RUN_LIMIT // 2
            self._runs.insert(number + 1, run[middle:])
            self._bounds.insert(number + 1, run[middle])
            del run[middle:]

    def remove(self, key: bytes) -> None:
        """Remove a key that is present."""
        number = bisect_right(self._bounds, key) - 1
        run = self._runs[number]
        del run[bisect_left(run, key)]
        if not run and len(self._runs) > 1:
            del self._runs[number]
            del self._bounds[number or 1]  # the first bound stays b""

    def range(self, prefix: bytes) -> list[bytes]:
        """All keys that begin with `prefix`."""
        keys: list[bytes] = []
        for run, start, stop in self._spans(prefix):
            keys += run[start:stop]
        return keys

    def count(self, prefix: bytes) -> int:
        """The length of `range(prefix)`."""
        return sum(stop - start for _, start, stop in self._spans(prefix))

    def _spans(self, prefix: bytes) -> Iterator[tuple[list[bytes], int, int]]:
        end = successor(prefix)
        first = bisect_right(self._bounds, prefix) - 1
        last = len(self._runs) if end is None else bisect_left(self._bounds, end)
        for run in self._runs[first:last]:
            yield run, bisect_left(run, prefix), len(run) if end is None else bisect_left(run, end)

    def after(self, key: bytes) -> Iterator[bytes]:
        """The keys that are greater than `key`. No key may be added or removed during the iteration."""
        first = bisect_right(self._bounds, key) - 1
        run = self._runs[first]
        return chain(run[bisect_right(run, key) :], chain.from_iterable(self._runs[first + 1 :]))


class _Past:
    """What the keys that have changed since some moment held then. `order` has those that existed."""

    __slots__ = ("items", "order")

    def __init__(self) -> None:
        self.items: dict[bytes, KeyValue | None] = {}
        self.order = SortedKeys()

    def keep(self, key: bytes, item: KeyValue | None) -> None:
        if key not in self.items:
            self.items[key] = item
            if item is not None:
                self.order.add(key)


class FrozenKeys:
    """The keys of a `KeySpace` as they were at one moment, in order. The space may change at any time, also during an iteration."""

    def __init__(
        self, items: Mapping[bytes, KeyValue], order: SortedKeys, hidden: frozenset[int], count: int
    ) -> None:
        self.past = _Past()
        self._items = items
        self._order = order
        self._hidden = hidden
        self._count = count

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[KeyValue]:
        orders, before = (self._order, self.past.order), self.past.items
        rests = [iter(order) for order in orders]
        while keys := sorted({key: None for rest in rests for key in islice(rest, RUN_LIMIT)})[:RUN_LIMIT]:
            found = [before[key] if key in before else self._items[key] for key in keys]
            yield from (item for item in found if item is not None and item.session not in self._hidden)
            rests = [order.after(keys[-1]) for order in orders]


class KeySpace:
    """Keys and their values, with ranges by prefix."""

    __slots__ = ("_hidden", "_hidden_keys", "_items", "_order", "_pasts", "stored")

    def __init__(self, items: Iterable[KeyValue] = ()) -> None:
        self._items: dict[bytes, KeyValue] = {}
        self.stored: Callable[[bytes], KeyValue | None] = self._items.get
        """Like `get`, but faster, and it also finds hidden keys."""
        self._order = SortedKeys()
        self._hidden: frozenset[int] = frozenset()  # sessions that have ended and still have keys in _items
        self._hidden_keys = 0  # the number of these keys
        self._pasts: dict[_Past, None] = {}  # of the `FrozenKeys` that are in use
        for item in items:
            self.put(item)

    def __len__(self) -> int:
        return len(self._items) - self._hidden_keys

    def get(self, key: bytes) -> KeyValue | None:
        item = self._items.get(key)
        if self._hidden and item is not None and item.session in self._hidden:
            return None
        return item

    def view(self, *, hidden: bool = False) -> Mapping[bytes, KeyValue]:
        """All keys, read-only, in arbitrary order; with `hidden`, the hidden ones too. It is live unless it leaves some out."""
        if self._hidden and not hidden:
            return {key: item for key, item in self._items.items() if item.session not in self._hidden}
        return MappingProxyType(self._items)

    def put(self, item: KeyValue) -> None:
        """Store `item` under its key, replacing what was there."""
        key = item.key
        if self._pasts:
            self._keep(key)
        if key not in self._items:
            self._order.add(key)
        self._items[key] = item

    def remove(self, key: bytes) -> KeyValue | None:
        """Remove a key, hidden or not. Returns what it held, or None if it is absent."""
        if self._pasts:
            self._keep(key)
        item = self._items.pop(key, None)
        if item is not None:
            self._order.remove(key)
            if self._hidden and item.session in self._hidden:
                self._hidden_keys -= 1
        return item

    def _keep(self, key: bytes) -> None:
        for past in tuple(self._pasts):  # the garbage collector may remove one meanwhile
            past.keep(key, self._items.get(key))

    def __iter__(self) -> Iterator[KeyValue]:
        """All keys in order. Nothing may change meanwhile; otherwise use `frozen`."""
        items, hidden = self._items, self._hidden
        for key in self._order:
            item = items[key]
            if item.session not in hidden:
                yield item

    def hide(self, sessions: Iterable[int], keys: int) -> None:
        """Treat the keys of these sessions as absent until they are removed. `keys` is their number."""
        self._hidden = self._hidden.union(sessions)
        self._hidden_keys += keys

    def unhide(self) -> None:
        """All hidden keys have been removed."""
        self._hidden, self._hidden_keys = frozenset(), 0

    def range(self, prefix: bytes) -> list[KeyValue]:
        """All keys that begin with `prefix`, sorted by key."""
        items, hidden = self._items, self._hidden
        found = [items[key] for key in self._order.range(prefix)]
        return found if not hidden else [item for item in found if item.session not in hidden]

    def count(self, prefix: bytes) -> int:
        """The length of `range(prefix)`. It looks at no key, unless some are hidden."""
        return len(self.range(prefix)) if self._hidden else self._order.count(prefix)

    def page(self, prefix: bytes, after: bytes, limit: int) -> list[KeyValue]:
        """The first `limit` keys of `range(prefix)` that are greater than `after`."""
        first = [prefix] if after < prefix and prefix in self._items else []
        keys = takewhile(
            lambda key: key.startswith(prefix), chain(first, self._order.after(max(prefix, after)))
        )
        return list(
            islice((item for key in keys if (item := self._items[key]).session not in self._hidden), limit)
        )

    def frozen(self) -> FrozenKeys:
        """The keys as they are now. Nothing is copied: while the result is in use, each change keeps what it replaces."""
        frozen = FrozenKeys(self._items, self._order, self._hidden, len(self))
        self._pasts[frozen.past] = None
        finalize(frozen, self._pasts.pop, frozen.past)
        return frozen


def successor(prefix: bytes) -> bytes | None:
    """The smallest byte string above everything that begins with `prefix`; None if there is none."""
    head = prefix.rstrip(b"\xff")
    return head[:-1] + bytes((head[-1] + 1,)) if head else None
