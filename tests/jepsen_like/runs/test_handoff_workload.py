"""The classes and deploys that the seeds of `handoff` draw vary in each dimension, and the operations of earlier runs still work."""

from typing import get_args

import pytest

from quorate.jepsen_like import Fault
from quorate.jepsen_like.runs.runner import RunSpec, run
from quorate.jepsen_like.simulation import Stream
from quorate.jepsen_like.workloads import HandoffWorkload, PlannedOp, RunContext
from quorate.jepsen_like.workloads.deploys import NEW, OLD, Deploy
from quorate.jepsen_like.workloads.shape import FAILS, SLOW_S, Kind, Tie, Verb, draw_tally


@pytest.mark.parametrize("kind", get_args(Kind))
def test_each_part_is_in_some_classes_of_each_kind_and_not_in_others(kind):
    shapes = [draw_tally(Stream(seed, kind), kind) for seed in range(100)]
    for part in ("terminate", "run", "reminder", "task", "joins_group", "is_upgraded", "reconcile"):
        assert {bool(getattr(shape, part)) for shape in shapes} == {True, False}, part
    assert {shape.ties for shape in shapes} >= {(), *((tie,) for tie in get_args(Tie))}
    assert {shape.take_over.wait_s == SLOW_S for shape in shapes} == {True, False}
    assert {shape.methods[FAILS].steps[-1].verb for shape in shapes} == {Verb.RAISE, Verb.TIME_OUT}
    assert any(shape.job for shape in shapes) == (kind != "entity")


def test_the_nodes_of_a_real_run_draw_the_same_classes():
    def shapes(seed, node):
        exports = HandoffWorkload().exports_at(RunContext(["n1", "n2"], seed), node, 1)
        return [kind.shape for kind in exports if hasattr(kind, "shape")]

    assert shapes(1, "n1") == shapes(1, "n2") != shapes(2, "n1")


@pytest.mark.parametrize(
    ("deploy", "first", "second"),
    [
        (Deploy(), [OLD, OLD], [OLD, OLD]),
        (Deploy(canary=0.7), [OLD, NEW], [OLD, NEW]),
        (Deploy(rolls=True), [OLD, OLD], [NEW, NEW]),
    ],
)
def test_a_canary_is_new_from_its_first_start_and_the_others_from_their_second(deploy, first, second):
    assert [[deploy.version_at(place, 2, start) for place in (0, 1)] for start in (1, 2)] == [first, second]


@pytest.mark.long
def test_the_saved_operations_of_a_run_with_fixed_classes_are_carried_out():
    operations = (
        PlannedOp(0.1, 6, "add", "tally/0", {"id": 1, "peer": "tally/17", "saves": True}),
        PlannedOp(0.2, 7, "add", "tally/4", {"id": 2, "saves": True}),
        PlannedOp(0.5, 8, "move", "tally/17", "n2"),
    )
    record = run(RunSpec("handoff", nodes=3, time_s=5.0, plan=(), operations=operations))
    counted = {op.key: [id_ for id_ in op.value if id_ < 3] for op in record.history.notes("counted")}
    assert counted == {"tally/0": [1], "tally/4": [2], "tally/17": [-1]}


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("store", ["raft", "sql"])
def test_a_run_merges_states_and_its_seed_repeats_it(store):
    cuts = ["partition-one", *["database-cut"] * (store == "sql")]
    plan = tuple(Fault(2.0, kind, 8.0, ("n1",)) for kind in cuts)
    spec = RunSpec("handoff", nodes=3, seed=1, store=store, time_s=11.0, plan=plan)
    record = run(spec)
    assert record.outcome == "valid", [str(verdict) for verdict in record.verdicts if not verdict]
    assert any(op.value["what"] == "merged" for op in record.history.notes("tally"))
    assert run(spec).trace_hash == record.trace_hash
