"""Bursts reach refusals, and their verdict finds a refusal that has had an effect."""

import pytest

from quorate.core import CallRefused
from quorate.core.processes.calls import PendingCall
from quorate.jepsen_like import Simulation, simulate
from quorate.jepsen_like.history import History
from quorate.jepsen_like.workloads.bursts import BURST_S, PAUSE_S, Bottleneck, Bursts

pytestmark = pytest.mark.long


async def verdicts(down=False):
    async with Simulation(seed=1, nodes=1, store="sql", exports=[Bottleneck]) as sim:
        bursts = Bursts(sim)
        if down:
            sim.kill("n1")
        await bursts.run(BURST_S + PAUSE_S)
        if down:
            sim.restart("n1")
            await sim.run_for(10)
        await bursts.finish()
        return bursts.verdicts(History())


@pytest.mark.parametrize("down", [False, True])
def test_a_burst_is_partly_refused_at_the_latest_after_the_heal(down):
    (verdict,) = simulate(lambda: verdicts(down))

    assert verdict.valid
    assert " 0 refused" not in verdict.summary


def test_a_timeout_that_poses_as_a_refusal_is_found(monkeypatch):
    monkeypatch.setattr(PendingCall, "expire", lambda call, _: call.fail(CallRefused("late")))

    (verdict,) = simulate(verdicts)

    assert "was refused, but has an effect" in verdict.problems[0]
