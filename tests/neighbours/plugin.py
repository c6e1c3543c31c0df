"""Runs any tests beside a neighbour: `python -m pytest -p tests.neighbours.plugin --beside tracers`, or `eager`."""

import asyncio

import pytest

from quorate.jepsen_like.simulation.loop import SimLoop

ONE_OWNER = (
    "tests/contract/test_own_work.py",
    "tests/registry/singletons/test_cut_off.py",
    "tests/core/servers/test_task_factories.py::test_no_task_acts_behind_a_closed_gate",
)


def beside(neighbour):
    """The arguments for pytest."""
    return "-p", __name__, "--beside", neighbour


def pytest_addoption(parser):
    parser.addoption("--beside", choices=["tracers", "eager"])


def eager(loop):
    if not type(loop).__module__.startswith("uvloop"):  # on Python 3.13, that cannot use this factory
        loop.set_task_factory(asyncio.eager_task_factory)


def traced(loop):
    from sentry_sdk.integrations.asyncio import patch_asyncio

    asyncio._set_running_loop(loop)
    try:
        patch_asyncio()
    finally:
        asyncio._set_running_loop(None)
    assert loop.get_task_factory() is not None


@pytest.fixture(autouse=True, scope="session")
def neighbour(pytestconfig):
    """Gives each loop the neighbour's task factory before it runs."""
    prepare, create, run = eager, SimLoop.__init__, asyncio.Runner.run
    if pytestconfig.getoption("beside") == "tracers":
        from .tracers import start_tracers

        start_tracers()
        prepare = traced

    def create_prepared(loop, *args, **options):
        create(loop, *args, **options)
        prepare(loop)

    def run_prepared(runner, *args, **options):
        prepare(runner.get_loop())
        return run(runner, *args, **options)

    SimLoop.__init__, asyncio.Runner.run = create_prepared, run_prepared
