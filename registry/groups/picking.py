"""Picks one member of a group, at a cost that does not grow with the group. Pure.

For a key, this is rendezvous hashing: the member with the lowest place wins, and a member's place depends only on itself and the
key. Each member is in one of `CELLS` cells of its node, and a key shuffles the cells of each node into places. That shuffle can be
undone. So a small group is searched by member, a large one by place from the lowest on, and both ways find the same winner.
Members in one cell divide its keys.
"""

from collections.abc import Callable, Sequence
from itertools import islice

from quorate.hashing import hash64

from .group_machine import CELLS, Row, Rows

FEW = 32  # members of one node, which need no index
TRIES = 8  # to draw a member that is listed, before all are examined
_MASK = CELLS - 1
_FIRST, _SECOND, _THIRD = 0xA3D3, 0x4B2D, 0x9E37  # odd, so they have inverses
_UNDO_FIRST, _UNDO_SECOND, _UNDO_THIRD = (pow(odd, -1, CELLS) for odd in (_FIRST, _SECOND, _THIRD))

IsListed = Callable[[Row], bool]
Shuffle = tuple[int, int, int]


def pick_any(
    origins: Sequence[Rows], key: bytes, random: Callable[[], float], is_listed: IsListed
) -> Row | None:
    """Each member is equally likely."""
    origins = [rows for rows in origins if key in rows.groups]
    count = sum(len(rows.groups[key]) for rows in origins)
    for _ in range(min(count, TRIES)):
        if is_listed(row := _row_at(origins, key, int(random() * count))):
            return row
    members = [row for rows in origins for row in rows.groups[key].values() if is_listed(row)]
    return members[int(random() * len(members))] if members else None


def _row_at(origins: Sequence[Rows], key: bytes, number: int) -> Row:
    for rows in origins:
        members = rows.groups[key]
        if number >= len(members):
            number -= len(members)
        elif len(members) <= FEW:
            return next(islice(members.values(), number, None))
        else:
            return members[rows.index_of(key).serials[number]]
    raise IndexError(number)


def pick_by(origins: Sequence[Rows], key: bytes, seed: int, is_listed: IsListed) -> Row | None:
    """The member for the key whose hash is `seed`."""
    shuffles = {rows: _shuffle(seed, rows) for rows in origins if key in rows.groups}
    count = sum(len(rows.groups[key]) for rows in shuffles)
    first: list[Row] = []
    if count * count > CELLS * len(
        shuffles
    ):  # then a member is expected in fewer steps than there are members
        first = _first_by_place(shuffles, key, count // len(shuffles), is_listed)
    first = first or _first_by_member(shuffles, key, is_listed)
    if len(first) > 1:
        return min(first, key=lambda row: hash64(f"{seed} {row.pid}"))
    return first[0] if first else None


def _shuffle(seed: int, rows: Rows) -> Shuffle:
    salt = hash64(f"{seed} {rows.creation} {rows.node}")
    return salt & _MASK, salt >> 16 & _MASK, salt >> 32 & _MASK


def _first_by_member(shuffles: dict[Rows, Shuffle], key: bytes, is_listed: IsListed) -> list[Row]:
    """The members with the lowest place."""
    lowest = CELLS
    first: list[Row] = []
    for rows, (one, two, three) in shuffles.items():
        for serial, row in rows.groups[key].items():
            mixed = (serial + one) * _FIRST & _MASK
            mixed = ((mixed ^ mixed >> 8) + two) * _SECOND & _MASK
            place = ((mixed ^ mixed >> 8) + three) * _THIRD & _MASK
            if place <= lowest and is_listed(row):
                lowest, first = place, [*first, row] if place == lowest else [row]
    return first


def _first_by_place(shuffles: dict[Rows, Shuffle], key: bytes, places: int, is_listed: IsListed) -> list[Row]:
    """The same, if that is one of the first `places`."""
    parts = [(rows.groups[key], rows.index_of(key).cells, *shuffle) for rows, shuffle in shuffles.items()]
    first: list[Row] = []
    for place in range(min(places, CELLS)):
        for members, cells, one, two, three in parts:
            mixed = place * _UNDO_THIRD - three & _MASK
            mixed = (mixed ^ mixed >> 8) * _UNDO_SECOND - two & _MASK
            cell = (mixed ^ mixed >> 8) * _UNDO_FIRST - one & _MASK
            if cell in cells:
                first += filter(is_listed, map(members.__getitem__, cells[cell]))
        if first:
            break
    return first
