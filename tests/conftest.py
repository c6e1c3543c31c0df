"""Settings and fixtures for every test. Hypothesis judges behaviour here, never speed.

Real nodes have timeouts and leases of a few seconds. So tests are spared two causes of pauses that depend on other tests: syncs of a
busy disk, and the collection of old garbage.
"""

import functools
import gc
import itertools
import os
import signal
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import typer.main
from hypothesis import HealthCheck, settings

from tests.matrices import leave_to_the_night
from tests.servers import require_in_ci

MEMORY = Path("/dev/shm")
MEMORY_BYTES = 2 << 30  # that must be free there; each member of etcd takes 128 MB
# The tests of the disk itself, and those that give `tmp_path` to the harness, which avoids a folder in memory.
ON_DISK = (
    "tests/consensus/storage/",
    "tests/core/host/",
    "tests/jepsen_like/real/",
    "tests/quorate/dashboard/test_commands.py",
    "tests/quorate/test_demo.py",
)
NEVER = 2**31 - 1
FULL_AFTER = 1000  # tests
FINISHED = itertools.count(1)

settings.register_profile("quorate", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("quorate")
gc.set_threshold(20_000, 10, NEVER)  # by default, thousands of collected tests are examined again and again


def pytest_configure() -> None:
    require_in_ci()


@pytest.hookimpl(tryfirst=True)  # before `-m` reads the marks
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Begin with the slow tests, so that no worker is still busy with one when the others are done."""
    leave_to_the_night(items)
    items.sort(key=lambda item: item.get_closest_marker("slow") is None)


def pytest_runtest_logfinish() -> None:
    """Collect the garbage of a test before the next one begins. On a busy machine, that can take seconds.

    What survives is frozen, so a test that calls `gc.collect()` examines only its own objects.
    """
    if next(FINISHED) % FULL_AFTER:
        gc.collect(1)
    else:
        gc.unfreeze()
        gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True, scope="session")
def parsers_are_built_once() -> Iterator[None]:
    """Typer needs 30 ms to build the parser, for each call of `main`. Threads cannot share one: it keeps the last arguments."""
    build = typer.main.get_command
    built = functools.cache(lambda app, thread: build(app))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(typer.main, "get_command", lambda app: built(app, threading.get_ident()))
        yield


def memory_is_usable() -> bool:
    """In a container, it is often small, and programs cannot be run from it."""
    if not os.access(MEMORY, os.W_OK):
        return False
    status = os.statvfs(MEMORY)
    return status.f_bavail * status.f_frsize >= MEMORY_BYTES and not status.f_flag & os.ST_NOEXEC


@pytest.fixture(autouse=True)  # so that it outlasts the other fixtures of the test
def folder_in_memory(request: pytest.FixtureRequest) -> Iterator[Path | None]:
    """The parent of `tmp_path`, or None if that is on the disk."""
    on_disk = "TMPDIR" in os.environ or request.node.nodeid.startswith(ON_DISK)
    if "tmp_path" not in request.fixturenames or on_disk or not memory_is_usable():
        yield None
        return
    with tempfile.TemporaryDirectory(prefix="pytest-", dir=MEMORY, ignore_cleanup_errors=True) as folder:
        yield Path(folder)


@pytest.fixture
def tmp_path(tmp_path: Path, folder_in_memory: Path | None) -> Path:
    """Like pytest's, but in memory if possible, and then deleted after the test. Set TMPDIR to keep the files there instead."""
    if folder_in_memory is None:
        return tmp_path
    (path := folder_in_memory / tmp_path.name).mkdir(mode=0o700)
    return path


@pytest.fixture
def children_take_sigint() -> Iterator[None]:
    """Processes that the test starts end at SIGINT, also if the test run itself ignores it.

    A shell script starts its background jobs with SIGINT ignored, and so do some CI systems. A child inherits that,
    but no handler: with one in place here, it starts with the default action.
    """
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


@pytest.fixture
def no_relays(monkeypatch):
    """One cut link separates its two nodes, as with `LinkConfig(relay=False)`."""
    monkeypatch.setattr("quorate.core.links.endpoint.Endpoint.may_relay_to", lambda self, name: False)
