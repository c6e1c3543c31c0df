"""Decodes the equal records of one transaction only once. Shards are written in groups, and most of a group have the same host."""

from collections.abc import Callable
from typing import Generic, TypeVar

from quorate.consensus import KeyValue
from quorate.core import Codec

T = TypeVar("T")


class Recent(Generic[T]):
    """Wraps a decoder, and keeps its results for the latest revision that it was given.

    Records with different keys share one result. So the result must not contain the key, and nobody may change it.
    """

    def __init__(self, decode: Callable[[Codec, KeyValue], T]) -> None:
        self._decode = decode
        self._revision = 0
        self._decoded: dict[tuple[bytes, int], T] = {}  # of that revision, by value and session

    def __call__(self, codec: Codec, item: KeyValue) -> T:
        if item.mod_revision != self._revision:
            self._revision, self._decoded = item.mod_revision, {}
        content = item.value, item.session
        if content not in self._decoded:
            self._decoded[content] = self._decode(codec, item)
        return self._decoded[content]
