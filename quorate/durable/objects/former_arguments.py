"""Recognises the repetition of a call with a key after a deploy has renamed a type in its arguments.

The stored digest of the arguments has the names of their enums and registered types. It also depends on which types the caller
has inferred, and not exported.
"""

from collections.abc import Container, Iterator, Mapping
from contextlib import suppress
from itertools import islice, product
from typing import Any

from quorate.core import Codec, EncodeError, Exports
from quorate.core.values.canonical import fingerprint
from quorate.core.values.message_types import Conversion, NoMessages, RegisteredType
from quorate.registry.routing.once import DIGEST_BYTES, by_position

TRIES = 32  # combinations of names


class _Renamed(NoMessages):
    """Exports, of which some have other `names`. Those that an encoder asks for are added."""

    def __init__(self, exports: Exports, names: Mapping[type, str], inferred: Container[type] = ()) -> None:
        self._inferred = inferred
        self.names = dict(names)
        self._exports = exports

    def message_name(self, kind: type) -> str | None:
        name = self._exports.message_name(kind)
        return name and self.names.setdefault(kind, name)

    def is_inferred(self, kind: type) -> bool:
        return kind in self._inferred

    def registration(self, kind: type) -> RegisteredType[Any] | None:
        return self._exports.registration(kind)

    def conversion(self, kind: type) -> Conversion | None:
        return self._exports.conversion(kind)


def former_digests(
    exports: Exports, method: object, name: str, args: tuple[Any, ...], kwargs: dict[str, Any]
) -> Iterator[bytes]:
    """The digests that a call had under the other names of its types, and with dicts for its frozendicts, as stored digests may have them."""
    call, used = by_position(method, name, args, kwargs), _Renamed(exports, {})
    with suppress(EncodeError):  # such as a reference, which only the node's codec can encode
        Codec(used).encode_call(*call)
        choices = dict.fromkeys([(), tuple(filter(exports.is_inferred, used.names)), tuple(used.names)])
        for names in islice(product(*map(exports.names_of, used.names)), TRIES):
            for inferred in choices:
                renamed = _Renamed(exports, dict(zip(used.names, names, strict=True)), inferred)
                for thawed in (False, True):
                    yield fingerprint(Codec(renamed), *call, DIGEST_BYTES, thawed=thawed)
