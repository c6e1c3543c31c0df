"""What the manager of a pool reports."""

from collections.abc import Sequence
from dataclasses import astuple, dataclass, fields, replace
from typing import Any, Literal, cast

Stage = Literal["starting", "ready", "draining", "stopping"]


@dataclass(frozen=True, slots=True)
class RunnerStatus:
    """One runner. `node` is "" until it has joined. `busy` counts its slots that are in use."""

    id: str
    node: str
    version: str
    stage: Stage
    busy: int


@dataclass(frozen=True, slots=True)
class PoolStatus:
    """One pool. `waiting` counts the callers without a slot.

    `failed_boots` counts the runners that did not start, since the manager began on the node `manager`. `failed_in_a_row` counts
    the recent ones, and `last_error` is the reason of the last. Both are reset when a runner starts, or a minute after the back-off.
    `version` is that of the manager's node, and so of the `min` runners.

    If the manager has not replied, `manager` is "", the numbers are 0, and `last_error` says why.
    """

    name: str
    min: int = 0
    max: int = 0
    max_concurrency: int = 0
    waiting: int = 0
    failed_boots: int = 0
    last_error: str = ""
    runners: tuple[RunnerStatus, ...] = ()
    manager: str = ""
    version: str = ""
    failed_in_a_row: int = 0


def to_values(status: PoolStatus) -> Sequence[Any]:
    """A status in types that need no export."""
    return astuple(status)


def from_values(values: Sequence[Any]) -> PoolStatus:
    """Ignores the fields of later releases."""
    status = PoolStatus(*values[: len(fields(PoolStatus))])
    runners = cast("Sequence[Any]", status.runners)
    return replace(status, runners=tuple(RunnerStatus(*one[: len(fields(RunnerStatus))]) for one in runners))
