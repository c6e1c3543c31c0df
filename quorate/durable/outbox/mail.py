"""Both sides of the outbox in one running `Durable`, and what becomes of them when it retires.

Unsent messages and marks outlive a retirement or a deletion, as the *remains* of the state (`stores/remains.py`). The object then
starts *dormant*: none of its hooks runs. It delivers its messages, has its marks confirmed, and ends.
An entity that gets a message meanwhile starts anew, and takes the remains over. So does a singleton that is created again.
A deleted entity's messages to itself get at no state. They run in the dormant object, unless its class has `take_over` or `run`.
"""

from asyncio import Event
from collections.abc import Callable
from contextlib import suppress

from quorate.core import NotCallable, Pid, timeout
from quorate.durable.reminders.agenda import Agenda
from quorate.durable.stores.remains import LEFT, MAIL
from quorate.durable.transactions.journal import Journal
from quorate.durable.transactions.parts import Parts
from quorate.durable.transactions.transaction_machine import Transaction
from quorate.registry.records.addresses import Address, is_entity
from quorate.registry.records.hint import IMMEDIATELY

from .post import Post
from .receiver import Receiver
from .rows import MARKS, ROWS, decode_mark, mark_part
from .sender import Sender

FINISH_S = 1.0  # for which a singleton that retires waits, so that its name is usually free afterwards


def has_mail(parts: Parts) -> bool:
    return ROWS in parts.own_tables or MARKS in parts.own_tables


def are_remains(parts: Parts) -> bool:
    """The mark alone does not prove it: a stored state may have both the mark and a new life."""
    return parts.get(LEFT) is not None and not parts.has_content()


class Mail:
    """It is made at its first use, or at a start that finds its rows."""

    def __init__(self, journal: Journal, post: Post, agenda: Agenda, *, has_hook: bool) -> None:
        self.journal = journal
        self.post = post
        self._address = journal.owned.name, journal.key
        has_hook &= is_entity(self._address) or not are_remains(journal.parts)
        self.sender = Sender(journal, post, agenda, self._emptied, has_hook=has_hook)
        self.receiver = Receiver(journal, post, self._confirm, self._emptied)
        self._retiring: list[Transaction] = []
        self._finished: Callable[[], object] | None = None
        agenda.watch(lambda: IMMEDIATELY if journal.parts.get(LEFT) else None)

    def close(self) -> None:
        self._finished = None
        self.sender.close()
        self.receiver.close()
        del (
            self.sender,
            self.receiver,
        )  # they refer to this, so only the garbage collector could free the state

    def refuse_deleted(self, sign: Pid) -> NotCallable | None:
        """The error for a call that a deleted entity's own message makes to that entity."""
        if self.sender.has_deleted and (message := (self.journal.signs or {}).get(sign)):
            for way in self.receiver.running.values():
                if way.message is message and way.of_deleted:
                    way.refusal = error = NotCallable("the entity was deleted after it had sent this")
                    return error
        return None

    def finish(self, then: Callable[[], object]) -> None:
        """Call `then` when no message and no mark is left."""
        self._finished = then
        self.receiver.forget_all()
        self._emptied()

    async def before_retirement(self) -> None:
        """Call this in the code that retires. Raises `RuntimeError` if a message could never be delivered afterwards."""
        journal = self.journal
        if (one := journal.current()) is not None:
            self._retiring += (one, *one.serves)
        if is_entity(self._address):
            return
        remains = self.remains()
        for row in self.sender.rows.values():
            mark = remains.get(mark_part(row.stream))
            if (
                row.to == self._address
                and not row.refused
                and (mark is None or decode_mark(mark).number < row.number)
            ):
                raise RuntimeError(
                    f"{journal.host} cannot retire, because it has yet to handle its own message {row.method}. Retire in a "
                    "method that you send after it: quorate.Ref.of(self).after_save(...)"
                )
        # What this transaction has added cannot end before its commit.
        if all(journal.committed.get(part) == data for part, data in remains.items()):
            self.finish((finished := Event()).set)
            with suppress(TimeoutError):
                async with timeout(journal.clock, FINISH_S):
                    await finished.wait()
        if not self.sender.rows:  # or the deletion would report delivered messages as dropped
            await journal.save_apart({})

    def remains(self) -> dict[bytes, bytes]:
        """The parts that a retirement has to keep. It fails the other messages in progress, so theirs are left out."""
        parts, machine = self.journal.parts, self.journal.machine
        kept: dict[bytes, bytes | None] = {
            b"%s\0%s" % (table, key): data
            for table in (ROWS, MARKS)
            for key, data in parts.rows(table).items()
        }
        for one, work in machine.unsaved.items():
            if one is not machine.background and one not in self._retiring:
                kept.update((part, data) for part, data in work.before.items() if part.startswith(MAIL))
        return {part: data for part, data in kept.items() if data} | self.receiver.marks_of(self._retiring)

    async def _confirm(self, sender: Address, stream: bytes, number: int) -> bool:
        if sender == self._address:
            return await self.sender.confirm(stream, number)
        return await self.post.confirm(sender, stream, number)

    def _emptied(self) -> None:
        if self._finished is not None and not has_mail(self.journal.parts):
            then, self._finished = self._finished, None
            then()
