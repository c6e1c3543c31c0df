"""What a runner answers to a caller: a code, and a value or a text."""

from collections.abc import Sequence
from typing import Any

from quorate.core import NotCallable, ResultLost

from .errors import RunnerLost
from .workers import OtherVersion

DONE, REFUSED, INVALID, LOST, EXITED, UNSENT = range(6)

Reply = Sequence[Any]

OF_WORKERS: dict[type, int] = {
    RunnerLost: LOST,
    NotCallable: INVALID,
    ResultLost: UNSENT,
    OtherVersion: REFUSED,
}
"""The codes for the errors of `Workers`."""
