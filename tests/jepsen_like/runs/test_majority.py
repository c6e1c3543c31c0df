"""A majority that no fault touches is served, and sessions of dead nodes end. The rule says nothing where it does not apply."""

from typing import Any
from unittest.mock import patch

import pytest

from quorate.consensus import NoQuorum, RaftStore
from quorate.consensus.raft.leader import LagMemory, Leader
from quorate.consensus.sessions import LeaderSessions
from quorate.jepsen_like.nemesis import Fault, Moment
from quorate.jepsen_like.record import RunRecord
from quorate.jepsen_like.runs.majority import MajorityProbe
from quorate.jepsen_like.runs.runner import RunSpec, run
from quorate.jepsen_like.verdict import Verdict

ONE_DEAD = (Fault(0.5, "kill-one", 9.0, ("n1",)),)


def a_run(*plan: Fault, time_s: float = 10.0) -> RunRecord:
    return run(RunSpec("register", nodes=3, seed=1, time_s=time_s, preset="local", plan=plan))


def of_the_majority(record: RunRecord) -> Verdict | None:
    return next((verdict for verdict in record.verdicts if verdict.checker == "majority"), None)


@pytest.fixture
def leader_stays_in_contact(monkeypatch: pytest.MonkeyPatch) -> None:
    """A slow reader may also step down because it hears nothing for too long. That depends on the sizes of the messages."""
    monkeypatch.setattr(Leader, "quorum_contact", lambda self, now: now)


@pytest.mark.long
def test_while_one_node_is_dead_the_others_are_served() -> None:
    verdict = of_the_majority(a_run(*ONE_DEAD))
    assert verdict is not None and verdict.outcome == "valid" and verdict.checked > 0


@pytest.mark.long
def test_a_voter_whose_new_directory_is_not_admitted_makes_no_majority() -> None:
    plan = Fault(0.5, "kill-one", 9.0, ("n1",)), Fault(1.0, "directory-lost", 0.1, ("n2",))
    record = a_run(*plan, time_s=6.0)
    assert [fault.nodes for fault in record.faults] == [("n1",), ("n2",)]
    assert record.outcome != "invalid"


@pytest.mark.long
def test_a_voter_that_has_set_its_log_aside_makes_no_majority() -> None:
    lost = (
        Fault(3.0, "rot-log", 0.1, ("n2",)),
        Fault(
            0.0, "kill-one", 9.0, ("n3",), moment=Moment(9.0, "storage: a log is being set aside", peer=True)
        ),
    )
    record = a_run(*lost, time_s=9.0)
    assert sorted(fault.kind for fault in record.faults) == ["kill-one", "rot-log"]
    assert record.outcome != "invalid"


@pytest.mark.long
def test_while_the_leader_reads_slowly_the_others_are_served() -> None:
    record = a_run(Fault(0.5, "link-slow-reader", 9.0, ("n1",), amount=2000.0))
    verdict = of_the_majority(record)
    assert verdict is not None and verdict.outcome == "valid" and verdict.checked > 0
    first, second = [one.node for one in record.leaders if one.leads]
    assert first == "n1" != second


@pytest.mark.long
def test_a_healthy_node_that_cannot_write_is_found_while_the_fault_lasts() -> None:
    txn = RaftStore.txn

    async def refusing(self: RaftStore, *args: Any, **options: Any) -> Any:
        if self._name.startswith("sim@n3"):
            raise NoQuorum("planted")
        return await txn(self, *args, **options)

    with patch.object(RaftStore, "txn", refusing):
        verdict = of_the_majority(a_run(*ONE_DEAD))
    assert verdict is not None and verdict.outcome == "invalid"
    assert "n3 has written nothing" in verdict.problems[0] and len(verdict.problems) == 1


@pytest.mark.long
def test_faults_that_are_shorter_than_the_bound_get_a_verdict() -> None:
    record = a_run(Fault(0.5, "kill-one", 1.5, ("n1",)), Fault(2.1, "kill-one", 0.5, ("n2",)), time_s=3.0)
    verdict = of_the_majority(record)
    assert verdict is not None and verdict.outcome == "valid"
    assert record.faults[0].until_ns == record.faults[0].from_ns + 1_500_000_000


@pytest.mark.long
@pytest.mark.usefixtures("leader_stays_in_contact")
def test_neither_the_end_of_a_fault_nor_that_of_the_run_excuses_a_stall() -> None:
    plan = Fault(0.5, "link-slow-reader", 2.4, ("n1",), amount=3000.0), Fault(3.0, "kill-all", 0.2)
    with patch.object(LagMemory, "record", lambda self, now: False):  # the leader never steps down for a lag
        record = a_run(*plan, time_s=3.5)
    verdict = of_the_majority(record)
    assert verdict is not None and "has written nothing" in verdict.problems[0]
    assert [fault.kind for fault in record.faults] == ["link-slow-reader"]


@pytest.mark.long
@pytest.mark.usefixtures("leader_stays_in_contact")
def test_a_leader_that_has_lagged_before_may_stay() -> None:
    lagged = LagMemory.record
    with (
        patch.object(MajorityProbe, "run", autospec=True, side_effect=MajorityProbe.run) as probe,
        patch.object(Leader, "lags", lambda self, now: probe.called),  # so also before the fault
        patch.object(LagMemory, "record", lambda self, now: lagged(self, now) and False),
    ):
        record = a_run(Fault(0.5, "link-slow-reader", 4.8, ("n1",), amount=3000.0), time_s=6.0)
    verdict = of_the_majority(record)
    assert [one.node for one in record.leaders if one.leads] == ["n1"]
    assert verdict is None or verdict.valid


@pytest.mark.long
def test_a_leader_that_was_deposed_for_another_reason_may_not_stay() -> None:
    pauses = [Fault(0.1 + 1.2 * n, "pause-leader", 0.6, ("n1",), amount=1.0) for n in range(4)]
    for name in ("n1", "n2", "n3"):  # one of them leads after the pauses
        with patch.object(LagMemory, "record", lambda self, now: False):
            record = a_run(*pauses, Fault(5.0, "link-slow-reader", 4.8, (name,), amount=3000.0))
        if (verdict := of_the_majority(record)) is not None and verdict.outcome == "invalid":
            return
    pytest.fail("the stall was excused")


@pytest.mark.long
def test_a_session_of_the_dead_that_does_not_end_is_found() -> None:
    dead = Fault(0.5, "kill-one", 12.0, ("n1",))  # a session may last longer if the node had lost one before
    with patch.object(LeaderSessions, "expired", lambda self, now: ()):
        verdict = of_the_majority(a_run(dead, time_s=13.0))
    assert verdict is not None and verdict.outcome == "invalid"
    assert "n1:9000, which was down or stuck all that time, still has a session" in verdict.problems[0]


@pytest.mark.long
@pytest.mark.parametrize(
    "plan",
    [
        (Fault(0.0, "partition-ring", 10.0, ("n1", "n2", "n3")),),
        tuple(Fault(0.4 * n, "link-reset", 0.4, (f"n{1 + n % 3}",), every_s=0.2) for n in range(25)),
    ],
    ids=["all are touched", "now this one, now that"],
)
def test_where_no_majority_is_left_alone_for_long_nothing_is_said(plan: tuple[Fault, ...]) -> None:
    assert of_the_majority(a_run(*plan)) is None


@pytest.mark.long
@pytest.mark.parametrize(("relays", "outcome"), [(True, "valid"), (False, "invalid")])
def test_two_nodes_that_a_third_connects_have_to_reach_each_other(relays, outcome, monkeypatch):
    if not relays:
        monkeypatch.setattr("quorate.core.links.relay.CONNECTIONS_LIMIT", 0)
    record = a_run(Fault(0.5, "partition-two", 1.5, ("n1", "n2")), time_s=3.0)
    (verdict,) = [one for one in record.verdicts if one.checker == "bridges"]
    assert (verdict.outcome, record.outcome) == (outcome, outcome)


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize(("complains", "outcome"), [(True, "valid"), (False, "invalid")])
def test_a_node_that_only_the_database_reaches_has_to_give_up_its_objects(complains, outcome, monkeypatch):
    if not complains:
        monkeypatch.setattr("quorate.registry.singletons.isolation.COMPLAINTS_LIMIT", 0)
    plan = (Fault(2.0, "partition-one", 30.0, ("n1",)),)
    record = run(RunSpec("handoff", nodes=3, store="sql", seed=1, time_s=5.0, preset="local", plan=plan))
    (verdict,) = [one for one in record.verdicts if one.checker == "isolations"]
    assert (verdict.outcome, record.outcome) == (outcome, outcome)


@pytest.mark.long
def test_the_time_before_the_first_start_of_a_cluster_does_not_count() -> None:
    plan = (
        Fault(1.0, "busy-loop", 13.0, ("n1",), 0.15),
        Fault(3.0, "partition-one", 4.0, ("n1",)),
        Fault(9.0, "restart-drain", 1.0, ("n1",)),
    )
    record = run(RunSpec("registry", nodes=3, plan=plan))
    assert [one.outcome for one in record.verdicts if one.checker == "majority"] == ["valid"]
