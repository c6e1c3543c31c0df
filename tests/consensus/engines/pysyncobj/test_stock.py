"""PySyncObj as published loses acknowledged writes when a leader is cut off, and the checkers find that.

The same clients and faults find nothing on the stores of this library, one of which lets PySyncObj decide.
"""

import pytest

from quorate.jepsen_like.runs.runner import RunSpec, run

FAULTS = "partition-one,partition-halves,partition-leader"
SEED = 6


def spec(workload: str, store: str) -> RunSpec:
    return RunSpec(f"{__package__}.stock:{workload}", 3, SEED, FAULTS, rate=60.0, store=store)


@pytest.mark.long
def test_stock_pysyncobj_is_convicted() -> None:
    record = run(spec("StockRegister", "raft"))
    assert [verdict.checker for verdict in record.verdicts if verdict.outcome == "invalid"] == [
        "linearizable"
    ]


@pytest.mark.parametrize("store", ["raft", "pysyncobj"])
@pytest.mark.long
def test_the_stores_of_this_library_are_not(store: str) -> None:
    assert run(spec("WriteOnce", store)).outcome == "valid"
