"""A trouble: something that keeps failing, as operators see it. Pure.

All objects of a class that fail in the same method are one trouble, so the list does not grow with their number.
A node stores the troubles that only it knows under `TROUBLES` (`singletons/trouble_record.py`), as a list of their fields.
Dropped states have to outlast their node, so they are in another record (`drops.py`).
"""

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from os.path import basename
from traceback import walk_tb
from types import FrameType
from typing import NamedTuple

from quorate.core import DecodeError, pack, safe_repr, unpack

CRASH, START, REMINDER, OUTBOX = "crash", "start", "reminder", "outbox"
JOB, CANCELLED, OWNER, HANG = "job", "cancelled", "owner", "hang"
DEATH = "death"  # of the nodes of a singleton that is held back
UNFIT = "unfit"  # a class does not start on some nodes
OVERFULL = "overfull"  # a node, in a deploy
DROP = "drop"  # of a state; its `method` is the reason

REPEATED = 3  # failures that make a trouble
REFUSED = "refused with "  # before the type of an error
EXAMPLES = 3  # objects that a trouble names
ERROR_CHARS = 500
_BRIEF_CHARS = 100
_LIBRARY = ("quorate.core.", "quorate.registry.", "quorate.durable.", "quorate.operations.", "asyncio.")
_VALUES = re.compile(r"[^\w ./-]")  # where the values in the text of an error may begin


class Failure(NamedTuple):
    """An error in words. `brief` is its type, or the library's own words. Only `text` may quote a state."""

    brief: str
    text: str
    where: str = ""

    @classmethod
    def stored(cls, text: str) -> "Failure":
        """That of a stored error, which is a `repr` or a sentence."""
        brief = _VALUES.split(text.removeprefix("run: "), maxsplit=1)[0]
        return cls(brief[:_BRIEF_CHARS].strip(), text[:ERROR_CHARS])


def stored_text(error: BaseException, limit: int = ERROR_CHARS) -> str:
    """The text of an error for `Failure.stored`. It begins with the type, whatever its `repr` is."""
    name, text = type(error).__name__, safe_repr(error, limit)
    return text if text.startswith(f"{name}(") else f"{name}: {text}"


def failure_in(kind: type | None, error: BaseException, limit: int = ERROR_CHARS) -> tuple[str, Failure]:
    """The method of a class in which an error was raised, or "", and the error."""
    method, where = place_in(kind, walk_tb(error.__traceback__))
    failure = Failure(type(error).__name__, stored_text(error, limit), where)
    return "" if method is None else method.f_code.co_name, failure


def place_in(kind: type | None, stack: Iterable[tuple[FrameType, int]]) -> tuple[FrameType | None, str]:
    """The frame of a class's method among frames with their lines, outermost first; and the last line in that method's file."""
    own = [one for one in stack if not str(one[0].f_globals.get("__name__")).startswith(_LIBRARY)]
    if not own:
        return None, ""
    method = next((frame for frame, _ in own if hasattr(kind, frame.f_code.co_name)), own[0][0])
    file = method.f_code.co_filename
    last, line = next(one for one in reversed(own) if one[0].f_code.co_filename == file)
    return method, f"{basename(file)}:{line} in {last.f_code.co_name}".encode(errors="replace").decode()


class Trouble(NamedTuple):
    """`objects` of the class `of` have failed in `method`, `failures` times in all, from `since` until `at` (0: not known).

    With `more`, the counts are lower bounds. `names` are the encoded names of the latest ones, or their keys if they are `entities`.
    `brief`, `error` and `where` are the last `Failure`.
    """

    kind: str
    of: str
    method: str
    names: Sequence[bytes]
    entities: bool
    objects: int
    more: bool
    failures: int
    since: float
    at: float
    brief: str
    error: str
    where: str

    def joined(self, other: "Trouble") -> "Trouble":
        """The same trouble of further objects."""
        earlier, later = sorted((self, other), key=lambda one: one.at)
        names = dict.fromkeys(
            [*later.names, *earlier.names] if earlier.entities == later.entities else later.names
        )
        twice = len({*self.names} & {*other.names})  # an object that has moved
        return later._replace(
            names=list(names)[:EXAMPLES],
            objects=self.objects + other.objects - twice,
            more=self.more or other.more,
            failures=self.failures + other.failures,
            since=min(self.since, other.since),
        )


def encode_troubles(troubles: Sequence[Trouble]) -> bytes:
    return pack([list(one) for one in troubles])


def decode_troubles(data: bytes) -> list[Trouble]:
    """Ignores the fields that a later release has added, and a record that it cannot read."""
    with suppress(DecodeError, TypeError):
        return [Trouble(*fields[: len(Trouble._fields)]) for fields in unpack(data)]
    return []
