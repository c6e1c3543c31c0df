"""What the manager of a pool reports."""

from dataclasses import dataclass
from typing import Literal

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

    `failed_boots` counts the runners that did not start, since the manager began on the node `manager`. `last_error` is the reason
    of the last one, until a runner starts. If the manager has not replied, `manager` is "", the numbers are 0, and `last_error`
    says why.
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
