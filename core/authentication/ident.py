"""The identity message, which a peer sends once it has proven the cookie.

A msgpack map of at most `IDENT_LIMIT_BYTES`. Unknown keys are ignored, so that later versions can add some. The values
of known keys must have exactly the right type.
"""

from dataclasses import dataclass
from typing import Any, Self

from quorate.core.errors import DecodeError
from quorate.core.values.packing import pack, unpack

IDENT_LIMIT_BYTES = 64 * 1024
RUN_BYTES = 16
CLUSTER_BYTES = 16
TOKEN_BYTES = 16
_FEATURES_LIMIT = 256
_TEXT_LIMIT = 255
_KEYS_LIMIT = 100  # later versions may have more fields than this one


@dataclass(frozen=True, slots=True)
class Ident:
    """The identity of the sender, and the attempt at a link to which this connection belongs.

    `run` is random for each start of a node. It distinguishes two processes with the same name and creation, as after
    copying a data directory. `token` connects the second lane to the first. `attempt` numbers the dials of one run.
    `lost` is the token of the last link with this peer that the sender has lost (b"": none). `cluster` is the id of the
    cluster whose store the sender has a part in (b"": none yet), and `led` says whether it knows a leader there. A
    `temporary` node has a random port, and does not come back under this name. An `on_demand` node links with others only
    while it needs them, and they do not dial it again. The `description` is for the peer's `LinkPolicy`.
    A dialer `claims` a peer of another cluster if its own cluster has a replica of the store under that peer's name.
    `left` is the id of a cluster that the sender has given up for its present one.
    With the store in a database, `eras` are those in which the sender has run. A node on a copy of it has none of them.

    A node that `relays` carries connections of others, and accepts relayed links. A dialer asks it for that with `onward`, the name
    of the node that it wants. To that node, it names the relay in `via`. A connection that `moves` replaces a relayed lane of the link
    with the `token`. That connection may be relayed too, if the peer `relays`.
    """

    name: str
    creation: int
    run: bytes
    features: frozenset[str] = frozenset()
    control_limit_bytes: int = 0
    signal_limit_bytes: int = 0
    token: bytes = b""
    attempt: int = 0
    lost: bytes = b""
    cluster: bytes = b""
    led: bool = False
    temporary: bool = False
    on_demand: bool = False
    description: bytes = b""
    claims: bool = False
    left: bytes = b""
    eras: tuple[int, ...] = ()
    relays: bool = False
    onward: str = ""
    via: str = ""
    moves: bool = False

    def encode(self) -> bytes:
        """Return the message as bytes."""
        return pack(
            {
                "name": self.name,
                "creation": self.creation,
                "run": self.run,
                "features": sorted(self.features),
                "control_limit": self.control_limit_bytes,
                "signal_limit": self.signal_limit_bytes,
                "token": self.token,
                "attempt": self.attempt,
                "lost": self.lost,
                "cluster": self.cluster,
                "led": self.led,
                "temporary": self.temporary,
                "on_demand": self.on_demand,
                "description": self.description,
                **({"claims": True} if self.claims else {}),
                **({"left": self.left} if self.left else {}),
                **({"eras": list(self.eras)} if self.eras else {}),
                **({"relays": True} if self.relays else {}),
                **({"onward": self.onward} if self.onward else {}),
                **({"via": self.via} if self.via else {}),
                **({"moves": True} if self.moves else {}),
                **({"changes_relay": True} if self.relays else {}),  # nodes of 0.7.0 ask for it
            }
        )

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Parse a message. Raises `DecodeError` for any invalid input."""
        value = unpack(data, keys_limit=_KEYS_LIMIT)
        if not isinstance(value, dict):
            raise DecodeError(f"a map was expected, not {type(value).__name__}")
        return cls(
            name=_text(value, "name"),
            creation=_number(value, "creation"),
            run=_bytes(value, "run", RUN_BYTES),
            features=_features(value),
            control_limit_bytes=_number(value, "control_limit"),
            signal_limit_bytes=_number(value, "signal_limit"),
            token=_bytes(value, "token", TOKEN_BYTES),
            attempt=_number(value, "attempt"),
            lost=_bytes(value, "lost", TOKEN_BYTES),
            cluster=_bytes(value, "cluster", CLUSTER_BYTES),
            led=value.get("led") is True,
            temporary=value.get("temporary") is True,
            on_demand=value.get("on_demand") is True,
            description=found if isinstance(found := value.get("description"), bytes) else b"",
            claims=value.get("claims") is True,
            left=found if isinstance(found := value.get("left"), bytes) else b"",
            eras=_eras(value),
            relays=value.get("relays") is True,
            onward=_other_node(value, "onward"),
            via=_other_node(value, "via"),
            moves=value.get("moves") is True,
        )


def _text(value: dict[Any, Any], key: str) -> str:
    text = value.get(key)
    if not isinstance(text, str) or len(text) > _TEXT_LIMIT:
        raise DecodeError(f"{key!r} must be a text of at most {_TEXT_LIMIT} characters")
    return text


def _other_node(value: dict[Any, Any], key: str) -> str:
    name = _text(value, key) if key in value else ""
    if not name.isprintable():
        raise DecodeError(f"{key!r} must be the name of a node")
    return name


def _number(value: dict[Any, Any], key: str) -> int:
    number = value.get(key)
    if not isinstance(number, int) or isinstance(number, bool) or number < 0:
        raise DecodeError(f"{key!r} must be an integer of 0 or more")
    return number


def _bytes(value: dict[Any, Any], key: str, size: int) -> bytes:
    found = value.get(key)
    if not isinstance(found, bytes) or len(found) not in (0, size):
        raise DecodeError(f"{key!r} must be {size} bytes, or none")
    return found


def _eras(value: dict[Any, Any]) -> tuple[int, ...]:
    found = value.get("eras", [])
    if not isinstance(found, list) or any(type(era) is not int for era in found):
        raise DecodeError("'eras' must be a list of integers")
    return tuple(found)


def _features(value: dict[Any, Any]) -> frozenset[str]:
    found = value.get("features")
    if not isinstance(found, list) or len(found) > _FEATURES_LIMIT:
        raise DecodeError(f"'features' must be a list of at most {_FEATURES_LIMIT} names")
    for feature in found:
        if not isinstance(feature, str) or len(feature) > _TEXT_LIMIT:
            raise DecodeError(f"each feature must be a text of at most {_TEXT_LIMIT} characters")
    return frozenset(found)
