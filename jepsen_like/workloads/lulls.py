"""Lulls: one entity gets its calls in short spells, so its partition is released and started again while the faults go on."""

from collections.abc import Iterable, Iterator
from dataclasses import replace

from quorate.jepsen_like.simulation import Stream

from .base import PlannedOp

SLEEPER = "ledger/8"  # alone in its partition
SPELL_S = 0.5
LULLS_S = (
    2.0,
    2.5,
    3.0,
    3.5,
    6.0,
    12.0,
)  # most end near the moment of the release; reminders need the long ones


def with_lulls(ops: Iterable[PlannedOp], stream: Stream, other: str) -> Iterator[PlannedOp]:
    """Give an `other` key the calls of the `SLEEPER` that fall into a lull. So it does with moves, because a pinned partition stays."""
    begins_s = ends_s = 0.0  # of the next lull
    for op in sorted(ops, key=lambda op: op.at_s):
        if op.key == SLEEPER and op.at_s >= ends_s:
            begins_s = op.at_s + SPELL_S
            ends_s = begins_s + stream.choice(LULLS_S)
        rests = op.f == "move" or op.at_s >= begins_s
        yield replace(op, key=other) if op.key == SLEEPER and rests else op
