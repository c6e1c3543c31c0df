"""`sim_test(upgrade_to=...)`: its steps, its counts and its verdicts. `tests/planted/deploys` has the common mistakes, under faults."""

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import pytest

import quorate
from quorate.jepsen_like import RunSpec
from quorate.jepsen_like.report import render
from quorate.jepsen_like.runs.campaign import quiet
from quorate.jepsen_like.testing.rehearsal import upgrade_of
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
    """Is copied only when it stops, which fails once it has changed."""

    copy_every_s = 3600
    has_added = False

    def hand_over(self) -> Count:
        if self.has_added:
            raise KeyError("count")
        return self.count

    def reconcile(self, parked: quorate.Parked[Count]) -> None:
        self.count.value = max(self.count.value, parked.state.value)

    def add(self) -> None:
        self.has_added = True
        super().add()


class WithLaterState(Counter, name="counter"):
    state_version = 1


class WithOtherState(quorate.Singleton[OtherCount], name="counter"):
    def add(self) -> None:
        pass


@dataclass
class NextCount:
    value: int = 0
    round: int = 1


NextCount.__module__, NextCount.__qualname__ = "next_app", "Count"  # as in a copy of this module


class WithAddedField(quorate.Singleton[NextCount], name="counter"):
    def take_over(self, state: NextCount | None) -> None:
        self.count = state or NextCount()

    def hand_over(self) -> NextCount:
        return self.count

    def add(self) -> None:
        self.count.value += 1


class WithCountInReply(quorate.Singleton[None], name="counter"):
    def read(self) -> NextCount:
        return NextCount()


class WithListedCount(quorate.Singleton[Any], name="counter"):
    state_types = (NextCount,)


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
    new: object, operation: Any = add, *, old: object = Counter, rollback: bool = True, repeats: bool = True
) -> Trial:
    async def body(given: Mapping[str, Any]) -> None:
        clients = given["clients"]
        await clients.insist(operation)
        if repeats:
            await clients.repeat(lambda: clients.call(operation))

    spec = RunSpec(nodes=3, faults="none", time_s=5)
    with quiet():
        return try_seed(Scenario("deploy", body, spec, [old], upgrade=upgrade_of([old], [new], rollback)), 1)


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
@pytest.mark.nightly
@pytest.mark.parametrize(
    ("new", "operation", "found"),
    [
        (WithoutStart, add, "counter does not start on version 2, in a deploy from version 1 to 2: KeyError"),
        (WithOtherState, add, "counter does not start on version 2"),
        (WithoutHandOver, add, "a state of counter was dropped on version 2"),
        (WithoutHandOver, add_to_entity, "a state of counter was dropped on version 2"),
        (NextCounter, cast_reset, "counter.reset on version 1 cannot take a call of version 2"),
    ],
)
def test_a_failure_names_the_class_and_the_versions(new: type, operation: Any, found: str) -> None:
    trial = rehearse(new, operation)
    assert trial.record.outcome == "invalid"
    assert found in problems(trial)
    assert "rollback=False" not in problems(trial)


class Socket(quorate.GenServer):
    def limit(self, watts: int) -> None: ...


class NextSocket(quorate.GenServer):
    def limit(self, watts: int, phases: int = 1) -> None: ...


class WithPhases(quorate.Durable[Count], name="counter"):
    def add(self, phases: int = 1) -> None: ...


async def limit_sockets(node: quorate.Node) -> None:
    is_new = node.version == "2"
    if not node.groups.members("sockets", local=True):
        node.groups.join("sockets", await node.start(NextSocket if is_new else Socket))
    for member in node.groups.members("sockets"):
        with suppress(quorate.QuorateError):
            await node.ref(member.pid, NextSocket).call(NextSocket.limit, 11, *[3] * is_new)


async def add_phases(node: quorate.Node, *, has_key: bool = False) -> None:
    for key in range(6):
        counter = node.entity(node.exports.servers()["counter"], key)
        with suppress(quorate.QuorateError):
            counter = counter.once(node.name) if has_key else counter
            await counter.call(WithPhases.add, *[3] * (node.version == "2"))


async def add_phases_once(node: quorate.Node) -> None:
    await add_phases(node, has_key=True)


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("operation", [limit_sockets, add_phases, add_phases_once])
def test_a_refused_call_fails_the_seed_although_its_error_is_caught(operation: Any) -> None:
    trial = rehearse(WithPhases, operation, old=AlarmWithoutRing)
    assert trial.error is None and trial.record.outcome == "invalid"
    assert "version 1 cannot take a call of version 2" in problems(trial)


@pytest.mark.long
def test_a_raised_state_version_fails_the_rollback_and_names_the_cure() -> None:
    found = problems(rehearse(WithLaterState))
    assert "counter does not start on version 1" in found
    assert "pass rollback=False" in found


@pytest.mark.parametrize("new", [WithAddedField, WithCountInReply, WithListedCount])
def test_a_type_that_only_its_module_renames_is_refused_with_the_cure(new: type) -> None:
    with pytest.raises(quorate.ConfigError) as refusal:
        quorate.sim_test(exports=[Counter], upgrade_to=[new])
    assert f"NEXT.export(next_app.Count, name='{__name__}.Count')" in str(refusal.value)


@pytest.mark.long
@pytest.mark.nightly
def test_an_added_field_is_rolled_back_under_the_old_name_but_not_after_a_move() -> None:
    kept, moved = quorate.Exports(), quorate.Exports()
    kept.export(WithAddedField)
    kept.export(NextCount, name=f"{__name__}.Count")
    moved.export(WithAddedField)
    moved.export(NextCount, formerly=[f"{__name__}.Count"])

    record = rehearse(kept).record
    assert record.outcome == "valid"
    assert record.coverage is not None
    assert record.coverage.version_moves["counter"].to_old == 1
    assert "has fields that Count lacks" in problems(rehearse(moved))


@dataclass
class RenamedCount:
    total: int = 0


@dataclass
class NoCount:
    pass


def keeping(model: type, *, durable: bool) -> quorate.Exports:
    """A version whose state has this model, under the name of `Count`."""

    class Saved(quorate.Durable[model], name="counter"):
        def add(self) -> None:
            if hasattr(self.state, "value"):
                self.state.value = 1

    class Handed(quorate.Singleton[model], name="counter"):
        def take_over(self, state: Any) -> None:
            self.count = state or model()

        def hand_over(self) -> Any:
            return self.count

        def add(self) -> None:
            if hasattr(self.count, "value"):
                self.count.value = 1

    exports = quorate.Exports()
    exports.export(model, name="Count")
    exports.export(Saved if durable else Handed)
    return exports


@pytest.mark.long
@pytest.mark.parametrize("durable", [False, True])
def test_a_renamed_field_fails_the_seed(durable: bool) -> None:
    trial = rehearse(keeping(RenamedCount, durable=durable), old=keeping(Count, durable=durable))
    assert "counter does not start on version 2" in problems(trial)
    assert "If you have renamed 'value' to 'total'" in problems(trial)


@pytest.mark.long
def test_a_field_may_be_removed() -> None:
    trial = rehearse(keeping(NoCount, durable=False), old=keeping(Count, durable=False))
    assert trial.record.outcome == "valid"


@pytest.mark.long
def test_a_failed_assertion_names_the_step_of_the_deploy() -> None:
    async def dislike_new(node: quorate.Node) -> None:
        assert await add(node) == "1"

    async def dislike_old(node: quorate.Node) -> None:
        assert node.version == "2"

    assert "the test failed during the canary" in problems(rehearse(NextCounter, dislike_new))
    assert "the test failed before the deploy" in problems(rehearse(NextCounter, dislike_old))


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
