"""Encodes users' values as bytes and back, with msgpack. It never uses pickle or eval.

A `Codec` supports msgpack's own types (None, bool, int, float, str, bytes, list, dict), those of `extensions.py`, and
the exported ones of `message_types.py`. An exception keeps its type if that is exported, and otherwise arrives as a
`RemoteError`. An exported class itself is sent as its name. bytearray and memoryview arrive as bytes, and
`frozendicts.py` says when a frozendict arrives as one. (`packing.py` has raw msgpack, for records whose layout the library defines.)

A decoder returns only built-in, library and exported types, and raises only `DecodeError`, whatever the bytes.
"""

from collections.abc import Callable
from typing import Any

from quorate.core.values.message_types import MessageTypes, NoMessages

from .decoder import Decoder
from .encoder import Encoder
from .limits import ELEMENTS_LIMIT, SIZE_LIMIT_BYTES


class Codec(Encoder, Decoder):
    """Encodes and decodes values for one node. `messages` has the exported types, `monotonic` is for the `HashGuard`."""

    def __init__(
        self,
        messages: MessageTypes | None = None,
        *,
        limit_bytes: int = SIZE_LIMIT_BYTES,
        elements_limit: int = ELEMENTS_LIMIT,
        monotonic: Callable[[], float] | None = None,
    ) -> None:
        types = messages if messages is not None else NoMessages()
        Encoder.__init__(self, types, limit_bytes, elements_limit)
        Decoder.__init__(self, types, limit_bytes, elements_limit, monotonic)

    def extend(
        self, kind: type, code: int, to_plain: Callable[[Any], object], from_plain: Callable[[Any], object]
    ) -> None:
        """Encode values of `kind` as extension `code`. `to_plain` converts them to a type that this codec supports.

        `from_plain` may raise `DecodeError`. If it takes a list, it must ignore additional members at its end.
        """
        self._encoders[kind] = (int(code), to_plain)
        self._decoders[int(code)] = from_plain
