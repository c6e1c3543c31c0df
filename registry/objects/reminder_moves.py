"""Moves the reminders of a starting object between its state and the coordination store. See also `RowReminders.start`.

They are stored in the new place before they are deleted in the old one, and no message is handled in between. If both places have a
name, the coordination store wins: its reminder is the same, or was set later by a release that does not know the other place.
"""

from collections.abc import Sequence

from quorate.core import slices
from quorate.registry.due.reminder import AT_ONCE, Reminder
from quorate.registry.due.rows import part_of, reminders_in
from quorate.registry.due.state_reminders import StateReminders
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
    now = journal.clock.wall()
    async for some in slices(await reminders_in(journal.parts, journal.key), AT_ONCE):
        moved = [shared.deliveries.interrupted(one, now) if one.begun else one for one in some]
        await shared.adopt(journal.key, moved)
        await journal.save_apart({part_of(one.name): None for one in moved})
