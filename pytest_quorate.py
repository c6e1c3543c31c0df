"""Quorate's plugin for pytest: the options of `quorate.sim_test`, and the fixtures for real processes.

pytest imports this module at every start, in every project that has Quorate installed. So it is outside of the package,
and imports nothing of it at the top.
"""

import sys
from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from quorate.jepsen_like import History
    from quorate.jepsen_like.real.fixtures import ClusterFixture, NemesisFixture

_ISOLATION = "quorate.private_nodes"  # it is imported only if a node needs it


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("quorate", "tests with quorate.sim_test or real_cluster")
    group.addoption(
        "--quorate-seed",
        metavar="SEEDS",
        help="Run these seeds instead of the test's own: 7, 1..200 or 1,5,9..12. "
        "A single seed is a replay: it logs, is not shrunk, and need not reach the goals.",
    )
    group.addoption(
        "--quorate-plan", metavar="FILE", help="Inject the faults in this file, instead of random ones."
    )
    group.addoption(
        "--quorate-report",
        metavar="DIR",
        help="Where the reports of failing tests are kept. Default: quorate-reports in the root directory.",
    )


def pytest_terminal_summary(terminalreporter: "pytest.TerminalReporter") -> None:
    for report in terminalreporter.stats.get("passed", ()):
        properties = getattr(report, "user_properties", ())
        if covered := [text for name, text in properties if name == "quorate_coverage"]:
            terminalreporter.write_line(f"{report.nodeid}:")
            for text in covered:
                terminalreporter.write_line(f"  {text}", yellow=text.startswith("not "))
        if missed := [text for name, text in properties if name == "quorate_missed_goal"]:
            terminalreporter.write_line(
                f"{report.nodeid}: a single --quorate-seed need not reach the goals, and this one did not:",
                yellow=True,
            )
            for text in missed:
                terminalreporter.write_line(f"  {text}")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_setup() -> Generator[None, None, None]:
    """Give each test of a Django project its own entities."""
    if isolation := sys.modules.get(_ISOLATION):
        isolation.TESTS.begin()
    return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown() -> Generator[None, None, None]:
    try:
        return (yield)
    finally:
        if isolation := sys.modules.get(_ISOLATION):
            isolation.TESTS.end()


@pytest.fixture
def real_cluster(request: pytest.FixtureRequest) -> "Iterator[ClusterFixture]":
    """Quorate nodes in real processes, for one test. The marker `real_cluster` configures them."""
    from quorate.jepsen_like.real.fixtures.plugin import cluster_for

    with cluster_for(request) as cluster:
        yield cluster


class _Nemesis:
    @pytest.fixture
    def nemesis(self, real_cluster: "ClusterFixture") -> "NemesisFixture":
        """Injects faults into `real_cluster`."""
        return real_cluster.nemesis


class _History:
    @pytest.fixture
    def history(self, real_cluster: "ClusterFixture") -> "History":
        """The operations of `real_cluster` so far."""
        return real_cluster.history


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers",
        "real_cluster(nodes=3, exports=(), faults='none', network='auto', preset='lan', spares=0, seed=0, goals=(), "
        "call_timeout_s=30, fault_s=None, require_hooks=False): configures Quorate's fixture real_cluster.",
    )
    # These names are common. Fixtures in a conftest or a test module override those of plugins. Among plugins, the order
    # of loading would decide, so this one gives way.
    taken = {
        getattr(value, "name", key)
        for name, plugin in config.pluginmanager.list_name_plugin()
        if not name.endswith("conftest.py")
        for owner in (plugin, type(plugin))
        for key, value in getattr(owner, "__dict__", {}).items()
        if type(value) is type(real_cluster)
    }
    for name, fixtures in (("nemesis", _Nemesis), ("history", _History)):
        if name not in taken:
            config.pluginmanager.register(fixtures(), f"quorate-{name}")
