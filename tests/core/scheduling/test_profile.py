"""The time of each process on the loop."""

from typing import cast

import pytest

from quorate.core import GenServer, Network, ProcessConfig, ProcessNode, Ref, Runtime
from tests.core.nodes import A, run_on
from tests.support import ManualClock, SeededEntropy, turns


class Worker(GenServer):
    def __init__(self, clock: ManualClock) -> None:
        self._clock = clock

    def work(self, seconds: float) -> None:
        self._clock.skip(seconds)

    async def delegate(self, other: "Ref[Worker]") -> None:
        self._clock.skip(0.25)
        await other.call(Worker.work, 2.0)
        self._clock.skip(0.25)


def test_each_second_counts_once_for_the_process_that_ran_and_a_slow_one_is_still_reported(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        clock = ManualClock()
        runtime = Runtime(cast("Network", None), clock, SeededEntropy())
        async with ProcessNode(A, runtime=runtime, creation=1, config=ProcessConfig(slow_s=1.0)) as node:
            boss, helper = await node.start(Worker, clock), await node.start(Worker, clock)
            scheduler = node.lowlevel.kernel.scheduler
            monitor, profile = scheduler.monitor, scheduler.start_profile()
            boss.cast(Worker.delegate, helper)
            await turns()
            clock.skip(100.0)  # no process runs
            await helper.call(Worker.work, 0.5)
            assert profile.seconds == pytest.approx({boss.pid: 0.5, helper.pid: 2.5})
            (record,) = caplog.records
            assert str(helper.pid) in record.getMessage() and "2.000 s" in record.getMessage()
            scheduler.stop_profile()
            assert scheduler.monitor is monitor

    run_on("asyncio", main)
