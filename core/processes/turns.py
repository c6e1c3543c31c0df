"""A task's wait for the turn of its server, as the search for deadlocks sees it."""

from collections.abc import Callable
from typing import NamedTuple

from quorate.core.errors import CallError

BY_TURN = "turn"  # the kind of its ticket


class TurnWait(NamedTuple):
    """`task` waits for the task `holder()`, unless `refuse` ends its wait."""

    task: object
    holder: Callable[[], object]
    refuse: Callable[[CallError], None]
