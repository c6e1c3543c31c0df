"""The reminders of a `Durable`. They are rows of its state, so they are committed and undone with it.

The rows are the authority. After each commit, the `Deliveries` of the owner get those that have changed. They have them only while the
object runs; in between, its `Agenda` has it started in time.
"""

from bisect import bisect_left
from contextlib import AbstractAsyncContextManager, nullcontext
from functools import partial
from typing import cast

from quorate.core import slices
from quorate.durable.transactions.blocks import transaction
from quorate.durable.transactions.journal import Journal
from quorate.durable.transactions.transaction_machine import Transaction
from quorate.hashing import hash64
from quorate.registry.records.hint import Hint

from .agenda import Agenda
from .delivery import Deliveries, ReminderRun, running_reminder
from .reminder import AT_ONCE, BESIDE, OWED, Following, Reminder, loses_a_call, lost_call_error, replacing
from .rows import TABLE, decode_row, encode_row, part_of, reminders_in
from .times import Times


class StateRun(ReminderRun):
    """The end of the delivery goes with the method's last commit."""

    async def admit(self) -> bool | None:
        self._place = cast("StateReminders", self.due.place)
        async with self._place.turn():
            self._place.give(self.reminder.name)  # the last commit may not be durable yet
            return await super().admit()

    def commits_midway(self, saved: Transaction) -> None:
        self.begun |= bool(saved.edits)
        if (
            hasattr(self.method, "_quorate_reentrant")
            and self.server.reentrant_reminders
            and not hasattr(self.method, "_quorate_idempotent")
        ):
            self.warn_once(
                "commits before it is complete, so a crash there repeats those changes. Save them together in "
                "`async with quorate.transaction(last=True):`, or mark the method @quorate.idempotent [advice]"
            )

    def complete(self) -> None:
        self._place.end(self.reminder, self.reminder.following)
        self.completed = True


class StateReminders:
    """A `Place`. Changes belong to the current transaction."""

    __slots__ = ("_agenda", "_deliveries", "_given", "_journal", "_stopped", "_times")

    def __init__(self, journal: Journal, agenda: Agenda, deliveries: Deliveries) -> None:
        self._journal = journal
        self._agenda = agenda
        self._deliveries = deliveries
        self._given: dict[str, tuple[Reminder, bytes]] = {}  # to the deliveries, with their rows
        self._times = Times()
        self._stopped = False
        agenda.watch(self._times.earliest)

    def earliest(self) -> Hint | None:
        return self._times.earliest()

    async def start(self) -> None:
        """Go on with the stored reminders, in the transaction of `take_over`."""
        now, ahead, start = self._journal.clock.wall(), None, self._journal.current()
        assert start is not None
        edits = start.edits
        async for some in slices(await self.all(), AT_ONCE):
            for stored in some:
                reminder = self._deliveries.interrupted(stored, now) if stored.begun else stored
                ahead = reminder if reminder.is_ahead(now) else ahead
                self._put(reminder.name, reminder.by_clock(now))
        start.edits = min(edits, start.edits)  # so that `take_over` may still make calls
        if ahead is not None:
            self._deliveries.warn_of_clock(ahead)

    def stop(self) -> None:
        self._stopped = True
        while self._given:
            self._deliveries.remove(self._given.popitem()[1][0], stays=True)

    async def all(self) -> list[Reminder]:
        """Code outside of the open transaction sees those that are committed."""
        journal = self._journal
        return await reminders_in(journal.parts if journal.writer() else journal.committed, journal.key)

    def set(self, reminder: Reminder, *, starts: bool, timed: bool) -> None:
        """See `replacing`. Raises `ValueError` if that `loses_a_call`. Of two immediate calls, neither is lost."""
        self._journal.require_writer("set_reminder")
        earlier = self._find(reminder.name)
        changed = replacing(reminder, self._find, self._journal.clock.wall(), starts=starts, timed=timed)
        if earlier is not None and loses_a_call(reminder, earlier, changed):
            if not (earlier.is_immediate and reminder.is_immediate):
                raise lost_call_error(reminder)
            changed = {f"{reminder.name}{BESIDE}{hash64(reminder.arguments):x}{OWED}": reminder}
        for name, new in changed.items():
            self._put(name, new)

    def cancel(self, name: str) -> None:
        """A delivery that cancels itself stays owed, because its method may commit midway, and then fail."""
        self._journal.require_writer("cancel_reminder")
        rows, prefix = self._journal.parts.in_order(TABLE), (name + BESIDE).encode()
        beside = rows[bisect_left(rows, prefix) : bisect_left(rows, prefix + b"\xff")]
        found = list(filter(None, map(self._find, [name + OWED, name, *map(bytes.decode, beside)])))
        own = running_reminder()
        for reminder in found:
            self._put(reminder.name, None)
            if reminder.begun and own is not None and own.title == name:
                self._put(reminder.name.removesuffix(OWED) + OWED, reminder)
        if found:
            self._agenda.review()

    # For deliveries

    def turn(self) -> AbstractAsyncContextManager[None]:
        """A reentrant delivery takes the turn for each of its records."""
        return nullcontext() if self._journal.writer() or self._journal.retired else transaction()

    async def begin(self, reminder: Reminder) -> None:
        reminder.begun = True
        row = encode_row(reminder.name, reminder)
        self._given[reminder.name] = reminder, row
        await self._journal.save_apart({part_of(reminder.name): row})

    async def handled(self, reminder: Reminder, following: Following) -> None:
        """A failure is committed here, because its error goes on to undo the message."""
        async with self.turn():
            if (later := self.end(reminder, following)) is not None and later.tries:
                await self._journal.save()

    def end(self, reminder: Reminder, following: Following) -> Reminder | None:
        """Returns what replaces it."""
        later = None
        if (owed := self._find(reminder.name + OWED)) is not None and owed.begun:
            reminder.name, reminder.every_s = owed.name, None
        if (stored := self._find(reminder.name)) is not None and stored.begun == reminder.begun:
            self._put(reminder.name, later := following(self._journal.clock.wall()))
            self._agenda.review()
        return later

    def cut_off(self, reminder: Reminder, following: Following) -> None:
        """If the process has ended, the next start finds the delivery without its end."""
        journal = self._journal
        if journal.host.alive() and not journal.closed:
            later = following(journal.clock.wall())
            journal.change_apart(part_of(reminder.name), encode_row(reminder.name, later) if later else None)
            journal.save_later()
            self._times.follow(reminder.name, later)
            self.give(reminder.name)

    # Internal

    def _find(self, name: str) -> Reminder | None:
        if (row := self._journal.parts.get(part_of(name))) is None:
            return None
        reminder = decode_row(self._journal.key, name, row)
        reminder.runs = reminder.begun  # a start ends the deliveries of earlier processes
        return reminder

    def _follow(self, name: str) -> None:
        self._times.follow(name, self._find(name))

    def _put(self, name: str, reminder: Reminder | None) -> None:
        journal = self._journal
        journal.change(part_of(name), None if reminder is None else encode_row(name, reminder))
        journal.after_commit(partial(self.give, name))
        journal.on_undo(partial(self._follow, name))
        self._times.follow(name, reminder)
        if reminder is not None and not reminder.given_up:
            self._agenda.need(*reminder.hint)

    def give(self, name: str) -> None:
        """Have the deliveries follow a committed row."""
        row, (earlier, given) = (
            self._journal.committed.get(part_of(name)),
            self._given.get(name, (None, None)),
        )
        if row == given or self._stopped:
            return
        if earlier is not None:
            del self._given[name]
            self._deliveries.remove(earlier)
        if row is not None:
            reminder = decode_row(self._journal.key, name, row)
            self._given[name] = reminder, row
            self._deliveries.add(reminder, self)
