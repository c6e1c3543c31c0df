"""The shortcut for the most common change, `item.count += 1`: only the assigned attributes are validated.

It applies where no validator or union looks at a record as a whole, so it accepts nothing that the full round trip would refuse.
"""

from typing import Any

from .flattener import Flattener
from .records import ATOMS
from .snapshot import Assignment, Snapshot
from .unknown import UnknownFields
from .unstorable import Unstorable
from .validator import Validator


def come_back(
    assignments: list[Assignment], snapshot: Snapshot, validators: dict[type, dict[str, Validator]]
) -> bool:
    """Whether each assigned value would certainly be loaded as it is."""
    try:
        for _, record, name, value in assignments:
            if (
                type(value) not in ATOMS
                or validators[type(snapshot.records[record])][name](value) is not value
            ):
                return False
    except KeyError, Unstorable:
        return False
    return True


class Draft:
    """The plain data of a field, which is kept for as long as only such attributes change."""

    __slots__ = ("_plain", "_records")

    def __init__(self, value: object, unknown: UnknownFields) -> None:
        flattener = Flattener(Snapshot(value), unknown)
        self._plain = flattener.plain(value, 0)
        self._records = flattener.records

    def after(self, assignments: list[Assignment]) -> Any:
        for _, record, name, value in assignments:
            self._records[record][name] = value
        return self._plain
