"""A reader for files of JSON values: one in each line, indented over several lines, or all in one array.

    for line, value in read_json(text): ...      # every value, and the line on which it begins

Between the values, `#`, `;` and `//` begin a comment. Only LF ends a line, since JSON strings may contain U+2028 and U+0085.
Pure.
"""

import json
import re
import sys
from collections.abc import Iterator
from typing import Any

_GAP = re.compile(r"(?:[\s,\ufeff]+|(?:#|;|//)[^\n]*)*")  # before, between and after the values

_ARRAY = re.compile(r"\[\s*(?:[{\[#;]|//)")
_decode = json.JSONDecoder().raw_decode


def read_json(text: str) -> Iterator[tuple[int, Any]]:
    """Yield every value with its line, counted from 1. An array of objects or of arrays yields its elements.

    Raises `ValueError`, whose message begins with the line.
    """
    at, counted, line = 0, 0, 1
    array_line = 0  # of the array that is open
    while (at := after_gap(text, at)) < len(text):
        line, counted = line + text.count("\n", counted, at), at
        if not array_line and _ARRAY.match(text, at):
            array_line, at = line, at + 1
        elif array_line and text[at] == "]":
            array_line, at = 0, at + 1
        else:
            value, at = _value(text, at, line)
            yield line, value
    if array_line:
        raise ValueError(f"line {line}: the '[' of line {array_line} is never closed")


def after_gap(text: str, at: int = 0) -> int:
    """Return the first position from `at` that is neither white space nor part of a comment."""
    gap = _GAP.match(text, at)
    assert gap is not None
    return gap.end()


def too_long_number(line: int) -> str:
    """Return the message for an integer that Python refuses to convert."""
    return f"line {line}: a number has more than {sys.get_int_max_str_digits():,} digits"


def too_deep(line: int) -> str:
    """Return the message for a value that exceeds Python's recursion limit."""
    return f"line {line}: a value is nested too deeply"


def _value(text: str, at: int, line: int) -> tuple[Any, int]:
    try:
        return _decode(text, at)
    except json.JSONDecodeError as error:
        place = f"line {error.lineno}, column {error.colno}"
        raise ValueError(
            f"line {line} is not valid JSON: {error.msg.removesuffix(' at')} at {place}"
        ) from None
    except ValueError:
        raise ValueError(too_long_number(line)) from None
    except RecursionError:
        raise ValueError(too_deep(line)) from None
