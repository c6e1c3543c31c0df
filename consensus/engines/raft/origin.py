"""The id of a cluster, which records its founding, and which of two clusters was founded by mistake. Pure.

    wall clock in ms 6 | random 4 | CRC32C of the founder's name 4 | mark 2

A cluster that was restored, or founded by an earlier version, has a random id. It counts as the older one of any two.

A founder that has lost its directory, and hears of no cluster, founds a second one. That cluster *yields* if all of this holds:

* Its founder is still its only voter. So one node decides, and no vote is lost. Several voters may be a deliberate new beginning.
* It is the younger one. Otherwise, the empty start was the other cluster's, and this directory is the one that was missing.
* The other cluster has a leader. Otherwise, it may be a forgotten remainder of a cluster that was given up.
* The other cluster has a record of that founder: as its own founder, or as a replica. An address in its settings is not enough,
  because it may be that of an unrelated cluster.

The age is read from the two ids, which both sides have. So two clusters never yield to each other.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from crc32c import crc32c

_MARK = b"\xf0\x01"


@dataclass(frozen=True, slots=True)
class Meeting:
    """What `peer`, a node of another cluster, has said.

    It `claims` this node if that is a replica of its cluster. `left` is the id of a cluster that the peer has given up.
    """

    peer: str
    cluster_id: bytes
    led: bool
    claims: bool = False
    left: bytes = b""


def new_cluster_id(founder: str, now_ms: int, random: bytes) -> bytes:
    """The id of a cluster that begins empty. `now_ms` is the wall clock."""
    return now_ms.to_bytes(6, "big") + random[:4] + _signature(founder)


def founded_again(founder: str, second: bytes, first: bytes, *, replica: bool) -> bool:
    """Whether `founder` has founded the cluster `second` after `first`, which it had founded too, or has it as a `replica`."""
    signature = _signature(founder)
    younger = not first.endswith(_MARK) or first[:6] < second[:6]
    return second.endswith(signature) and younger and (replica or first.endswith(signature))


def yields(node: str, cluster_id: bytes, voters: Sequence[str], met: Meeting) -> bool:
    """Whether `node` has to leave its cluster, which has these voters, for the one that it has met.

    Only the founder decides. The nodes that have joined it follow when it tells them that it has left.
    """
    if list(voters) == [node]:
        return met.led and founded_again(node, cluster_id, met.cluster_id, replica=met.claims)
    return list(voters) == [met.peer] and met.left == cluster_id


def _signature(founder: str) -> bytes:
    return crc32c(founder.encode()).to_bytes(4, "big") + _MARK
