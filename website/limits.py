"""`python -m website.limits` writes `docs/limits.md` from the template `website/limits.md`, with the numbers of the code.

A placeholder is the full name of a constant or a setting, in braces: `{quorate.consensus.OPS_LIMIT}`. A setting stands for its
default. Several names with ` * ` between them stand for their product. After a colon, one of `FORMATS` may follow.
"""

import math
import pkgutil
import re
from collections.abc import Callable
from pathlib import Path
from types import MemberDescriptorType

from .generated import DOCS, SIZES, number, size

PAGE = DOCS / "limits.md"
TEMPLATE = Path(__file__).with_suffix(".md")
PLACEHOLDER = re.compile(r"\{(?P<names>quorate\.[^:}]*)(?::(?P<format>[^}]*))?\}")
TIMES = {"day": 86_400, "hour": 3600, "minute": 60}


def rounded_size(size_bytes: float) -> str:
    """For a limit that is a round size, plus or minus an envelope."""
    unit_bytes = next((one for one in SIZES.values() if size_bytes >= one), 1)
    return size(round(size_bytes / unit_bytes) * unit_bytes)


def time(time_s: float) -> str:
    """In the largest unit that gives a whole number, or else in seconds."""
    for unit, unit_s in TIMES.items():
        if time_s >= unit_s and time_s % unit_s == 0:
            return f"{number(time_s / unit_s)} {unit}{'' if time_s == unit_s else 's'}"
    return f"{number(time_s)} s"


FORMATS: dict[str, Callable[[float], str]] = {"": number, "size": size, "rounded": rounded_size, "time": time}


def value_of(name: str) -> float:
    value = pkgutil.resolve_name(name)
    if isinstance(value, MemberDescriptorType):  # a class with slots has its defaults only in an instance
        value = getattr(value.__objclass__(), value.__name__)
    if not isinstance(value, int | float):
        raise TypeError(f"{name} is not a number, but {value!r}")
    return value


def filled(template: str) -> str:
    def text_of(found: re.Match[str]) -> str:
        return FORMATS[found["format"] or ""](math.prod(map(value_of, found["names"].split(" * "))))

    return PLACEHOLDER.sub(text_of, template)


def page() -> str:
    return filled(TEMPLATE.read_text())


if __name__ == "__main__":
    PAGE.write_text(page())
