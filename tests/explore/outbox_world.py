"""One sender and one receiver: the real `SenderMachine` and `ReceiverMachine`, while both restart and attempts are late.

A message runs at most once, in order, and only if it was saved. Unless it is dropped, it does run, and its sender learns of a
refusal exactly once. In the end, the outbox is empty and the receiver has no mark.

Faults: a restart of either side, an attempt that times out and may still arrive, a transaction that is undone, and a drop.

Assumptions:

* A sender that has stopped makes no further attempt, and gets no answer.
* The receiver saves a mark with the effect, before it answers.
* A retirement keeps the outbox and the marks, so here it is a restart.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field

from quorate.durable.outbox.receiver_machine import ReceiverMachine, Verdict
from quorate.durable.outbox.sender_machine import LANE_BYTES, SenderMachine, Stage

from .world import State, Step, World

REPEATED = "a repeated message gets the answer in its mark"
LATE = "an attempt arrives after its mark was forgotten"


class Sender:
    """One start. `rows` has the stream and the content of each message, by number."""

    def __init__(self, start, stored):
        self.start, self.rows, self.last = start, dict(stored), max(stored, default=0)
        self.machine, self.ticket = SenderMachine(), b""
        self.removed, self.refused = set(), set()


@dataclass
class Messages(World):
    """The sender adds one message for each letter of `contents`. The receiver refuses capitals, and keeps `recent` forgotten marks."""

    contents: str
    recent: int
    faults: int
    goals: tuple[str, ...] = field(default=(REPEATED, LATE), repr=False)

    def parts(self):
        return {
            "sender": Sender(0, {}),
            "stored": {},
            "receiver": ReceiverMachine(b"r", self.recent),
            "marks": {},
            "confirmed": None,
            **dict.fromkeys(("added", "ran", "told"), ""),
            **{name: set() for name in ("saved", "dropped")},
        }

    def steps(self, state: State, part: str) -> Iterator[Step]:
        if part == "sender":
            yield from self.steps_of_sender(state)
        elif part == "receiver":
            yield Step("the receiver restarts", self.restart_receiver, fault=True)
            if state["confirmed"]:
                yield Step("the confirmation arrives", self.forget)
            else:
                for stream, (number, _) in state["marks"].items():
                    if not state["sender"].machine.may_repeat(stream, number):
                        yield Step(f"the sender confirms {number}", self.confirm, stream, number)

    def steps_of_sender(self, state):
        sender = state["sender"]
        yield Step("the sender restarts", self.restart_sender, fault=True)
        if state["added"] != self.contents:
            yield Step("the sender adds a message", self.add)
        if sender.removed:
            yield Step("the removals are saved", self.save_removals)
        for number, (_, content) in sender.rows.items():
            stage = sender.machine.stage(number)
            if stage is Stage.UNSAVED:
                yield Step(f"{content} is saved", self.save, number)
                yield Step(f"{content} is undone", self.remove, number, fault=True)
            elif stage is Stage.LEAVING:
                yield Step(f"the end of {content} is saved", self.left, number)
            else:
                yield Step(f"{content} is dropped", self.drop, number, fault=True)
            if stage is Stage.SENT:
                yield Step(f"{content} times out, and is repeated", self.time_out, number, fault=True)

    def arrivals(self, state, message):
        kind, *fields = message
        yield Step(f"{message} arrives", self.receive if kind == "attempt" else self.answered, *fields)

    def check_quiet(self, state):
        assert not state["stored"] and not state["marks"], "a record stays for ever"
        for content in sorted(state["saved"] - state["dropped"]):
            assert content in state["ran"], f"{content} is lost"
            assert state["told"].count(content) == content.isupper(), f"the refusal of {content} is lost"

    # The sender

    def send(self, state, number):
        sender = state["sender"]
        if number is not None:
            state.send(("attempt", sender.start, number, *sender.rows[number], sender.ticket))

    def add(self, state):
        sender, content = state["sender"], self.contents[len(state["added"])]
        state["added"] += content
        sender.last += 1
        stream = b"%d" % sender.start + b"-" * LANE_BYTES
        sender.rows[sender.last] = stream, content
        sender.machine.add(sender.last, stream)

    def save(self, state, number):
        sender = state["sender"]
        state["stored"] = dict(sorted({**state["stored"], number: sender.rows[number]}.items()))
        state["saved"].add(sender.rows[number][1])
        self.send(state, sender.machine.saved(number))

    def save_removals(self, state):
        while state["sender"].removed:
            del state["stored"][state["sender"].removed.pop()]

    def remove(self, state, number):
        del state["sender"].rows[number]
        self.send(state, state["sender"].machine.remove(number))

    def drop(self, state, number):
        state["dropped"].add(state["sender"].rows[number][1])
        state["sender"].machine.leave(number)

    def left(self, state, number):
        _, content = state["stored"].pop(number)
        if number in state["sender"].refused:
            state["sender"].refused.remove(number)
            state["told"] += content
        self.remove(state, number)

    def time_out(self, state, number):
        state["sender"].machine.failed(number)
        self.send(state, state["sender"].machine.rested(number))

    def answered(self, state, start, number, answer):
        sender = state["sender"]
        if start != sender.start or sender.machine.stage(number) is not Stage.SENT:
            return
        if answer == "done":
            sender.removed.add(number)
            self.remove(state, number)
        elif answer == "refused":
            sender.refused.add(number)
            sender.machine.leave(number)
        else:
            sender.ticket = answer
            self.send(state, number)

    def confirm(self, state, stream, number):
        self.save_removals(state)
        state["confirmed"] = stream, number

    def restart_sender(self, state):
        sender = state["sender"] = Sender(state["sender"].start + 1, state["stored"])
        for number, (stream, _) in sender.rows.items():
            sender.machine.add(number, stream)
            self.send(state, sender.machine.saved(number))

    # The receiver

    def receive(self, state, start, number, stream, content, ticket):
        marked, answer = state["marks"].get(stream, (None, None))
        verdict = state["receiver"].judge(stream, number, ticket, marked)
        if marked is None and content in state["ran"]:
            state.reach(LATE)
        if verdict is Verdict.RUN:
            assert content in state["saved"], f"{content} runs, but was not saved"
            assert content not in state["ran"], f"{content} runs twice"
            later = set(self.contents.partition(content)[2]) & set(state["ran"])
            assert not later or content in state["dropped"], f"{content} runs out of order"
            state["ran"] += content
            answer = "refused" if content.isupper() else "done"
            state["marks"][stream] = number, answer
        elif verdict is Verdict.LAST:
            state.reach(REPEATED)
        else:
            answer = "done" if verdict is Verdict.EARLIER else state["receiver"].ticket
        state.send(("answer", start, number, answer))

    def forget(self, state):
        (stream, number), state["confirmed"] = state["confirmed"], None
        if state["receiver"].forget(stream, number, state["marks"][stream][0]):
            del state["marks"][stream]

    def restart_receiver(self, state):
        state["receiver"] = ReceiverMachine(state["receiver"].ticket + b"r", self.recent)
        state["confirmed"] = None


SMALL = [Messages("Ab", recent=0, faults=1), Messages("a", recent=1, faults=2)]
LARGE = [Messages("aBc", recent=0, faults=2), Messages("ab", recent=1, faults=3)]
