"""The report of a member's links, from which all members learn which groups cannot reach each other (`singletons/isolation.py`).

A member writes only its own report, in its session, and only while a member asks for reports.
"""

from contextlib import suppress
from dataclasses import dataclass

from quorate.core import Codec, DecodeError

VERSION = 1


@dataclass(frozen=True, slots=True)
class Reach:
    """What one member reports."""

    links: tuple[str, ...] = ()  # some of the members with which it has a link
    clients: int = 0  # linked nodes that are no members
    asks: bool = False  # all members are to report
    gives_way: bool = False  # its group is outranked, so it is isolated or about to be


def encode_reach(codec: Codec, reach: Reach) -> bytes:
    return codec.encode([VERSION, list(reach.links), reach.clients, reach.asks, reach.gives_way])


def decode_reach(codec: Codec, data: bytes) -> Reach | None:
    """Decode a report, ignoring fields added by later versions. Returns None for another format."""
    with suppress(DecodeError):
        match codec.decode(data):
            case [int(version), list(links), int(clients), bool(asks), bool(gives_way), *_] if (
                version == VERSION
            ):
                return Reach(tuple(map(str, links)), clients, asks, gives_way)
            case _:
                pass
    return None
