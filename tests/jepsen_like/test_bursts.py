"""Bursts reach refusals, and their verdict finds a refusal that has had an effect."""

import pytest

from quorate.core import CallRefused
from quorate.core.processes.calls import PendingCall
from quorate.jepsen_like import Simulation, simulate
from quorate.jepsen_like.history import History
from quorate.jepsen_like.workloads.bursts import BURST_S, PAUSE_S, Bottleneck, Bursts

pytestmark = pytest.mark.long


async def verdicts():
    async with Simulation(seed=1, nodes=1, store="sql", exports=[Bottleneck]) as sim:
        bursts = Bursts(sim)
        await bursts.run(BURST_S + PAUSE_S)
        await bursts.finish()
        return bursts.verdicts(History())


def test_a_burst_is_partly_refused():
    (verdict,) = simulate(verdicts)

    assert verdict.valid
    assert " 0 refused" not in verdict.summary


def test_a_timeout_that_poses_as_a_refusal_is_found(monkeypatch):
    monkeypatch.setattr(PendingCall, "expire", lambda call, _: call.fail(CallRefused("late")))

    (verdict,) = simulate(verdicts)

    assert "was refused, but has an effect" in verdict.problems[0]
