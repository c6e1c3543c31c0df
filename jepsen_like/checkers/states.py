"""States of singletons and entities: what was saved stays, what was deleted stays away, and each change is there whole, once.

A state is a set of numbered changes. Each change has two halves, a debit and a credit. The objects report what they do and see:

    effect   {"owner": str, "change": int, "message": bool}   an instance begins a change; "message": its mailbox has begun it
    saved    [change, ...]                                     these are durable, as far as the library has said
    handed   [change, ...]                                     `hand_over` returns these
    state    {"owner": str, "debits": [...], "credits": [...], "start": bool}    an instance has this, between two messages

A deletion is a pair of f "delete". If the object retires, the value is {"owner": str, "guarded": bool}. A `guarded` deletion cannot
remove what is written after it, even if its outcome is unknown.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from math import inf

from quorate.jepsen_like.history import History, HistoryError, Op, Pair
from quorate.jepsen_like.verdict import Verdict, judge

from .entries import key_of, text_of


def check_states(history: History) -> Verdict:
    """Check each state that an object had against the changes, saves and deletions before it. The module lists the entries.

    A change also counts as saved if an instance starts with it, and no `hand_over` has returned it: only the store can have had it.
    The verdict is `unknown` if an object has saved changes, and no state follows any of them.
    """
    objects: dict[str, _Object] = {}
    for op in history:
        if op.f in ("effect", "saved", "handed", "state"):
            objects.setdefault(key_of(op), _Object()).notes.append(op)
    for pair in history.pairs("delete"):
        if pair.outcome != "fail":
            objects.setdefault(key_of(pair.invoked), _Object()).deletions.append(pair)
    problems = [f"{key}: {text}" for key, one in objects.items() for text in one.problems()]
    doubts = [
        f"{key} has saved changes, but was not read afterwards"
        for key, one in objects.items()
        if one.saved and not one.read
    ]
    saves, states = sum(len(one.saved) for one in objects.values()), len(history.notes("state"))
    summary = (
        f"{saves:,} saved changes are kept, whole and once, in {states:,} states of {len(objects):,} objects"
    )
    return judge("states", problems, saves, summary, doubts=doubts)


@dataclass(slots=True)
class _Object:
    """One name or key, through all its instances."""

    notes: list[Op] = field(default_factory=list)
    deletions: list[Pair] = field(default_factory=list)
    saved: dict[int, Op] = field(default_factory=dict)  # by change: the first entry that says so
    read: bool = False  # after a save
    _starts: dict[str, int] = field(default_factory=dict)  # by instance: its first entry
    _changes: dict[int, Op] = field(default_factory=dict)
    _handed: set[int] = field(default_factory=set)
    _reported: set[int] = field(default_factory=set)

    def problems(self) -> Iterator[str]:
        """Yield the first problem of each change."""
        for op in self.notes:
            if op.f in ("effect", "state"):
                self._starts.setdefault(text_of(op, "owner"), op.index)
            match op.f, op.value:
                case "effect", {"change": int(change)}:
                    self._changes[change] = op
                case "saved", [*changes]:
                    self._save(changes, op)
                case "handed", [*changes]:
                    self._handed.update(changes)
                case "state", {"debits": [*debits], "credits": [*credits], "start": bool(start)}:
                    for change, text in self._wrong(op, Counter(debits), Counter(credits)):
                        if change not in self._reported:
                            self._reported.add(change)
                            yield f"the change {change} {text}"
                    if start:
                        self._save([one for one in debits if one not in self._handed], op)
                    self.read = bool(self.saved)
                case "effect", _:
                    pass
                case _:
                    raise HistoryError(f"entry {op.index}: {op.f!r} cannot have the value {op.value!r}")

    def _save(self, changes: list[int], note: Op) -> None:
        for change in changes:
            self.saved.setdefault(change, note)

    def _wrong(self, state: Op, debits: Counter[int], credits: Counter[int]) -> Iterator[tuple[int, str]]:
        where, present = f"the state of entry {state.index}", debits | credits
        for change, count in present.items():
            if (begun := self._changes.get(change)) is None:
                yield change, f"is in {where}, but this object has not made it"
            elif count > 1:
                yield change, f"(entry {begun.index}) is {count} times in {where}"
            elif debits[change] != credits[change]:
                yield change, f"(entry {begun.index}) is only half in {where}"
            elif (deleted := self._deleted(begun, state)) is not None:
                yield change, f"(entry {begun.index}) was deleted (entry {deleted.index}), but is in {where}"
        for change, saved in self.saved.items():
            if change not in present and not self._may_be_deleted(self._changes.get(change), state):
                yield change, f"was saved (entry {saved.index}), but is not in {where}"

    def _deleted(self, begun: Op, state: Op) -> Op | None:
        """The end of a deletion that came after a change, and before the start of the instance with this state."""
        started = self._starts[state.value["owner"]]
        for pair in self.deletions:
            end = pair.completed
            if (
                end is not None
                and end.type == "ok"
                and begun.index < pair.invoked.index < end.index < started
            ):
                return end
        return None

    def _may_be_deleted(self, begun: Op | None, state: Op) -> bool:
        earlier = [pair for pair in self.deletions if pair.invoked.index < state.index]
        return begun is not None and any(self._may_delete(pair, begun) for pair in earlier)

    def _may_delete(self, deletion: Pair, begun: Op) -> bool:
        """Work in progress goes on during a deletion, and is deleted too. But after `retire`, no message begins until it is over."""
        asked, owner = deletion.invoked, begun.value["owner"]
        if asked.value is None:
            return self._starts[owner] < self._next_life(deletion)
        if deletion.outcome != "ok" and not asked.value["guarded"]:
            return True
        if begun.value["message"]:
            return begun.index < asked.index
        return self._starts[owner] < asked.index

    def _next_life(self, deletion: Pair) -> float:
        """The first start without a state after a deletion from outside was acknowledged."""
        end = deletion.completed
        if end is None or end.type != "ok":
            return inf
        later = (op for op in self.notes if op.f == "state" and op.value["start"] and not op.value["debits"])
        starts = (self._starts.get(op.value["owner"], op.index) for op in later)
        return next((index for index in starts if index > end.index), inf)
