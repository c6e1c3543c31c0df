"""The classes that seeds draw keep to the manual, vary in each dimension, and are shown when a run fails."""

import pytest

from quorate.jepsen_like.history import History
from quorate.jepsen_like.runs.runner import RunSpec, run
from quorate.jepsen_like.simulation import Stream
from quorate.jepsen_like.workloads import RunContext, ShapesWorkload
from quorate.jepsen_like.workloads.shape import HUGE_BYTES, Verb, draw_shape
from quorate.jepsen_like.workloads.shapes import CLASSES

SHAPES = [draw_shape(Stream(seed, name), *both) for seed in range(30) for name, both in CLASSES.items()]


def programs(shape):
    return filter(None, (*shape.methods, shape.run, shape.job, shape.reminder, shape.task))


def test_each_shape_is_one_that_the_manual_allows():
    for shape in SHAPES:
        assert shape.hand_over or not shape.reconcile
        assert not (shape.durable and shape.hand_over) and (shape.durable or shape.take_over)
        assert shape.kind != "entity" or not shape.job
        assert shape.kind == "singleton" or shape.padding_bytes < HUGE_BYTES
        for program in programs(shape):
            verbs = [step.verb for step in program.steps]
            if program.concurrent and Verb.DEBIT in verbs:
                assert verbs[verbs.index(Verb.DEBIT) + 1] is Verb.CREDIT
            assert not (shape.durable and Verb.SAVE_FIRST in verbs)


def test_each_step_is_drawn_and_each_hook_is_present_in_some_shapes_and_absent_in_others():
    assert {step.verb for shape in SHAPES for one in programs(shape) for step in one.steps} == {*Verb} - {
        Verb.ADD,
        Verb.CALL,
        Verb.TIME_OUT,
    }
    for part in ("take_over", "hand_over", "reconcile", "terminate", "run", "job", "reminder", "task"):
        assert {getattr(shape, part) is None for shape in SHAPES} == {True, False}, part


def test_a_class_defines_the_hooks_of_its_shape_and_no_others():
    workload = ShapesWorkload()
    workload.choose(Stream(1, "choices"))
    for kind in workload.exports:
        for hook in ("take_over", "hand_over", "reconcile", "terminate", "run", "job", "reminder"):
            assert (hook in vars(kind)) == (getattr(kind.shape, hook) is not None)


def test_an_invalid_verdict_shows_the_shape_of_the_class_that_it_names():
    history = History()
    for name in ("ShapeA", "ShapeB"):
        history.note(0, "witness", "shape", name, f"the shape of {name}")
    for owner in ("n1#1", "n1#2"):
        history.note(0, "world", "effect", "ShapeB/0", {"fence": 7, "owner": owner})
    verdicts, _ = ShapesWorkload().check(RunContext(["n1"], history=history))
    (invalid,) = [verdict for verdict in verdicts if verdict.outcome == "invalid"]
    assert invalid.problems[1:] == ("ShapeB is: the shape of ShapeB",)


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("store", ["raft", "sql"])
def test_a_run_is_valid_and_its_seed_repeats_it(store):
    spec = RunSpec(workload="shapes", nodes=3, seed=1, time_s=10, store=store)
    record = run(spec)
    assert all(verdict.outcome != "invalid" for verdict in record.verdicts), record.verdicts
    assert [one.valid for one in record.verdicts if one.checker in ("states", "fences")] == [True, True]
    assert run(spec).trace_hash == record.trace_hash
