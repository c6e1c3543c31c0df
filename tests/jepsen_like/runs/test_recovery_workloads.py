"""The operated and the stores workload, and the episodes at the end of the memory workload: what they reach, and what they find."""

from collections.abc import Mapping, Sequence
from typing import Any

import pytest

from quorate import factory
from quorate.consensus import Timing
from quorate.core.goals import watching
from quorate.durable.stores.port import Changes, Fence
from quorate.jepsen_like import Simulation, simulate
from quorate.jepsen_like.history import Completion, History
from quorate.jepsen_like.record import RunRecord
from quorate.jepsen_like.runs.runner import RunSpec, run
from quorate.jepsen_like.workloads import PlannedOp, SimContext
from quorate.jepsen_like.workloads.episodes import (
    BulkyDiary,
    Cues,
    Diary,
    Episodes,
    HastyDiary,
    IdleDiary,
    SharingDiary,
    check_episodes,
)
from quorate.jepsen_like.workloads.operated import DRAFTS, SLOW, check_chores, check_drafts
from quorate.jepsen_like.workloads.stores import Database


def require_valid(record: RunRecord) -> None:
    assert record.outcome == "valid", [str(one) for one in record.verdicts if not one]


def drafts(steps: Sequence[tuple[str, Completion]], left: list[int]) -> str:
    """The verdict on operations of one draft that follow each other. The id of an entry is its place, from 1 on."""
    history = History()
    for place, (f, outcome) in enumerate(steps, 1):
        history.complete(place, history.invoke(place, place, f, DRAFTS[0], {"id": place}), outcome)
    for key in DRAFTS:
        history.note(99, "witness", "left", key, left if key == DRAFTS[0] else [])
    return check_drafts(history).outcome


ENTERED, REMOVED, IN_DOUBT = ("draft", "ok"), ("remove", "ok"), ("remove", "info")


@pytest.mark.parametrize(
    ("steps", "valid", "invalid"),
    [
        ([ENTERED], [[1]], [[], [1, 1], [1, 7]]),
        ([("draft", "fail")], [[]], [[1]]),
        ([("draft", "info"), REMOVED], [[], [1]], [[1, 1]]),
        ([ENTERED, REMOVED, ENTERED], [[3]], [[], [1, 3]]),
        ([ENTERED, ("remove", "fail")], [[1]], [[]]),
        ([IN_DOUBT, ENTERED], [[], [2]], [[2, 2]]),
        ([IN_DOUBT, REMOVED, ENTERED], [[3]], [[]]),
    ],
)
def test_a_draft_has_what_was_entered_since_its_last_removal(
    steps: Sequence[tuple[str, Completion]], valid: list[list[int]], invalid: list[list[int]]
) -> None:
    assert {drafts(steps, left) for left in valid} == {"valid"}
    assert {drafts(steps, left) for left in invalid} == {"invalid"}


def noted(f: str, *values: Any) -> History:
    history = History()
    for value in values:
        history.note(0, "witness", f, "key", value)
    return history


def test_runs_that_overlap_and_a_sixth_attempt_are_invalid() -> None:
    assert [one.outcome for one in check_chores(noted("deadly", *[2.0] * 5))] == ["valid"]
    assert [one.outcome for one in check_chores(noted("deadly", *[2.0] * 6))] == ["invalid"]
    assert [one.outcome for one in check_chores(noted("tardy", {"overlaps": True}))] == ["invalid"]


@pytest.mark.parametrize(
    "wrong", [{"words": []}, {"words": ["first"] * 2}, {"broken": ["it moves"]}], ids=str
)
def test_an_episode_with_another_end_is_invalid(wrong: dict[str, Any]) -> None:
    right = {"words": ["first"], "expected": ["first"], "broken": []}
    assert [one.outcome for one in check_episodes(noted("episode", right))] == ["valid"]
    assert [one.outcome for one in check_episodes(noted("episode", right | wrong))] == ["invalid"]


@pytest.mark.long
def test_an_operator_restarts_an_owner_in_a_message_and_in_a_start() -> None:
    calls = [
        PlannedOp(0.1, client, "act", key, {"id": client + 1})
        for client, key in enumerate([*SLOW, "ledger/4"])
    ]
    later = [
        PlannedOp(1.5, 0, "set back", SLOW[0], 3.0),
        PlannedOp(3.0, 0, "stall", SLOW[0], 0.5),
        PlannedOp(16.0, 0, "hang", SLOW[0], 0.5),
    ]
    record = run(RunSpec("operated", nodes=3, faults="none", time_s=20.0, operations=(*calls, *later)))
    require_valid(record)
    assert "shards: work in progress is cancelled for a stop" in record.marks
    assert "singletons: a start that hangs is killed" in record.marks
    assert "jobs: the record is far ahead of the clock" in record.marks


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize(
    ("episode", "kind", "mark"),
    [
        ("merged", Diary, "names: a lost name is regained"),
        ("merged", SharingDiary, "partitions: a state that was left waits for reconcile"),
        ("unused", SharingDiary, "partitions: a state that was left is saved by a later owner"),
        (
            "dropped",
            HastyDiary,
            "singletons: the state is parked after a lost session",
        ),
        ("unsaved", IdleDiary, "entities: an idle entity stops, although its state is not saved"),
        ("mute", Diary, "singletons: an acquisition has failed or is in doubt"),
        ("together", Diary, "singletons: a voter that stops waits for other owners"),
        ("orphaned", Diary, "singletons: the store has refused the commit of a move"),
        ("forwarded", Diary, "routing: forwarded messages may be lost with a link"),
        ("refused", Diary, "custody: the owner has refused a parked state"),
        ("expired", Diary, "custody: a missing state has expired"),
        ("unused", Diary, "custody: an unused owner begins again with a parked state"),
        ("contained", Diary, "custody: an offer waits for a later state that may contain it"),
        ("inherited", Diary, "custody: an offered state contains one that the owner has"),
        ("diskless", Diary, "custody: a node without a disk saves a parked state before it stops"),
        ("doubted", Diary, "singletons: a move in doubt has not happened, and the owner has a new fence"),
        ("busy", Diary, "singletons: a message or a job outlasts a hand-over"),
        ("unanswered", Diary, "routing: a route gives up a flush without a reply"),
        ("unlinked", Diary, "singletons: a move goes through the store"),
        ("oversized", BulkyDiary, "partitions: one stays, because a state cannot be saved"),
        (
            "oversized",
            BulkyDiary,
            "partitions: a state that is too large for a checkpoint is kept in memory",
        ),
        ("oversized", BulkyDiary, "custody: a node without a disk leaves a state in pieces"),
    ],
)
def test_an_episode_reaches_its_branch(episode: str, kind: type[Diary], mark: str) -> None:
    store = "sql" if episode in ("diskless", "expired", "unlinked") else "raft"
    cues, marks, history = Cues(), set[str](), History()

    async def main() -> None:
        timing, exports = Timing(request_s=0.4), [factory(kind, cues)]
        async with Simulation(nodes=3, store=store, timing=timing, exports=exports) as sim:
            episodes = Episodes(SimContext(sim, 0, history), cues)
            await episodes.play(getattr(episodes, episode), kind)

    with watching(lambda name, _: marks.add(name)):
        simulate(main)
    assert [one.problems for one in check_episodes(history)] == [()]
    assert mark in marks


@pytest.mark.long
@pytest.mark.nightly
def test_a_database_that_takes_late_writes_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    store = Database._store

    def without_fences(self: Database, owner: bytes, fence: Fence, states: Mapping[bytes, Changes]) -> None:
        store(self, owner, max(fence, self._fences.get(owner, fence)), states)

    specs = [RunSpec("stores", nodes=3, store="sql", seed=seed, faults="none") for seed in range(10)]
    require_valid(run(specs[0]))
    monkeypatch.setattr(Database, "_store", without_fences)
    assert any(run(spec).outcome == "invalid" for spec in specs)
