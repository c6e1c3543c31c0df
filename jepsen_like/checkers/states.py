"""States of singletons and entities: what was saved stays, what was deleted stays away, and each change is there whole, once.

A state is a set of numbered changes. Each change has two halves, a debit and a credit. The objects report what they do and see:

    effect   {"owner": str, "change": int, "message": bool}   an instance begins a change; "message": its mailbox has begun it
    saved    [change, ...]                                     these are durable, as far as the library has said
    handed   [change, ...]                                     `hand_over` may return these
    state    {"owner": str, "debits": [...], "credits": [...], "start": bool}    an instance has this, between two messages

A deletion is a pair of f "delete". If the object retires, the value is {"owner": str, "guarded": bool}. A `guarded` deletion cannot
remove what is written after it, even if its outcome is unknown. Each deletion acts at most once, and on the whole state.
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

    A change also counts as saved if an instance starts with it, and no `hand_over` can have returned it: only the store can have had it.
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
    _acted: dict[int, Op] = field(
        default_factory=dict
    )  # by position in `deletions`: the first state that showed it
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
        oldest = min((self._age(one) for one in present if one in self._changes), default=(inf, inf))
        # The newest first, because its deletion explains the older ones, too.
        for change in sorted(self.saved.keys() - present.keys(), key=self._age, reverse=True):
            if not (self._age(change) < oldest and self._explain_loss(self._changes[change], state)):
                yield change, f"was saved (entry {self.saved[change].index}), but is not in {where}"

    def _age(self, change: int) -> tuple[float, float]:
        """Orders the changes by their instances, and within each. Those that were never made are last."""
        begun = self._changes.get(change)
        return (inf, inf) if begun is None else (self._starts[begun.value["owner"]], begun.index)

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

    def _explain_loss(self, begun: Op, state: Op) -> bool:
        """Whether a deletion may have removed a change from this state. If it takes a further one, that has now acted."""
        started, unused = self._starts[begun.value["owner"]], []
        for place, pair in enumerate(self.deletions):
            if pair.invoked.index < state.index and self._may_delete(pair, begun):
                if (shown := self._acted.get(place)) is None:
                    unused.append(place)
                elif begun.index < shown.index or started < self._starts[shown.value["owner"]]:
                    return True
        if unused:  # keep those that could explain the most later
            self._acted[min(unused, key=lambda place: self._acts_until(self.deletions[place]))] = state
        return bool(unused)

    def _acts_until(self, deletion: Pair) -> float:
        """A deletion cannot remove the changes of an instance that starts at this entry, or later."""
        asked = deletion.invoked
        if asked.value is None:
            return self._next_life(deletion)
        return asked.index if deletion.outcome == "ok" or asked.value["guarded"] else inf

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
