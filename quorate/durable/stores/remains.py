"""The *remains* of a deleted state: the parts of its outbox, which have to outlive it (`outbox/rows.py`)."""

from collections.abc import Callable, Mapping

from quorate.core import slices
from quorate.registry.records.hint import IMMEDIATELY, Hint

from .hints import DUE
from .port import PARTS_AT_ONCE, Erasure

MAIL = b"\0mail"  # begins each such part
LEFT = b"\0left"  # marks a state that has nothing else
DORMANT, WANTED = b"1", b"2"  # its values. Wanted: a message for the next life is on its way
EDITED_AT_ONCE = 200

Edit = Callable[[bytes, bytes], bytes]  # gets a part and its value, and returns the value to keep


def only_remains(parts: Mapping[bytes, bytes]) -> bool:
    return LEFT in parts and all(part.startswith((MAIL, LEFT, DUE)) for part in parts)


async def deletion(
    parts: Mapping[bytes, bytes], kept: Mapping[bytes, bytes] | None, edit: Edit | None
) -> Erasure:
    """The changes that delete a state, and leave `kept`. None: the remains that it has stored."""
    erasure, stored, left = Erasure(), dict[bytes, bytes](), dict[bytes, bytes]()
    async for some in slices(parts, PARTS_AT_ONCE):
        erasure.update(dict.fromkeys(some))
        stored |= {part: parts[part] for part in some if part.startswith(MAIL)}
    async for items in slices((stored if kept is None else kept).items(), EDITED_AT_ONCE):
        left |= {part: edit(part, data) if edit else data for part, data in items}
    erasure.kept = left and left | {LEFT: DORMANT, DUE: Hint(IMMEDIATELY).encode()}
    for part, value in erasure.kept.items():
        if part != DUE and value == parts.get(part):
            del erasure[part]
        else:
            erasure[part] = value
    return erasure
