"""One seed of a test: its verdicts, and how its faults are shrunk."""

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from typing import Any

import pytest

import quorate
from quorate.jepsen_like import Fault, RunSpec, judge
from quorate.jepsen_like.testing.trial import Scenario, shrink_trial, try_seed

PAUSE, KILL = Fault(0.1, "pause-one", 0.4, ("n1",)), Fault(1.0, "kill-one", 0.1, ("n1",))
Given = Mapping[str, Any]


def scenario(body: Callable[[Given], Awaitable[object]], *plan: Fault) -> Scenario:
    return Scenario("test", body, RunSpec(nodes=1, time_s=2, plan=plan))


async def wait(given: Given) -> None:
    await given["sim"].run_for(2)


async def never_restarted(given: Given) -> None:
    await wait(given)
    assert given["sim"].boot("n1") == 1
    raise KeyError("another failure, which must not count while shrinking")


def test_a_body_that_ends_before_the_faults_is_unknown() -> None:
    async def hurry(given: Given) -> None:
        await given["nemesis"].heal_all()

    assert try_seed(scenario(hurry, KILL), 1).record.outcome == "unknown"
    assert try_seed(scenario(wait, KILL), 1).record.outcome == "valid"


def test_a_run_whose_clients_were_not_served_is_unknown() -> None:
    async def refuse(node: quorate.Node) -> None:
        raise quorate.NoQuorum

    async def body(given: Given) -> None:
        await given["clients"].repeat(lambda: given["clients"].call(refuse))

    assert try_seed(scenario(body, KILL), 1).record.outcome == "unknown"


def test_random_faults_that_prove_nothing_are_replaced_by_others() -> None:
    plans = []

    async def body(given: Given) -> None:
        plans.append(given["nemesis"].plan)
        if len(plans) > 1:
            await wait(given)

    trial = try_seed(Scenario("test", body, RunSpec(nodes=1, time_s=2, faults="kill-one")), 1)
    assert trial.record.outcome == "valid"
    assert plans[0] != plans[1] == trial.plan


@pytest.mark.parametrize(
    ("returned", "outcome"),
    [
        (judge("mine", [], 1, ""), "valid"),
        (judge("mine", [], 0, ""), "unknown"),
        ([judge("one", [], 1, ""), judge("two", ["wrong"], 1, "")], "invalid"),
        (False, "invalid"),
    ],
)
def test_what_the_body_returns_is_judged(returned: object, outcome: str) -> None:
    async def body(given: Given) -> object:
        return returned

    assert try_seed(scenario(body), 1).record.outcome == outcome


def test_a_false_always_is_invalid() -> None:
    async def body(given: Given) -> None:
        quorate.always(False, "planted")

    assert try_seed(scenario(body), 1).symptom == "goals"


def test_shrinking_keeps_the_fault_that_causes_the_same_failure() -> None:
    test = scenario(never_restarted, PAUSE, KILL)
    small = shrink_trial(test, try_seed(test, 1), limit_s=1e9)
    assert small is not None and small.plan == (replace(KILL, for_s=0.05),)


def test_shrinking_stops_when_its_time_is_over() -> None:
    test = scenario(never_restarted, PAUSE, KILL)
    small = shrink_trial(test, try_seed(test, 1), limit_s=0)
    assert small is not None and small.plan == (PAUSE, KILL)


def test_a_failure_that_does_not_repeat_is_not_shrunk() -> None:
    left = [1]

    async def body(given: Given) -> None:
        assert not (left and left.pop())

    test = scenario(body, KILL)
    assert shrink_trial(test, try_seed(test, 1), limit_s=1e9) is None
