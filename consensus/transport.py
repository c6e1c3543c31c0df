"""Messages between the replicas of a store. They arrive whole, at most once and in order per connection, or not at all.

`RaftStore` depends only on this interface. A node implements it with its links; tests connect stores in memory.

Every message between stores ends with a checksum. TCP's checksum misses some damage, and an entry that was altered on
its way to one replica would make the replicas differ for good. The checksum detects accidents. It does not stop an
attacker, who can compute it too.
"""

from collections.abc import Collection, Mapping
from enum import IntEnum
from typing import Protocol

import crc32c

from quorate.core import DecodeError, pack, unpack

FEATURES = "raft clock", "leaving"
"""Nodes of 0.7.0 send the clock in the reply to a heartbeat, and the message `Leaving`, only to a peer that states these."""

_CHECKSUM_BYTES = 4
_RESIDUE = 0x48674BC7  # the CRC32C of any bytes followed by their own CRC32C


class StoreChannel(IntEnum):
    """The channel that a message belongs to."""

    RAFT = 2  # between Raft cores
    STORE = 3  # requests to the leader and its replies


class Transport(Protocol):
    """The sending side. Its owner passes incoming messages to `RaftStore.receive`, and lost links to `peer_down`."""

    def send(self, peer: str, channel: StoreChannel, payload: bytes) -> bool:
        """Send if `peer` is connected. Returns False if it is not; then nothing was sent.

        If this raises, the store logs the error and assumes that the message may have been sent.
        """
        ...

    def linked(self) -> Collection[str]:
        """The nodes that are connected now."""
        ...

    def elsewhere(self) -> Mapping[str, bytes]:
        """The configured nodes that belong to other clusters which have a leader, with the ids of these clusters."""
        ...

    def keep_linked(self, nodes: Collection[str]) -> None:
        """Stay connected with these nodes, which keep the log. They replace those of the last call."""
        ...

    def joined(self, cluster_id: bytes) -> None:
        """This node is now a member of this cluster, for good. Nodes of other clusters need not stay connected."""
        ...


def seal(values: object) -> bytes:
    """Encode plain values as a message: msgpack, followed by the CRC32C of these bytes (u32 little-endian)."""
    packed = pack(values)
    return packed + crc32c.crc32c(packed).to_bytes(_CHECKSUM_BYTES, "little")


def unseal(payload: bytes) -> object:
    """Decode what `seal` has encoded, with tuples as lists. Raises `DecodeError` for anything else."""
    if crc32c.crc32c(payload) != _RESIDUE:
        raise DecodeError(f"a message of {len(payload)} bytes does not match its checksum: it was damaged")
    return unpack(payload[:-_CHECKSUM_BYTES])
