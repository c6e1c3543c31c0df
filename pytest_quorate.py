"""Quorate's plugin for pytest: the options of `quorate.sim_test`.

pytest imports this module at every start, in every project that has Quorate installed. So it is outside of the package,
and imports nothing of it at the top.
"""

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("quorate", "tests with quorate.sim_test")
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
        help="Where the reports of failing seeds are kept. Default: quorate-reports in the root directory.",
    )
