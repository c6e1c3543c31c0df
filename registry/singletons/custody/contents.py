"""Finds the objects in a parked state, for reports. That of a partition has the states of many."""

from quorate.core import DecodeError
from quorate.registry.records.keys import is_partition
from quorate.registry.records.parking import ParkedState
from quorate.registry.singletons.shards.by_key import entries_in
from quorate.registry.singletons.shards.site import Site


def objects_in(site: Site, parked: ParkedState) -> dict[bytes, bool]:
    """By the key of each object with unsaved changes: whether it was interrupted. The empty key stands for the whole shard."""
    if not is_partition(parked.name):
        return {b"": parked.interrupted}
    try:
        entries = entries_in(site.decode_state(parked.data))
    except DecodeError:
        return {b"": False}
    return {key: bool(one.interrupted) for key, one in entries.items() if one.interrupted or not one.is_saved}
