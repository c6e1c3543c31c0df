"""This node's copy of the keys under one prefix in etcd, and how it stays up to date.

The copy begins with a list of all keys, and then follows a watch. When the watch breaks, it continues on another member. If etcd
has compacted the changes since then, the keys are listed again, and the differences are reported as events.

A new watch begins with the last write that this node knows. If that write is missing, etcd may have been restored from a backup,
and the connection finds out.

Nodes write signs of life all the time. So a watch that is silent for long has broken, too: its member may be frozen.
The watch of a slow member is late, but not silent. It moves when the requests have gone to another member.
"""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple, NoReturn

import grpc
from aetcd import rpc

from quorate.consensus.errors import OutcomeUnknown, StoreError
from quorate.consensus.seal import Sealed
from quorate.consensus.state.keyspace import KeySpace, successor
from quorate.consensus.store import Event, KeyRange, KeyValue
from quorate.consensus.watches import differences
from quorate.core import Clock, sleep, slices, timeout
from quorate.core.host.collector import COLLECTOR
from quorate.core.host.hurry import busy_hurry, patience

from .address import KEYS, RECORDS
from .connection import ORIGIN, PAUSE_S, Compacted, Connection

log = logging.getLogger("quorate.consensus")

PAGE: Final = 1000  # keys listed by one request, at most
FIRST_PAGE: Final = 16  # because each key may have a megabyte
PAGE_BYTES: Final = 4 << 20  # later pages have about this size, if their keys are like those before
SLICE: Final = 200  # events processed in one turn of the loop
BEHIND: Final = 50  # revisions of this node that the copy may lack
LIST_S: Final = 60.0
DELETE: Final = 1  # the type of an event


class Wanted(NamedTuple):
    """A revision for which a caller waits, and since when."""

    revision: int
    since: float


class Mirror:
    """The copy. It owns `keys`, the users' keys, and `records`, those of the store itself.

    A watch may be silent for `silence_s`. `changed(records, keys)` is called with events, after both were brought up to date:
    some at a time, those of records first.
    """

    def __init__(
        self,
        connection: Connection,
        clock: Clock,
        prefix: bytes,
        silence_s: float,
        changed: Callable[[Sequence[Event], Sequence[Event]], None],
    ) -> None:
        self._connection = connection
        self._clock = clock
        self._prefix = prefix
        self._end = successor(prefix) or b"\0"
        self._silence_s = silence_s
        self._changed = changed
        self.keys, self.records = KeySpace(), KeySpace()
        self.revision = 0  # everything up to it was reported
        # The first write of the last revision that wrote something, as etcd sent it.
        self._last_write: Any = None
        self._listed = 0  # keys that were read since the last `_list` began
        self._waiting: dict[asyncio.Future[None], Wanted] = {}
        self._counts: Counter[int] = Counter()  # the number of keys of each session

    def sessions_ended(self, sessions: Sequence[int]) -> None:
        """Treat the keys of these sessions as absent. Their deletion follows at the same revision, a slice at a time."""
        self.keys.hide(sessions, sum(self._counts[session] for session in sessions))

    async def reached(self, revision: int, deadline: float) -> None:
        """Return when the copy has everything up to this revision, at which a key was written, and etcd is not in doubt.

        Raises `OutcomeUnknown`.
        """
        if revision > self.revision:
            await self._wait_for(revision, deadline)
        try:
            await self._connection.resolve_doubt(deadline)
        except StoreError as error:
            raise OutcomeUnknown(f"it was written, but {error}") from error

    async def _wait_for(self, revision: int, deadline: float) -> None:
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiting[future] = Wanted(revision, self._clock.monotonic())
        try:
            async with timeout(self._clock, max(0.0, deadline - self._clock.monotonic())):
                await future
        except TimeoutError:
            raise OutcomeUnknown("it was written, but this node's copy does not follow etcd") from None
        finally:
            self._waiting.pop(future, None)

    async def run(self) -> NoReturn:
        """Follow etcd until cancelled. Raises `Sealed`."""
        listed = False
        while True:
            number = self._connection.number
            try:
                if not listed:
                    self._listed = 0
                    with COLLECTOR.loading(lambda: self._listed):
                        await self._list()
                listed = await self._follow()
            except (grpc.aio.AioRpcError, TimeoutError) as error:
                listed = self.revision > 0
                self._connection.leave(number, error)
            except Sealed:
                raise
            except StoreError as error:
                log.debug("cannot list the keys in etcd yet: %s", error)
            await sleep(self._clock, PAUSE_S)

    async def range(self, start: bytes, deadline: float, revision: int = 0) -> KeyRange:
        """Read from etcd all keys that begin so after the prefix, as of one revision (0: the latest), in pages. Raises `NoQuorum`."""
        first = self._prefix + start
        end = successor(first) or b"\0"
        items: list[KeyValue] = []
        at = revision - self._connection.origin if revision else 0
        limit = FIRST_PAGE
        while True:
            request = rpc.RangeRequest(key=first, range_end=end, limit=limit, revision=at)
            try:
                page = await self._connection.read(
                    lambda channel: rpc.KVStub(channel).Range, request, deadline, large=True
                )
            except Compacted:
                if revision:
                    raise
                return await self.range(start, deadline)  # from the beginning, as of a later revision
            at = at or page.header.revision
            items += [self.read(raw)[1] for raw in page.kvs]
            self._listed += len(page.kvs)
            if not page.more:
                return KeyRange(items, at + self._connection.origin)
            first = page.kvs[-1].key + b"\0"
            fitting = len(page.kvs) * PAGE_BYTES // page.ByteSize()
            limit = max(FIRST_PAGE, min(fitting, 4 * limit, PAGE))

    async def _list(self) -> None:
        """Read everything as of one revision, and report how it differs from the copy."""
        deadline = self._clock.monotonic() + LIST_S
        found = await self.range(RECORDS, deadline)
        revision = found.revision
        keys = await self.range(KEYS, deadline, revision)
        # Hidden keys are compared, too: their deletion is still to be reported.
        await self._take(
            await _difference(self.records.view(), found, revision),
            await _difference(self.keys.view(hidden=True), keys, revision),
        )
        self.keys.unhide()
        self._reach(revision)
        self._last_write = self._connection.last_write = None

    async def _follow(self) -> bool:
        """Follow the changes after the copy's revision. Returns False if etcd has forgotten them."""
        await self._connection.resolve_doubt(self._clock.monotonic() + LIST_S)
        threaded = busy_hurry() is not None
        stream = await self._connection.stream(
            lambda channel: rpc.WatchStub(channel).Watch, threaded=threaded
        )
        origin, known, member = self._connection.origin, self._last_write, self._connection.number
        try:
            # It must begin with something known. If the next revision was compacted, etcd may leave out its deletions and not
            # say so (https://github.com/etcd-io/etcd/issues/18089).
            start = self.revision - origin if known is None else known.mod_revision
            request = rpc.WatchCreateRequest(
                key=self._prefix, range_end=self._end, start_revision=start, fragment=True
            )
            async with timeout(self._clock, 2 * self._silence_s):  # etcd may be slow
                await stream.write(rpc.WatchRequest(create_request=request))
                response = await stream.read()
            while True:
                if response is grpc.aio.EOF:  # pyright: ignore[reportAttributeAccessIssue]  # its stubs lack it
                    return True
                if response.canceled:
                    log.debug("etcd has ended a watch: %s", response.cancel_reason or "it was compacted")
                    return not response.compact_revision
                if not self._connection.accepts(response.header):
                    return True
                # After a snapshot, a member may send older events (https://github.com/etcd-io/etcd/issues/20221).
                if events := [raw for raw in response.events if raw.kv.mod_revision >= start]:
                    if known is not None and _first_write(events) != known:
                        self._connection.doubt(f"a watch lacks the write of revision {known.mod_revision}")
                        return True
                    known = None
                    await self._receive(events, complete=not response.fragment)
                    lacking = [wanted for wanted in self._waiting.values() if wanted.revision > self.revision]
                    if len({wanted.revision for wanted in lacking}) > BEHIND:
                        return True  # a new watch gets all that was missed in few messages, instead of one by one
                    if member != self._connection.number and not response.fragment and self._is_late(lacking):
                        return True
                if not threaded and (hurry := busy_hurry()) and hurry.turns > 1:
                    return True  # this stream would fall behind
                async with timeout(self._clock, self._silence_s, patience(self._clock, self._silence_s)):
                    response = await stream.read()
        finally:
            stream.cancel()

    def _is_late(self, lacking: Sequence[Wanted]) -> bool:
        """Whether a caller has waited for the watch longer than a reply may take."""
        late_before = self._clock.monotonic() - self._connection.attempt_s
        return any(wanted.since < late_before for wanted in lacking)

    async def _receive(self, events: Sequence[Any], *, complete: bool) -> None:
        """Bring the copy up to date with events from etcd. Unless they are complete, more of the last revision follow."""
        found: dict[bytes | None, list[Event]] = {KEYS: [], RECORDS: [], None: []}
        for raw in events:
            kind, item = self.read(raw.kv)
            deleted = raw.type == DELETE
            if not deleted and (
                self._last_write is None or raw.kv.mod_revision > self._last_write.mod_revision
            ):
                self._last_write = self._connection.last_write = raw.kv
            if item.mod_revision > self.revision:
                found[kind].append(Event(item.key, item.mod_revision, None if deleted else item, None))
        await self._take(found[RECORDS], found[KEYS])
        last = events[-1].kv.mod_revision + self._connection.origin
        if not complete:
            self._reach(last - 1)
        elif last > self.revision:
            self.keys.unhide()
            self._reach(last)

    def read(self, raw: Any) -> tuple[bytes | None, KeyValue]:
        """A key as etcd sends it, and its kind; None for a key that no node has written."""
        full: bytes = raw.key[len(self._prefix) :]
        kind = next((kind for kind in (KEYS, RECORDS) if full.startswith(kind)), None)
        key, origin = full[len(kind or b"") :], self._connection.origin
        created, changed = raw.create_revision + origin, raw.mod_revision + origin
        return kind, KeyValue(key, raw.value, created, changed, raw.version, raw.lease)

    async def _take(self, records: Sequence[Event], keys: Sequence[Event]) -> None:
        """Bring the copy up to date, a slice in each turn of the loop."""
        for event in records:
            written = event.now if RECORDS + event.key == ORIGIN else None
            if written is not None and written.value != b"%d" % self._connection.origin:
                self._connection.went_back(
                    "the store was sealed, or the fences were raised while this node was running"
                )
        self._changed(_applied(self.records, records), ())
        async for some in slices(keys, SLICE):
            events = _applied(self.keys, some)
            self._counts.subtract(event.before.session for event in events if event.before is not None)
            self._counts.update(event.now.session for event in events if event.now is not None)
            for session in {event.before.session for event in events if event.before is not None}:
                if not self._counts[session]:
                    del self._counts[session]
            self._changed((), events)

    def _reach(self, revision: int) -> None:
        self.revision = max(self.revision, revision)
        for future, wanted in list(self._waiting.items()):
            if wanted.revision <= self.revision and not future.done():
                future.set_result(None)


def _first_write(events: Sequence[Any]) -> Any:
    return next((raw.kv for raw in events if raw.type != DELETE), None)


async def _difference(
    before: Mapping[bytes, KeyValue], listed: Sequence[KeyValue], revision: int
) -> list[Event]:
    """The events that lead from the copy to a list, found in many turns of the loop."""
    after: dict[bytes, KeyValue] = {}
    async for items in slices(listed, PAGE):
        after.update((item.key, item) for item in items)
    events: list[Event] = []
    for some in differences(before, after, revision):
        events += some
        await asyncio.sleep(0)
    return events


def _applied(space: KeySpace, events: Sequence[Event]) -> list[Event]:
    """Apply events, and return them with what was there before."""
    applied = []
    for event in events:
        if event.now is not None:
            before = space.get(event.key) or space.remove(event.key)  # `get` does not see a hidden key
            space.put(event.now)
        else:
            before = space.remove(event.key)
        if event.now is not before:
            applied.append(Event(event.key, event.revision, event.now, before))
    return applied
