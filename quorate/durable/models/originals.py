"""`Originals`: the rows that an open transaction has changed, as the objects that they were at each mark.

An undo puts those objects back, whether or not the program refers to them. So a variable means the same, whenever it was read.
"""

from collections.abc import Callable
from dataclasses import dataclass

from .snapshot import Snapshot

RowPlace = tuple[str, bytes]  # a field, and a key


@dataclass(slots=True)
class Row:
    """A row as it was loaded or last saved."""

    snapshot: Snapshot
    stored: bytes
    supplied: bool = False  # the next commit has to check it, as when a default factory has added to it
    steps: int = 0  # the comparisons that it has stayed for


class Originals(dict[int, dict[RowPlace, Row | None]]):
    """By the numbers of the open marks. None stands for a row that was not in memory."""

    __slots__ = ("_last", "_places")

    def __init__(self) -> None:
        super().__init__()
        self._last = 0
        self._places: dict[int, set[RowPlace]] = {}  # by the id of each object in an original

    def mark(self) -> int:
        self._last += 1
        self[self._last] = {}
        return self._last

    def clear(self) -> None:
        super().clear()
        self._places.clear()

    def add(self, place: RowPlace, row: Row | None) -> None:
        """The row is about to be changed."""
        for rows in self.values():
            rows.setdefault(place, row)
        if row is not None:
            self._index(place, row)

    def late_adder(self) -> Callable[[RowPlace, Row], None]:
        """For a table that is replaced now. A row that it loads later is an original for the marks so far."""
        last = self._last

        def add(place: RowPlace, row: Row) -> None:
            for number, rows in self.items():
                if number <= last:
                    rows[place] = row
                    self._index(place, row)

        return add

    def sharing_with(self, place: RowPlace, row: Row) -> set[Snapshot]:
        """The originals that have objects of this row. It returns none if an undo could put one back beside the row."""
        places = {at for one in row.snapshot.objects() for at in self._places.get(id(one), ())}
        found: set[Snapshot] = set()
        for rows in self.values():
            sharing = {one.snapshot for at in places if (one := rows.get(at))}
            if sharing and place not in rows:
                return set()
            found |= sharing
        return found - {row.snapshot}

    def _index(self, place: RowPlace, row: Row) -> None:
        for one in row.snapshot.objects():
            self._places.setdefault(id(one), set()).add(place)
