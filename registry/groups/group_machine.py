"""The rows that say which processes are in which groups, and which have available names; and how they are copied. Pure.

A node is the only authority over the rows of its own processes (`OwnRows`). Every other node has a `Copy` of them. It sends
its cursor, and gets a `Page` with the changes after it. So a lost page is simply requested again, and a node that was cut off
gets only what it has missed.

If a page is `complete`, then after `Copy.apply` and `Copy.sweep` the copy equals the rows from which that page was made.
A copy whose cursor has passed the revision at which a row was added has that row, however often it has changed since.
The owner remembers a bounded number of removals. A copy that is further behind is filled again from the beginning.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from dataclasses import field
from itertools import takewhile
from typing import Any, NamedTuple

from quorate.consensus.state.keyspace import SortedKeys
from quorate.core import DecodeError, Pid, pack, record, unpack

PAGE_BYTES = 32 * 1024  # of the rows in a page: about a thousand, which take two milliseconds
PAGE_STEPS = 4000  # removals, or revisions, that are examined for one page
KEPT_REMOVALS = 10_000  # at least; and twice as many as there are rows
CELLS = 2**16  # see `picking.py`
_ROW_BYTES = 20  # on the wire, without key and metadata

RowId = tuple[str, int, int]  # node, creation, `Row.id`


@record(frozen=True, slots=True)
class Row:
    """`pid` is a member of the group `key`; or, if `generation` is over 0, it has the name `key`.

    `id`, `version` and `revision` are the revisions of its node at which the row was added, got this (encoded) metadata, and
    last changed at all. `beats` are the rows that have lost a conflict against it.

    A member that is tied to a claim has that claim's (encoded) `name`. Of two rows for one name, the later has the higher `rank`.
    """

    key: bytes
    pid: Pid
    id: int
    version: int
    revision: int = field(compare=False)
    metadata: bytes = field(compare=False)
    generation: int = field(compare=False)
    beats: tuple[RowId, ...] = field(compare=False)
    name: bytes = field(default=b"", compare=False)
    rank: int = field(default=0, compare=False)

    @property
    def full_id(self) -> RowId:
        return self.pid.node, self.pid.creation, self.id


class Cursor(NamedTuple):
    """How much of the rows of a node is known: of which start, up to which revision, and how many removals."""

    creation: int = 0
    revision: int = 0
    removals: int = 0

    def includes(self, other: "Cursor") -> bool:
        return self.creation == other.creation and all(map(int.__ge__, self, other, strict=False))


class Page(NamedTuple):
    """The changes up to `cursor`: first the ids of `removed` rows, then new and changed `rows`.

    A page that is `first` begins a new copy. `end` is the cursor of a copy that was up to date when the page was made.
    """

    cursor: Cursor
    end: Cursor
    first: bool
    removed: list[int]
    rows: list[Row]

    @property
    def complete(self) -> bool:
        return self.cursor == self.end


class Index:
    """The serials of one node's members of one group, by position and by cell."""

    def __init__(self, serials: Iterable[int]) -> None:
        self.serials: list[int] = []
        self.cells: dict[int, tuple[int, ...]] = {}
        self._positions: dict[int, int] = {}
        for serial in serials:
            self.add(serial)

    def add(self, serial: int) -> None:
        self._positions[serial] = len(self.serials)
        self.serials.append(serial)
        self.cells[serial % CELLS] = (*self.cells.get(serial % CELLS, ()), serial)

    def remove(self, serial: int) -> None:
        position, last = self._positions.pop(serial), self.serials.pop()
        if last != serial:
            self.serials[position], self._positions[last] = last, position
        if others := tuple(other for other in self.cells.pop(serial % CELLS) if other != serial):
            self.cells[serial % CELLS] = others


class Rows:
    """The rows of one start of a node. A group without members has no entry."""

    def __init__(self, node: str, creation: int) -> None:
        self.node = node
        self.creation = creation
        self.names: dict[bytes, Row] = {}
        self.order = SortedKeys()  # of `names`
        self.groups: dict[bytes, dict[int, Row]] = {}  # by the serials of the members
        self.tied: dict[bytes, dict[bytes, tuple[Row, ...]]] = {}  # those of them that have a name, by that
        self.member_count = 0  # in all groups
        self._indexes: dict[bytes, Index] = {}

    def index_of(self, key: bytes) -> Index:
        """The index of a group. It is kept from the first call on, while the group has members."""
        if key not in self._indexes:
            self._indexes[key] = Index(self.groups[key])
        return self._indexes[key]

    def has(self, row: Row) -> bool:
        """Whether this row is present, perhaps in a later version."""
        members = None if row.generation else self.groups.get(row.key)
        now = self.names.get(row.key) if row.generation else members and members.get(row.pid.serial)
        return isinstance(now, Row) and now.id == row.id

    def copy_of_names(self, prefix: bytes) -> "Rows":
        """Only `names` is filled. It may have other names too, because copying all is faster than selecting many."""
        rows, keys = Rows(self.node, self.creation), self.order.range(prefix)
        many = 16 * len(keys) > len(self.names)
        rows.names = self.names.copy() if many else {key: self.names[key] for key in keys}
        return rows

    def names_after(self, prefix: bytes, after: bytes) -> Iterator[bytes]:
        """In order. No name may be added or removed during the iteration."""
        if after < prefix and prefix in self.names:
            yield prefix
        yield from takewhile(lambda key: key.startswith(prefix), self.order.after(max(prefix, after)))

    def _index(self, row: Row) -> None:
        if row.generation:
            if row.key not in self.names:
                self.order.add(row.key)
            self.names[row.key] = row
            return
        members, serial = self.groups.get(row.key) or self.groups.setdefault(row.key, {}), row.pid.serial
        self.member_count += serial not in members
        if serial in members:
            self._untie(members[serial])
        elif row.key in self._indexes:
            self._indexes[row.key].add(serial)
        members[serial] = row
        if row.name:
            tied = self.tied.setdefault(row.key, {})
            tied[row.name] = (*tied.get(row.name, ()), row)

    def _unindex(self, row: Row) -> None:
        if not self.has(row):
            return
        if row.generation:
            del self.names[row.key]
            self.order.remove(row.key)
            return
        members = self.groups[row.key]
        self.member_count -= 1
        if (present := members.pop(row.pid.serial)).name:
            self._untie(present)
        if not members:
            del self.groups[row.key]
            self._indexes.pop(row.key, None)
        elif row.key in self._indexes:
            self._indexes[row.key].remove(row.pid.serial)

    def _untie(self, row: Row) -> None:
        if not row.name:
            return
        tied = self.tied[row.key]
        if len(rows := tied.pop(row.name)) > 1:
            tied[row.name] = tuple(other for other in rows if other is not row)
        elif not tied:
            del self.tied[row.key]


class OwnRows(Rows):
    """The rows of this node, and the order in which they have changed."""

    def __init__(self, node: str, creation: int, kept_removals: int = KEPT_REMOVALS) -> None:
        super().__init__(node, creation)
        self._kept_removals = kept_removals
        self._revision = 0
        self._by_revision: dict[int, Row] = {}  # each row under its `id` and its `revision`
        self._revisions: list[int] = []  # sorted: the keys of that, and some that are outdated
        self._removed: list[int] = []  # the ids of the last removed rows
        self._forgotten = 0  # removals before those

    @property
    def cursor(self) -> Cursor:
        """That of a copy that is up to date."""
        fields = self.creation, self._revision, self._forgotten + len(self._removed)
        return tuple.__new__(Cursor, fields)  # twice as fast as `Cursor(...)`

    def size(self) -> int:
        """The number of rows. Those that have changed count twice."""
        return len(self._by_revision)

    def add(
        self,
        key: bytes,
        pid: Pid,
        metadata: bytes = b"",
        generation: int = 0,
        name: bytes = b"",
        rank: int = 0,
    ) -> Row:
        """Add a row. There must be none for this name, or for this member of the group."""
        revision = self._revision + 1
        return self._append(Row(key, pid, revision, revision, revision, metadata, generation, (), name, rank))

    def update(
        self, row: Row, *, metadata: bytes | None = None, beats: tuple[RowId, ...] | None = None
    ) -> Row:
        """Replace a present row by a later version."""
        if row.revision != row.id:
            self._outdate(row.revision)
        revision = self._revision + 1
        version, metadata = (row.version, row.metadata) if metadata is None else (revision, metadata)
        beats = row.beats if beats is None else beats
        return self._append(
            Row(
                row.key,
                row.pid,
                row.id,
                version,
                revision,
                metadata,
                row.generation,
                beats,
                row.name,
                row.rank,
            )
        )

    def remove(self, row: Row) -> None:
        """Remove a present row."""
        self._outdate(row.id)
        if row.revision != row.id:
            self._outdate(row.revision)
        self._unindex(row)
        self._removed.append(row.id)
        kept = self._kept_removals + 2 * len(self._by_revision)
        if len(self._removed) > 2 * kept:
            self._forgotten += len(self._removed) - kept
            del self._removed[: len(self._removed) - kept]

    def page(self, after: Cursor, size_bytes: int = PAGE_BYTES, steps: int = PAGE_STEPS) -> Page:
        """The next changes for a copy with this cursor."""
        end = self.cursor
        first = not end.includes(after) or after.removals < self._forgotten
        if first:
            after = Cursor(self.creation, 0, end.removals)
        start = after.removals - self._forgotten
        examined = self._removed[start : start + steps]
        removed = [number for number in examined if number <= after.revision]  # the copy has no others
        revision, removals = after.revision, after.removals + len(examined)
        rows: list[Row] = []
        if removals == end.removals:  # a new row may take the place of a removed one
            start = bisect_right(self._revisions, revision)
            for revision in self._revisions[start : start + steps]:
                row = self._by_revision.get(revision)
                if row is not None and (revision == row.id or row.id <= after.revision):  # once in a page
                    rows.append(row)
                    size_bytes -= _ROW_BYTES * (1 + len(row.beats)) + len(row.key) + len(row.metadata)
                    size_bytes -= len(row.name)
                    if size_bytes <= 0:
                        break
            if not self._revisions or revision >= self._revisions[-1]:
                revision = end.revision
        return Page(Cursor(self.creation, revision, removals), end, first, removed, rows)

    def _append(self, row: Row) -> Row:
        self._revision = row.revision
        self._by_revision[row.id] = self._by_revision[row.revision] = row
        self._revisions.append(row.revision)
        self._index(row)
        return row

    def _outdate(self, revision: int) -> None:
        del self._by_revision[revision]
        if len(self._revisions) > 2 * len(self._by_revision) + 16:
            self._revisions = list(self._by_revision)


class Copy(Rows):
    """The rows of another node, as far as its pages have been applied."""

    def __init__(self, node: str, creation: int) -> None:
        super().__init__(node, creation)
        self.cursor = Cursor()
        self._by_id: dict[int, Row] = {}
        self._unconfirmed: dict[int, Row] = {}  # from before the last first page, and not sent again since

    def size(self) -> int:
        return len(self._by_id) + len(self._unconfirmed)

    def apply(self, page: Page) -> list[Row]:
        """Apply the page for this copy's cursor. Returns the rows that were removed, added or changed."""
        if page.first:
            self._by_id.update(self._unconfirmed)
            self._by_id, self._unconfirmed = {}, self._by_id
        changed: list[Row] = []
        for number in page.removed:
            if (row := self._by_id.pop(number, None) or self._unconfirmed.pop(number, None)) is not None:
                self._unindex(row)
                changed.append(row)
        for row in page.rows:
            self._unconfirmed.pop(row.id, None)
            self._by_id[row.id] = row
            self._index(row)
        self.cursor = page.cursor
        return changed + page.rows

    def sweep(self, limit: int) -> list[Row]:
        """After a complete page: remove and return up to `limit` rows that the owner has not sent again."""
        removed = [self._unconfirmed.popitem()[1] for _ in range(min(limit, len(self._unconfirmed)))]
        for row in removed:
            self._unindex(row)
        return removed


def encode_page(page: Page) -> bytes:
    """Encode a page. Later versions may add fields to it, and to its rows."""
    rows = [
        (
            row.key,
            row.pid.serial,
            row.id,
            row.version - row.id,  # usually 0, which takes one byte
            row.metadata,
            row.generation,
            row.beats,
        )
        + ((row.name, row.rank) if row.name or row.rank else ())
        for row in page.rows
    ]
    return pack([*page.cursor, page.end.revision, page.end.removals, page.first, page.removed, rows])


def decode_page(node: str, data: object) -> Page:
    """Decode a page from `node`. Raises `DecodeError`."""
    match unpack(data, use_list=False) if isinstance(data, bytes) else None:
        case (
            creation,
            revision,
            removals,
            last_revision,
            last_removals,
            bool(first),
            [*removed],
            [*rows],
            *_,
        ):
            cursor, end = Cursor(creation, revision, removals), Cursor(creation, last_revision, last_removals)
            if all(type(number) is int for number in (*cursor, *end, *removed)):
                return Page(cursor, end, first, removed, [_decode_row(node, creation, row) for row in rows])
    raise DecodeError("invalid page of groups")


def _decode_row(node: str, creation: int, fields: Any) -> Row:
    if type(fields) is tuple and len(fields) >= 7:
        key, serial, number, later, metadata, generation, beats = fields[:7]
        name, rank = fields[7:9] if len(fields) >= 9 else (b"", 0)
        if (
            type(key) is type(metadata) is type(name) is bytes
            and type(serial) is type(number) is type(later) is type(generation) is type(rank) is int
            and type(beats) is tuple
        ):
            return Row(
                key,
                Pid(node, creation, serial),
                number,
                number + later,
                0,
                metadata,
                generation,
                beats,
                name,
                rank,
            )
    raise DecodeError("invalid row in a page of groups")
