"""The library's marks are read from its source, and are kept apart from the goals of applications."""

from pathlib import Path

import pytest

import quorate
from quorate.core.goals import is_library, watching
from quorate.jepsen_like.goals import collecting
from quorate.jepsen_like.marks import all_marks, marks_in


@pytest.mark.long
def test_each_mark_of_the_library_has_a_literal_name_of_its_own() -> None:
    assert all(".py:" in place for place in all_marks().values())


@pytest.mark.parametrize(
    ("source", "complaint"),
    [
        ("reachable('log: torn')\nreachable('log: torn')", r"a.py:1 and .*a.py:2 are both named"),
        ("reachable(f'log: {what}')", "a.py:1 needs a literal name"),
        ("goals.reachable(name)", "a.py:1 needs a literal name"),
        ("reachable('no room')", "a.py:1 needs a literal name"),
    ],
)
def test_a_bad_name_is_refused(tmp_path: Path, source: str, complaint: str) -> None:
    (tmp_path / "a.py").write_text(source)
    with pytest.raises(ValueError, match=complaint):
        marks_in([tmp_path / "a.py"])


def test_a_method_of_the_same_name_is_no_mark(tmp_path: Path) -> None:
    (tmp_path / "a.py").write_text("if transport.reachable(host):\n    reachable('log: torn')")
    assert marks_in([tmp_path / "a.py"]) == {"log: torn": f"{tmp_path.name}/a.py:2"}


def test_only_the_library_has_marks() -> None:
    assert is_library("quorate.node") and is_library("quorate.consensus.raft.leader")
    assert not any(map(is_library, ["quorate_shop", "shop.quorate", "quorate.jepsen_like.workloads.jobs"]))


def test_marks_are_reported_each_time_and_are_no_goals() -> None:
    library = {"__name__": "quorate.consensus.log", "reachable": quorate.reachable}
    marks: list[tuple[str, bool]] = []
    with collecting() as goals, watching(lambda *seen: marks.append(seen)):
        exec("reachable('log: torn'); reachable('log: torn')", library)  # noqa: S102 -- as a module of the library
        assert not goals
        quorate.reachable("shop: sold out")
    assert marks == [("log: torn", True), ("log: torn", True), ("shop: sold out", False)]
    assert [event["name"] for event in goals.events] == ["shop: sold out"]
    with collecting() as goals:
        exec("reachable('log: torn')", library)  # noqa: S102 -- as a module of the library
    assert not goals
