"""Nodes measure the skew of their clocks, and their hybrid clocks rise along messages."""

import pytest

from quorate import GenServer
from quorate.core.lanes.clocks import SkewMeter
from quorate.jepsen_like import Simulation, simulate


class Echo(GenServer):
    def echo(self) -> None: ...


@pytest.mark.parametrize(("ahead_s", "follows"), [(0.5, True), (3600, False)])
def test_the_hybrid_clock_follows_a_sender_unless_that_is_far_ahead(ahead_s: float, follows: bool) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=2, exports=[Echo]) as sim:
            here, there = sim.node("n1"), sim.node("n2")
            ref = await here.start_on(there.name, Echo)
            sim.jump("n1", ahead_s + there.lowlevel.runtime.clock.wall() - here.lowlevel.runtime.clock.wall())
            first, sent = here.hybrid_time(), here.hybrid_time()
            await ref.call(Echo.echo)
            assert (there.hybrid_time() > sent > first) is follows
            assert abs((sent >> 16) / 1000 - here.lowlevel.runtime.clock.wall()) < 0.1
            sim.jump("n1", -7200)
            assert here.hybrid_time() > sent

    simulate(main)


def test_a_wrong_clock_is_measured_and_logged_once_and_a_pause_is_not(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=2) as sim:
            here, there = sim.node("n1"), sim.node("n2")
            sim.pause("n2", 2)
            await sim.run_for(5)
            assert "the clock of" not in caplog.text
            sim.jump("n2", 30)
            await sim.run_for(5)
            assert here.link_stats()[there.name].skew_s == pytest.approx(30, abs=0.1)
            assert caplog.text.count(f"the clock of {there.name} is 30.0 s ahead of") == 1
            assert caplog.text.count(f"the clock of {here.name} is 30.0 s behind") == 1

    simulate(main)


@pytest.mark.parametrize(
    "payload", [b"", b"x", b"\x7f" + b"\xff" * 23, b"\x80" + bytes(7) + b"\x80" + bytes(15)]
)
def test_an_invalid_heartbeat_does_no_harm(payload: bytes) -> None:
    meter = SkewMeter()
    meter.heard(payload, 1e9, 100.0)
    assert len(meter.beat(1e9, 1e6)) == 24
