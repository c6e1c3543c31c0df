"""The address of one singleton or entity. Pure."""

from .keys import PartitionName, decode_name, holds_singletons

Address = tuple[bytes, bytes]
"""The name of a shard, and an object's key in it."""


def is_entity(address: Address) -> bool:
    return bool(address[1]) and not holds_singletons(address[0])


def describe(address: Address) -> str:
    shard, name = decode_name(address[0]), decode_name(address[1] or address[0])
    kind = shard.kind if isinstance(shard, PartitionName) and is_entity(address) else "singleton"
    return f"{kind} {name!r:.100}"
