"""Moves the reminders of a starting object between its state and the coordination store. See also `RowReminders.start`.

They are stored in the new place before they are deleted in the old one, and no message is handled in between. If both places have a
name, the coordination store wins: its reminder is the same, or was set later by a release that does not know the other place.
"""

from collections.abc import Sequence

from quorate.core import slices
from quorate.registry.due.reminder import AT_ONCE, Reminder
from quorate.registry.due.rows import PREFIX, decode_row, part_of, reminders_in
from quorate.registry.due.state_reminders import StateReminders
from quorate.registry.outbox.rows import ROWS
from quorate.registry.states.hints import DUE
from quorate.registry.states.owned import Owned
from quorate.registry.transactions.journal import Journal

from .reminders import Reminders


async def into_state(journal: Journal, own: StateReminders, adopted: Sequence[Reminder]) -> None:
    """A part of the transaction of `take_over`, which may still make calls. After its commit, `Reminders.forget` has to follow."""
    start = journal.current()
    assert start is not None
    edits = start.edits
    await own.start(adopted)
    start.edits = min(edits, start.edits)


async def out_of_state(journal: Journal, shared: Reminders) -> None:
    async for some in slices(await reminders_in(journal.parts, journal.key), AT_ONCE):
        await journal.save_apart(await _hand_to(shared, journal.key, some))


async def out_of_former_state(owned: Owned, key: bytes, shared: Reminders) -> None:
    """For a class that is no longer a `Durable`. Unsent messages keep their hint. Raises what `Owned` raises, and `DecodeError`."""
    _, parts = await owned.load(key).result()
    has_unsent = False
    async for some in slices(parts, AT_ONCE):
        has_unsent |= any(part.startswith(ROWS + b"\0") for part in some)
        if names := [part.removeprefix(PREFIX).decode() for part in some if part.startswith(PREFIX)]:
            found = [decode_row(key, name, parts[part_of(name)]) for name in names]
            await owned.overwrite(key, await _hand_to(shared, key, found)).result()
    if DUE in parts and not has_unsent:
        await owned.overwrite(key, {DUE: None}).result()


async def _hand_to(shared: Reminders, key: bytes, found: Sequence[Reminder]) -> dict[bytes, bytes | None]:
    """Returns the changes that delete their rows."""
    now = shared.stock.stores.clock.wall()
    await shared.adopt(key, [shared.deliveries.interrupted(one, now) if one.begun else one for one in found])
    return {part_of(one.name): None for one in found}
