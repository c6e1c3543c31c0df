"""The sweep of `make long`: every workload keeps its promises on Raft and on SQL, under faults of each group that can hit it.

Faults follow from the seed alone, so each case takes the few seeds whose plans have all groups. A failure prints the command that repeats it.
`make sim` runs many more.
"""

from dataclasses import replace
from functools import cache
from zlib import crc32

import pytest

from quorate.jepsen_like.nemesis import Fault
from quorate.jepsen_like.nemesis.kinds import SIM_KINDS
from quorate.jepsen_like.runs.campaign import quiet
from quorate.jepsen_like.runs.runner import RunSpec, run
from quorate.jepsen_like.workloads import WORKLOADS

pytestmark = pytest.mark.long

STORES = ("raft", "sql")
CANDIDATES = 100  # seeds of a case
UNDECIDED = 1  # runs of a case that may be replaced


@cache
def plans_of(workload: str, store: str) -> dict[RunSpec, set[str]]:
    """The kinds of fault in each candidate. A third have five nodes; on Raft, these include a member and a spare voter."""
    first, plans = crc32(f"{workload} {store}".encode()) % 100_000, {}
    for seed in range(first, first + CANDIDATES):
        spec = RunSpec(workload, nodes=3, seed=seed, store=store)
        if seed % 3 == 0 and workload != "crowd":
            spec = replace(spec, nodes=5, members=int(store == "raft"), spares=int(store == "raft"))
        plans[spec] = {fault.kind for fault in replace(spec, operations=()).settled().plan}
    return plans


def groups(kinds: set[str]) -> set[str]:
    return {SIM_KINDS[kind].group for kind in kinds}


def cover(plans: dict[RunSpec, set[str]], proves=lambda spec: True) -> list[RunSpec]:
    """Choose few runs that together have all the faults of these plans."""
    left, missing, chosen = dict(plans), set().union(*plans.values()), []
    undecided = []
    while missing:
        spec = max(left, key=lambda one: len(left[one] & missing))
        assert left.pop(spec) & missing, f"no run has a verdict on {missing}"
        if proves(spec):
            chosen.append(spec)
            missing -= plans[spec]
        else:
            undecided.append(spec.command())
            assert len(undecided) <= UNDECIDED, "\n".join(["too many runs are undecided:", *undecided])
    return chosen


def groups_of(workload: str, store: str) -> dict[RunSpec, set[str]]:
    return {spec: groups(kinds) for spec, kinds in plans_of(workload, store).items()}


def is_valid(spec: RunSpec) -> bool:
    """A run with the outcome "unknown" proves nothing, so another takes its place."""
    with quiet():
        record = run(spec)
    problems = [str(verdict) for verdict in record.verdicts if not verdict]
    assert record.outcome != "invalid", "\n".join([*problems, spec.command()])
    return record.outcome == "valid"


def test_a_case_fails_if_every_other_run_is_undecided() -> None:
    plans = {RunSpec(seed=seed): {"kill" if seed < 5 else "pause"} for seed in range(10)}
    assert [spec.seed for spec in cover(plans, lambda spec: spec.seed != 0)] == [1, 5]
    with pytest.raises(AssertionError, match="too many runs are undecided"):
        cover(plans, lambda spec: spec.seed not in (0, 5))


@pytest.mark.parametrize("store", STORES)
@pytest.mark.parametrize("workload", WORKLOADS)
def test_a_workload_keeps_its_promises_under_faults(workload: str, store: str) -> None:
    assert cover(groups_of(workload, store), is_valid)


def test_the_promises_hold_under_each_kind_of_fault_that_those_runs_lack() -> None:
    cases = [(workload, store) for workload in WORKLOADS for store in STORES]
    plans = {spec: kinds for case in cases for spec, kinds in plans_of(*case).items()}
    tried = {kind for case in cases for spec in cover(groups_of(*case)) for kind in plans[spec]}
    more = cover({spec: kinds - tried for spec, kinds in plans.items()}, is_valid)
    assert tried.union(*(plans[spec] for spec in more)) == set(SIM_KINDS) - {"busy-loop"}


@pytest.mark.nightly
@pytest.mark.parametrize(("workload", "store"), [("singletons", "sql"), ("handoff", "raft")])
def test_the_promises_hold_while_a_busy_node_is_cut_off_and_restarted(workload: str, store: str) -> None:
    plan = (
        Fault(3.0, "busy-loop", 12.0, ("n1",), 0.25),
        Fault(5.0, "database-cut" if store == "sql" else "partition-one", 4.0, ("n1",)),
        Fault(11.0, "restart-drain", 1.0, ("n1",)),
    )
    assert is_valid(RunSpec(workload, nodes=3, store=store, plan=plan))
