"""The long cuts of the workload `handoff`."""

from quorate.jepsen_like.nemesis.cuts import CUTS, OUTAGES, long_cuts
from quorate.jepsen_like.runs.spec import RunSpec
from quorate.jepsen_like.simulation import Stream


def cuts_of(seed, kinds):
    return long_cuts(Stream(seed, "plan"), ("n1", "n2", "n3"), kinds, 20.0, 3.0, "a merge")


def test_cuts_outlast_a_session_and_overlap_and_one_is_aimed():
    for seed in range(50):
        first, second, aimed = cuts = cuts_of(seed, ["partition-one"])
        assert first.at_s < second.at_s < first.until_s and first.nodes != second.nodes
        assert aimed.moment.mark == "a merge"
        assert all(cut.for_s > 3.0 and cut.until_s <= 20.0 for cut in cuts)


def test_only_the_selected_kinds_are_used():
    kinds = {*CUTS, *OUTAGES}
    assert {cut.kind for seed in range(50) for cut in cuts_of(seed, kinds)} == kinds
    assert cuts_of(1, ["kill-one"]) == ()


def test_a_saved_run_gets_no_further_faults_or_operations():
    spec = RunSpec.parse(RunSpec("handoff", plan=(), operations=()).dump()).settled()
    assert (spec.plan, spec.operations) == ((), ())
