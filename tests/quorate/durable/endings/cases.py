"""The product of ways in, kinds of method and endings, and the class of each case.

Each method makes the change "a". It then commits midway and makes the change "b", or it commits in a last block, or neither. Then it
ends. A change carries the number of its run, so a state shows what each run has saved.
"""

import asyncio
from collections import Counter, defaultdict
from contextlib import nullcontext
from dataclasses import dataclass, field
from itertools import product
from typing import NamedTuple

import quorate

WAYS = CALL, CAST, TIMER, KEYED, REMINDER, OUTBOX, OWN_OUTBOX = (
    "call",
    "cast",
    "timer",
    "keyed",
    "reminder",
    "outbox",
    "own outbox",
)
FUNCTIONS = DEF, ASYNC, REENTRANT, IN_TURN = "def", "async def", "reentrant", "reentrant in turn"
GENERATORS = GENERATOR, REENTRANT_GENERATOR = "generator", "reentrant generator"
COMMITS = NEVER, MIDWAY, LAST, LAST_WITH_REPLY = "no commit", "midway", "last", "last with reply"
ENDS = RETURNS, DECLINES, FAILS, RETRIES, RETIRES, CHANGES = (
    "returns",
    "declines",
    "fails",
    "retries",
    "retires",
    "changes",
)
OUTBOXES = OUTBOX, OWN_OUTBOX
DELIVERIES = REMINDER, *OUTBOXES
DELAY_S = 0.2


class Case(NamedTuple):
    """Undeclared errors end only the first `failures` runs. `IN_TURN` is a `@reentrant` method without `reentrant_reminders`."""

    way: str
    kind: str
    idempotent: bool
    commit: str
    end: str
    failures: int = 1

    def __str__(self):
        return f"{self.way}, {'idempotent ' * self.idempotent}{self.kind}, {self.commit}, {self.end}"

    @property
    def has_last_block(self):
        return self.commit in (LAST, LAST_WITH_REPLY)

    @property
    def needs_blocks(self):
        return self.kind in (REENTRANT, REENTRANT_GENERATOR)

    @property
    def streams(self):
        return self.kind in GENERATORS

    def end_of(self, run):
        is_error = self.end in (FAILS, RETRIES, CHANGES) or (self.end == RETIRES and self.has_last_block)
        return RETURNS if is_error and run > self.failures else self.end


def cases_of(way):
    cases = (Case(way, *rest) for rest in product(FUNCTIONS + GENERATORS, (False, True), COMMITS, ENDS))
    return [case for case in cases if _can_be_written(case) and not _repeats_another(case)]


def _can_be_written(case):
    """A `def` method cannot await a commit. A timer calls no method but `handle_info`."""
    return (case.kind != DEF or case.commit == NEVER) and (case.way != TIMER or case.kind in (DEF, ASYNC))


def _repeats_another(case):
    never_reaches_its_end = case.streams and case.way != CALL
    return (
        (case.idempotent and case.way in (CAST, TIMER, REMINDER))
        or (case.kind == IN_TURN and case.way != REMINDER)
        or (case.commit == LAST_WITH_REPLY and case.way != KEYED)
        or (case.end == CHANGES and not case.has_last_block)
        or (never_reaches_its_end and (case.end != RETURNS or case.idempotent))
    )


class Declined(Exception):
    pass


class Broken(Exception):
    pass


@dataclass
class Witness:
    """What has happened outside of the states, by the key of the entity."""

    runs: Counter = field(default_factory=Counter)
    heard: defaultdict = field(default_factory=lambda: defaultdict(list))


@dataclass
class Changes:
    changes: str = ""


class Methods:
    case: Case

    def __init__(self, witness):
        self.witness = witness

    def prepare(self):
        self._add("old")

    async def send_to_itself(self):
        if self.case.way == TIMER:
            self.process.send_after(DELAY_S, self.pid, "tick")
        elif self.case.way == REMINDER:
            await self.set_reminder(self.work, after_s=DELAY_S)
        else:
            quorate.Ref.of(self).after_save(type(self).work)

    @quorate.on_refused
    def refund(self, refused):
        self._add("refund")

    def _add(self, change):
        self.state.changes += f" {change}"

    def _begin(self):
        self.witness.runs[self.name] += 1
        return self.witness.runs[self.name]

    async def _first_part(self, run):
        await asyncio.sleep(0.01)
        if self.case.has_last_block:
            async with quorate.transaction(last=True):
                self._add(f"a{run}")
                if self.case.commit == LAST_WITH_REPLY:
                    self.caller().reply("result")
        elif self.case.commit == MIDWAY:
            async with self._block():
                self._add(f"a{run}")
            if not self.case.needs_blocks and not self.case.streams:
                await quorate.commit()

    async def _second_part(self, run):
        await asyncio.sleep(0.01)
        changes = not self.case.has_last_block or self.case.end_of(run) in (CHANGES, RETIRES)
        async with self._block() if changes else nullcontext():
            self._change_and_raise(run)
            if self.case.end_of(run) == RETIRES:
                await self.retire()

    def _block(self):
        return quorate.transaction() if self.case.needs_blocks else nullcontext()

    def _change_and_raise(self, run):
        end = self.case.end_of(run)
        if not self.case.has_last_block or end == CHANGES:
            self._add(f"a{run}" if self.case.commit == NEVER else f"b{run}")
        if end == DECLINES:
            raise Declined("the card is declined")
        if end == FAILS:
            raise Broken("the code is broken")
        if end == RETRIES:
            raise quorate.Retry("the provider is busy")


def class_of(case, name):
    if case.kind == DEF:

        def work(self, message=None):
            self._change_and_raise(self._begin())
            if case.end == RETIRES:
                self.retire()
            return "result"

    elif case.streams:

        async def work(self):
            await self._first_part(run := self._begin())
            yield "item"
            await self._second_part(run)

    else:

        async def work(self, message=None):
            await self._first_part(run := self._begin())
            await self._second_part(run)
            return "result"

    work = quorate.raises(Declined)(work)
    work = quorate.reentrant(work) if case.kind in (REENTRANT, IN_TURN, REENTRANT_GENERATOR) else work
    work = quorate.idempotent(work) if case.idempotent else work
    members = {"case": case, "handle_info" if case.way == TIMER else "work": work}
    if case.kind == REENTRANT:
        members["reentrant_reminders"] = True
    return type(name, (Subject,), members, name=name)


async def _result_after(work):
    await work
    return "result"


class Subject(Methods, quorate.Durable[Changes]):
    pass


def sender_to(receiver):
    """Each receiver has a class of senders, because the operator's list has an entry for each class."""

    class Sender(quorate.Durable[Changes], name=f"to-{receiver.__name__}"):
        def __init__(self, witness):
            self.witness = witness

        def send(self, key):
            self.node.entity(receiver, key).after_save(receiver.work, key)

        @quorate.on_refused
        def refund(self, refused):
            self.witness.heard[refused.args[0]].append("hook")

    return Sender
