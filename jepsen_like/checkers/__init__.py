"""Checkers: pure functions from a history to a verdict.

    verdict = check_counters(history, finals)
    assert verdict.valid, verdict

A verdict is `valid`, `invalid` (its problems name the entries of the history by index) or `unknown` (the history does
not hold enough to decide). An empty history is never `valid`. Checkers judge only what was recorded, so they cannot see
what a recorder leaves out. They raise `HistoryError` for a malformed entry. Each docstring says what its checker expects
in a history:

    check_counters         final values: acknowledged <= value <= attempted
    check_counter_reads    the same for reads at any time
    check_counter_replies  the replies are those of a single counter
    check_unique_ids       all ids are different
    check_effects          acknowledged operations exactly once, unknown ones at most once, failed ones never
    check_fences           no effect of a lower fence after a higher one
    check_states           saved changes stay, deleted ones stay away, and each is there whole and once
    check_transfers        the sum of all wallets stays, and each transfer is credited or refunded once
    check_claims           a name has at most one owner at any time
    check_order            messages between two processes arrive in the order sent
    check_downs            exactly one DOWN per monitor of a dead process
    check_convergence      all nodes agree, and they are right
    check_liveness         after the heal everything works within a limit
    check_evidence         whether the run tested anything at all
"""

from quorate.jepsen_like.verdict import PROBLEMS_LIMIT, Outcome, Verdict

from .claims import Interval, check_claims, claim_intervals
from .convergence import Holding, check_convergence
from .counters import check_counter_reads, check_counter_replies, check_counters
from .downs import check_downs
from .effects import check_effects
from .fences import check_fences
from .liveness import check_liveness
from .order import check_order
from .states import check_states
from .transfers import check_transfers
from .unique import check_unique_ids
from .vacuity import check_evidence, served_during

__all__ = [
    "PROBLEMS_LIMIT",
    "Holding",
    "Interval",
    "Outcome",
    "Verdict",
    "check_claims",
    "check_convergence",
    "check_counter_reads",
    "check_counter_replies",
    "check_counters",
    "check_downs",
    "check_effects",
    "check_evidence",
    "check_fences",
    "check_liveness",
    "check_order",
    "check_states",
    "check_transfers",
    "check_unique_ids",
    "claim_intervals",
    "served_during",
]
