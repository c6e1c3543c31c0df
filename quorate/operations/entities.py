"""What a node does for `quorate entities` and for the operator's page. Classes are given by name, and keys as text (`literals.py`)."""

import asyncio
import json
import zlib
from collections.abc import Callable, Mapping
from contextlib import aclosing, suppress
from math import inf
from typing import Any

from quorate.core import ProcessNode, QuorateError, slices
from quorate.registry import NotASingleton, Singletons
from quorate.registry.placement.identities import identity_of
from quorate.registry.records.keys import decode_name, encode_prefix, partition_of
lazy from quorate.durable.entities.catalog import AT_ONCE
lazy from quorate.durable.entities.coverage import Coverage, partitions_by_class
lazy from quorate.durable.hosting.node_storage import node_storage

PAGE_KEYS, PAGE_CHARACTERS = 10_000, 512 * 1024  # in one reply
STATE_BYTES = 1024 * 1024
IMPORT_S = 60.0  # for one entity, which may have to finish its work and stop
COUNTED_S = 5.0  # between two counts for the page, at least
PARTITION_S, KEY_S = 0.01, 0.0005  # of that pause, for each that was counted: some 40 times its cost
NUMBER_BYTES = 2  # of the partition in a cursor


class EntityOperations:
    """Adds the operations to a node. Their arguments and results are plain values."""

    def __init__(self, node: ProcessNode, singletons: Callable[[], Singletons]) -> None:
        self._clock = node.lowlevel.runtime.clock
        self._singletons = singletons
        self._known: list[str] = []  # the classes, as they were last read
        self._counts: list[dict[str, Any]] | None = None
        self._counted_at = self._due = -inf
        node.lowlevel.admin.add("entity_classes", self._classes)
        node.lowlevel.admin.add("entity_keys", self._keys)
        node.lowlevel.admin.add("entity", self._show)
        node.lowlevel.admin.add("delete_entity", self._delete)
        node.lowlevel.admin.add("export_entity", self._export)
        node.lowlevel.admin.add("import_entities", self._import)

    def last_counts(self) -> list[dict[str, Any]] | None:
        """The classes as they were last counted, or None before that. If the counts are old, this begins to count again."""
        now = self._clock.monotonic()
        if now >= self._due:
            self._due = inf
            self._singletons().lowlevel.site.task(self._count_again())
        age = {"age_s": now - self._counted_at}
        return None if self._counts is None else [one | age for one in self._counts]

    async def _count_again(self) -> None:
        work_s = 0.0
        try:
            with suppress(QuorateError):  # the age of the last counts shows it
                self._counts, self._counted_at = await self._count(), self._clock.monotonic()
                work_s = sum(one["partitions"] * PARTITION_S + one["count"] * KEY_S for one in self._counts)
        finally:
            self._due = self._clock.monotonic() + max(COUNTED_S, work_s)

    async def _classes(self, fresh: Any) -> object:
        return [one | {"age_s": 0.0} for one in await self._count()] if fresh else self.last_counts()

    async def _count(self) -> list[dict[str, Any]]:
        found = []
        for kind in await self._kinds():
            coverage = Coverage(node_storage(self._singletons()).catalog, kind)
            numbers = await coverage.partitions()
            count, running = await coverage.count(numbers, b"")
            if numbers or coverage.missing:
                counts = {"count": count, "running": running, "partitions": len(numbers)}
                found.append({"class": kind, **counts, "missing": _by_reason(coverage.missing)})
        return found

    async def _kinds(self) -> list[str]:
        """The identities of the classes that have partitions, or are exported."""
        site = self._singletons().lowlevel.site
        used = await partitions_by_class(site.store)
        exported = {kind for member in site.directory.members.values() for kind in member.exports}
        return sorted({*used, *(identity_of(site.store, kind) for kind in exported | site.kinds())})

    async def _coverage(self, name: object) -> Coverage:
        return Coverage(node_storage(self._singletons()).catalog, await self.identity(name))

    async def identity(self, name: object) -> str:
        """The identity of the class that an operator has named. Raises `NotASingleton`."""
        # An export asks for each entity, and `_kinds` reads the records of all partitions.
        if (kind := await self._among(self._known, name)) is not None:
            return kind
        self._known = kinds = await self._kinds()
        if (kind := await self._among(kinds, name)) is not None:
            return kind
        raise NotASingleton(
            f"the cluster knows no class {name!r:.200}; it knows {', '.join(map(repr, kinds[:50])) or 'none'}"
        )

    async def _among(self, kinds: list[str], name: object) -> str | None:
        for given in (str(name), str(name).replace(":", ".")):
            if (kind := await self._singletons().lowlevel.confirmed_identity(given)) in kinds:
                return kind
        return None

    async def _keys(self, args: Any) -> object:
        """The cursor `after` is the number of a partition, and the last key that was listed of it."""
        from quorate.registry.records.literals import text_of_key

        kind, prefix, after, limit = args
        coverage, limit = await self._coverage(kind), max(1, min(int(limit), PAGE_KEYS))
        first, last = int.from_bytes(after[:NUMBER_BYTES], "big"), bytes(after[NUMBER_BYTES:])
        numbers = [number for number in await coverage.partitions() if number >= first]
        texts: list[str] = []
        room = PAGE_CHARACTERS
        start = last if numbers[:1] == [first] else b""
        async with aclosing(coverage.pages(numbers, encode_prefix(str(prefix)), start)) as pages:
            async for number, page in pages:
                async for some in slices(page.keys, AT_ONCE):
                    for key in some:
                        texts.append(text_of_key(key))
                        room -= len(texts[-1])
                        if len(texts) >= limit or room <= 0:
                            missing = {n: why for n, why in coverage.missing.items() if first <= n <= number}
                            cursor = number.to_bytes(NUMBER_BYTES, "big") + key
                            return {"keys": texts, "after": cursor, "missing": _by_reason(missing)}
        missing = {n: why for n, why in coverage.missing.items() if first <= n}
        return {"keys": texts, "after": b"", "missing": _by_reason(missing)}

    async def _show(self, args: Any) -> object:
        from quorate.durable.entities.contents import plain_state
        from quorate.registry.records.literals import key_in, text_of_key

        kind, text, limit_bytes = args
        coverage, key = await self._coverage(kind), key_in(str(text))
        look = await coverage.look(key, min(int(limit_bytes), STATE_BYTES))
        if look is None:
            return None
        state, version = await plain_state(look)
        fields = ("name", "method", "at", "every_s", "tries", "error")
        return {
            "class": coverage.kind,
            "key": text_of_key(key),
            "partition": partition_of(coverage.kind, key).number,
            "owner": look.owner,
            "running": look.fence > 0 or (None if coverage.missing else False),
            "fence": look.fence or None,
            "state": state,
            "version": version,
            "omitted": look.omitted,
            "also_stored": look.also_stored,
            "missing": _by_reason(coverage.missing),
            "reminders": [dict(zip(fields, one, strict=False)) for one in sorted(look.reminders, key=_due)],
        }

    async def _export(self, args: Any) -> object:
        from quorate.durable.entities.lines import line_of
        from quorate.registry.records.literals import key_in

        kind, text, limit_bytes = args
        coverage, key = await self._coverage(kind), key_in(str(text))
        if (look := await coverage.look(key, min(int(limit_bytes), STATE_BYTES))) is None:
            return None
        more = {"partition": partition_of(coverage.kind, key).number, "missing": _by_reason(coverage.missing)}
        return await line_of(coverage.kind, key, look) | more

    async def _import(self, args: Any) -> object:
        """The outcome of each line, and a remark. A line that is too long for a request arrives compressed."""
        from quorate.durable.entities.lines import LINE_CHARACTERS

        kind, texts, options = args
        entities = self._singletons().lowlevel.entities_named(await self.identity(kind), IMPORT_S)

        async def one(text: str | bytes) -> list[str]:
            if isinstance(text, bytes):
                text = zlib.decompressobj().decompress(text, LINE_CHARACTERS)
            line = json.loads(text)
            try:
                outcome = await entities.import_state(line, **options)
            except (QuorateError, ValueError) as error:
                is_certain = options["dry_run"] or getattr(error, "outcome", "no") == "no"
                return ["refused" if is_certain else "unknown", f"{line['key']}: {error}"]
            if outcome == "repeated":
                cure = 'To undo the later changes, give it a new "last_import", and use --overwrite'
                return [outcome, f"{line['key']}: skipped, because it was imported before. {cure}"]
            lacks = outcome == "created" and line.get("reminders")
            return [outcome, f"{line['key']}: its reminders are not imported" if lacks else ""]

        return await asyncio.gather(*map(one, texts))

    async def _delete(self, args: Any) -> object:
        from quorate.registry.records.literals import key_in

        kind, text = args
        coverage = await self._coverage(kind)
        return (
            await self._singletons()
            .lowlevel.entities_named(coverage.kind)
            .delete(decode_name(key_in(str(text))))
        )


def _due(reminder: Any) -> float:
    return float(reminder[2])


def _by_reason(missing: Mapping[int, str]) -> list[dict[str, Any]]:
    numbers: dict[str, list[int]] = {}
    for number, why in sorted(missing.items()):
        numbers.setdefault(why, []).append(number)
    return [{"partitions": some, "why": why} for why, some in numbers.items()]
