"""What a node tells about its singletons."""

from dataclasses import dataclass

from quorate.core import record


@record(frozen=True, slots=True)
class SingletonStatus:
    """One singleton: the node it is assigned to, and who has owned it since which fence.

    `phase` is what this node is doing with it. If it does not start, `error` says why, and `failed_starts`
    how often in a row. It has `failed` if it has started on no node for ten minutes; then it is tried only rarely.
    `cannot_move` says why it stays where it is although it is assigned to another node; only the node that it runs
    on knows that.
    """

    name: object
    kind: str
    pin: str | None
    assigned: str | None
    owner: str | None
    fence: int
    phase: str
    error: str | None = None
    failed_starts: int = 0
    cannot_move: str | None = None
    paused: bool = False
    failed: bool = False


@dataclass(frozen=True, slots=True)
class DrainReport:
    """The result of a drain: how many singletons were handed over, and the names of the others.

    The state of the others is in their last checkpoint, or is parked on this node until their next owner can
    take it. If this node has no disk, what is parked is lost when it stops.
    """

    handed_over: int
    left: tuple[object, ...]
