"""Picks in large groups: what they cost, and that they keep the properties of those in small ones."""

import random
from collections import Counter

import pytest

from quorate import Pid
from quorate.registry.groups import picking
from quorate.registry.groups.group_machine import CELLS, OwnRows, Row
from quorate.registry.groups.picking import pick_any, pick_by

KEY = b"g"


class Counted(dict):
    """Counts its look-ups, and the entries that a scan visits."""

    steps = 0

    def __contains__(self, key):
        Counted.steps += 1
        return super().__contains__(key)

    def items(self):
        Counted.steps += len(self)
        return super().items()

    def values(self):
        Counted.steps += len(self)
        return super().values()


def group(count: int, step: int = 1) -> list[OwnRows]:
    origins = [OwnRows(node, 1) for node in "abc"]
    for number in range(count):
        rows = origins[number % 3]
        rows.add(KEY, Pid(rows.node, 1, 1 + number // 3 * step))
    return origins


def anyone(row: Row) -> bool:
    return True


def picks(origins, count, is_listed=anyone):
    return [pick_by(origins, KEY, seed, is_listed).pid for seed in range(count)]


def test_a_pick_among_10_000_takes_few_steps():
    origins = group(10_000)
    for rows in origins:
        rows.index_of(KEY).cells = Counted(rows.index_of(KEY).cells)
        rows.groups[KEY] = Counted(rows.groups[KEY])
    Counted.steps = 0
    assert all(pick_any(origins, KEY, random.Random(seed).random, anyone) for seed in range(100))
    assert Counted.steps == 0
    picks(origins, 100)
    assert Counted.steps / 100 < 50


@pytest.mark.parametrize("step", [1, CELLS // 64])
def test_both_searches_find_the_same_member_while_members_come_and_go(step, monkeypatch):
    origins = group(900, step)
    before = picks(origins, 100)
    gone = set(before[:30])
    for rows in origins:
        for row in [row for row in rows.groups[KEY].values() if row.pid in gone]:
            rows.remove(row)
    new = {origins[0].add(KEY, Pid("a", 1, 10**7 + number)).pid for number in range(50)}
    after = picks(origins, 100)
    assert all(old in gone or now in new for old, now in zip(before, after, strict=True) if old != now)
    assert all(sorted(rows.index_of(KEY).serials) == sorted(rows.groups[KEY]) for rows in origins)
    monkeypatch.setattr(picking, "_first_by_place", lambda *_: [])
    assert picks(origins, 100) == after


@pytest.mark.parametrize("step", [1, 256, CELLS])
def test_each_member_gets_its_share_of_the_keys(step):
    shares = Counter(picks(group(12, step), 2400))
    assert len(shares) == 12 and all(150 < share < 250 for share in shares.values())


def test_the_last_listed_member_is_found():
    origins, last = group(900), Pid("b", 1, 77)
    assert set(picks(origins, 3, lambda row: row.pid == last)) == {last}
    assert pick_any(origins, KEY, random.Random(1).random, lambda row: row.pid == last).pid == last
    assert pick_by(origins, KEY, 1, lambda row: False) is None
