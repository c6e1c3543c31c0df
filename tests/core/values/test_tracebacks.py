"""The text of a traceback is Python's, but the source of a stack is read only once."""

import linecache
import traceback
from collections.abc import Callable

import pytest

from quorate.core import exception_parts
from quorate.core.values import tracebacks


def caught(fail: Callable[[], object]) -> Exception:
    with pytest.raises(Exception) as raised:
        fail()
    return raised.value


def deep(depth: int = 80) -> None:
    return deep(depth - 1) if depth else {}["key"]


def caused() -> None:
    error = ValueError("outer")
    error.add_note("a note")
    error.__cause__ = OSError("never raised")
    error.__cause__.__cause__ = caught(deep)
    raise error


def in_a_cycle() -> None:
    try:
        deep(1)
    except KeyError as first:
        first.__cause__ = second = ValueError()
        raise second  # noqa: B904 -- the context is under test


def grouped() -> None:
    raise ExceptionGroup("all", [caught(caused), ExceptionGroup("some", [caught(deep)])])


@pytest.mark.parametrize(
    "fail", [deep, caused, in_a_cycle, grouped, lambda: pytest.fixtur, lambda: compile("1 +", "x", "eval")]
)
def test_the_text_is_pythons_and_a_repeat_reads_no_source(fail, monkeypatch):
    first, second = caught(fail), caught(fail)
    expected = "".join(traceback.format_exception(first, limit=-tracebacks.FRAMES_LIMIT))
    assert tracebacks.traceback_text(first) == expected
    reads = []
    with monkeypatch.context() as patch:
        patch.setattr(linecache, "checkcache", reads.append)
        text = exception_parts(second)[2]
    assert text.startswith(expected) and reads == []


def test_the_number_of_kept_stacks_is_bounded(monkeypatch):
    monkeypatch.setattr(tracebacks, "KEPT_STACKS", 3)
    monkeypatch.setattr(tracebacks, "_stacks", {})
    for depth in range(8):
        tracebacks.traceback_text(caught(lambda: deep(depth)))  # noqa: B023 -- called at once
        assert 1 <= len(tracebacks._stacks) <= 3
