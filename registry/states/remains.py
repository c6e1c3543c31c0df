"""The *remains* of a deleted state: the parts of its outbox, which have to outlive it (`outbox/rows.py`). Pure."""

from collections.abc import Mapping

from .hints import DUE, IMMEDIATELY, Hint
from .port import Changes, Erasure

MAIL = b"\0mail"  # begins each such part
LEFT = b"\0left"  # marks a state that has nothing else
DORMANT, WANTED = b"1", b"2"  # its values. Wanted: a message for the next life is on its way


def only_remains(parts: Mapping[bytes, bytes]) -> bool:
    return LEFT in parts and all(part.startswith((MAIL, LEFT, DUE)) for part in parts)


def deletion(parts: Mapping[bytes, bytes], kept: Mapping[bytes, bytes] | None) -> Changes:
    """The changes that delete a state, and leave `kept`. None: the remains that it has stored."""
    if kept is None:
        kept = {part: data for part, data in parts.items() if part.startswith(MAIL)}
    if not kept:
        return Erasure(dict.fromkeys(parts))
    after = {**dict.fromkeys(parts), **kept, LEFT: DORMANT, DUE: Hint(IMMEDIATELY).encode()}
    return {part: data for part, data in after.items() if part == DUE or data != parts.get(part)}
