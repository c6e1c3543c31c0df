"""The `states` of a test, and the limits that tables in memory lack.

A `Sandbox` keeps states in tables, which take a write of any size. Raft refuses a large one, so a test could pass with a class that
fails in production. `VoterLimits` refuses such a write too, and `RaftAdvice` stores it with a warning.
"""

import logging
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress

from quorate.consensus import VALUE_LIMIT_BYTES
from quorate.consensus.state.commands import COMMAND_LIMIT_BYTES
from quorate.core import ConfigError, DecodeError, Subject, TooLarge
from quorate.core.values.passwords import without_password
from quorate.durable.stores import buckets, journal
from quorate.durable.stores.layout import COORDINATION, TABLES, VOTERS
from quorate.durable.stores.port import Changes, Fence, StateWrite
from quorate.registry.records.keys import decode_name, sized

from .state_tables import Ask, SimStates
from .tables import Tables

log = logging.getLogger("quorate.registry")

BucketSizes = defaultdict[tuple[bytes, bytes], Counter[bytes]]
"""By owner and key: the bytes that each bucket of a state would have in the coordination store."""


def require_states(states: object, *, has_database: bool | None = None) -> None:
    """Raises `ConfigError` unless a test can have these `states`. `has_database` is about its store; None: any will do."""
    if states is not None and states not in (COORDINATION, VOTERS, TABLES):
        shown = repr(without_password(states)) if isinstance(states, str) else f"a {type(states).__name__}"
        raise ConfigError(
            f'states must be "coordination", "voters" or "tables", not {shown:.100}. A test connects to no database: '
            'for states in any database, use "tables"'
        )
    if states == TABLES and has_database is False:
        raise ConfigError('states="tables" needs a store in a database: add store="sql"')
    if states in (COORDINATION, VOTERS) and has_database:
        raise ConfigError(f'states="{states}" needs the store raft or pysyncobj: leave out store="sql"')


class VoterLimits(SimStates):
    """Raises `TooLarge` as `states="voters"` does."""

    async def write(self, owner: bytes, key: bytes, fence: Fence, changes: Changes, since: Fence) -> None:
        journal.records_of(sized(owner) + sized(key), changes)
        await super().write(owner, key, fence, changes, since)

    async def save_all(self, writes: Sequence[StateWrite]) -> Sequence[bool]:
        if all(_fits_voters(one.owner, key, own) for one in writes for key, own in one.states.items()):
            return await super().save_all(writes)
        return [False] * len(writes)  # each is made again by `write`


class RaftAdvice(SimStates):
    """Warns once of each state with a write that either of Raft's state stores would refuse. `sizes` outlives the node."""

    def __init__(self, ask: Ask, sizes: BucketSizes) -> None:
        super().__init__(ask)
        self._sizes = sizes
        self._warned: set[tuple[bytes, bytes]] = set()

    def _store(self, tables: Tables, writes: Sequence[StateWrite], *, adds: bool) -> list[bool]:
        for write in writes:
            for key, changes in write.states.items():
                self._check(write.owner, key, tables.states.get(write.owner, {}).get(key, {}), changes)
        return super()._store(tables, writes, adds=adds)

    def _check(self, owner: bytes, key: bytes, parts: Mapping[bytes, bytes], changes: Changes) -> None:
        if not changes or (owner, key) in self._warned:
            return
        if not parts:  # it may have been deleted with its owner
            self._sizes.pop((owner, key), None)
        if not _fits_voters(owner, key, changes):
            self._warn(owner, key, f"the changes of one message have over {VALUE_LIMIT_BYTES} bytes")
        elif not _fits_buckets(self._sizes[owner, key], parts, changes):
            self._warn(owner, key, 'the state has outgrown the coordination store, and needs states="voters"')

    def _warn(self, owner: bytes, key: bytes, why: str) -> None:
        self._warned.add((owner, key))
        with suppress(DecodeError):  # a page of hints is no state of the user
            name = decode_name(key or owner)
            log.warning(
                "a write of %r is too large for Raft, which can refuse it with TooLarge: %s. Write less, or keep the states in a "
                'database. To test with the real limits, give the Sandbox states="coordination", "voters" or "tables" [advice]',
                *(name, why),
                extra=Subject(None, name).fields(),
            )


def _fits_voters(owner: bytes, key: bytes, changes: Changes) -> bool:
    try:
        journal.records_of(sized(owner) + sized(key), changes)
    except TooLarge:
        return False
    return True


def _fits_buckets(sizes: Counter[bytes], parts: Mapping[bytes, bytes], changes: Changes) -> bool:
    """Apply the changes of these `parts` to the `sizes` of their buckets. A change of many parts rewrites all that it touches."""
    touched = buckets.by_bucket(b"", changes)
    for bucket, own in touched.items():
        for part, value in own.items():
            if not part.startswith(buckets.REPLY):  # those can be stored apart
                sizes[bucket] += _part_bytes(part, value) - _part_bytes(part, parts.get(part))
    touched_bytes = [sizes[bucket] for bucket in touched]
    if len(changes) > buckets.ROWS_LIMIT and sum(touched_bytes) > COMMAND_LIMIT_BYTES:
        return False
    return max(touched_bytes) <= VALUE_LIMIT_BYTES


def _part_bytes(part: bytes, value: bytes | None) -> int:
    return 0 if value is None else len(part) + len(value)
