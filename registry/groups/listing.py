"""Which of the visible rows of a group are its members: those of live processes, and for each name only the latest. Pure."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from quorate.core import Pid

from .group_machine import Row, Rows

HasEnded = Callable[[Pid], bool]
Named = Mapping[bytes, Sequence[Row]]  # the tied rows that one node has in one group


def listed(origins: Sequence[Rows], key: bytes, has_ended: HasEnded) -> list[Row]:
    """The members, in the order of their nodes."""
    living = [row for rows in origins for row in rows.groups.get(key, {}).values() if not has_ended(row.pid)]
    if not any(key in rows.tied for rows in origins):
        return living
    best: dict[bytes, Row] = {}
    for row in living:
        if row.name and (other := best.setdefault(row.name, row)) is not row and _is_later(row, other):
            best[row.name] = row
    return [row for row in living if not row.name or best[row.name] is row]


def is_listed(origins: Sequence[Rows], row: Row, has_ended: HasEnded) -> bool:
    """Whether a visible row is among the members."""
    if row.name:
        return latest(named_in(origins, row.key), row.name, has_ended) is row
    return not has_ended(row.pid)


def named_in(origins: Sequence[Rows], key: bytes) -> Iterator[Named]:
    return (rows.tied[key] for rows in origins if key in rows.tied)


def latest(parts: Iterable[Named], name: bytes, has_ended: HasEnded) -> Row | None:
    """The member for a name."""
    best = None
    for part in parts:
        for row in part.get(name, ()):
            if (best is None or _is_later(row, best)) and not has_ended(row.pid):
                best = row
    return best


def _is_later(row: Row, other: Row) -> bool:
    return (row.rank, row.full_id) > (other.rank, other.full_id)
