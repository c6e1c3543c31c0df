"""The long cuts of the workload `handoff`."""

from quorate.jepsen_like.nemesis.cuts import CUTS, DRAIN, KILL, OUTAGES, SUCCESSOR, long_cuts
from quorate.jepsen_like.nemesis.outages import Grace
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
    kinds = {*CUTS, *OUTAGES, KILL, DRAIN}
    assert {cut.kind for seed in range(50) for cut in cuts_of(seed, kinds)} == kinds
    assert cuts_of(1, ["kill-one"]) == ()


def test_a_kill_waits_for_a_successor_and_the_nodes_that_are_cut_off_stop_last():
    for seed in range(50):
        first, second, _, *others = cuts_of(seed, ["partition-one", KILL, DRAIN])
        assert all(fault.moment.mark == SUCCESSOR for fault in others if fault.kind == KILL)
        stops = [fault for fault in others if fault.kind == DRAIN]
        if stops:
            assert sorted(fault.nodes for fault in stops) == [("n1",), ("n2",), ("n3",)]
            assert all(fault.at_s < second.until_s < fault.until_s for fault in stops)
            assert min(stops, key=lambda fault: fault.at_s).nodes not in (first.nodes, second.nodes)
            assert min(stops, key=lambda fault: fault.until_s).nodes == first.nodes


def test_the_outages_of_a_grace_leave_some_runs_to_their_cuts():
    def plan_of(seed, grace):
        return RunSpec("handoff", seed=seed, store="sql", grace=grace).random_faults(long_cuts_at="a merge")

    grace = Grace(4.0, ("n1",))
    assert {plan_of(seed, grace) == plan_of(seed, Grace()) for seed in range(10)} == {True, False}


def test_a_saved_run_gets_no_further_faults_or_operations():
    spec = RunSpec.parse(RunSpec("handoff", plan=(), operations=()).dump()).settled()
    assert (spec.plan, spec.operations) == ((), ())
