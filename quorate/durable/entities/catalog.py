"""What a node answers about the entities of one partition. An answer starts neither an entity nor a partition.

An entity exists while it runs, or has a checkpoint, a stored state or a reminder. Only the owner of a partition knows which ones run.
For a partition without an owner, any node with the right state store can answer. `coverage.py` asks.
Only the owner may trust its copy of the store, because nobody else writes the records of its partition.
The outbox that a deleted entity has left does not count. But a listing tells it from a state only by what the owner knows.

The stores order keys in different ways. So a page has the lowest keys after a given one, and each page reads all keys of its partition.
Up to some five million entities of a class, one page is enough for each partition.
"""

import asyncio
from bisect import bisect_right
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from itertools import accumulate
from typing import Any, NamedTuple

from quorate.core import RemoteError, Request, exception_parts, slices, timeout, unpack
from quorate.durable.outbox.rows import MARKS, ROWS
from quorate.durable.reminders.reminder import Reminder
from quorate.durable.stores.buckets import REPLY
from quorate.durable.stores.owned import LOAD_S, Owned, Stores, reminders_of
from quorate.durable.stores.records import Stored
from quorate.durable.stores.remains import only_remains
from quorate.registry.description import description_of
from quorate.registry.errors import SingletonError, StateUnavailable
from quorate.registry.records.keys import (
    OWNERS,
    PARTITIONS,
    STORED,
    PartitionName,
    encode_name,
    entity_key,
    partition_named,
)
from quorate.registry.records.singleton_records import decode_owner
from quorate.registry.singletons.shards.by_key import state_in
from quorate.registry.singletons.shards.ledger import waits_for
from quorate.registry.singletons.shards.lifecycle import MAY_SAVE, Stage
from quorate.registry.singletons.shards.shard import Shard
from quorate.registry.singletons.shards.site import Site

ANSWER_S = 60.0  # after which a node stops working on the question of another one
PAGE_KEYS, PAGE_BYTES = 5000, 1024 * 1024
AT_ONCE = 250  # records that one turn of the loop looks at, for each partition that is being read
DOUBTS_LIMIT = 32  # states that are read for one page, because they may be those of deleted entities
PART_BYTES = 32  # added to the size of each part that is shown, which also limits their number


class KeyPage(NamedTuple):
    """Encoded keys in order, or only their `number`. The next page has the keys `after` this one (b"": there is none).

    With a `problem`, the state store could not be listed, so there may be other keys.
    """

    keys: Sequence[bytes]
    number: int
    running: int
    after: bytes
    problem: str


class Look(NamedTuple):
    """One entity, encoded. `fence` is 0 unless it runs. `parts` has names and values in turn, without those of the library."""

    exists: bool
    owner: str | None
    fence: int
    checkpoint: bytes | None
    parts: Sequence[bytes]
    omitted: int
    version: int
    reminders: Sequence[Sequence[Any]]  # name, method, due, every_s, tries, error
    problem: str
    dicts: Sequence[bytes] = ()  # the names of such fields of a model, because an empty one has no parts
    also_stored: dict[str, int] | None = None  # see `EntityInfo`
    marks: dict[bytes, bytes] | None = (
        None  # the parts in `LAYOUT_MARKS`, and `IMPORTED`; None if parts are omitted
    )


class Lowest:
    """Keeps the lowest keys that begin with `prefix` and follow `after`, each once, in bounded memory."""

    def __init__(self, prefix: bytes, after: bytes) -> None:
        self._prefix = prefix
        self._after = after
        self._keys: set[bytes] = set()
        self.last = b""  # the highest key that is kept, once others were dropped

    def add(self, keys: Iterable[bytes]) -> None:
        prefix, after, last = self._prefix, self._after, self.last
        self._keys.update(
            [key for key in keys if key > after and key.startswith(prefix) and (not last or key <= last)]
        )
        if len(self._keys) > 2 * PAGE_KEYS:
            self.page()

    def page(self) -> list[bytes]:
        keys = sorted(self._keys)
        room = bisect_right(list(accumulate(map(len, keys[:PAGE_KEYS]))), PAGE_BYTES)
        if room < len(keys):
            del keys[room:]
            self._keys, self.last = set(keys), keys[-1]
        return keys


class Catalog:
    """Answers this node and others. `shards` are those that run here. `is_due` says whether the hint of an entity has come."""

    def __init__(
        self,
        site: Site,
        shards: Mapping[bytes, Shard],
        stores: Stores,
        owned: Callable[[Shard], Owned],
        is_due: Callable[[Shard, bytes], bool],
    ) -> None:
        self.site = site
        self._owned, self._is_due = owned, is_due
        self._shards = shards
        self.stores = stores
        self._questions: dict[str, Callable[..., Awaitable[Sequence[Any]]]] = {
            "partitions": self._partitions,
            "keys": self._keys,
            "look": self._look,
        }

    async def answer(self, question: str, *args: object) -> Sequence[Any]:
        """Raises whatever the stores raise, and `SingletonError` while the partition moves. Then the caller should ask again."""
        return await self._questions[question](*args)

    async def serve(self, request: Request) -> None:
        try:
            async with timeout(self.site.clock, ANSWER_S):
                request.reply(list(await self.answer(*request.args)))
        except Exception as error:  # noqa: BLE001 -- whatever the client of a database raises
            request.fail(RemoteError(*exception_parts(error)))

    # The questions. With `anyway`, a node answers from the stores although another one is the owner.

    async def _partitions(self, kind: str, known: Sequence[int]) -> list[int]:
        """The partitions besides the `known` ones that an earlier cluster has left in this node's database."""
        if self.stores.tenancy is None or not self._may_be_durable(kind):
            return []
        database, skipped = self.stores.tenancy.database, set(known)
        names = {encode_name(PartitionName(kind, n)): n for n in range(PARTITIONS) if n not in skipped}
        return [names[name] for name in await database.known(list(names))]

    async def _keys(self, name: bytes, prefix: bytes, after: bytes, counts: bool, anyway: bool) -> KeyPage:
        """An entity may start, save and stop meanwhile. So this looks at those that run both first and last."""
        shard, found = await self._own_shard(name, anyway=anyway), Lowest(prefix, after)

        async def add_states() -> bool:
            seen = False
            async for some in self.stores.key_pages(name):
                found.add(some)
                seen = seen or bool(some)
            return seen

        await self._add_running(shard, found)
        async for some in slices(await self._reminders(name, shard), AT_ONCE):
            found.add([unpack(part)[0] for part in some])
        await self._add_checkpoints(name, found)
        problem = await self._read_states(name, shard, add_states)
        await self._add_running(shard, found)
        keys = found.page() if shard is None else await self._without_deleted(name, shard, found.page())
        running = 0 if shard is None else sum(_fence_of(shard, key) > 0 for key in shard.active.keys() & keys)
        return KeyPage([] if counts else keys, len(keys), running, found.last, problem)

    async def _look(self, name: bytes, key: bytes, limit_bytes: int, anyway: bool) -> Look:
        shard = await self._own_shard(name, anyway=anyway)
        parts: dict[bytes, bytes] = {}

        async def load() -> bool:
            nonlocal parts
            parts = await self.stores.states_of(name).load(name, key)
            return bool(parts)

        from quorate.durable.transactions.parts import VERSION

        checkpoint = state_in(await self.site.store.get(entity_key(name, key)))
        problem = await self._read_states(name, shard, load)
        own = await _reminders_of(key, parts, await self._reminders(name, shard))
        reminders = [[one.title, one.method, one.due, one.every_s, one.tries, one.error] for one in own]
        fence = 0 if shard is None else _fence_of(shard, key)
        exists = bool(fence or checkpoint or (parts and not only_remains(parts)) or reminders)
        shown, omitted, dicts, marks = await _users_parts(parts, limit_bytes)
        also = await _also_stored(parts, reminders=len(own), checkpoint=int(checkpoint is not None))
        if checkpoint is not None and len(checkpoint) > limit_bytes:
            checkpoint, omitted = None, omitted + 1
        owner, version = self.site.directory.owners.get(name), int(parts.get(VERSION, 0))
        return Look(
            exists,
            owner.node if owner else None,
            fence,
            checkpoint,
            shown,
            omitted,
            version,
            reminders,
            problem,
            [] if omitted else dicts,
            also,
            None if omitted else marks,
        )

    # The sources

    async def _own_shard(self, name: bytes, *, anyway: bool) -> Shard | None:
        """The partition, if it runs here. Raises `SingletonError` if another node has to answer, or this one later."""
        site, shard = self.site, self._shards.get(name)
        if shard is not None and shard.begun and not shard.over and shard.lease.valid():
            return shard
        owner = await site.store.get(OWNERS + name)
        if owner is not None and not anyway:
            raise SingletonError(
                f"the shard is starting or stopping on {decode_owner(site.codec, owner).node}"
            )
        return None

    async def _add_running(self, shard: Shard | None, found: Lowest) -> None:
        if shard is not None:
            async for some in slices(list(shard.active), AT_ONCE):
                found.add([key for key in some if _fence_of(shard, key)])

    async def _without_deleted(self, name: bytes, shard: Shard, keys: list[bytes]) -> list[bytes]:
        """Leave out the keys that have only remains. Such an entity is dormant, or due to become so."""
        deleted, doubtful = set[bytes](), list[bytes]()
        async for some in slices(keys, 4 * AT_ONCE):
            for key in some:
                if (one := shard.active.get(key)) is not None and one.dormant:
                    deleted.add(key)
                elif (one is None or one.stage is not Stage.RUNNING) and self._is_due(shard, key):
                    doubtful.append(key)

        async def read() -> bool:
            for key in doubtful[:DOUBTS_LIMIT]:
                parts = await self.stores.states_of(name).load(name, key)
                if only_remains(parts):
                    deleted.add(key)
            return True

        if doubtful:
            await self._read_states(name, shard, read)
        return [key for key in keys if key not in deleted]

    async def _reminders(self, name: bytes, shard: Shard | None) -> dict[bytes, bytes]:
        if shard is not None and not self.stores.has_reminders(name):
            return {}
        return await self.stores.reminders.load(reminders_of(name), b"")

    async def _add_checkpoints(self, name: bytes, found: Lowest) -> None:
        head, after = entity_key(name, b""), b""
        while True:
            items = await self.site.store.page(head, after, AT_ONCE)
            found.add([waits_for(one, head) or one.key[len(head) :] for one in items if state_in(one)])
            if len(items) < AT_ONCE:
                return
            after = items[-1].key
            await asyncio.sleep(0)

    async def _read_states(
        self, name: bytes, shard: Shard | None, read: Callable[[], Awaitable[bool]]
    ) -> str:
        """If the partition may have stored states, await `read()`, which says whether it has found any.

        Returns why they cannot be read, or "".
        """
        store = self.site.store
        stored = Stored.decode(
            await store.get(STORED + name) if shard is None else store.peek(STORED + name).value
        )
        states = self.stores.homes.of(stored).states
        inherited = self.stores.tenancy is not None and self._may_be_durable(partition_named(name).kind)
        if not stored.store and not inherited:
            return ""
        if stored.store not in ("", states.name):
            return (
                f"the states are in {stored.store}, but {self.site.node.name} uses {states.name}. Start a node that exports "
                "the class, with the right `states`"
            )

        async def attempt() -> str:
            states = self.stores.states_of(name)
            try:
                found = await read()
                while states is not (states := self.stores.states_of(name)):  # they have moved meanwhile
                    found = await read()
            except StateUnavailable as error:
                return str(error)
            if not found and stored.store and not stored.only_read and await states.fence(name) is None:
                return f"the state store ({states.name}) has lost the states. To go on, run `quorate accept-states`"
            return ""

        # An owner makes one call at a time to its state store.
        return await (
            attempt() if shard is None else self._owned(shard).run(attempt, patience_s=LOAD_S).result()
        )

    def _may_be_durable(self, kind: str) -> bool:
        found = self.site.runnable(kind)
        return found is None or description_of(found).durable


def _fence_of(shard: Shard, key: bytes) -> int:
    """The fence of an entity that runs, or 0."""
    one = shard.active.get(key)
    return one.fence if one is not None and one.stage in MAY_SAVE and not one.dormant else 0


async def _reminders_of(
    key: bytes, parts: Mapping[bytes, bytes], shared: Mapping[bytes, bytes]
) -> list[Reminder]:
    """The reminders of an entity: in the `parts` of its state, and among those that its partition has in the coordination store."""
    from quorate.durable.reminders import rows

    found: dict[str, Reminder] = {}
    async for some in slices(parts.items(), AT_ONCE):
        for part, data in some:
            if part.startswith(rows.PREFIX):
                name = part.removeprefix(rows.PREFIX).decode()
                found[name] = rows.decode_row(key, name, data)
    async for some in slices(shared.items(), AT_ONCE):
        for part, data in some:
            of, name = unpack(part)
            if of == key:
                found[name] = Reminder.decode(part, data)
    return list(found.values())


async def _also_stored(parts: Mapping[bytes, bytes], **counts: int) -> dict[str, int]:
    from quorate.durable.transactions.parts import FORMER

    kinds = {"replies": REPLY, "outbox": ROWS + b"\0", "marks": MARKS, "before_upgrade": FORMER}
    async for some in slices(parts, 4 * AT_ONCE):
        own = [part for part in some if not part[0]]
        for kind, prefix in kinds.items():
            counts[kind] = counts.get(kind, 0) + sum(part.startswith(prefix) for part in own)
    return {kind: count for kind, count in counts.items() if count}


async def _users_parts(
    parts: Mapping[bytes, bytes], room_bytes: int
) -> tuple[list[bytes], int, list[bytes], dict[bytes, bytes]]:
    """The names and values of the parts that fit, the number of the others, `Look.dicts` and `Look.marks`."""
    marks: dict[bytes, bytes] = {}
    dicts: list[bytes] = []
    shown: list[bytes] = []
    omitted = 0
    async for some in slices(parts.items(), 10 * AT_ONCE):
        for part, value in some:
            if part.startswith(b"\0"):
                from quorate.durable.models.layout import LAYOUT_MARKS, ORDERS
                from quorate.durable.transactions.parts import IMPORTED

                if part.startswith(LAYOUT_MARKS) or part == IMPORTED:
                    marks[part] = value
                if part.startswith(order := ORDERS + b"\0"):
                    dicts.append(part.removeprefix(order))
                continue
            if (size_bytes := len(part) + len(value) + PART_BYTES) <= room_bytes:
                shown += part, value
                room_bytes -= size_bytes
            else:
                omitted += 1
    return shown, omitted, dicts, marks
