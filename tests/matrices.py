"""Thins out the long tests that try every combination of their parameters: `make long` tries each value, and `make nightly` the rest."""

from collections import Counter, defaultdict

import pytest

SMALL = 4  # a test with no more cases than this keeps them all


def values_of(case: pytest.Function) -> set[tuple[str, object]]:
    """The parameters of a case. One that cannot be hashed counts as equal to itself alone."""
    values = set()
    for name, value in case.callspec.params.items():
        try:
            values.add((name, value))
        except TypeError:
            values.add((name, id(value)))
    return values


def further_combinations(cases: list[pytest.Function]) -> list[pytest.Function]:
    """The cases that remain when a few have been chosen, which together have every value, and repeat them evenly."""
    left = {case: values_of(case) for case in cases}
    missing, uses = set().union(*left.values()), Counter()
    while missing:
        chosen = min(
            left, key=lambda case: (-len(left[case] & missing), sum(map(uses.__getitem__, left[case])))
        )
        values = left.pop(chosen)
        missing -= values
        uses.update(values)
    return list(left)


def leave_to_the_night(items: list[pytest.Item]) -> None:
    matrices = defaultdict(list)
    for item in items:
        if (
            hasattr(item, "callspec")
            and item.get_closest_marker("long")
            and not item.get_closest_marker("nightly")
        ):
            matrices[item.parent.nodeid, item.originalname].append(item)
    for cases in matrices.values():
        if len(cases) > SMALL:
            for case in further_combinations(cases):
                case.add_marker(pytest.mark.nightly)
