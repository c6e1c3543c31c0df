"""What is exported runs, or the node says why it does not."""

import asyncio
import functools
import sys
from dataclasses import replace
from datetime import datetime
from types import ModuleType
from typing import Any

import pytest

import quorate
from quorate.core import Exports
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.objects.blocking import require_runnable


@quorate.every(1)
def blocks() -> str:
    return "called"


class Reports(quorate.Singleton[None]):
    @quorate.every(1)
    async def send(self) -> None: ...


@pytest.mark.long
def test_a_function_runs_once_for_each_time_and_its_state_follows_it() -> None:
    runs: list[tuple[int, int, int]] = []

    @quorate.every(1, missed="all", name="count")
    async def count(own: Any, at: datetime) -> None:
        await own.checkpoint((own.state or 0) + 1)
        runs.append((int(at.timestamp()), own.state, own.fence))

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[count]) as sim:
            for name in ("n1", "n2"):
                await sim.run_for(3)
                await sim.node("n1").singletons.move("count", sim.node(name).name)
            await sim.run_for(3)

    simulate(main)
    assert [one[:2] for one in runs] == [(runs[0][0] + n, n + 1) for n in range(len(runs))]
    assert runs[0][2] < runs[-1][2]


def test_a_decorator_around_a_job_runs_too() -> None:
    calls: list[str] = []

    @quorate.cron("* * * * * *")
    async def job() -> None:
        calls.append("job")

    @functools.wraps(job)
    async def wrapper() -> None:
        calls.append("wrapper")
        await job()

    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[wrapper, wrapper]) as sim:
            await sim.run_for(10)

    simulate(main)
    assert calls[:2] == ["wrapper", "job"]


@pytest.mark.parametrize("module", ["jobs", "__main__", "__mp_main__"])
def test_a_job_has_one_name_however_its_file_is_run(module: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def report() -> None: ...

    monkeypatch.setitem(sys.modules, module, ModuleType(module))
    sys.modules[module].__file__ = "/srv/jobs.py"
    report.__module__, report.__qualname__ = module, "report"
    (exports := Exports()).export(quorate.every(1)(report))
    assert exports.name_of(exports.exported[0]) == "jobs.report"


@pytest.mark.parametrize("started", [False, True])
def test_a_class_with_jobs_that_nothing_starts_is_reported(
    started: bool, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[Reports]) as sim:
            if started:
                await sim.node("n1").singleton(quorate.Name(Reports, "reports"))
            await sim.run_for(15)

    simulate(main)
    assert caplog.text.count("Reports (send) do not run, because nothing has started") == (not started)


def test_a_runtime_without_children_refuses_a_blocking_function() -> None:
    with pytest.raises(
        quorate.ConfigError, match=r"blocks is a plain `def` function.*not possible on Windows"
    ):
        require_runnable(blocks, replace(quorate.core.real_runtime(), has_children=False))
    assert blocks() == "called"


def test_what_cannot_run_is_refused() -> None:
    def nested() -> None: ...

    def generator() -> Any:
        yield

    async def method(self: object) -> None: ...

    async def needy(at: datetime, pool: object) -> None: ...

    with pytest.raises(quorate.ConfigError, match="at the top level of a file"):
        require_runnable(nested, quorate.core.real_runtime())
    with pytest.raises(quorate.ConfigError, match="give it @quorate"):
        Exports().export(nested)
    with pytest.raises(quorate.ConfigError, match="can take only the time"):
        Exports().export(quorate.every(1)(needy))
    with pytest.raises(TypeError, match="must take one argument"):
        quorate.only_one("name")(nested)  # type: ignore[arg-type]
    with pytest.raises(TypeError, match="must take one argument"):
        quorate.only_one("name")(asyncio.Event().wait)
    with pytest.raises(TypeError, match="without `yield`"):
        quorate.every(1)(generator)
    with pytest.raises(TypeError, match="leave out name="):
        quorate.every(1, name="name")(method)
    with pytest.raises(TypeError, match="must be an `async def` method"):
        type("Jobs", (quorate.Singleton,), {"job": blocks})
