"""The bank workload in the simulation. `tests/planted` shows that it finds bugs."""

from collections import Counter

import pytest

from quorate.jepsen_like.runs.runner import RunSpec, run


def test_no_client_calls_a_guest_twice_or_pays_it():
    operations = RunSpec("bank", seed=1).settled().operations
    guests = Counter(op.key for op in operations if op.key.startswith("guest/"))
    assert set(guests.values()) == {1}
    assert not any(op.value["to"] in guests for op in operations if op.f == "pay")


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("store", ["raft", "sql"])
def test_a_run_under_faults_is_valid_and_its_seed_repeats_it(store):
    spec = RunSpec("bank", nodes=3, seed=1, time_s=10, store=store)
    record = run(spec)
    assert record.outcome == "valid", [str(verdict) for verdict in record.verdicts if not verdict]
    assert {"transfers", "unprompted", "variety"} <= {verdict.checker for verdict in record.verdicts}
    assert run(spec).trace_hash == record.trace_hash
