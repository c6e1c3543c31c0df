"""The strong names together with those of singletons, for look-ups, lists and watches.

A singleton has its name for as long as its want is in the store, whether it runs or not. A process and a singleton never have the
same name at the same revision, because each is written only if the other is absent.

Most stores answer a read from this node's copy, once that has caught up. So after a read that has found no process, the copy also
tells whether there is a singleton, provided that nothing is awaited in between. Other stores are asked for both records together.
"""

import heapq
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from quorate.consensus import Event, KeyValue, Store, StoreStopped, Watch
from quorate.consensus.store import ReadsRemotely
from quorate.core import Codec, DecodeError, Ref, Request
from quorate.registry.groups.changes import Snapshot, Watchers
from quorate.registry.records.keys import NAMES, PARTITION, WANTS, decode_name
from quorate.registry.records.singleton_records import SingletonSpec, decode_spec

from .registration import Entry, Name, want_key_of
from .strong import StrongNames

_HEAD = len(NAMES)
_PARTITIONS = WANTS + PARTITION  # their wants sort before those of all singletons


@dataclass(frozen=True, slots=True)
class SingletonEntry:
    """The name of a singleton, and the name `kind` under which its class is exported.

    `created` is a number that grows when the name is removed and created again. A move changes nothing here, so there is no pid or
    fence: `Registry.whereis` gives a reference, and `Singletons.status_of` the present owner.
    """

    name: object
    kind: str
    created: int


Item = KeyValue | SingletonEntry | None  # what a name stands for; the record of a process is decoded later


class SingletonAccess(Protocol):
    """What the registry needs of a node's singletons."""

    def ref(self, name: bytes, want: SingletonSpec) -> Ref[Any]:
        """A reference to the singleton with this encoded name. It creates nothing."""
        ...

    def check_class(self, want: SingletonSpec, kind: type) -> None:
        """Raises `SingletonConflict` if the singleton has a class that is unrelated to `kind`."""
        ...

    def addressed(self, ref: Ref[Any], request: Request) -> Request:
        """A call or cast in the form that `ref.pid` accepts."""
        ...

    def send(self, ref: Ref[Any], message: object) -> None:
        """Send a plain message that has passed its sender's output gate already."""
        ...

    def is_exported(self, kind: type) -> bool:
        """Whether any running node exports this class."""
        ...

    async def start(self, name: Name[Any], timeout_s: float | None) -> Ref[Any]:
        """See `Singletons.get`."""
        ...


class SingletonNames:
    """Reads the names of processes and singletons as one table. Its keys and prefixes are those of processes."""

    def __init__(
        self, store: Store, codec: Codec, strong: StrongNames, access: Callable[[], SingletonAccess | None]
    ) -> None:
        self.watchers = Watchers()  # see `follow`
        self._store = store
        self._codec = codec
        self._strong = strong
        self._access = access
        self._remote = store if isinstance(store, ReadsRemotely) else None
        self._watch: Watch | None = None

    def access(self) -> SingletonAccess:
        """Raises `StoreStopped`."""
        if (access := self._access()) is None:
            raise StoreStopped("this node is not running, so it cannot reach singletons; nothing happened")
        return access

    # One name

    async def find(self, key: bytes, timeout_s: float | None = None) -> Entry | SingletonEntry | None:
        """Linearizable. Until the caller's next `await`, `peek_ref` has the singleton that this returns."""
        want_key = WANTS + key[_HEAD:]
        if self._remote is None:
            if (entry := await self._strong.lookup(key, timeout_s)) is not None:
                return entry
        elif self._store.peek(key).value and (entry := await self._strong.lookup(key, timeout_s)):
            return entry
        else:
            registered, want = await self._remote.get_all([key, want_key], timeout_s=timeout_s)
            if want is None:
                return None if registered is None else await self._strong.lookup(key, timeout_s)
        want = self._store.peek(want_key).value
        return None if want is None else self._singleton(want)

    def peek_ref(self, key: bytes, kind: type | None = None) -> Ref[Any] | None:
        """The singleton with this name according to this node's copy, unless the node has stopped. See `check_class`."""
        item = self._store.peek(WANTS + key[_HEAD:]).value
        if item is None or (want := self._spec(item)) is None or (access := self._access()) is None:
            return None
        if kind is not None:
            access.check_class(want, kind)
        return access.ref(key[_HEAD:], want)

    def _spec(self, item: KeyValue) -> SingletonSpec | None:
        """None for a partition, and for a record that stays only until the remains of a singleton are gone."""
        if item.key.startswith(_PARTITIONS):
            return None
        try:
            want = decode_spec(self._codec, item)
        except DecodeError:  # the directory logs that
            return None
        return None if want.removed or want.retired else want

    def _singleton(self, item: KeyValue) -> SingletonEntry | None:
        if (want := self._spec(item)) is None:
            return None
        return SingletonEntry(decode_name(item.key.removeprefix(WANTS)), want.kind, item.create_revision)

    # Lists

    async def snapshot(self, prefix: bytes, timeout_s: float | None = None) -> Snapshot:
        wants: Sequence[KeyValue]
        if self._remote is None:
            names = await self._store.range(prefix, timeout_s=timeout_s)
            wants = self._store.peek_range(want_key_of(prefix)).value
        else:
            names, wants = await self._remote.ranges([prefix, want_key_of(prefix)], timeout_s=timeout_s)
        return self._merged(names, wants), names.revision

    async def page(
        self, prefix: bytes, after: bytes, limit: int, timeout_s: float | None
    ) -> list[tuple[bytes, Item]]:
        """The first `limit` keys that are greater than `after`, with their items."""
        names = await self._store.page(prefix, after, limit, timeout_s=timeout_s)
        after = max(want_key_of(after), _PARTITIONS + b"\xff")
        wants = await self._store.page(want_key_of(prefix), after, limit, timeout_s=timeout_s)
        # A name that has changed hands between the reads is in both.
        return list(dict(self._merged(names, wants)).items())[:limit]

    def _merged(self, names: Iterable[KeyValue], wants: Iterable[KeyValue]) -> Iterator[tuple[bytes, Item]]:
        for record in heapq.merge(names, wants, key=lambda record: _name_key(record.key)):
            yield _name_key(record.key), self._item(record)

    def _item(self, record: KeyValue | None) -> Item:
        return record if record is None or record.key.startswith(NAMES) else self._singleton(record)

    def living(self, item: Item) -> Entry | SingletonEntry | None:
        return self._strong.living(item) if isinstance(item, KeyValue) else item

    def entry(self, item: Item) -> Entry | SingletonEntry | None:
        return self._strong.entry(item) if isinstance(item, KeyValue) else item

    # Changes

    def follow(self) -> None:
        """Report changes to `watchers` for as long as there are any. A single watch keeps both kinds of record in order."""
        if self._watch is None and not self.watchers.closed:
            self._watch = self._store.watch(b"", self._seen)

    def _seen(self, events: Sequence[Event]) -> None:
        if not self.watchers.count:
            self._unfollow()
            return
        for event in events:
            if event.key.startswith((NAMES, WANTS)):
                item = self._item(event.now or self._successor(event))
                self.watchers.changed(_name_key(event.key), item, event.revision)

    def _successor(self, deletion: Event) -> KeyValue | None:
        """The name's record of the other kind. A node that was far behind may hear of that before the deletion."""
        key = deletion.key
        other = self._store.peek(want_key_of(key) if key.startswith(NAMES) else _name_key(key)).value
        return other if other is not None and other.create_revision <= deletion.revision else None

    def _unfollow(self) -> None:
        if self._watch is not None:
            self._watch.cancel()
            self._watch = None

    def close(self) -> None:
        self.watchers.close()
        self._unfollow()


def _name_key(key: bytes) -> bytes:
    """The key of the name that a record of either kind has."""
    return key if key.startswith(NAMES) else NAMES + key.removeprefix(WANTS)
