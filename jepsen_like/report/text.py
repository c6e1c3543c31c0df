"""Formats text for reports, so that nothing in a history becomes markup, script or an invisible character.

Histories contain whatever clients sent. Every text of a run must therefore pass through this module before it is shown.
"""

import json
from typing import Any

from quorate.core.runtime.escapes import printable_lines

_NS_UNITS = ((1_000_000_000, "s"), (1_000_000, "ms"), (1_000, "µs"), (1, "ns"))
_MARKUP = {"<": "\\u003c", ">": "\\u003e", "&": "\\u0026"}


def escape(text: object) -> str:
    """Escape a text for HTML, as content or between quotes."""
    shown = printable_lines(str(text))
    for char, entity in (("&", "&amp;"), ("<", "&lt;"), (">", "&gt;"), ('"', "&quot;"), ("'", "&#x27;")):
        shown = shown.replace(char, entity)
    return shown


def value_text(value: Any) -> str:
    """Return a value as JSON. What JSON cannot represent appears as its `repr`."""
    return printable_lines(json.dumps(value, ensure_ascii=False, default=repr))


def brief(value: Any) -> str:
    """Return a value in a short form: an object without its punctuation, anything else as JSON."""
    if isinstance(value, dict):
        return printable_lines(", ".join(f"{key} {_bare(item)}" for key, item in value.items()))
    return _bare(value)


def _bare(value: Any) -> str:
    return printable_lines(value) if isinstance(value, str) else value_text(value)


def figure(value: Any) -> str:
    """Return a figure of a run: numbers with separators, strings as they are, anything else as JSON."""
    if isinstance(value, bool) or not isinstance(value, int | float):
        return _bare(value)
    return f"{value:,}" if isinstance(value, int) else f"{value:,.6g}"


def embedded(data: object) -> str:
    """Return JSON that is safe inside a script element: plain ASCII, without characters that are special in HTML."""
    text = json.dumps(data, separators=(",", ":"), allow_nan=False)
    for char, escaped in _MARKUP.items():
        text = text.replace(char, escaped)
    return text


def duration(ns: float) -> str:
    """Return a duration in the unit that fits: `0 s`, `830 µs`, `12.3 ms`, `4.56 s`."""
    for unit_ns, unit in _NS_UNITS:
        if abs(ns) >= unit_ns:
            number = ns / unit_ns
            return f"{number:,.0f} {unit}" if abs(number) >= 999.5 else f"{number:.3g} {unit}"
    return "0 s"


def seconds(ns: float) -> str:
    """Return a time of the history in seconds, to the microsecond, without trailing zeros: `12.5 s`."""
    text = f"{ns / 1e9:,.6f}".rstrip("0").rstrip(".")
    return f"{text} s"


def count(number: int, noun: str) -> str:
    """`1 fault`, `2 faults`, `1,200 operations`."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"
