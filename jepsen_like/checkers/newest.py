"""The newest connection wins: which of two replacements keeps a name, and that each device ends with its newest connection."""

from collections.abc import Iterator
from dataclasses import dataclass
from math import inf

from quorate.jepsen_like.history import History, HistoryError, Op
from quorate.jepsen_like.verdict import Verdict, judge

from .entries import entries, key_of, text_of

RIGHT_S = 0.1  # a wall clock that is off by more is wrong, and may choose either of two replacements
RESOLUTION_S = 0.001  # no clock has to tell closer beginnings apart


@dataclass(slots=True)
class _Call:
    """A replacement. It has read its node's clock between `note` and `begun_s`. `fence` is that of its first claim."""

    note: Op
    skew_s: float
    begun_s: float = inf
    fence: int | None = None

    def __str__(self) -> str:
        return f"connection {self.note.value['number']} on {self.note.process}"


def check_newest(history: History) -> Verdict:
    """Check that no connection loses its device's name to an older one, and that no device is locked out.

    Expects notes of the gateways. Their key is the name, and their value has the connection's process as "owner":

        replacing   before the call: its "number", the owner that the node has "seen" (or null), and its clock's "skew_s"
        begun       after the call's first step: "skew_s" again
        accepted    the call has returned a claim with this "fence", which is 0 for an available name
        refused     the call has lost, and the name is kept "by" another process
        displaced   the claim with this "fence" is lost "by" another process for good; "held": it was valid until then

    A replacement must beat the owner that its node had seen, whatever the clocks say. It must beat each one that began
    earlier, if both clocks were right. A process that regains must not beat one whose first claim has a higher fence.
    A claim that was lost with its lease protects nothing: an older call may get the free name, and is then the later claim.

    The last note "devices" has the number of each device's "newest" connection, and for each of the "nodes", the "owners" that
    it finds and the connections that it is "serving". These must be the newest ones. `check_claims` finds two owners at a time.
    """
    calls = _calls(history)
    refusals, displacements = history.notes("refused"), history.notes("displaced")
    problems = []
    for note in (*refusals, *displacements):
        loser, winner = _call(calls, note, "owner"), _call(calls, note, "by")
        if why := _injustice(note, loser, winner):
            told = entries(sorted((winner.note.index, loser.note.index, note.index)))
            problems.append(f"{loser} has lost {note.key!r} to {winner}, {why} ({told})")
    ends = history.notes("devices")
    problems += _at_the_end(ends[-1]) if ends else ()
    skewed = sum(call.skew_s > RIGHT_S for call in calls.values())
    summary = (
        f"{len(calls):,} connections, {skewed:,} under a wrong clock; "
        f"{len(refusals):,} refused, {len(displacements):,} displaced"
    )
    doubts = [] if ends else ["the devices were not looked at after the heal"]
    return judge("newest", problems, len(calls), summary, doubts=doubts)


def _calls(history: History) -> dict[tuple[str, str], _Call]:
    calls = {
        (key_of(note), text_of(note, "owner")): _Call(note, abs(note.value["skew_s"]))
        for note in history.notes("replacing")
    }
    for note in history.notes("begun"):
        call = _call(calls, note, "owner")
        call.begun_s, call.skew_s = note.time_s, max(call.skew_s, abs(note.value["skew_s"]))
    for note in history.notes("accepted"):
        _call(calls, note, "owner").fence = note.value["fence"]
    return calls


def _call(calls: dict[tuple[str, str], _Call], note: Op, field: str) -> _Call:
    process = text_of(note, field)
    if (call := calls.get((key_of(note), process))) is None:
        raise HistoryError(f"entry {note.index}: {process} has never asked for {note.key!r}")
    return call


def _injustice(note: Op, loser: _Call, winner: _Call) -> str | None:
    """Return why the loser should have won."""
    if note.f == "displaced":
        if winner.fence and loser.fence and winner.fence < loser.fence:
            return f"whose claim is earlier (fence {winner.fence}, against {loser.fence})"
        has_regained = winner.fence is not None and winner.fence < note.value["fence"]
        if has_regained or not note.value["held"]:
            return None
    if loser.note.value["seen"] == winner.note.value["owner"]:
        return "whose claim its node had seen when it began"
    lead_s = loser.note.time_s - winner.begun_s
    if max(loser.skew_s, winner.skew_s) <= RIGHT_S and lead_s > loser.skew_s + winner.skew_s + RESOLUTION_S:
        return f"which began {lead_s * 1000:,.1f} ms earlier, by clocks that were right"
    return None


def _at_the_end(note: Op) -> Iterator[str]:
    nodes = note.value["nodes"]
    for key, newest in note.value["newest"].items():
        for node, view in nodes.items():
            if (owner := view["owners"].get(key)) != newest:
                found = "no connection" if owner is None else f"connection {owner}"
                yield f"after the heal, {node} finds {found} of {key!r}, whose newest is {newest} (entry {note.index})"
            for number in (number for name, number in view["serving"] if name == key and number != newest):
                yield f"after the heal, {node} still serves connection {number} of {key!r}, whose newest is {newest} (entry {note.index})"
