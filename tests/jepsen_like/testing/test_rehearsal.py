"""`sim_test(upgrade_to=...)`: its steps, its counts and its verdicts. `tests/planted/deploys` has the common mistakes, under faults."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import pytest

import quorate
from quorate.jepsen_like import RunSpec
from quorate.jepsen_like.report import render
from quorate.jepsen_like.runs.campaign import quiet
from quorate.jepsen_like.testing.rehearsal import Upgrade
from quorate.jepsen_like.testing.trial import Scenario, Trial, try_seed


@dataclass
class Count:
    value: int = 0


@dataclass
class OtherCount:
    total: int


class Counter(quorate.Singleton[Count], name="counter"):
    def take_over(self, state: Count | None) -> None:
        self.count = state or Count()

    def hand_over(self) -> Count:
        return self.count

    def add(self) -> None:
        self.count.value += 1


class NextCounter(Counter, name="counter"):
    def reset(self) -> None:
        self.count.value = 0


class WithoutStart(Counter, name="counter"):
    def take_over(self, state: Count | None) -> None:
        raise KeyError("setting")


class WithoutHandOver(Counter, name="counter"):
    def hand_over(self) -> Count:
        raise KeyError("count")


class WithLaterState(Counter, name="counter"):
    state_version = 1


class WithOtherState(quorate.Singleton[OtherCount], name="counter"):
    def add(self) -> None:
        pass


class Alarm(quorate.Durable[Count], name="counter"):
    def add(self) -> None:
        if not self.state.value:
            self.set_reminder(self.ring, after_s=3)
        self.state.value = 1

    def ring(self) -> None:
        self.state.value = 0


class AlarmWithoutRing(quorate.Durable[Count], name="counter"):
    def add(self) -> None:
        pass


async def add(node: quorate.Node) -> str:
    kind = node.exports.servers()["counter"]
    await (await node.singleton(quorate.Name(kind, "one"))).call(kind.add)
    return node.version


async def add_to_entity(node: quorate.Node) -> None:
    kind = node.exports.servers()["counter"]
    await node.entity(kind, "one").call(kind.add)


async def cast_reset(node: quorate.Node) -> None:
    kind = node.exports.servers()["counter"]
    counter = await node.singleton(quorate.Name(kind, "one"))
    await counter.call(kind.add)
    if node.version == "2":
        counter.cast(kind.reset)


def rehearse(
    new: type, operation: Any = add, *, old: type = Counter, rollback: bool = True, repeats: bool = True
) -> Trial:
    async def body(given: Mapping[str, Any]) -> None:
        clients = given["clients"]
        await clients.insist(operation)
        if repeats:
            await clients.repeat(lambda: clients.call(operation))

    spec = RunSpec(nodes=3, faults="none", time_s=5)
    with quiet():
        return try_seed(Scenario("deploy", body, spec, [old], upgrade=Upgrade([new], rollback)), 1)


def problems(trial: Trial) -> str:
    return "\n".join(
        text for one in trial.record.verdicts if one.checker == "deploy" for text in one.problems
    )


@pytest.mark.long
@pytest.mark.parametrize(("rollback", "versions"), [(True, "111222111"), (False, "111222")])
def test_each_node_gets_the_new_version_and_then_the_old_one(rollback: bool, versions: str) -> None:
    record = rehearse(NextCounter, rollback=rollback).record

    assert record.outcome == "valid"
    assert "".join(one.version for one in record.versions) == versions
    assert {op.value for op in record.history if op.type == "ok"} == {"1", "2"}
    assert record.coverage is not None
    moves = record.coverage.version_moves["counter"]
    assert (moves.to_new, moves.to_old) == (1, int(rollback))
    assert (
        f"covered: counter: moves to the new version 1, back to the old one {rollback:d}"
        in record.coverage.lines()
    )
    assert (
        render(record).partition('id="versions"')[2].partition("</section>")[0].count("<tr>")
        == len(versions) - 1
    )
    assert rehearse(NextCounter, rollback=rollback).record.trace_hash == record.trace_hash


@pytest.mark.long
@pytest.mark.parametrize(
    ("new", "operation", "found"),
    [
        (WithoutStart, add, "counter does not start on version 2, in a deploy from version 1 to 2: KeyError"),
        (WithOtherState, add, "counter does not start on version 2"),
        (WithLaterState, add, "counter does not start on version 1"),
        (WithoutHandOver, add, "a state of counter was dropped on version 2"),
        (WithoutHandOver, add_to_entity, "a state of counter was dropped on version 2"),
        (NextCounter, cast_reset, "counter.reset on version 1 cannot take a call of version 2"),
    ],
)
def test_a_failure_names_the_class_and_the_versions(new: type, operation: Any, found: str) -> None:
    trial = rehearse(new, operation)
    assert trial.record.outcome == "invalid"
    assert found in problems(trial)


@pytest.mark.long
def test_a_reminder_whose_method_is_gone_fails_the_seed() -> None:
    assert "the reminder counter.ring keeps failing" in problems(
        rehearse(AlarmWithoutRing, add_to_entity, old=Alarm)
    )


@pytest.mark.long
def test_a_test_whose_clients_miss_the_deploy_proves_nothing() -> None:
    trial = rehearse(NextCounter, repeats=False)
    assert trial.record.outcome == "unknown"
    assert "the test ended before its deploy did" in problems(trial)


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({"upgrade_to": NextCounter}, r"write upgrade_to=\[NextCounter\]"),
        ({"upgrade_to": []}, "upgrade_to is empty"),
        ({"upgrade_to": ["counter"]}, "upgrade_to: 'counter' cannot be exported"),
        ({"upgrade_to": [Counter, NextCounter]}, "upgrade_to: the name 'counter' is already used"),
        ({"rollback": False}, "rollback=False needs upgrade_to"),
        ({"upgrade_to": [NextCounter], "rollback": "no"}, "rollback must be True or False"),
    ],
)
def test_wrong_arguments_are_refused(arguments: dict[str, Any], error: str) -> None:
    with pytest.raises(quorate.ConfigError, match=error):
        quorate.sim_test(exports=[Counter], **arguments)
