"""The text of `traceback.format_exception`, without reading and parsing the source of each frame again for each error."""

from traceback import StackSummary, TracebackException, format_tb
from types import TracebackType
from typing import Any

FRAMES_LIMIT = 50  # of a traceback
KEPT_STACKS = 256


class _Stack(StackSummary):
    """A stack whose text is made once."""

    def __init__(self, entries: list[TracebackType]) -> None:
        self._lines = format_tb(entries[0], limit=FRAMES_LIMIT)
        self._codes = [entry.tb_frame.f_code for entry in entries]  # so that their ids are not reused

    def __bool__(self) -> bool:
        return True

    def format(self, **options: Any) -> list[str]:
        return self._lines


_stacks: dict[object, _Stack] = {}  # by their places in the code


def traceback_text(error: BaseException) -> str:
    """The text of an error, its causes and its members, each with its last `FRAMES_LIMIT` frames."""
    whole = TracebackException.from_exception(error, limit=0, compact=True)
    left = [(whole, error)]
    while left:
        summary, one = left.pop()
        if one.__traceback__ is not None:
            summary.stack = _stack_of(one.__traceback__)
        if summary.__cause__ is not None and one.__cause__ is not None:
            left.append((summary.__cause__, one.__cause__))
        if summary.__context__ is not None and one.__context__ is not None:
            left.append((summary.__context__, one.__context__))
        if isinstance(one, BaseExceptionGroup):
            left.extend(zip(summary.exceptions or (), one.exceptions, strict=False))
    return "".join(whole.format())


def _stack_of(first: TracebackType) -> _Stack:
    entries = [first]
    while (entry := entries[-1].tb_next) is not None:
        entries.append(entry)
    del entries[:-FRAMES_LIMIT]
    places = tuple((id(one.tb_frame.f_code), one.tb_lasti, one.tb_lineno) for one in entries)
    if (stack := _stacks.get(places)) is None:
        if len(_stacks) >= KEPT_STACKS:
            _stacks.clear()
        stack = _stacks[places] = _Stack(entries)
    return stack
