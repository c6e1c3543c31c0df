"""Goals are silent in production, found in the source, and judged over many runs."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

import quorate
from quorate import reachable as must_run
from quorate.jepsen_like.goals import GoalEvent, Goals, collecting, declared
from tests.docs.pages import run


def audit() -> None:
    must_run(name="audited")


class Till:
    @staticmethod
    def count() -> None:
        quorate.always(True, "counted")


class Base(quorate.Singleton[int]):
    def inherited(self) -> None:
        quorate.sometimes(Till(), "inherited")

    def replaced(self) -> None:
        quorate.reachable("replaced")


class Shop(Base):
    def replaced(self) -> None:
        audit()

    def reachable(self, name: str) -> None:
        self.reachable("a method with the same name")
        quorate.reachable(name)


def test_without_a_test_a_goal_does_not_even_look_at_its_condition() -> None:
    class Explosive:
        def __bool__(self) -> bool:
            raise AssertionError

    with collecting() as goals:
        pass
    quorate.always(Explosive(), "a")
    quorate.sometimes(Explosive(), "b")
    quorate.reachable("c")
    assert not goals


def test_each_event_is_reported_once_as_json_with_its_line() -> None:
    events: list[GoalEvent] = []
    with collecting(events.append) as goals:
        for number in range(5):
            quorate.sometimes(number, "positive")
    where = f"test_goals.py:{sys._getframe().f_lineno - 1}"
    assert json.loads(json.dumps(events)) == goals.events
    assert events == [
        {"kind": "sometimes", "name": "positive", "held": held, "where": where} for held in (False, True)
    ]


def test_one_run_that_reaches_a_goal_is_enough() -> None:
    total = Goals()
    for condition, outcome in [(False, "unknown"), (True, "valid"), (False, "valid")]:
        with collecting(total.add):
            quorate.sometimes(condition, "rare")
        assert total.verdict().outcome == outcome


def test_one_false_always_is_invalid_whatever_is_required() -> None:
    with collecting() as goals:
        quorate.always(True, "safe")
        assert goals.broken() is None
        quorate.always(False, "safe")
    assert goals.verdict(required=[]).outcome == "invalid"
    assert goals.broken() == goals.verdict()


@pytest.mark.parametrize("form", ["class", "factory", "exports"])
def test_goals_are_found_in_methods_and_in_what_they_name_but_not_in_overridden_methods(form: str) -> None:
    exports = quorate.Exports()
    exports.export(Shop)
    events = declared({"class": Shop, "factory": quorate.factory(Shop), "exports": exports}[form])
    assert sorted(event["name"] for event in events) == ["audited", "counted", "inherited"]


def test_a_goal_whose_line_never_runs_is_unknown_unless_others_are_required() -> None:
    goals = Goals(declared(audit, Till))
    with collecting(goals.add):
        Till.count()
    line = audit.__code__.co_firstlineno + 1
    assert goals.verdict().problems == (f"reachable('audited') at test_goals.py:{line} never ran",)
    assert goals.verdict(["counted"]).valid
    assert goals.verdict(["misspelt"]).outcome == "unknown"


@pytest.mark.long
def test_the_library_does_not_load_the_harness_and_the_harness_does_not_need_pytest() -> None:
    program = (
        "import sys, quorate; assert 'quorate.jepsen_like' not in sys.modules;"
        "quorate.sim_test; assert 'pytest' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", program], check=True)


WORKLOAD = """
import quorate
from quorate.jepsen_like import SimpleWorkload

class Rare(SimpleWorkload):
    def draw(self, random):
        return "look", "key", None

    async def look(self, node, key, value):
        pass

    async def begin(self, context):
        quorate.sometimes(context.seed == 2, "the second seed")
        quorate.always(context.seed != 4, "not the fourth seed")
"""


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize(
    ("seeds", "code", "line"),
    [
        ("1,2", 0, "goals: 2 of 2 goals reached"),
        ("1,3", 2, "sometimes('the second seed') at mine.py:13 was never true"),
        ("2,4", 1, "seed 4: invalid"),
    ],
)
def test_a_campaign_judges_the_goals_of_all_its_workers(
    tmp_path: Path, seeds: str, code: int, line: str
) -> None:
    (tmp_path / "mine.py").write_text(WORKLOAD)
    options = f"--nodes 1 --faults none --time 1 -j 2 --junit junit.xml --report out --seeds {seeds}"
    exit_code, output = run(f"quorate jepsen sim --workload mine:Rare {options}", tmp_path)
    assert exit_code == code and line in output, output
    assert ('failures="0" errors="0"' in (tmp_path / "junit.xml").read_text()) == (code == 0)
