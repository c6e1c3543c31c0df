"""The bug in the guard can still be planted, and its check passes without it."""

import pytest

from .guard import has_two_owners, source


def test_the_bug_fits_the_guard() -> None:
    assert source(planted=True) != source(planted=False)


@pytest.mark.long
def test_the_command_of_a_paused_copy_is_dead_when_the_next_one_starts() -> None:
    assert not has_two_owners(planted=False)
