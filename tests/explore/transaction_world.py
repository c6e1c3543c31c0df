"""The transactions of one object: the real `TransactionMachine` and `Parts`, with a store that is slow, and may refuse a write.

Each message appends its letter to two parts, with an `await` in between, and has one effect. Then it commits or fails. The next
message may begin while earlier writes are under way. A *read* changes nothing, but has an effect too.

* An effect or a reply leaves only when the store has the whole message, and all that the message has seen.
* Replies leave in the order of the commits, and no effect overtakes the reply of an earlier message.
* Neither the store nor a reader ever sees half of a message, or anything of one that has failed.
* Unless the object has failed, each message ends, and the store has what is in memory.

Assumptions: writes end in order, and after a refusal the store takes no later one. Retirement is left to the simulation.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field

from quorate.durable.transactions.parts import EarlierParts, Parts
from quorate.durable.transactions.transaction_machine import (
    Effects,
    Kind,
    Phase,
    Transaction,
    TransactionMachine,
)

from .world import State, Step, World

OVERLAP = "two writes are under way"
UNDONE = "a message fails after a change, while a write is under way"
READ_AHEAD = "a read sees a change that is not stored"
READ = ""
PARTS = {"x": b"x", "y": b"y\0row", "u": b"u", "v": b"v"}


@dataclass
class Message:
    transaction: Transaction
    written: dict[bytes, bytes] = field(default_factory=dict)  # or seen by a read
    committed: bool = False
    effects: int = 0
    replied: bool = False


class Object:
    def __init__(self) -> None:
        self.machine = TransactionMachine(Parts())
        self.messages: dict[str, Message] = {}
        self.store: dict[bytes, bytes | None] = {}
        self.refused = False
        self.unanswered: list[str] = []  # in the order of their commits

    def leave(self, effects: list[str], replies: list[str]) -> None:
        for letter in (*effects, *(replies if self.machine.failure is None else ())):
            message = self.messages[letter]
            stored = all(
                (self.store.get(part) or b"").startswith(data) for part, data in message.written.items()
            )
            assert message.committed and stored, f"{letter} is told before it is stored"
        for letter in effects:
            assert letter == self.unanswered[0], f"the effect of {letter} overtakes a reply"
            self.messages[letter].effects += 1
        for letter in replies:
            assert letter == self.unanswered.pop(0), f"the reply of {letter} overtakes another"
            self.messages[letter].replied = True


@dataclass
class Messages(World):
    """`changes` has the two parts of each message, or `READ`."""

    changes: tuple[str, ...]
    faults: int
    goals: tuple[str, ...] = field(default=(OVERLAP, UNDONE), repr=False)

    def parts(self) -> dict[str, object]:
        return {"object": Object()}

    def steps(self, state: State, part: str) -> Iterator[Step]:
        here = state[part]
        if len(here.messages) < len(self.changes):
            letter = "ABCDEF"[len(here.messages)]
            yield Step(f"{letter} begins", self.begin, letter)
        for (letter, message), names in zip(here.messages.items(), self.changes, strict=False):
            if message.transaction.phase is not Phase.OVER:
                yield Step(f"{letter} fails", self.fail, letter, fault=True)
            if message.transaction.phase is Phase.OPEN and (left := names[len(message.written) :]):
                yield Step(f"{letter} changes {left[0]}", self.change, letter, PARTS[left[0]])
            elif message.transaction.phase is Phase.OPEN:
                yield Step(f"{letter} commits", self.commit, letter)
        if here.machine.writes:
            yield Step("the oldest write ends", self.end_write, here.refused)
            yield Step("the store refuses the oldest write", self.end_write, True, fault=True)

    def begin(self, state: State, letter: str) -> None:
        here, one = state["object"], Transaction(Kind.EXCLUSIVE)
        here.messages[letter] = Message(one)
        here.machine.ask_turn(one)

    def change(self, state: State, letter: str, part: bytes) -> None:
        here = state["object"]
        message, before = here.messages[letter], here.machine.parts.get(part) or b""
        if not message.written:
            here.machine.work_of(message.transaction).effects.append(letter)
        message.written[part] = before + letter.encode()
        here.machine.change(message.transaction, part, message.written[part])

    def commit(self, state: State, letter: str) -> None:
        here = state["object"]
        machine, message = here.machine, here.messages[letter]
        one, message.committed = message.transaction, True
        here.unanswered.append(letter)
        if not message.written:
            message.written = {part: machine.parts.get(part) or b"" for part in PARTS.values()}
            if machine.writes:
                state.reach(READ_AHEAD)
            machine.work_of(one).effects.append(letter)
        write = machine.commit(machine.saved_with(one))
        machine.end(one)
        if machine.writes:
            machine.writes[-1].waiters.append(letter)
        here.leave([] if write.changes else write.effects, [] if machine.writes else [letter])
        if len(machine.writes) > 1:
            state.reach(OVERLAP)

    def fail(self, state: State, letter: str) -> None:
        here = state["object"]
        message = here.messages[letter]
        here.machine.undo(message.transaction)
        here.machine.end(message.transaction)
        message.replied = True
        if message.written and here.machine.writes:
            state.reach(UNDONE)

    def end_write(self, state: State, refused: bool) -> None:
        here = state["object"]
        write, here.refused = here.machine.written("refused" if refused else None), refused
        if not refused:
            here.store.update(write.changes)
        here.leave(write.effects, [])
        for waiter in write.waiters:
            if not isinstance(waiter, Effects):
                here.leave([], [waiter])
            elif here.machine.failure is None:
                here.leave(waiter.effects, [])

    def check(self, state: State) -> None:
        here = state["object"]
        places = {
            "the store": here.store,
            "a reader": EarlierParts(here.machine.parts, here.machine.uncommitted),
        }
        for who, place in places.items():
            for letter, message in here.messages.items():
                found = sum(letter.encode() in (place.get(part) or b"") for part in PARTS.values())
                whole = not found or (found == 2 and message.committed)
                assert whole, f"{who} has uncommitted changes of {letter}"

    def check_quiet(self, state: State) -> None:
        here = state["object"]
        assert all(message.replied for message in here.messages.values()), "a message waits for ever"
        if here.machine.failure is None:
            assert all(one.effects == one.committed for one in here.messages.values()), "an effect is lost"
            assert all(here.machine.parts.get(part) == here.store.get(part) for part in PARTS.values())


SMALL = [Messages(("xy", "uy"), faults=1)]
SMALL += [Messages(("xy", READ), faults=1, goals=(READ_AHEAD,))]
LARGE = [
    Messages(("xy", READ, "yu", READ, "ux"), faults=2, goals=(OVERLAP, UNDONE, READ_AHEAD)),
    Messages(("xy", "yu", "ux", "xv", "vy"), faults=3),
]
