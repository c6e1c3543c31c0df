"""A grace on a real PostgreSQL. `make restores` has the other outages."""

import pytest

from tests.support import run

from .outages import lossless


@pytest.mark.long
def test_nothing_restarts_with_the_database():
    assert "nothing has restarted" in run(lossless("restart"))
