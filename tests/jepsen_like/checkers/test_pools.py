"""The checker of pools, on small histories whose verdicts are known."""

from typing import Any

import pytest

from quorate.jepsen_like.checkers.pools import ORPHAN_S, OVERTAKEN, check_pool
from quorate.jepsen_like.history import Completion, History, Op


class Story:
    """Writes a history, with a tenth of a second between its entries."""

    def __init__(self, *, most: int = 1, slots: int = 1, least: int = 0) -> None:
        self.history, self.now = History(), 0.0
        self._open: dict[int, Op] = {}
        self.note("pool", None, {"min": least, "max": most, "max_concurrency": slots})

    def note(self, f: str, key: str | None, value: Any = None) -> None:
        self.now += 0.1
        self.history.note(self.now, "world", f, key, value)

    def call(self, id_: int, kind: str = "run awaiting", steps: int | None = 1) -> None:
        call = {"id": id_, "kind": kind, "steps": steps, "node": "n1", "version": "1"}
        self._open[id_] = self.history.invoke(self.now, id_, "call", "work", call)

    def work(self, id_: int, runner: str = "a", *, run: int = 0, version: str = "1") -> None:
        self.note("work", runner, {"id": id_, "run": run or id_, "step": 0, "version": version})

    def end(self, id_: int, outcome: Completion = "ok", **more: Any) -> None:
        invoked = self._open.pop(id_)
        self.history.complete(self.now, invoked, outcome, invoked.value | more)

    def problems(self, left: tuple[str, ...] = (), *, end: bool = True) -> str:
        for id_ in list(self._open) if end else ():
            self.end(id_, "info")
        self.note("left", None, list(left))
        verdicts = check_pool(self.history)
        return "\n".join(f"{one.checker}: {text}" for one in verdicts for text in one.problems)


def test_runners_that_follow_each_other_are_valid() -> None:
    story = Story()
    for id_, runner in enumerate("aab", 1):
        story.call(id_)
        story.work(id_, runner)
        story.end(id_, result=1)
    assert not story.problems()
    assert all(check_pool(story.history))


def test_a_history_without_work_or_a_last_look_is_unknown() -> None:
    assert {one.outcome for one in check_pool(Story().history)} == {"unknown"}


@pytest.mark.parametrize("most", [1, 2])
def test_a_runner_that_works_again_after_a_pause_counts_meanwhile(most: int) -> None:
    story = Story(most=most)
    for id_, runner in enumerate("aba", 1):
        story.call(id_)
        story.work(id_, runner)
    assert ("capacity: 2 runners were at work" in story.problems()) == (most == 1)


@pytest.mark.parametrize("slots", [1, 2])
def test_work_that_overlaps_needs_a_slot_each(slots: int) -> None:
    story = Story(slots=slots)
    story.call(1)
    story.call(2)
    for id_ in (1, 2, 1):
        story.work(id_)
    assert ("capacity: a did 2 pieces of work" in story.problems()) == (slots == 1)


@pytest.mark.parametrize("kind", ["run awaiting", "run idempotent awaiting"])
def test_only_idempotent_work_may_run_twice(kind: str) -> None:
    story = Story()
    story.call(1, kind)
    story.work(1, "a", run=1)
    story.work(1, "b", run=2)
    assert ("ran 2 times" in story.problems()) == (kind == "run awaiting")


def test_work_after_nothing_happened_is_invalid() -> None:
    story = Story()
    story.call(1, "run idempotent awaiting")
    story.end(1, "fail", error="PoolTimeout")
    story.work(1)
    assert "its PoolTimeout says that nothing happened" in story.problems()


def test_a_runner_of_another_version_is_invalid() -> None:
    story = Story()
    story.call(1)
    story.work(1, version="2")
    assert "of version '1' ran on a of version '2'" in story.problems()


@pytest.mark.parametrize(
    ("result", "done", "problem"),
    [(2, 2, ""), ([0, 1], 2, ""), ([0], 2, "returned [0]"), ([1, 0], 2, "returned"), (2, 1, "was not done")],
)
def test_a_result_needs_all_the_work(result: object, done: int, problem: str) -> None:
    story = Story()
    story.call(1, steps=2)
    for _ in range(done):
        story.work(1)
    story.end(1, result=result)
    found = story.problems()
    assert problem in found and bool(found) == bool(problem)


@pytest.mark.parametrize("gone", ["n1", "n2"])
def test_a_call_ends_unless_its_node_does(gone: str) -> None:
    story = Story()
    story.note("gone", "n1")
    story.call(1)
    story.note("gone", gone)
    assert ("callers: call 1 (entry 2) never ended" in story.problems(end=False)) == (gone == "n2")


@pytest.mark.parametrize("kind", ["cancelled awaiting", "detached awaiting"])
@pytest.mark.parametrize("dies", [False, True])
def test_only_detached_work_outlasts_its_caller(kind: str, dies: bool) -> None:
    story = Story()
    story.call(1, kind)
    if dies:
        story.note("gone", "n1")
    else:
        story.end(1)
    story.now += ORPHAN_S
    story.work(1)
    assert ("after its caller" in story.problems(end=False)) == (kind == "cancelled awaiting")


@pytest.mark.parametrize("runner", ["a", "b"])
def test_detached_work_ends_early_only_with_its_runner(runner: str) -> None:
    story = Story()
    story.call(1, "detached awaiting", steps=2)
    story.work(1)
    story.call(2)
    for _ in range(OVERTAKEN):
        story.work(2, runner)
    assert ("ended early" in story.problems()) == (runner == "a")


@pytest.mark.parametrize("left", [(), ("a",), ("a", "b")])
def test_exactly_min_runners_are_left(left: tuple[str, ...]) -> None:
    assert ("leftovers:" in Story(least=1).problems(left)) == (len(left) != 1)


@pytest.mark.parametrize("recorded", [False, True])
def test_a_runner_is_recorded_before_it_is_started(recorded: bool) -> None:
    story = Story()
    story.note("start", "a", {"recorded": recorded})
    assert ("leftovers: a was started before" in story.problems()) != recorded


@pytest.mark.parametrize("expelled", ["a", "b"])
def test_no_work_follows_the_end_of_the_runners_session(expelled: str) -> None:
    story = Story()
    story.call(1)
    story.note("expelled", expelled)
    story.work(1)
    assert ("sessions: a worked" in story.problems()) == (expelled == "a")
