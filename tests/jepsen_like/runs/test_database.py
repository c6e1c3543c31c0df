"""Simulated runs with the store in a database."""

from dataclasses import replace

import pytest

from quorate import sim_test
from quorate.consensus import Put
from quorate.core import ConfigError
from quorate.jepsen_like.nemesis import Fault, PlanError, select
from quorate.jepsen_like.nemesis.kinds import LOSSY, SIM_KINDS
from quorate.jepsen_like.record import RunRecord
from quorate.jepsen_like.runs.runner import RunSpec, run
from quorate.jepsen_like.runs.shrink import shrink_run
from tests.planted.store_plants import era_opened_without_the_wait

SPEC = RunSpec(workload="store", store="sql", nodes=3, time_s=10.0, seed=1)
OF_THE_DATABASE = select("database", SIM_KINDS)


def require_valid(record: RunRecord) -> None:
    assert record.outcome == "valid", [str(one) for one in record.verdicts if not one]


def planned(spec: RunSpec) -> list[set[str]]:
    specs = (replace(spec, seed=seed, operations=()).settled() for seed in range(200))
    return [{fault.kind for fault in each.plan or ()} for each in specs]


@pytest.mark.long
def test_plans_have_all_faults_of_the_database_and_some_lose_the_end_of_the_log() -> None:
    plans = planned(SPEC)
    kinds = set().union(*plans)
    assert kinds >= {*OF_THE_DATABASE, "crash-one", "pause-one", "clock-rate", "partition-one"}
    assert not kinds & {*select("disk,rot,directory,voter")}
    assert 10 < sum(not plan.isdisjoint(LOSSY) for plan in plans) < 100


@pytest.mark.long
def test_a_workload_that_excuses_no_loss_gets_one_only_by_its_name() -> None:
    spec = replace(SPEC, workload="memory")
    assert set().union(*planned(spec)).isdisjoint(LOSSY)
    assert "database-failover" in set().union(*planned(replace(spec, faults="all,database-failover")))


def test_options_that_do_not_fit_the_store_are_refused() -> None:
    with pytest.raises(PlanError, match="--store sql"):
        RunSpec(faults="database").settled()
    with pytest.raises(PlanError, match="no node votes or keeps the log"):
        replace(SPEC, faults="disk").settled()
    with pytest.raises(ConfigError, match="no spares"):
        replace(SPEC, spares=1)


@pytest.mark.long
def test_each_fault_of_the_database_leaves_evidence() -> None:
    plan = tuple(
        Fault(1.0 + number, kind, 0.5, () if SIM_KINDS[kind].takes == "none" else ("n2",), 0.5)
        for number, kind in enumerate(OF_THE_DATABASE)
    )
    record = run(replace(SPEC, plan=plan, time_s=20.0))
    require_valid(record)
    assert tuple(fault.kind for fault in record.faults if fault.evidence) == OF_THE_DATABASE


@pytest.mark.long
def test_a_saved_run_repeats() -> None:
    spec = replace(SPEC, faults="database")
    assert "--store sql" in spec.command()
    record = run(spec)
    saved = spec.attempted(record.figures).settled().dump()
    assert run(RunSpec.parse(saved)).trace_hash == record.trace_hash


@pytest.mark.parametrize("workload", ["store", "jobs", pytest.param("durable", marks=pytest.mark.long)])
def test_a_workload_survives_a_lost_end_of_a_compacted_log(workload: str) -> None:
    plan = (Fault(3.0, "database-failover-cut", 5.0, ("n1",), 1.0),)
    record = run(replace(SPEC, workload=workload, plan=plan, time_s=8.0, snapshot_after_bytes=1000))
    require_valid(record)
    assert record.figures["trimmed_rows"] > 0
    assert any("the database lost" in one.summary for one in record.verdicts)


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.long)])
@pytest.mark.parametrize("workload", ["store", "registry", "singletons"])
def test_a_seed_is_valid(workload: str, seed: int) -> None:
    require_valid(run(replace(SPEC, workload=workload, seed=seed)))


@pytest.mark.long
@pytest.mark.nightly
def test_a_failure_is_shrunk_to_its_fault() -> None:
    plan = (Fault(0.5, "database-slow", 0.5, (), 0.05), Fault(2.0, "database-restart-cut", 3.0, ("n1", "n2")))
    with era_opened_without_the_wait():
        small = shrink_run(replace(SPEC, workload="registry", plan=plan, time_s=5.0), limit_s=600.0)
    assert [fault.kind for fault in small.spec.plan or ()] == ["database-restart-cut"]


async def write(node):
    await node.store.txn([], [Put(b"key", b"value")])


@sim_test(seeds=1, store="sql", faults="database", time_s=8.0)
async def test_a_sim_test_runs_on_the_database(sim, clients, nemesis):
    await clients.repeat(lambda: clients.call(write))
    await nemesis.heal_all()
    await clients.insist(write)
    assert sim.database.statements
