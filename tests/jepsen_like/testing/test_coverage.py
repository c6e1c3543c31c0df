"""A test says what it has covered, and its table judges holders."""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import pytest

import quorate
from quorate.jepsen_like import Fault, FencedTable, RunSpec
from quorate.jepsen_like.coverage import ClassCoverage
from quorate.jepsen_like.kept import kept, parse_kept
from quorate.jepsen_like.nemesis.fault import OWNER, Moment
from quorate.jepsen_like.report import render
from quorate.jepsen_like.testing.trial import Scenario, try_seed
from tests.planted.mistakes.false_idempotent import Party, invite
from tests.planted.mistakes.merge_without_base import Visits, visit


@pytest.mark.long
@pytest.mark.parametrize(("name", "call"), [("visits", (visit,)), ("party", (invite, 1))])
@pytest.mark.parametrize(("kind", "moves"), [("restart-drain", (1, 0)), ("kill-one", (0, 1))])
def test_a_move_counts_once(name: str, call: Any, kind: str, moves: tuple[int, int]) -> None:
    async def body(given: Mapping[str, Any]) -> None:
        await given["clients"].repeat(lambda: given["clients"].call(*call))
        await given["clients"].insist(*call)

    spec = RunSpec(
        nodes=3, time_s=2, store="sql", plan=(Fault(1, kind, 20, ("n1",), moment=Moment(0, OWNER)),)
    )
    record = try_seed(Scenario("test", body, spec, [Visits, Party]), 1).record
    assert record.coverage is not None
    counted = record.coverage.classes[name]
    assert (counted.handoffs, counted.takeovers) == moves
    assert "visits.reconcile never ran; partition-one" in render(record)
    again = parse_kept(kept(record))
    assert again is not None and again.coverage == record.coverage


def test_a_hook_that_never_ran_fails_only_if_it_is_required(request: pytest.FixtureRequest) -> None:
    async def body(clients: Any) -> None:
        await clients.insist(visit)

    options: dict[str, Any] = {"seeds": 1, "nodes": 1, "faults": "none", "exports": [Visits, Party]}
    quorate.sim_test(**options)(body)(request=request)
    named = [text.split()[2] for _, text in request.node.user_properties if text.startswith("not covered")]
    assert named == ["visits.take_over", "visits.reconcile"]
    with pytest.raises(pytest.fail.Exception, match="take_over never got a state; kill-one"):
        quorate.sim_test(**options, require_hooks=True)(body)(request=request)
    request.node.user_properties.clear()


def test_a_missed_goal_gets_the_faults_of_the_cluster(request: pytest.FixtureRequest) -> None:
    plans = []

    async def body(sim: Any, nemesis: Any) -> None:
        plans.append(nemesis.plan)
        quorate.sometimes(len(plans) > 1, "a second plan")
        await sim.run_for(4)

    quorate.sim_test(seeds=1, nodes=1, time_s=4, faults="kill-one")(body)(request=request)
    assert plans[0] != plans[1] == RunSpec(nodes=1, seed=1, time_s=4, faults="kill-one").random_faults()
    request.node.user_properties.clear()


@pytest.mark.parametrize(
    ("fenced", "rows", "fenced_read", "outcome"),
    [
        (False, 1, None, "invalid"),
        (True, 1, None, "valid"),
        (False, 99, None, "valid"),
        (False, 1, ("stock", 0), "invalid"),
        (False, 1, ("stock", 1), "valid"),
        (False, 1, ("orders", 0), "valid"),
    ],
)
def test_a_late_write_of_a_lock_must_not_change_its_successors_row(
    fenced: bool, rows: int, fenced_read: tuple[str, int] | None, outcome: str
) -> None:
    table = FencedTable()

    async def write(node: quorate.Node, number: int) -> None:
        async with node.registry.lock("stock") as claim:
            if fenced_read is not None:
                await table.aread(*fenced_read, fence=claim.fence)
            with suppress(TimeoutError):
                async with asyncio.timeout(None if number % 2 else 0):
                    await table.awrite("stock", number % rows, number, fence=claim.fence if fenced else None)

    async def body(given: Mapping[str, Any]) -> None:
        for number in range(8):
            await given["clients"].insist(write, number)
        await given["sim"].run_for(3)

    assert try_seed(Scenario("test", body, RunSpec(nodes=1, faults="none")), 1).record.outcome == outcome


def test_a_move_proves_no_hook() -> None:
    moved = ClassCoverage(handoffs=1, takeovers=1, hooks={"take_over": 0, "reconcile": 0})
    assert moved.unreached() == ["take_over", "reconcile"]


@pytest.mark.long
def test_a_takeover_counts_although_no_node_has_seen_it() -> None:
    async def body(given: Mapping[str, Any]) -> None:
        await given["clients"].repeat(lambda: given["clients"].call(visit))
        await given["clients"].insist(visit)

    spec = RunSpec(nodes=1, time_s=5, plan=(Fault(4, "kill-one", 0.1, ("n1",)),))
    coverage = try_seed(Scenario("test", body, spec, [Visits]), 1).record.coverage
    assert coverage is not None and coverage.classes["visits"].takeovers == 1
