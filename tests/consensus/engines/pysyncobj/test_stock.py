"""PySyncObj as published loses acknowledged writes when a leader is cut off, and the checkers find that.

The same clients and faults find nothing on the stores of this library, one of which lets PySyncObj decide.
"""

import pytest

from quorate.jepsen_like.record import RunRecord
from quorate.jepsen_like.runs.runner import RunSpec, run

FAULTS = "partition-one,partition-halves,partition-leader"
SEEDS = range(1, 101)  # only a few lose a write, and any change of the traffic changes which


def a_run(workload: str, store: str, seed: int) -> RunRecord:
    return run(RunSpec(f"{__package__}.stock:{workload}", 3, seed, FAULTS, rate=60.0, store=store))


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.timeout(300)
def test_stock_pysyncobj_is_convicted_and_the_stores_of_this_library_are_not() -> None:
    for seed in SEEDS:
        verdicts = a_run("StockRegister", "raft", seed).verdicts
        if convicting := [one.checker for one in verdicts if one.outcome == "invalid"]:
            break
    assert convicting == ["linearizable"]
    for store in ("raft", "pysyncobj"):
        assert a_run("WriteOnce", store, seed).outcome == "valid", store
