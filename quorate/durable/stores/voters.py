"""States in SQLite on the disks of the nodes that keep the log: `Node(states="voters")`.

A write is one transaction in the coordination store, which raises the fence and adds a record to the journal (`journal.py`).
Each node with the log applies the journal to its replica (`replica.py`). The leader deletes the records that the replicas have.

Invariants:

* An acknowledged change is in the journal, or was in the replicas of a majority of the voters when the floor passed it.
* A read takes rows only from whole replicas of this cluster that are at or above the floor, and replays the journal on them.
  So whatever happens to voters and their disks, it returns every acknowledged change, or raises.

Writes wait once the journal is full. The automatic replacement of a lost voter does not check that a current replica
remains. A cluster that has lost all current replicas cannot use this store again, and changes of its voters need `--force`.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Any, cast

from quorate.consensus import (
    KEY_LIMIT_BYTES,
    OPS_LIMIT,
    Delete,
    Get,
    Op,
    Overloaded,
    Put,
    Store,
    StoreError,
    unchanged,
)
from quorate.core import (
    BackgroundTasks,
    NoProcess,
    ProcessNode,
    QuorateError,
    TooLarge,
    node_itself,
    sleep,
    timeout,
)
from quorate.core.goals import reachable
from quorate.core.processes.calls import Request
from quorate.registry.records.keys import sized, too_long
from quorate.registry.records.txn_groups import TxnGroups

from . import journal, replica, tail
from .guarded import Guarded, commit_all
from .journal import CLUSTER, FENCES, FLOOR, RECORDS, Progress
from .layout import VOTERS_NAME
from .port import Changes, Fence, StateWrite, stale
from .records import fence_in
from .replica import Database, Mark, Page
from .replica_backup import FrozenReplica

log = logging.getLogger("quorate.registry")

ROUND_S = 0.2
ASK_S = 2.0  # for the reply of a replica
BACKUP_S = 10.0  # for which a backup waits until the replica has reached the floor
TAIL_S = 1.0  # between two looks at what all replicas have applied
SILENT_S = 30.0  # for which a replica that has sent no page is asked last
FIRST_PAGES = 50  # that a node checks before it is ready. It checks the others one in a round, because a large file takes minutes
# Services of a node.
_PROGRESS, _PAGE, _KEYS = "quorate.states.progress", "quorate.states.page", "quorate.states.keys"
_TAIL = "quorate.states.tail"


@dataclass(eq=False)
class Replicas:
    """Asks the replicas of a cluster. `cluster()` is its id, and `keepers()` are the nodes that are known to keep its log."""

    node: ProcessNode
    store: Store
    cluster: Callable[[], bytes]
    keepers: Callable[[], Sequence[str]]
    _silent: dict[str, float] = field(default_factory=dict)  # nodes that are asked last, and until when

    def floor(self) -> int:
        """The floor in this node's copy of the store."""
        return journal.floor_in(self.store.peek(FLOOR).value)

    async def progress(self, names: Sequence[str]) -> dict[str, Progress | None]:
        """How far the replicas of these nodes are. None for a node that is not linked, or has no replica that works."""
        linked = [name for name in names if name == self.node.name or self.node.is_linked(name)]
        replies = await asyncio.gather(*(self._ask(name, _PROGRESS) for name in linked))
        found = {name: Progress(*reply) for name, reply in zip(linked, replies, strict=True) if reply}
        return {name: found.get(name) for name in names}

    async def lacking(self, names: Sequence[str]) -> list[str]:
        """Those of these nodes that cannot show a current replica, although the journal alone is not enough."""
        found, floor = await self.progress(names), self.floor()
        return [name for name, one in found.items() if floor and not (one and one.is_current(floor))]

    async def page(self, floor: int, prefix: bytes, start: bytes, service: str = _PAGE) -> Page:
        """A page of any replica that is at or above `floor`. Raises `OSError`."""
        for name in self._best_first():
            if reply := await self._ask(name, service, floor, prefix, start):
                return Page(*reply)
            reachable("states: a replica has sent no page, so another is asked")
            self._ask_last(name)
        raise self._none_current()

    async def records_after(self, position: int) -> tail.Records:
        """A page of another replica's tail. Empty if those that reply do not have it. Raises `OSError` if none replies."""
        replied = False
        for name in self._best_first():
            if name != self.node.name:
                if records := await self._ask(name, _TAIL, position):
                    return cast("tail.Records", records)
                if records is None:
                    self._ask_last(name)
                replied |= records is not None
        if not replied:
            raise self._none_current()
        return []

    def _best_first(self) -> list[str]:
        node = self.node
        now = node.lowlevel.runtime.clock.monotonic()
        self._silent = {name: until for name, until in self._silent.items() if now < until}
        return sorted(
            self.keepers(), key=lambda n: (n in self._silent, n != node.name, not node.is_linked(n))
        )

    def _ask_last(self, name: str) -> None:
        self._silent[name] = self.node.lowlevel.runtime.clock.monotonic() + SILENT_S

    def _none_current(self) -> OSError:
        return OSError(
            f"none of {', '.join(self.keepers())} has replied with a current replica of the states"
        )

    async def _ask(self, name: str, service: str, *args: object) -> Any:
        """The reply, or None. It is empty if the node lacks the service: it has no replica, or is too old."""
        try:
            return await self.node.lowlevel.kernel.call(
                node_itself(name), service, (self.cluster(), *args), {}, ASK_S
            )
        except NoProcess:
            return ()
        except QuorateError:
            return None


class VoterStates:
    """The `StateStore` on the voters' disks. `database` is for this node's replica; a member has none."""

    name = VOTERS_NAME

    def __init__(self, replicas: Replicas, database: Database | None) -> None:
        self._replicas = replicas
        self._database = database
        self._node, self._store = replicas.node, replicas.store
        self._clock = replicas.node.lowlevel.runtime.clock
        self._tasks = BackgroundTasks(replicas.node.lowlevel.kernel.loop)
        self._groups = TxnGroups(self._store, self._clock)
        self._progress = Progress(0, False)  # of this node's replica
        self._problem = ""  # of the last attempt to keep it up
        self.why_restart = ""  # that problem, if only a restart can cure it
        self._unchecked: bytes | None = b""  # the first key whose row has not been read since the start
        self._checked_pages = 0
        self._journal_bytes, self._measured_at = 0, -inf
        if database is not None:
            self._node.lowlevel.kernel.services[_PROGRESS] = partial(
                self._serve, database, replica.read_progress
            )
            self._node.lowlevel.kernel.services[_PAGE] = partial(self._serve, database, replica.read_page)
            self._node.lowlevel.kernel.services[_KEYS] = partial(self._serve, database, replica.read_keys)
            self._node.lowlevel.kernel.services[_TAIL] = partial(self._serve, database, tail.read)
            self._tasks.start(self._keep_up(database))
            self._tasks.start(self._keep_tail_short(database))
            self._tasks.start(self._keep_trimming())

    # The port

    async def fence(self, owner: bytes) -> Fence | None:
        return fence_in(await self._store.get(FENCES + owner))

    async def load(self, owner: bytes, key: bytes) -> dict[bytes, bytes]:
        prefix = sized(owner) + sized(key)
        records = await self._store.range(RECORDS + sized(owner))
        floor = self._replicas.floor()
        parts: dict[bytes, bytes] = {}
        start = prefix if floor else None  # without a floor, the journal has everything
        while start is not None:
            _, rows, start = await self._replicas.page(floor, prefix, start)
            parts.update((row[len(prefix) :], value) for row, value in rows)
        for record in journal.after(floor, records):
            if prefix.startswith(journal.prefix_of(record.value)):
                _replay(parts, journal.changes_of(record.value))
                await asyncio.sleep(0)
        head = await self._store.get(FENCES + owner)
        if head is not None and head.mod_revision > records.revision:  # a page may be later than the records
            raise OSError("the state was written while it was being read")
        return parts

    async def key_pages(self, owner: bytes) -> AsyncIterator[Sequence[bytes]]:
        """See `CheckedStore.key_pages`. For a state that the journal changes, its last record decides, or else a load."""
        prefix = sized(owner)
        records = await self._store.range(RECORDS + prefix)
        floor = self._replicas.floor()
        last: dict[bytes, bytes] = {}  # records by key
        start = prefix if floor else None
        for record in journal.after(floor, records):
            if rest := journal.prefix_of(record.value)[len(prefix) :]:
                last[journal.prefix_of(rest)] = record.value
            else:  # all states were deleted, so the replicas have nothing that the journal lacks
                last, start = {}, None
        while start is not None:
            _, rows, start = await self._replicas.page(floor, prefix, start, _KEYS)
            yield [key for key, _ in rows if key not in last]
        for key, data in last.items():
            changes = journal.changes_of(data)
            if changes and (any(one is not None for one in changes.values()) or await self.load(owner, key)):
                yield [key]
            await asyncio.sleep(0)

    async def save(self, owner: bytes, key: bytes, fence: Fence, changes: Changes) -> None:
        if changes and self._store.peek(FENCES + owner).value is None and await self.fence(owner) is None:
            raise stale(self, fence)
        records = journal.records_of(sized(owner) + sized(key), changes) if changes else []
        await self._write(owner, fence, *records)

    async def require_room(self, owner: bytes, key: bytes, changes: Changes) -> None:
        """Raises the `TooLarge` that `save` would raise, and writes nothing."""
        journal.records_of(sized(owner) + sized(key), changes)

    async def save_all(self, writes: Sequence[StateWrite]) -> Sequence[bool]:
        if self._size_bytes() >= journal.LIMIT_BYTES:
            return [False] * len(writes)
        return await commit_all(self._store, list(map(self._guarded, writes)))

    def _guarded(self, write: StateWrite) -> Guarded | None:
        """The change for a batch. None if it may have to be refused."""
        key, text, owner = FENCES + write.owner, write.fence.text().encode(), sized(write.owner)
        head = self._store.peek(key).value
        if head is None or head.value > text:
            return None
        ops: list[Op] = [Put(key, text)]
        path = RECORDS + owner + head.mod_revision.to_bytes(8, "big")
        if len(path) + 2 > KEY_LIMIT_BYTES:
            return None
        for number, (state, changes) in enumerate(write.states.items()):
            try:
                record = journal.encode_record(owner + sized(state), changes)
            except TooLarge:
                return None
            self._journal_bytes += len(record) + journal.RECORD_BYTES
            ops.append(Put(path + number.to_bytes(2, "big"), record))
        return Guarded(unchanged(key, head.mod_revision), ops)

    async def delete(self, owner: bytes, fence: Fence) -> None:
        await self._write(owner, fence, journal.encode_record(sized(owner), None))

    async def close(self) -> None:
        for service in (_PROGRESS, _PAGE, _KEYS, _TAIL):
            self._node.lowlevel.kernel.services.pop(service, None)
        await self._tasks.close()
        if self._database is not None:
            with suppress(TimeoutError):  # its disk may hang
                async with timeout(self._clock, ASK_S):
                    await self._database.close()

    async def _write(self, owner: bytes, fence: Fence, *records: bytes) -> None:
        excess_bytes = len(RECORDS + sized(owner)) + 8 + len(records[1:]) - KEY_LIMIT_BYTES
        if excess_bytes > 0 and (records or len(FENCES + owner) > KEY_LIMIT_BYTES):
            raise too_long(owner, excess_bytes, " for a state on the voters")
        for record in records:
            if self._size_bytes() >= journal.LIMIT_BYTES:
                raise Overloaded(
                    "the journal of the states is full, because no majority of the voters has applied it; nothing happened. "
                    'See `quorate status` on each of them, and start all with states="voters"'
                )
            self._journal_bytes += len(record) + journal.RECORD_BYTES
        key = FENCES + owner
        head = self._store.peek(key).value  # if it is out of date, the fence is only higher
        while (last := fence_in(head)) is None or last <= fence:
            revision = 0 if head is None else head.mod_revision
            then: list[Op] = [Put(key, fence.text().encode())]
            path = RECORDS + sized(owner) + revision.to_bytes(8, "big")
            then += [Put(path + bytes(number), record) for number, record in enumerate(records)]
            result = await self._groups.txn(
                self._store.session.id, [unchanged(key, revision)], then, [Get(key)]
            )
            if result.succeeded:
                return
            [head] = result.results
        raise stale(self, fence)

    def _size_bytes(self) -> int:
        """The size of the journal, without what other nodes have added in the last round."""
        if (now := self._clock.monotonic()) >= self._measured_at + ROUND_S:
            self._journal_bytes = journal.size_bytes(self._store.peek_range(RECORDS).value)
            self._measured_at = now
        return self._journal_bytes

    # This node's replica

    def why_not_current(self) -> str:
        """Why this node should have a current replica but has none, as a text for users; or ""."""
        if self._database is None or (self._is_current() and not self._checks_first_pages()):
            return ""
        doing = f"it is checking {replica.FILE}" if self._checks_first_pages() else "it is catching up"
        return f"it has no current replica of the states: {self._problem or doing}"

    def _checks_first_pages(self) -> bool:
        return self._unchecked is not None and self._checked_pages < FIRST_PAGES

    def _is_current(self) -> bool:
        return self._progress.is_current(self._replicas.floor())

    async def frozen(self, floor: int) -> FrozenReplica | None:
        """This node's replica for a backup whose journal begins at `floor`. None if it keeps none."""
        if self._database is None:
            return None
        with suppress(TimeoutError):  # its first page then says what is wrong
            async with timeout(self._clock, BACKUP_S):
                while not self._progress.is_current(floor) and not self._problem:
                    await sleep(self._clock, ROUND_S)
        return FrozenReplica(self._database, self._replicas.cluster(), floor)

    async def wait_for_copies(self, limit_s: float) -> None:
        """Wait while other voters are copying, because they may need this node's replica for that."""
        with suppress(TimeoutError):
            async with timeout(self._clock, max(0.0, limit_s)):
                while self._is_current():
                    found = await self._replicas.progress(self._store.status().voters)
                    if all(one is None or one.is_current(self._replicas.floor()) for one in found.values()):
                        break
                    await sleep(self._clock, ROUND_S)

    async def _keep_up(self, database: Database) -> None:
        while True:
            try:
                while (cluster := self._replicas.cluster()) and await self._advance(database, cluster):
                    self._problem = ""
                self._problem = ""
            except OSError as error:
                if self._problem != str(error):
                    log.warning("%s has no current replica of the states: %s", self._node.name, error)
                self._progress, self._problem = Progress(0, False), str(error)
                self.why_restart = self._problem if isinstance(error, replica.Lost) else ""
            await sleep(self._clock, ROUND_S)

    async def _advance(self, database: Database, cluster: bytes) -> bool:
        """Apply the journal. Then take a page of what is missing, or check one. True: go on now. Raises `OSError`."""
        floor, records = self._replicas.floor(), self._store.peek_range(RECORDS).value
        mark = await database.run(lambda rows: replica.apply(rows, cluster, floor, records))
        self._progress = mark.progress()
        if mark.position < floor:
            if await self._catch_up(database, mark):
                return True
            mark = Mark(cluster, floor, rest=b"")  # the old rows stay until another replica has replied
        if mark.rest is None:
            return await self._check_page(database, cluster)
        if mark.rest == b"":
            self._unchecked = None  # all rows will be replaced
        page = await self._replicas.page(mark.position, b"", mark.rest)
        if mark.rest == b"":
            reachable("states: a replica is copied from another node")
            log.info("%s copies the states from another node", self._node.name)
        await database.run(lambda rows: replica.store_page(rows, mark, page))
        return True

    async def _catch_up(self, database: Database, mark: Mark) -> bool:
        """Apply a page of the records that have left the journal. False if the rows must be copied instead."""
        if not mark.position or mark.rest is not None:
            return False
        if records := tail.as_journal(await self._replicas.records_after(mark.position)):
            await database.run(lambda rows: replica.apply(rows, mark.cluster, mark.position, records))
        return bool(records)

    async def _keep_tail_short(self, database: Database) -> None:
        """The tail also has the values of deleted states, so it keeps only what some replica may lack."""
        forgotten = 0
        while True:
            await sleep(self._clock, TAIL_S)
            if self._progress.position > forgotten:
                found = await self._replicas.progress(self._replicas.keepers())
                position = min((one.position if one else 0 for one in found.values()), default=0)
                if position > forgotten:
                    with suppress(OSError):  # `_keep_up` reports a file that has failed
                        await database.run(partial(tail.forget, position=position))
                        forgotten = position

    async def _check_page(self, database: Database, cluster: bytes) -> bool:
        """Check the next unchecked rows. Returns whether more should follow immediately."""
        if (start := self._unchecked) is None:
            return False
        page = await database.run(lambda rows: replica.check_page(rows, cluster, start))
        if page is None:  # the replica is not whole yet
            return False
        self._unchecked = page.rest
        self._checked_pages += 1
        return self._checks_first_pages()

    def _serve(self, database: Database, read: Callable[..., Any], request: Request) -> None:
        async def reply() -> None:
            result = None
            with suppress(OSError):  # also `TimeoutError`; `_keep_up` reports a file that has failed
                async with timeout(self._clock, ASK_S):
                    result = await database.run(lambda rows: read(rows, *request.args))
            request.reply(result and tuple(result))

        cluster = self._replicas.cluster()
        if cluster and request.args[0] == cluster:
            self._tasks.start(reply())
        else:
            request.reply(None)

    # The journal

    async def _keep_trimming(self) -> None:
        while True:
            await sleep(self._clock, ROUND_S)
            await self._name_cluster()
            # The leader may have been started with other `states`.
            if self._size_bytes() > (0 if self._store.leads() else journal.LIMIT_BYTES * 3 // 4):
                with suppress(StoreError):
                    await self._trim()

    async def _name_cluster(self) -> None:
        """A cluster that was restored has a floor, but a new id."""
        store, cluster = self._store, self._replicas.cluster()
        if store.leads() and cluster and self._replicas.floor() and store.peek(CLUSTER).value is None:
            with suppress(StoreError):
                await store.txn([], [Put(CLUSTER, cluster)])

    async def _trim(self) -> None:
        """Raise the floor, then delete the records up to it. Nobody reads those, so their order does not matter."""
        store = self._store
        item = await store.get(FLOOR)  # from now on, this node knows the present voters
        voters = store.status().voters
        found = await self._replicas.progress(self._replicas.keepers())
        before = journal.floor_in(item)
        floor = journal.next_floor(before, store.peek_range(RECORDS).value, voters, found)
        if floor > before and voters == store.status().voters:
            raised = [Put(FLOOR, b"%d" % floor), Put(CLUSTER, self._replicas.cluster())]
            await store.txn([unchanged(FLOOR, item.mod_revision if item else 0)], raised)
        floor = self._replicas.floor()
        old = [Delete(one.key) for one in store.peek_range(RECORDS).value if one.mod_revision <= floor]
        deletions = [store.txn([], old[start : start + OPS_LIMIT]) for start in range(0, len(old), OPS_LIMIT)]
        await asyncio.gather(*deletions, return_exceptions=True)  # what is left is deleted in the next round


def _replay(parts: dict[bytes, bytes], changes: Changes | None) -> None:
    if changes is None:
        parts.clear()
    for part, value in (changes or {}).items():
        if value is None:
            parts.pop(part, None)
        else:
            parts[part] = value
