import pytest

from .support import seen


@pytest.fixture(autouse=True)
def _nothing_seen():
    seen.rang, seen.starts, seen.failures = [], [], 0
