"""The sweep of `make long`: every workload keeps its promises on Raft and on SQL, under faults that are drawn from all kinds.

Faults follow from the seed alone, so each case has a seed of its own. A failure prints the command that repeats it.
`make sim` runs many more.
"""

from dataclasses import replace
from zlib import crc32

import pytest

from quorate.jepsen_like.nemesis.kinds import SIM_KINDS
from quorate.jepsen_like.runs.campaign import quiet
from quorate.jepsen_like.runs.runner import RunSpec, run
from quorate.jepsen_like.workloads import WORKLOADS

pytestmark = pytest.mark.long

STORES = ("raft", "sql")
TRIES = 3  # a run with the outcome "unknown" proves nothing, so the next seed follows


def spec_of(workload: str, store: str) -> RunSpec:
    """A third of the clusters have five nodes. On Raft, these include a member and a spare voter."""
    seed = crc32(f"{workload} {store}".encode()) % 100_000
    if seed % 3 or workload == "crowd":
        return RunSpec(workload, nodes=3, seed=seed, store=store)
    extra = int(store == "raft")
    return RunSpec(workload, nodes=5, members=extra, spares=extra, seed=seed, store=store)


@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize("workload", WORKLOADS)
def test_a_workload_keeps_its_promises_under_faults(workload: str, store: str) -> None:
    first = spec_of(workload, store)
    for seed in range(first.seed, first.seed + TRIES):
        with quiet():
            record = run(spec := replace(first, seed=seed))
        if record.outcome != "unknown":
            break
    problems = [str(verdict) for verdict in record.verdicts if not verdict]
    assert record.outcome == "valid", "\n".join([*problems, spec.command()])


def test_the_sweep_plans_faults_of_every_group() -> None:
    plans = [spec_of(workload, store).settled().plan for workload in WORKLOADS for store in STORES]
    planned = {SIM_KINDS[fault.kind].group for plan in plans for fault in plan}
    assert planned == {kind.group for kind in SIM_KINDS.values()}
