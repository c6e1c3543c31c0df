"""What a node tells about its singletons."""

from dataclasses import dataclass

from quorate.core import record

from .directory import Directory
from .keys import decode_name
from .singleton_records import SingletonSpec


@record(frozen=True, slots=True)
class SingletonStatus:
    """One singleton: the node it is assigned to, and who has owned it since which fence.

    `phase` is what this node is doing with it. If it does not start, `error` says why, and `failed_starts`
    how often in a row. It has `failed` if it has started on no node for ten minutes; then it is tried only rarely.
    `cannot_move` says why it stays where it is although it is assigned to another node; only the node that it runs
    on knows that. If it is partitioned, its node and its fence are those of its `partition`.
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
    partition: object = None


def status_of(directory: Directory, name: bytes, want: SingletonSpec) -> SingletonStatus:
    """What the store says of a singleton or a partition."""
    partition = want.partition(name)
    placed = partition or name
    own = (
        None
        if partition is not None and (want.paused or name in directory.failures)
        else directory.owners.get(placed)
    )
    failure = directory.failures.get(name) or directory.failures.get(placed)
    assigned = directory.places.get(placed, (None, 0))[0]
    member = directory.members.get(own.node) if own is not None else None
    misplaced = member is not None and member.node == assigned and not want.where.admits(member.labels)
    return SingletonStatus(
        name=decode_name(name),
        kind=want.kind,
        pin=directory.wants.get(placed, want).pin,
        assigned=assigned,
        owner=own.node if own is not None else None,
        fence=own.fence if own is not None else 0,
        phase="idle",
        error=failure.error if failure is not None else directory.why_nowhere(placed),
        failed_starts=failure.tries if failure is not None else 0,
        cannot_move=f"its node does not meet {want.where}, but no other node has taken it yet"
        if misplaced
        else None,
        paused=want.paused,
        failed=directory.has_failed(name),
        partition=None if partition is None else decode_name(partition),
    )


@dataclass(frozen=True, slots=True)
class DrainReport:
    """The result of a drain: how many singletons were handed over, and the names of the others.

    The state of the others is in their last checkpoint, or is parked on this node until their next owner can
    take it. If this node has no disk, what is parked is lost when it stops.
    """

    handed_over: int
    left: tuple[object, ...]
