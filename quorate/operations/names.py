"""What a node does for `quorate whereis`, `quorate release` and the view of the names."""

import asyncio
import logging
from collections import Counter
from typing import Any

from quorate.consensus import Store
from quorate.core import ConfigError, DecodeError, ProcessNode, safe_repr
from quorate.registry import Registry, Singletons
from quorate.registry.names.survey import (
    AVAILABLE,
    GROUP,
    LOCK,
    PROCESS,
    Holding,
    NameSurvey,
    Party,
    Sighting,
)
from quorate.registry.records.keys import WANTS, encode_name
from quorate.registry.records.literals import text_of_key
from quorate.registry.survey import shown

from . import inspection
from .typed_names import name_meant

log = logging.getLogger("quorate.node")

PARTIES_LIMIT = 100  # waiters or members of one name
METADATA_LIMIT = 2000  # characters, on the page
DEPTH_LIMIT = 10_000  # rows through which the view can page


class NameOperations:
    """Arguments and results are plain values. Ages compare this node's wall clock with that of the record's writer."""

    def __init__(self, node: ProcessNode, store: Store, registry: Registry, singletons: Singletons) -> None:
        self._node = node
        self._store = store
        self._singletons = singletons
        self._survey = NameSurvey(registry)

    async def whereis(self, typed: object) -> dict[str, Any] | None:
        name = await name_meant(typed, self._exists)
        held = await self._survey.lookup(name, PARTIES_LIMIT)
        if held is not None:
            assert held.entry is not None and held.holder is not None
            return {
                **inspection.registered(held.entry),
                **self._party(held.holder),
                "lock": held.kind == LOCK if held.holder.origin else None,
                "waiting": held.count,
                "waiters": [self._party(one) for one in held.others],
            }
        found = self._singletons.status_of(name)
        return None if found is None else inspection.singleton(found) | self._place_of(found.owner or "")

    async def release(self, typed: object, fence: int, force: bool) -> str:
        name = await name_meant(typed, self._exists)
        how = ", by force" if force else ""
        log.warning("%s: an operator asks to release %r with fence %d%s", self._node.name, name, fence, how)
        return await self._survey.release(name, fence, force=force)

    async def search(self, text: str, offset: int, limit: int, names: bool) -> dict[str, Any]:
        """Count all names, and list some of those whose kind is `text`, or (with `names`) that contain it."""
        if offset > DEPTH_LIMIT:
            raise ConfigError(
                f"only the first {DEPTH_LIMIT:,} names are listed; use the filter, or `quorate names`"
            )
        text, total = text.lower(), 0
        counts: Counter[str] = Counter(dict.fromkeys((LOCK, PROCESS, AVAILABLE, GROUP), 0))
        first: list[tuple[bool, bool, float, bytes, str]] = []
        async for some in self._survey.scan():
            counts.update(one.kind for one in some)
            matches = [one for one in some if text in ("", one.kind) or (names and _contains(one.name, text))]
            total += len(matches)
            first = sorted([*first, *map(_rank, matches)])[: offset + limit]
        rows = []
        for *_, name, kind in first[offset:]:
            if held := self._survey.peek(kind, name, 1):
                rows.append(self._row(name, held))
            await asyncio.sleep(0)  # its metadata may have been large
        return {"counts": dict(counts), "total": total, "rows": rows}

    def one(self, id: bytes, with_metadata: bool) -> dict[str, Any] | None:
        """A row with its waiters or members. The metadata is text, and leaves this node only if it is asked for."""
        kind, _, name = id.partition(b"/")
        held = self._survey.peek(kind.decode(errors="replace"), name, PARTIES_LIMIT)
        if held is None:
            return None
        metadata = held.entry.metadata if held.entry else None
        return self._row(name, held) | {
            "others": [self._party(one) for one in held.others],
            "has_metadata": metadata is not None,
            "metadata": safe_repr(metadata, METADATA_LIMIT)
            if with_metadata and metadata is not None
            else None,
        }

    async def _exists(self, name: object) -> bool:
        """Asks the store, because this node's copy may lack the name that would make a command ambiguous."""
        return bool(await self._survey.lookup(name) or await self._store.get(WANTS + encode_name(name)))

    def _row(self, name: bytes, held: Holding) -> dict[str, Any]:
        return {
            "id": held.kind.encode() + b"/" + name,
            "name": _listed(name),
            "kind": held.kind,
            "holder": held.holder and self._party(held.holder),
            "fence": held.entry.fence if held.entry else 0,
            "count": held.count,
            "waited_s": self._party(held.others[0])["age_s"] if held.others else None,
        }

    def _party(self, party: Party) -> dict[str, Any]:
        origin, found = party.origin, {"node": party.pid.node, "pid": str(party.pid)}
        if origin is None:
            return {**found, **self._place_of(party.pid.node), "age_s": None}
        return {
            **found,
            "hostname": origin.hostname or None,
            "process_id": origin.process_id or None,
            "age_s": round(max(0.0, self._node.lowlevel.runtime.clock.wall() - origin.since), 1),
        }

    def _place_of(self, node: str) -> dict[str, Any]:
        member = self._singletons.lowlevel.survey.directory.members.get(node)
        if member is None:
            return {"hostname": None, "process_id": None}
        return {"hostname": member.hostname or None, "process_id": member.process_id or None}


def _rank(one: Sighting) -> tuple[bool, bool, float, bytes, str]:
    """Locks with waiters come first, then other locks, each with the oldest first. The rest follow by name."""
    return not one.is_awaited, one.kind != LOCK, one.since, one.name, one.kind


def _contains(name: bytes, text: str) -> bool:
    try:
        return text in shown(name).lower()
    except DecodeError:
        return False


def _listed(name: bytes) -> str:
    try:
        return text_of_key(name)
    except DecodeError:
        return repr(name)
