"""Exported types of each kind, and helpers that forge the bytes of another version or of a hostile peer."""

from dataclasses import dataclass
from enum import Enum, IntFlag
from fractions import Fraction
from typing import Any, NamedTuple

import msgpack
import msgspec
import pydantic

from quorate import Exports, register_type
from quorate.core import Codec


@dataclass(frozen=True)
class Box:
    content: Any
    label: str = "none"


class Pair(NamedTuple):
    content: Any
    label: str = "none"


class Struct(msgspec.Struct, frozen=True):
    content: Any
    label: str = "none"


class Model(pydantic.BaseModel, frozen=True):
    content: Any
    label: str = "none"


class Colour(Enum):
    RED = 1


class Mode(IntFlag):
    READ = 1
    WRITE = 2


class Refused(Exception):
    pass


class Blob:
    def __init__(self, data: bytes) -> None:
        self.data = data


WITH_FIELDS = (Box, Pair, Struct, Model)
FRACTIONS = register_type(Fraction, Fraction.as_integer_ratio, lambda pair: Fraction(*pair), name="Fraction")


def codec(**options: Any) -> Codec:
    exports = Exports()
    for kind in (*WITH_FIELDS, Colour, Mode, Refused):
        exports.export(kind, kind.__name__)
    exports.export(FRACTIONS)
    exports.export(register_type(Blob, lambda blob: blob.data, Blob))
    return Codec(exports, **options)


def extension(code: int, body: object) -> Any:
    return msgpack.ExtType(code, Codec().encode(body, limited=False))


def forged(code: int, body: object) -> bytes:
    return Codec().encode(extension(code, body), limited=False)
