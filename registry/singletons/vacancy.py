"""How an owner releases a partition of entities that has no work. `ownership_machine.py` decides when it can.

The shard ends first, in the turn in which it was found idle. So nothing is written after the time of its next work was taken, and later
messages return to their routers, in order. Then one transaction ends the ownership:

    deleted   the owner, the assignment, the record for new fences, an empty checkpoint, and `HAS_HINTS` if nothing is due
    changed   the spec says `released`, and when to start the partition; `IN_USE` gets the last write to a database
    kept      `STORED`, the states, and the history if anything depends on it

A partition is released while its spec says so and it has no assignment. Writing the plain spec starts it: for a message
(`routing/demand.py`), or for a hint (`released.py`). A needless start is always harmless. Fences are revisions, so they keep growing.

Only a cluster with the record `RELEASES` does this: one whose entities no release before 0.4.0 has run, or whose operator has run
`quorate states move`. Programs for those releases may expect that each partition has an owner.

The leader releases a partition whose node has left, if its next owner would find nothing to do: nothing may be due in it, and the
leader knows that its class parks no states. The history stays, because the node may have had another version of the class.
"""

from math import inf

from quorate.consensus import Compare, Delete, Get, KeyValue, Op, Put, absent, unchanged
from quorate.core import DecodeError
from quorate.registry.custody.keeper import Keeper
from quorate.registry.custody.tenure import Tenure
from quorate.registry.records.keys import (
    ASSIGNMENTS,
    CHECKPOINTS,
    HAS_HINTS,
    HISTORIES,
    NEW_FENCES,
    OWNERS,
    PARTITION,
    PARTITIONS,
    RELEASES,
    STORED,
    WANTS,
    PartitionName,
    encode_name,
    partition_named,
)
from quorate.registry.records.singleton_records import (
    OwnerRecord,
    decode_checkpoint,
    decode_owner,
    encode_released,
)
from quorate.registry.shards.lease import revision_of
from quorate.registry.shards.site import Site
from quorate.registry.states.hints import Hint

NEAR_RESTS = 3  # a partition stays if it has work within so many times its rest. It is started one rest before its work
KEEP_HISTORY = range(0, PARTITIONS, 32)  # by a history, all releases tell that a class has had entities


def may_vacate(keeper: Keeper, tenure: Tenure) -> bool:
    """A pinned partition stays, so that the operator sees the pin."""
    site, name, rest_s = keeper.site, tenure.lease.name, tenure.shard.keys.rest_s()
    spec = site.directory.wants.get(name)
    if rest_s is None or spec is None or spec.is_placed or name in site.directory.failures:
        return False
    allowed = site.directory.allows_releases() and tenure.lease.valid()
    return allowed and tenure.is_settled() and tenure.shard.idle_s() > NEAR_RESTS * rest_s


def orphan_release(keeper: Keeper, name: bytes) -> tuple[list[Compare], list[Op]] | None:
    """The transaction that releases an orphan, or None if that needs an owner. The caller guards its spec and its assignment."""
    site = keeper.site
    directory, stores, kind = site.directory, site.stores, site.kind_of(name)
    if kind is None or kind._quorate_hands_over or not directory.allows_releases():
        return None
    if stores.has_hints(name) or stores.has_reminders(name) or name in directory.failures:
        return None
    if _has_states(site, keeper.histories.checkpoint(name)):
        return None
    guards = [absent(OWNERS + name), absent(HAS_HINTS + name), *keeper.histories.as_known(name)]
    released = Put(WANTS + name, encode_released(site.codec, directory.wants[name], b""))
    return guards, [released, Delete(ASSIGNMENTS + name)]


def _has_states(site: Site, checkpoint: KeyValue | None) -> bool:
    """Whether the checkpoint of a partition has states that an owner has to save in their own records, or cannot be read."""
    if checkpoint is None:
        return False
    try:
        return decode_checkpoint(site.codec, checkpoint).data != site.encode_state({}, "states")
    except DecodeError:
        return True


def _class_has_history(site: Site, name: bytes) -> bool:
    """Whether the class of this partition has another history that is never deleted."""
    part = partition_named(name)
    keys = (HISTORIES + encode_name(PartitionName(part.kind, number)) for number in KEEP_HISTORY)
    return part.number not in KEEP_HISTORY and any(site.store.peek(key).value for key in keys)


class Vacancy:
    """The transaction for an ownership that `may_vacate` in this turn."""

    def __init__(self, keeper: Keeper, tenure: Tenure) -> None:
        site, lease, shard = keeper.site, tenure.lease, tenure.shard
        self._lease, name = lease, lease.name
        spec, history = site.directory.wants[name], tenure.still_missing()
        left_s = shard.idle_s() - (shard.keys.rest_s() or 0.0)
        hint = b"" if left_s == inf else Hint(site.clock.wall() + left_s, left_s).encode()
        needless = [NEW_FENCES] if hint else [NEW_FENCES, HAS_HINTS]
        if not history.missing and tenure.last_save() == site.encode_state({}, "states"):
            needless.append(CHECKPOINTS)
        ended = keeper.histories.put(name, history, lease.fence, None)
        blank = not (history.missing or history.forgotten or tenure.may_park())
        self._guards = [
            unchanged(OWNERS + name, lease.fence),
            unchanged(WANTS + name, spec.revision),
            *[
                unchanged(key, revision_of(site.store.peek(key).value))
                for key in (HAS_HINTS + name, STORED + name)
            ],
            *keeper.histories.as_known(name),
        ]
        self._then: list[Op] = [
            Put(WANTS + name, encode_released(site.codec, spec, hint)),
            Delete(ASSIGNMENTS + name),
            Delete(OWNERS + name),
            Delete(HISTORIES + name) if blank and _class_has_history(site, name) else ended,
            *[Delete(one + name) for one in needless if site.store.peek(one + name).value is not None],
            *shard.last_marks(),
        ]

    async def record(self) -> tuple[bool, OwnerRecord | None, int]:
        """Returns whether it has succeeded, the owner afterwards, and the revision. Raises `StoreError`."""
        lease, site = self._lease, self._lease.site
        result = await site.groups.txn(lease.session, self._guards, self._then, [Get(OWNERS + lease.name)])
        item = None if result.succeeded else result.results[0]
        return result.succeeded, None if item is None else decode_owner(site.codec, item), result.revision


def releases_if_new(site: Site) -> list[Put]:
    """What a member writes with its record, and so before it owns a partition."""
    if site.store.peek(RELEASES).value is not None or site.directory.too_old:
        return []
    return [] if site.store.peek_range(HISTORIES + PARTITION).value else [Put(RELEASES, b"")]
