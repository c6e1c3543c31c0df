"""Finds the large `bytes` in a message, so that they can be sent apart from it. Pure.

Encoding copies them twice, and decoding once more, which blocks the event loop for a second per gigabyte. An attachment is sent in
fragments straight from the sender's object. In the encoded message, an extension with its number takes its place.
"""

from collections.abc import Callable, Iterable
from itertools import islice
from typing import Any

ATTACHED_BYTES = 256 * 1024  # from this size on
_BREADTH = 16  # members of each list and dict that `has_large` looks at
_DEPTH = 3
_BYTES = (bytes, bytearray, memoryview)
OF_INTEREST = frozenset((*_BYTES, list, dict, frozendict))  # types that may be large bytes, or contain some


def has_large(parts: Iterable[Any]) -> bool:
    """Whether there are large bytes among these, or near the beginning of their lists and dicts.

    This runs for most messages, so it does not look further.
    """
    depth = _DEPTH
    while parts and depth >= 0:
        inner: list[Any] = []
        for part in parts:
            if (kind := type(part)) is not int and kind in OF_INTEREST and part:
                if kind is list:
                    inner += part[:_BREADTH]
                elif kind is dict or kind is frozendict:
                    inner += islice(part.values(), _BREADTH)
                elif len(part) >= ATTACHED_BYTES:
                    return True
        parts, depth = inner, depth - 1
    return False


def detached(value: Any, attach: Callable[[bytes], object]) -> Any:
    """Return a copy of nested lists and dicts, in which all large bytes are replaced by `attach(data)`."""
    kind = type(value)
    if kind is list:
        return [detached(part, attach) if type(part) in OF_INTEREST else part for part in value]
    if kind is dict or kind is frozendict:
        return {key: detached(part, attach) for key, part in value.items()}
    if kind in _BYTES and len(value) >= ATTACHED_BYTES:
        return attach(bytes(value))  # a copy only if it can change
    return value
