"""What any object knows of the reminder or the outbox message that it handles. `quorate/durable/transactions/way.py` runs those."""

from collections.abc import Sequence
from contextvars import ContextVar
from typing import Any

from quorate.core import From

# It is emptied at the end of the method, because tasks may keep their context for ever.
RUNNING_WAY: ContextVar[Sequence[Any]] = ContextVar("quorate_way", default=())
_LISTED = "_quorate_listed"


def caller_of_delivery() -> From[Any] | None:
    """The running message of an outbox is its method's `caller()`."""
    return next((way for way in RUNNING_WAY.get() if isinstance(way, From)), None)


def count_as_repeated(error: BaseException) -> None:
    vars(error)[_LISTED] = True


def is_repeated(error: BaseException) -> bool:
    """Whether it has failed a reminder, or a message of an object to itself. Then operators see only the trouble of that. Ask once."""
    return bool(vars(error).pop(_LISTED, False))


def count_as_crash(error: BaseException) -> None:
    """Have operators see it as a crash, although its message is repeated."""
    vars(error).pop(_LISTED, None)
