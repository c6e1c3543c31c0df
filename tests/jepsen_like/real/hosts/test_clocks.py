"""A fake wall clock, as a real process reads it."""

import time
from pathlib import Path

import pytest

from quorate.jepsen_like.real.hosts.clocks import FakeClock
from quorate.jepsen_like.real.hosts.workspace import Workspace
from tests.jepsen_like.real.hosts.programs import evaluator, on_uvloop

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(FakeClock.unavailable() is not None, reason="libfaketime is not installed"),
]


@pytest.mark.usefixtures("workspace")
@on_uvloop
async def test_only_the_wall_clock_follows_the_offset_and_nothing_is_left() -> None:
    with Workspace() as mine:
        clock = FakeClock(mine.path / "clock")
        async with evaluator(mine, env=clock.environment()) as process:
            module = "__import__('importlib').import_module('quorate.jepsen_like.real.hosts.clocks')"
            await process.ask(f"{module}.repair_sleep()")
            for offset_s in (0.0, 3600.5, -3600.25, -0.5):
                clock.set(offset_s)
                for read, expected_s in ((time.time, offset_s), (time.monotonic, 0.0)):
                    before = read()
                    seen = float(await process.ask(f"time.{read.__name__}()")) - expected_s
                    assert before - 0.001 <= seen <= read() + 0.001
                assert await process.ask("time.sleep(0.01), threading.Event().wait(0.01)") == "(None, False)"
    assert list(Path("/dev/shm").glob(f"*faketime_*_{process.group.pid}")) == []  # noqa: ASYNC240 - in memory
