"""The far hints of a partition, in pages by their time. An owner reads a page only when its first hint is near.

    PAGE <start> <width>   the key of a page, and the name of its own hint in the front
    <hint> <key>           a part of a page

The further away a page is, the wider it is. So the front names few pages, however many hints there are.

The pages have an owner of their own in the state store, so that they are not among the keys of the partition's
entities. So no write has both a page and the front. A hint is written to its new place before it is deleted from the old one,
and the old place is anchored to the new one in between (`stores/losses.py`).
"""

from collections.abc import Mapping
from math import floor, log2
from struct import Struct

from quorate.core import slices
from quorate.durable.stores.hints import EXPIRING, FLUSHED, Front
from quorate.durable.stores.owned import Owned
from quorate.registry.records.hint import HINT_BYTES, Hint

FAR_S = 600.0
FAR_LIMIT = 16  # far hints that may stay in the front
EARLY_S = 60.0  # by which a page is read before its first hint
PAGE = b"\0page1"  # no encoded name begins like it; the digit is the version
_SPAN = Struct(">QQ")


def is_page(key: bytes) -> bool:
    return key.startswith(PAGE) and not key.startswith(EXPIRING)


def _page_for(at: float, now: float) -> bytes:
    width_s = 1 << floor(log2((at - now) / 4))
    return PAGE + _SPAN.pack(int(at) // width_s * width_s, width_s)


def _spans(page: bytes, at: float) -> bool:
    start, width_s = _SPAN.unpack_from(page, len(PAGE))
    return bool(start <= at < start + width_s)


class Pages:
    """The pages of one ownership. Make one call at a time. Each raises what `Owned` raises, and can then be repeated."""

    def __init__(self, owned: Owned) -> None:
        self._owned = owned
        self._annex: Owned | None = None

    async def spill(self, front: Front, now: float) -> list[bytes]:
        """If the front has many far hints, move them to pages. Returns their keys."""
        far: dict[bytes, dict[bytes, bytes]] = {}
        async for some in slices(list(front.stored.items()), FLUSHED):
            for key, data in some:
                if not is_page(key) and (hint := Hint.decode(data)).left_s(now) > FAR_S:
                    far.setdefault(_page_for(hint.at, now), {})[key] = data
        if sum(map(len, far.values())) <= FAR_LIMIT:
            return []
        for page, hints in far.items():
            at = Hint.decode(min(hints.values())).at - EARLY_S
            front.add(page, Hint(at, at - now).encode())
        await self._owned.flush(front)
        moved: list[bytes] = []
        for page, hints in far.items():
            await self._change(front, page, {hint + key: b"1" for key, hint in hints.items()})
            moved += [key for key, hint in hints.items() if front.remove(key, hint)]
        await self._owned.flush(front)
        return moved

    async def unload(self, front: Front, page: bytes) -> None:
        """Move the hints of a page to the front, and delete the page."""
        _, parts = await self._store().load(page).result()
        async for some in slices(parts, FLUSHED):
            for part in some:
                front.add(part[HINT_BYTES:], part[:HINT_BYTES])
        await self._owned.flush(front)
        await self._change(front, page, dict.fromkeys(parts))
        front.follow(page, None)
        await self._owned.flush(front)

    async def drop(self, front: Front, outdated: Mapping[bytes, bytes]) -> None:
        """Delete hints, by key, whose states have had another time since."""
        for page in list(filter(is_page, front.stored)):
            parts = [hint + key for key, hint in outdated.items() if _spans(page, Hint.decode(hint).at)]
            await self._change(front, page, dict.fromkeys(parts))

    async def _change(self, front: Front, page: bytes, changes: Mapping[bytes, bytes | None]) -> None:
        """The changes depend on the earlier writes of the partition, and its later ones on them."""
        if not changes:
            return
        owned, annex = self._owned, self._store()
        if anchors := owned.needs_anchors:
            await annex.overwrite(page, {}).result()
            await owned.touch(front.claim).result()
        async for some in slices(changes.items(), FLUSHED):
            await annex.overwrite(page, dict(some)).result()
        if anchors:
            await owned.touch(front.claim).result()
            await annex.overwrite(page, {}).result()

    def _store(self) -> Owned:
        if self._annex is None:
            self._annex = self._owned.annex()
        return self._annex
