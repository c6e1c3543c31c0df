from dataclasses import replace
from unittest.mock import patch

import pytest

from quorate.consensus.sessions import HolderSession
from quorate.core import ConfigError
from quorate.jepsen_like.nemesis import Fault
from quorate.jepsen_like.nemesis.outages import Grace
from quorate.jepsen_like.real.spec import RealSpec
from quorate.jepsen_like.runs.campaign import Tally, quiet, run_one
from quorate.jepsen_like.runs.runner import run
from quorate.jepsen_like.runs.spec import RunSpec

NODES = ("n1", "n2", "n3")
GRACE = Grace(6.0, NODES)
OUTAGE = RunSpec(
    "singletons", nodes=3, store="sql", time_s=10.0, plan=(Fault(1.0, "database-away", 5.0),), grace=GRACE
)


def settled(spec: RunSpec) -> list[RunSpec]:
    return [replace(spec, seed=seed, operations=()).settled() for seed in range(40)]


def outcomes(spec: RunSpec) -> dict[str, str]:
    with quiet():
        return {verdict.checker: verdict.outcome for verdict in run(spec).verdicts}


def test_most_seeds_draw_a_grace_for_all_nodes_or_some_and_keep_it_when_saved() -> None:
    specs = settled(RunSpec("singletons", nodes=3, store="sql"))
    graces = [spec.grace for spec in specs if spec.grace and spec.grace.seconds]
    assert len(specs) / 2 < len(graces) < len(specs)
    assert {grace.lossless for grace in graces} == {True, False}
    assert {grace.nodes == NODES for grace in graces} == {True, False}
    assert all(RunSpec.parse(spec.dump()) == spec for spec in specs)


@pytest.mark.parametrize(
    "spec",
    [
        RunSpec("quorate.jepsen_like.workloads:SingletonsWorkload", nodes=3),
        RunSpec("singletons", faults="none"),
        RunSpec("singletons", plan=(Fault(1.0, "kill-all", 1.0),)),
    ],
    ids=["a user's workload", "no faults", "a given plan"],
)
def test_other_runs_draw_no_grace(spec: RunSpec) -> None:
    assert {one.grace for one in settled(spec)} == {Grace()}


def test_outages_have_only_the_selected_kinds() -> None:
    specs = settled(RunSpec("singletons", nodes=3, faults="kill-one"))
    assert {fault.kind for spec in specs for fault in spec.plan or ()} == {"kill-one"}


def test_a_saved_grace_is_checked() -> None:
    with pytest.raises(ConfigError, match="grace must be an object"):
        RunSpec.parse('{"grace": 5}')


@pytest.mark.long
def test_a_short_outage_restarts_nothing_and_the_resumptions_are_counted() -> None:
    tally = Tally()
    with quiet():
        tally.add(run_one(OUTAGE).summary)
    assert (tally.outcome, tally.verdicts["grace"], tally.resumptions) == ("valid", {"valid": 1}, 3)


@pytest.mark.long
def test_a_session_that_is_lost_in_a_short_outage_is_found() -> None:
    def impatient(self: HolderSession, **timing: float) -> None:
        init(self, **timing | {"grace_s": 1.0})

    init = HolderSession.__init__
    plan = tuple(Fault(3.0, "partition-one", 5.0, (name,)) for name in NODES)
    spec = replace(OUTAGE, store="raft", plan=plan)
    assert outcomes(spec)["grace"] == "valid"
    with patch.object(HolderSession, "__init__", impatient):
        assert outcomes(spec)["grace"] == "invalid"


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize(
    "spec",
    [
        replace(OUTAGE, grace=Grace(1.0, NODES)),
        replace(OUTAGE, grace=Grace(6.0, NODES[1:])),
        replace(OUTAGE, plan=(Fault(1.0, "database-cut", 5.0, ("n1",)),)),
        replace(OUTAGE, plan=(Fault(1.0, "database-restart", 1.0),)),
    ],
    ids=["a longer outage", "a node without a grace", "a cut", "a restart without the promise"],
)
def test_other_faults_may_end_sessions(spec: RunSpec) -> None:
    found = outcomes(spec)
    assert "grace" not in found and "invalid" not in found.values()


def test_a_real_run_repeats_with_its_grace_and_refuses_one_for_another_program() -> None:
    assert RealSpec(grace_s=5.0, lossless_store=True).command().endswith(" --grace-s 5 --lossless-store")
    with pytest.raises(ConfigError, match="--grace-s is for the harness's own nodes"):
        RealSpec(grace_s=5.0, node_command="sleep 1")
