"""The *remains* of a deleted state: the parts of its outbox, which have to outlive it (`outbox/rows.py`)."""

from collections.abc import Mapping

from quorate.core import slices

from .hints import DUE, IMMEDIATELY, Hint
from .port import PARTS_AT_ONCE, Changes, Erasure

MAIL = b"\0mail"  # begins each such part
LEFT = b"\0left"  # marks a state that has nothing else
DORMANT, WANTED = b"1", b"2"  # its values. Wanted: a message for the next life is on its way


def only_remains(parts: Mapping[bytes, bytes]) -> bool:
    return LEFT in parts and all(part.startswith((MAIL, LEFT, DUE)) for part in parts)


async def deletion(parts: Mapping[bytes, bytes], kept: Mapping[bytes, bytes] | None) -> Changes:
    """The changes that delete a state, and leave `kept`. None: the remains that it has stored."""
    erasure, stored = Erasure(), dict[bytes, bytes]()
    async for some in slices(parts, PARTS_AT_ONCE):
        erasure.update(dict.fromkeys(some))
        stored |= {part: parts[part] for part in some if part.startswith(MAIL)}
    if not (kept := stored if kept is None else kept):
        return erasure
    changes = {**erasure, DUE: Hint(IMMEDIATELY).encode()}
    for part, data in {**kept, LEFT: DORMANT}.items():
        if data == parts.get(part):
            del changes[part]
        else:
            changes[part] = data
    return changes
