"""Vacuity: whether a run tested anything. The verdict is `valid` (it did) or `unknown`, never `invalid`.

Faults count only with evidence that they had an effect. If clients were not served during faults, the run as a whole is
not `valid`, whatever the other checkers say.
"""

from bisect import bisect_right
from collections.abc import Sequence

from quorate.jepsen_like.history import History, Pair
from quorate.jepsen_like.record import FaultRecord
from quorate.jepsen_like.verdict import Verdict, judge

_NS = 1_000_000_000


def check_evidence(
    history: History,
    faults: Sequence[FaultRecord],
    *,
    ok_in_faults_min: int = 10,
    felt_s: float = 1.0,
    healed: str = "healed",
) -> Verdict:
    """Check that faults were injected and had an effect, and that clients were served during them and after the heal.

    Expects `faults` in times of the history, and pairs of clients, whose processes are numbers. (Nemeses and internal
    steps have names and do not count.) An operation was served during a fault if its `ok` came while the fault lasted or
    up to `felt_s` seconds (default 1.0) later, since a reset or a kill has no duration. At least `ok_in_faults_min`
    (default 10) operations must be, in all faults together. The heal is the last note of f `healed` or, without one, the
    end of the last fault. At least one operation that was invoked after it must be acknowledged.

    A run without faults is `unknown` here, so leave this check out if none were planned. (Jepsen's stats checker; "a
    fault that left no evidence did not happen".)
    """
    if not len(history):
        return judge("evidence", [], 0, "")
    served = _served(history)
    inside = _count_during(served, faults, felt_s)
    heal = _heal(history, faults, healed)
    after = 0 if heal is None else sum(_place(pair) > heal for pair in served)
    doubts = [
        f"{fault.kind} on {', '.join(fault.nodes) or 'no node'} at {fault.from_ns / _NS:.3f} s left no evidence that it had an effect"
        for fault in faults
        if fault.evidence <= 0
    ]
    if not faults:
        doubts.append("no fault was injected")
    elif inside < ok_in_faults_min:
        doubts.append(
            f"{inside} operations were acknowledged during faults, but at least {ok_in_faults_min} are needed"
        )
    if faults and heal is None:
        doubts.append("a fault lasted to the end, and no heal was noted")
    elif faults and not after:
        doubts.append("nothing was acknowledged after the heal")
    summary = (
        f"{len(faults):,} fault{'s' * (len(faults) != 1)}; {len(served):,} operations acknowledged, "
        f"{inside:,} during faults, {after:,} after the heal"
    )
    return judge("evidence", [], len(faults), summary, doubts=doubts)


def _served(history: History) -> list[Pair]:
    return [
        pair for pair in history.pairs() if isinstance(pair.invoked.process, int) and pair.outcome == "ok"
    ]


def served_during(history: History, faults: Sequence[FaultRecord], *, felt_s: float = 1.0) -> int:
    """Count the operations acknowledged during any fault, as `check_evidence` does."""
    return _count_during(_served(history), faults, felt_s)


def _count_during(served: Sequence[Pair], faults: Sequence[FaultRecord], felt_s: float) -> int:
    """Each operation counts once, even if faults overlap."""
    felt_ns = round(felt_s * _NS)
    starts: list[int] = []
    ends: list[float] = []
    for fault in sorted(faults, key=lambda fault: fault.from_ns):
        end = float("inf") if fault.until_ns is None else fault.until_ns + felt_ns
        if ends and fault.from_ns <= ends[-1]:
            ends[-1] = max(ends[-1], end)
        else:
            starts.append(fault.from_ns)
            ends.append(end)
    count = 0
    for pair in served:
        assert pair.completed is not None
        window = bisect_right(starts, pair.completed.time_ns) - 1
        count += window >= 0 and pair.completed.time_ns <= ends[window]
    return count


def _heal(history: History, faults: Sequence[FaultRecord], healed: str) -> tuple[int, int] | None:
    """Return when (time, index) all faults were healed."""
    if noted := history.notes(healed):
        return noted[-1].time_ns, noted[-1].index
    ends = [fault.until_ns for fault in faults]
    known = [end for end in ends if end is not None]
    return (max(known), -1) if known and len(known) == len(ends) else None


def _place(pair: Pair) -> tuple[int, int]:
    return pair.invoked.time_ns, pair.invoked.index
