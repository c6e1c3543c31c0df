"""Which runs get the plans for owners, and what those plans keep to."""

from dataclasses import replace

import pytest

from quorate import ConfigError, only_one
from quorate.jepsen_like import RunSpec
from quorate.jepsen_like.nemesis import PlanError, dump_plan, parse_plan
from quorate.jepsen_like.nemesis.fault import OWN_WORK, OWNER
from tests.planted.mistakes import is_found, try_mistake
from tests.planted.mistakes.effect_before_commit import Depot
from tests.planted.mistakes.job_with_random_key import send_digest

MINE = "quorate.jepsen_like.workloads:RegisterWorkload"


def hits_owners(spec: RunSpec) -> bool:
    return any(fault.moment and fault.moment.mark == OWNER for fault in spec.random_faults())


def test_only_a_users_workload_gets_them_by_default() -> None:
    assert [seed for seed in range(1, 21) if not hits_owners(RunSpec(MINE, seed=seed))] == [10, 20]
    assert not any(hits_owners(RunSpec(seed=seed)) for seed in range(10))


def test_a_saved_run_keeps_its_meaning() -> None:
    assert not hits_owners(RunSpec.parse(f'{{"workload": "{MINE}", "seed": 1}}'))
    spec = RunSpec(MINE, seed=1, fault_s=4)
    assert RunSpec.parse(spec.dump()) == spec
    assert spec.command().endswith("--fault-time 4")


@pytest.mark.parametrize("nodes", [1, 2, 7])
@pytest.mark.parametrize("store", ["raft", "sql"])
def test_they_keep_to_the_selected_kinds_and_the_calm_end(nodes: int, store: str) -> None:
    for seed in range(10):
        plan = RunSpec(MINE, nodes, seed, "-kill", store=store).random_faults()
        assert plan and parse_plan(dump_plan(plan)) == plan
        assert all(fault.until_s < 15.01 and not fault.kind.startswith("kill") for fault in plan)


def test_one_option_sets_the_length_of_faults() -> None:
    spec = RunSpec(MINE, faults="partition,pause,kill", fault_s=9)
    assert {fault.for_s for seed in range(10) for fault in replace(spec, seed=seed).random_faults()} == {9}
    with pytest.raises(PlanError, match="raise time_s"):
        replace(spec, fault_s=14).random_faults()
    with pytest.raises(ConfigError, match="length of faults"):
        replace(spec, fault_s=0)


@pytest.mark.parametrize(
    ("faults", "fault_s"), [("partition", None), ("kill", None), ("all", 13), ("all", 13.5)]
)
def test_few_kinds_and_long_faults_still_hit_owners(faults: str, fault_s: float | None) -> None:
    for seed in range(1, 10):
        spec = RunSpec(MINE, seed=seed, faults=faults, fault_s=fault_s)
        assert hits_owners(spec)
        assert all(fault.until_s < 15.01 for fault in spec.random_faults())


@only_one("idle")
async def idle(own: object) -> None:
    pass


@pytest.mark.parametrize(("export", "waits"), [(send_digest, True), (idle, True), (Depot, False)])
def test_faults_wait_for_jobs_and_loops_only_if_there_are_any(export: object, waits: bool) -> None:
    faults = [
        one for seed in range(1, 10) for one in RunSpec(MINE, seed=seed).random_faults(exports=[export])
    ]
    assert any(one.moment and one.moment.mark == OWN_WORK for one in faults) == waits
    assert all(one.until_s < 15.01 for one in faults)


@pytest.mark.long
def test_a_fault_interrupts_a_short_job() -> None:
    seed = next(seed for seed in range(1, 10) if is_found(try_mistake("job_with_random_key", seed)))
    assert try_mistake("job_with_random_key", seed, mended=True).record.outcome == "valid"
