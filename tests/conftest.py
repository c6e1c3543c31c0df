"""Settings and fixtures for every test. Hypothesis judges behaviour here, never speed."""

import gc
import signal
from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, settings

from tests.servers import require_in_ci

settings.register_profile("quorate", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("quorate")
gc.set_threshold(20_000)  # by default, thousands of collected tests are examined again and again


def pytest_configure() -> None:
    require_in_ci()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Begin with the slow tests, so that no worker is still busy with one when the others are done."""
    items.sort(key=lambda item: item.get_closest_marker("slow") is None)


@pytest.fixture
def children_take_sigint() -> Iterator[None]:
    """Processes that the test starts end at SIGINT, also if the test run itself ignores it.

    A shell script starts its background jobs with SIGINT ignored, and so do some CI systems. A child inherits that,
    but no handler: with one in place here, it starts with the default action.
    """
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)
