"""Handovers of names: what replacements, locks and cancelled calls promise, beyond one owner at a time."""

from collections.abc import Iterator, Sequence

from quorate.jepsen_like.history import History, Op, Pair
from quorate.jepsen_like.verdict import Verdict, judge

from .entries import text_of


def check_handovers(history: History) -> Verdict:
    """Check that an owner is replaced only on request, and that a replacer loses only to another replacer.

    Expects the entries of the model `registry`. A replacement is a "register" with {"replace": true}. Its victim invokes an
    "unregister" with {"by": the replacer}. Notes of f "wrong" are problems that only a node could see.
    """
    calls = history.pairs("register")
    replacements = [pair for pair in calls if _field(pair.invoked, "replace")]
    locks = history.pairs("lock")
    cancelled = sum(_field(pair.completed, "error") == "cancelled" for pair in (*calls, *locks))
    waited = sum(bool(_field(pair.invoked, "wait_s")) for pair in calls)
    problems = [f"{note.value} (entry {note.index})" for note in history.notes("wrong")]
    problems += [*_unrequested(history, replacements), *_refused(replacements)]
    summary = f"{len(replacements):,} replacements, {len(locks):,} locks, {waited:,} standbys, {cancelled:,} cancelled calls"
    return judge("handovers", problems, len(replacements) + len(locks) + waited + cancelled, summary)


def _unrequested(history: History, replacements: Sequence[Pair]) -> Iterator[str]:
    requested = {(pair.invoked.key, text_of(pair.invoked, "owner")) for pair in replacements}
    for pair in history.pairs("unregister"):
        op = pair.invoked
        if (by := _field(op, "by")) and (op.key, by) not in requested:
            yield f"{text_of(op, 'owner')} lost {op.key!r} to {by}, which had not asked to replace it (entry {op.index})"


def _refused(replacements: Sequence[Pair]) -> Iterator[str]:
    for pair in replacements:
        op = pair.invoked
        if _field(pair.completed, "error") == "taken" and not any(
            other is not pair and other.invoked.key == op.key and _competes(other, pair)
            for other in replacements
        ):
            yield f"{text_of(op, 'owner')} could not replace the owner of {op.key!r}, although it had no rival (entry {op.index})"


def _competes(rival: Pair, refused: Pair) -> bool:
    """The request of a call that got no answer can arrive at any later time."""
    assert refused.completed is not None
    if rival.invoked.index > refused.completed.index:
        return False
    answered = rival.outcome == "ok" or _field(rival.completed, "error") == "taken"
    return rival.completed is None or not answered or rival.completed.index > refused.invoked.index


def _field(op: Op | None, name: str) -> object:
    return op.value.get(name) if op is not None and isinstance(op.value, dict) else None
