"""Faults that wait for a mark: as data, in random plans, and on a simulated cluster."""

import asyncio
from collections import Counter
from dataclasses import replace

import pytest

from quorate import reachable
from quorate.jepsen_like.marks import all_marks
from quorate.jepsen_like.nemesis import (
    KINDS,
    Fault,
    Moment,
    Nemesis,
    PlanError,
    dump_plan,
    parse_plan,
    shrink,
)
from quorate.jepsen_like.nemesis.injectors.processes import ELECTED
from quorate.jepsen_like.nemesis.scenes import LAGGING_LEADER, LOST_RELAY, SCENES
from quorate.jepsen_like.runs.runner import RunSpec, run
from quorate.jepsen_like.simulation import SimEvent, Simulation

from .test_nemesis import on_a_cluster

AIMED = Fault(0.0, "kill-one", 0.1, ("n1",), moment=Moment(1.0, "shop", new=True, nth=2, delay_s=0.003))


def test_a_moment_is_saved_described_and_kept_by_shrinking() -> None:
    assert parse_plan(dump_plan([AIMED])) == (AIMED,)
    assert AIMED.describe() == (
        "n1 killed; 3 ms after a node reaches new mark 2 of 'shop' within 1 s, preferring that node"
    )
    (left,) = shrink([Fault(0.0, "kill-all", 1.0), AIMED], lambda plan: any(one.moment for one in plan))
    assert left.moment == AIMED.moment


@pytest.mark.parametrize(
    "moment",
    [
        "3",
        "{}",
        '{"within_s": "1"}',
        '{"within_s": NaN}',
        '{"within_s": 1, "nth": 0}',
        '{"within_s": 1, "mark": 1}',
        '{"within_s": 1, "when": 1}',
    ],
)
def test_an_invalid_moment_is_refused(moment: str) -> None:
    with pytest.raises(PlanError, match="a moment"):
        parse_plan(f'[{{"at_s": 1, "kind": "kill-all", "for_s": 1, "moment": {moment}}}]')


@pytest.mark.long
def test_each_plan_leaves_kinds_out_and_most_aim_faults_within_their_time() -> None:
    plans = [RunSpec(nodes=6, spares=2, seed=seed).random_faults() for seed in range(200)]
    used = Counter(kind for plan in plans for kind in {fault.kind for fault in plan})
    assert set(used) == set(KINDS) - {"busy-loop"}
    assert max(used.values()) < 2 * len(plans) / 3, "each kind is off in a third of the plans, or more"
    assert sum(any(fault.moment for fault in plan) for plan in plans) > 150
    assert all(fault.until_s < 15.003 for plan in plans for fault in plan)


def test_aimed_faults_are_of_the_kinds_that_were_asked_for() -> None:
    plans = [RunSpec(seed=seed, faults="pause").random_faults(moments=["shop: sold"]) for seed in range(30)]
    assert {KINDS[fault.kind].group for plan in plans for fault in plan} == {"pause"}
    assert {fault.moment.mark for plan in plans for fault in plan if fault.moment} == {"", "shop: sold"}


@pytest.mark.long
def test_scenes_wait_for_marks_that_exist() -> None:
    marks = {step.mark for scene in (*SCENES, LAGGING_LEADER, LOST_RELAY) for step in scene if step.mark}
    assert {ELECTED, *marks} <= set(all_marks())


def test_some_plans_kill_the_node_that_relays_a_cut_link() -> None:
    plans = [RunSpec("messages", seed=seed).random_faults() for seed in range(100)]
    aimed = [
        fault for plan in plans for fault in plan if fault.moment and fault.moment.mark == LOST_RELAY[1].mark
    ]
    assert len(aimed) >= 5 and {fault.kind for fault in aimed} == {"crash-one"}


@pytest.mark.long
@pytest.mark.nightly
def test_a_few_plans_make_a_leader_lag_until_it_steps_down() -> None:
    """A plan's other faults mostly depose the leader first. `make sim` requires the mark from whole plans."""

    def steps_down(spec: RunSpec) -> bool:
        slow = next(one for one in spec.plan if one.kind == "link-slow-reader" and one.moment)
        kills = [one for one in spec.plan if one.kind == "kill-leader" and 0 <= one.at_s - slow.at_s < 0.2]
        return "raft: a leader that lags steps down" in run(replace(spec, plan=(slow, *kills))).marks

    specs = [RunSpec("register", seed=seed).settled() for seed in range(200)]
    staged = [
        spec
        for spec in specs
        if any(one.kind == "link-slow-reader" and one.moment for one in spec.plan or ())
    ]
    assert 5 <= len(staged) <= 20
    assert sum(map(steps_down, staged)) >= 3
    whole = RunSpec("register", seed=1775)  # found among the plans with the fewest faults near that scene
    assert "raft: a leader that lags steps down" in run(whole).marks


async def sell() -> None:
    reachable("shop: sold")


async def refund() -> None:
    reachable("shop: refunded")


@pytest.mark.long
@pytest.mark.parametrize(("peer", "hit"), [(False, "n3"), (True, "n1")])
def test_a_fault_strikes_after_its_mark_and_counts_each_name_once(peer: bool, hit: str) -> None:
    async def body(sim: Simulation) -> None:
        killed: list[SimEvent] = []
        sim.on_event(lambda event: killed.append(event) if event.kind == "killed" else None)
        assert AIMED.moment is not None
        late = replace(AIMED, at_s=0.5, moment=Moment(0.2, "shop", new=True))
        nemesis = Nemesis(sim, [replace(AIMED, moment=replace(AIMED.moment, peer=peer)), late])
        running = asyncio.create_task(nemesis.run())
        for name, work in (("n2", sell), ("n2", sell), ("n3", refund)):
            await sim.run_for(0.1)
            await sim.start(name, work())
        reached_s = sim.now
        await sim.run_for(0.3)
        await sim.start("n2", sell())  # it is no longer new
        await running
        assert [(event.node, event.at_s) for event in killed] == [(hit, pytest.approx(reached_s + 0.003))]
        (record,) = nemesis.records
        assert record.detail.endswith("3 ms after n3 reached 'shop: refunded'")
        assert [(one.fault, one.why) for one in nemesis.skipped] == [(late, "its moment did not come")]

    on_a_cluster(body, nodes=3)


@pytest.mark.long
def test_a_run_counts_its_marks_and_replays_a_fault_that_is_aimed_at_one() -> None:
    plan = (
        Fault(0.5, "kill-leader", 0.3, ("n1",)),
        Fault(0.4, "crash-one", 0.1, ("n1",), moment=Moment(2.0, ELECTED)),
    )
    spec = RunSpec("register", nodes=3, time_s=3.0, plan=plan)
    record = run(spec)
    assert record.marks[ELECTED] >= 2 and not record.goals
    assert ELECTED in record.faults[1].detail
    again = run(RunSpec.parse(spec.dump()))
    assert (again.trace_hash, again.marks) == (record.trace_hash, record.marks)


@pytest.mark.long
def test_a_drain_cancels_the_work_on_the_node_before_it_closes() -> None:
    async def body(sim: Simulation) -> None:
        events: list[str] = []
        sim.on_event(lambda event: events.append(f"{event.kind} {event.node}"))
        await Nemesis(sim, [Fault(0.0, "restart-rolling", 2.0, ("n2", "n1"))]).run()
        steps = ("closing", "stopped", "started", "ready")
        assert events == [f"{step} {name}" for name in ("n2", "n1") for step in steps]

    on_a_cluster(body, nodes=3)


def test_an_aimed_fault_lets_its_moment_pass_while_the_nemesis_is_held() -> None:
    async def body(sim: Simulation) -> None:
        nemesis = Nemesis(sim, [replace(AIMED, moment=Moment(1.0, "shop", delay_s=0.003))])
        running = asyncio.create_task(nemesis.run())
        for held, name in ((True, "n2"), (False, "n3")):
            await sim.run_for(0.2)
            assert not nemesis.records
            nemesis.held = held
            await sim.run_for(0.2)
            await sim.start(name, sell())
        await running
        assert [record.nodes for record in nemesis.records] == [("n3",)]

    on_a_cluster(body, nodes=3)


def test_shrinking_first_tries_without_the_aimed_faults() -> None:
    cause = Fault(0.0, "kill-all", 1.0)
    aimed = [replace(AIMED, at_s=float(at_s)) for at_s in range(10)]
    assert shrink([*aimed[:5], cause, *aimed[5:]], lambda plan: cause in plan, tries=2) == (cause,)


@pytest.mark.long
@pytest.mark.parametrize("kill_first", [False, True])
@pytest.mark.parametrize("kind", ["pause-one", "disk-stall", "restart-drain", "link-reset", "partition-one"])
def test_a_fault_whose_node_is_killed_at_the_same_moment_has_evidence_or_is_skipped(
    kind: str, kill_first: bool
) -> None:
    async def body(sim: Simulation) -> None:
        kill = Fault(0.1, "kill-one", 0.3, ("n2",))
        other = replace(kill, kind=kind, every_s=0.2)
        nemesis = Nemesis(sim, [kill, other] if kill_first else [other, kill], patience_s=4.0)
        began_s = sim.now
        await nemesis.run()
        assert len(nemesis.records) + len(nemesis.skipped) == 2
        assert all(record.evidence for record in nemesis.records)
        assert sim.now < began_s + 4.0, "it has waited for an effect on a process that is gone"

    on_a_cluster(body, nodes=3)
