"""Rows and their copies: whatever happens between the pages, a complete one makes the copy equal to the original."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.core import DecodeError, Pid, pack
from quorate.registry.groups.group_machine import (
    KEPT_REMOVALS,
    Copy,
    Cursor,
    OwnRows,
    Row,
    Rows,
    decode_page,
    encode_page,
)


def content(rows: Rows) -> dict[tuple[bytes, int], tuple[object, ...]]:
    assert all(rows.groups.values()), "a group without members has no entry"
    members = [row for group in rows.groups.values() for row in group.values()]
    return {
        (row.key, 0 if row.generation else row.pid.serial): (row, row.metadata, row.generation, row.beats)
        for row in (*rows.names.values(), *members)
    }


def fetch(own: OwnRows, copy: Copy, size_bytes: int = 32_000, steps: int = 4000) -> tuple[bool, int]:
    """Copy one page. Returns whether it was complete, and its size."""
    data = encode_page(own.page(copy.cursor, size_bytes, steps))
    page = decode_page("a", data)
    copy.apply(page)
    while page.complete and copy.sweep(2):
        pass
    return page.complete, len(data)


def catch_up(own: OwnRows, copy: Copy) -> int:
    """Returns the number of bytes that it took."""
    total, complete = 0, False
    while not complete:
        complete, size = fetch(own, copy)
        total += size
    return total


def row_of(own: OwnRows, key: bytes, serial: int) -> Row | None:
    return own.groups.get(key, {}).get(serial) if serial else own.names.get(key)


STEPS = st.tuples(
    st.sampled_from(["toggle"] * 5 + ["update", "beat", "fetch", "fetch"]),
    st.sampled_from([b"x", b"y"]),
    st.integers(0, 2),
)


@pytest.mark.long
@given(st.lists(STEPS, min_size=30, max_size=120), st.integers(1, 60), st.integers(1, 4))
def test_a_copy_is_right_after_each_complete_page_and_never_loses_a_row_that_stays(
    steps: list[tuple[str, bytes, int]], size_bytes: int, page_steps: int
) -> None:
    own, copy = OwnRows("a", 1, kept_removals=0), Copy("a", 1)
    for number, (step, key, serial) in enumerate(steps, 1):
        row = row_of(own, key, serial)
        if step == "fetch":
            had = {one: value[0] for one, value in content(copy).items()}
            if fetch(own, copy, size_bytes, page_steps)[0]:
                assert content(copy) == content(own)
            assert {one for one, old in had.items() if isinstance(old, Row) and own.has(old)} <= content(
                copy
            ).keys()
        elif row is None:
            own.add(key, Pid("a", 1, serial or number), generation=0 if serial else number)
        elif step == "toggle":
            own.remove(row)
        elif step == "update":
            assert own.update(row, metadata=b"%d" % number).version > row.version
        else:
            assert own.update(row, beats=(("b", 1, number),)).version == row.version
    assert any(fetch(own, copy, size_bytes, page_steps)[0] for _ in range(200))
    assert content(copy) == content(own)


def test_a_row_that_keeps_changing_is_copied_in_its_turn() -> None:
    own, copy = OwnRows("a", 1), Copy("a", 1)
    rows = [own.add(b"g", Pid("a", 1, serial)) for serial in range(1, 11)]
    goal = own.cursor
    while not copy.cursor.includes(goal):
        rows = [own.update(row, metadata=b"new") for row in rows]
        fetch(own, copy, size_bytes=1)
    assert len(copy.groups[b"g"]) == 10


def test_a_copy_that_was_cut_off_gets_only_what_differs() -> None:
    own, copy = OwnRows("a", 1), Copy("a", 1)
    rows = [own.add(b"name/%05d" % number, Pid("a", 1, number), generation=1) for number in range(5000)]
    everything = catch_up(own, copy)
    for row in rows[:25]:
        own.remove(row)
    for row in rows[25:50]:
        own.update(row, metadata=b"new")
    for _ in range(5000):
        own.remove(own.add(b"short-lived", Pid("a", 1, 1)))
    assert catch_up(own, copy) < everything / 100
    assert content(copy) == content(own)


def test_churn_leaves_a_bounded_record_and_a_copy_that_is_too_far_behind_is_filled_again() -> None:
    own, copy = OwnRows("a", 1), Copy("a", 1)
    own.add(b"stays", Pid("a", 1, 1))
    gone = own.add(b"goes", Pid("a", 1, 1))
    catch_up(own, copy)
    own.remove(gone)
    for number in range(3 * KEPT_REMOVALS):
        own.remove(own.add(b"%d" % number, Pid("a", 1, 1)))
    assert (
        max(len(part) for part in vars(own).values() if isinstance(part, list | dict))
        <= 2 * KEPT_REMOVALS + 4
    )
    assert own.page(copy.cursor).first
    catch_up(own, copy)
    assert list(copy.groups) == [b"stays"]


@pytest.mark.parametrize("cursor", [Cursor(2, 1, 0), Cursor(1, 9, 0), Cursor(1, 1, 9), Cursor(1, 1, -1)])
def test_a_cursor_of_another_start_or_an_impossible_one_gets_everything(cursor: Cursor) -> None:
    own = OwnRows("a", 1)
    row = own.add(b"x", Pid("a", 1, 1))
    page = own.page(cursor)
    assert page.first and page.rows == [row]


def test_fields_of_a_later_version_are_ignored() -> None:
    page = decode_page("a", pack([1, 1, 0, 1, 0, True, [], [[b"x", 7, 1, 0, b"", 0, [], "later"]], "later"]))
    assert [(row.key, row.pid) for row in page.rows] == [(b"x", Pid("a", 1, 7))]


@pytest.mark.parametrize(
    "data",
    [
        None,
        b"\xc1",
        pack([1]),
        pack([1, 1, 0, 1, 0, True, ["1"], []]),
        pack([1, 1, 0, 1, 0, True, [], [["x"] * 7]]),
    ],
)
def test_an_invalid_page_is_refused(data: object) -> None:
    with pytest.raises(DecodeError):
        decode_page("a", data)
