"""Warns of a state that outgrows the coordination store, while small changes of it still succeed."""

import logging
from math import inf

from quorate.consensus import VALUE_LIMIT_BYTES, Store
from quorate.core import DecodeError, Subject
from quorate.registry.records.keys import decode_name

from .buckets import BUCKETS
from .port import Changes

log = logging.getLogger("quorate.registry")

SAMPLE_BYTES = VALUE_LIMIT_BYTES // 16
WARNINGS = 10  # of one node


class Sizes:
    """Measuring reads all buckets. So it is done once in `SAMPLE_BYTES` of changes, for the state that is changed then."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._left_bytes: float = SAMPLE_BYTES
        self._warned: set[bytes] = set()

    def changing(self, owner: bytes, key: bytes, state: bytes, changes: Changes) -> None:
        """`state` begins the keys of its records."""
        self._left_bytes -= sum(map(len, changes)) + sum(map(len, filter(None, changes.values())))
        if self._left_bytes > 0 or state in self._warned:
            return
        self._left_bytes = SAMPLE_BYTES
        runs = (self._store.peek_range(b"%s%c" % (state, number)).value for number in range(BUCKETS))
        size_bytes = sum(len(record.value) for records in runs for record in records)
        if size_bytes <= VALUE_LIMIT_BYTES:
            return
        self._warned.add(state)
        if len(self._warned) >= WARNINGS:
            self._left_bytes = inf
        try:
            name = decode_name(key or owner)
        except DecodeError:  # such as a page of hints
            name = (owner, key)
        log.warning(
            "the state of %r takes %d bytes in the coordination store, over the limit of %d. Every node keeps it in memory, and a "
            "change of many rows can fail with TooLarge. Use a database: `quorate states move`",
            *(name, size_bytes, VALUE_LIMIT_BYTES),
            extra=Subject(None, name).fields(),
        )
