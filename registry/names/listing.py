"""Lists all names of the cluster, those of processes and those of singletons, one page at a time.

    page, after = await names_page(store, codec, "billing/")
    while after:
        more, after = await names_page(store, codec, "billing/", after)

Each page is linearizable. A name that is added or removed between two pages may or may not be listed.
"""

import heapq
from dataclasses import dataclass

from quorate.consensus import KeyValue, Store
from quorate.core import Codec, DecodeError, Pid
from quorate.registry.records.keys import NAMES, OWNERS, WANTS, decode_name, encode_prefix, is_partition
from quorate.registry.records.singleton_records import decode_owner, decode_spec

from .registration import decode_entry

PAGE = 500  # names
PAGE_BYTES = 1024 * 1024  # of keys and metadata; a reply to a command-line client has at most 4 MiB


@dataclass(frozen=True, slots=True)
class Listed:
    """A name and its owner: a process, or a singleton of the class `kind`, which may have no owner right now."""

    name: object
    node: str | None
    fence: int
    pid: Pid | None = None
    kind: str | None = None
    metadata: object = None
    paused: bool = False


async def names_page(
    store: Store, codec: Codec, prefix: str = "", after: bytes = b"", *, timeout_s: float | None = None
) -> tuple[list[Listed], bytes]:
    """Return a page of the names that begin with `prefix`, and `after` for the next page (b"": there is none).

    Raises `NoQuorum`.
    """
    head = encode_prefix(prefix)
    rest = [
        await store.page(kind + head, kind + after, PAGE + 1, timeout_s=timeout_s) for kind in (NAMES, WANTS)
    ]
    found: list[Listed] = []
    size_bytes = 0
    for count, item in enumerate(heapq.merge(*rest, key=_name_in)):
        if count == PAGE or size_bytes > PAGE_BYTES:
            return found, after
        after = _name_in(item)
        size_bytes += len(after) + len(item.value)
        if not is_partition(after):
            found.append(_listed(store, codec, item, after))
    return found, b""


async def first_registered(store: Store, codec: Codec, limit: int) -> list[Listed]:
    """Return the first names of processes, without singletons. Raises `NoQuorum`."""
    return [_listed(store, codec, item, _name_in(item)) for item in await store.page(NAMES, NAMES, limit)]


def _name_in(item: KeyValue) -> bytes:
    """The encoded name in the key of a record."""
    return item.key[len(NAMES if item.key.startswith(NAMES) else WANTS) :]


def _listed(store: Store, codec: Codec, item: KeyValue, name: bytes) -> Listed:
    try:
        if item.key.startswith(NAMES):
            entry = decode_entry(codec, item)
            return Listed(entry.name, entry.pid.node, entry.fence, pid=entry.pid, metadata=entry.metadata)
        want = decode_spec(codec, item)
        stopped = want.partitioned and (want.paused or want.removed)
        record = None if stopped else store.peek(OWNERS + (want.partition(name) or name)).value
        own = decode_owner(codec, record) if record is not None else None
    except DecodeError:
        # This node does not have the classes that it needs to decode the record.
        return Listed(decode_name(name), None, item.create_revision)
    return Listed(
        want.key, own.node if own else None, own.fence if own else 0, kind=want.kind, paused=want.paused
    )
