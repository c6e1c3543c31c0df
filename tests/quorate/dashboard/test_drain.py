"""The dry run of a drain, in a simulated cluster."""

import pytest

from quorate.jepsen_like import Simulation
from tests.registry.groups.support import on

from .support import VIEWER, VOTERS, Operator, operated, owners

pytestmark = pytest.mark.long


@operated
async def test_the_dry_run_of_a_drain_is_what_then_happens(sim: Simulation, operator: Operator) -> None:
    await operator.start_many(30)
    before, drain = owners(sim), await operator.data("drain", node="b")
    assert (drain["level"], drain["verdict"]) == ("ok", "It is safe to drain b") and owners(sim) == before
    await sim.stop("b")
    await sim.run_for(1)
    went = [node for name, node in owners(sim).items() if before[name] == "b"]
    assert sum(move["count"] for move in drain["moves"]) == len(went) > 0
    for move in drain["moves"]:
        assert abs(move["count"] - went.count(sim.short(move["to"]))) <= 1
    drain = await operator.data("drain", node="a")
    assert drain["verdict"] == "Do not drain a" and drain["checks"][0]["text"].startswith(
        "No majority: 1 of 3"
    )


@operated
async def test_the_dry_run_names_singletons_that_no_other_node_could_take(
    sim: Simulation, operator: Operator
) -> None:
    await operator.start("ledger", on="a")
    for name in "bc":
        await operator.act("cordon", name, node=sim.full(name))
    drain = await operator.data("drain", node="a")
    assert drain["level"] == "critical"
    assert drain["moves"] == [
        {"from": sim.full("a"), "to": None, "count": 1, "partitions": 0, "pinned": 1, "names": ["ledger"]}
    ]


@operated
async def test_it_is_not_safe_to_drain_the_only_node_that_connects_the_others(
    sim: Simulation, operator: Operator
) -> None:
    leader = sim.leader() or ""
    first, second = [name for name in VOTERS if name != leader]
    sim.cut(first, second)
    await sim.run_for(5)
    assert (await operator.data("drain", node=leader))["verdict"] == f"Do not drain {leader}"
    assert (await operator.data("drain", node=first))["verdict"] == f"It is safe to drain {first}"


@operated
async def test_there_is_no_verdict_about_another_node_than_the_one_that_was_asked_for(
    sim: Simulation, operator: Operator
) -> None:
    drain = await operator.data("drain", node="zz")
    assert (drain["level"], drain["verdict"]) == ("critical", "There is no node zz")
    assert (await operator.data("processes", node="zz"))["rows"] == []


@operated
async def test_a_voter_that_only_takes_no_singletons_still_counts_and_paused_singletons_do_not_move(
    sim: Simulation, operator: Operator
) -> None:
    await operator.start("paused", on="a")
    await operator.start("pinned", on="a")
    await sim.start(VIEWER, sim.node(VIEWER).singletons.pause("paused"))
    await on(sim, "b", lambda node: setattr(node.singletons, "draining", True))
    drain = await operator.data("drain", node="a")
    assert drain["level"] == "warning" and [move["names"] for move in drain["moves"]] == [["pinned"]]
    assert drain["checks"][-1]["text"].startswith("1 of them is pinned")
