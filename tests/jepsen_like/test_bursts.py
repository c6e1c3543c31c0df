"""Bursts reach refusals, and their verdict finds a refusal that has had an effect."""

import pytest

from quorate.core import CallRefused
from quorate.core.processes.calls import PendingCall
from quorate.jepsen_like import Simulation, simulate
from quorate.jepsen_like.history import History
from quorate.jepsen_like.losses import LOG_LOST
from quorate.jepsen_like.workloads.bursts import BURST_S, PAUSE_S, Bottleneck, Bursts

pytestmark = pytest.mark.long


async def finished(down=False):
    async with Simulation(seed=1, nodes=1, store="sql", exports=[Bottleneck]) as sim:
        bursts = Bursts(sim)
        if down:
            sim.kill("n1")
        await bursts.run(BURST_S + PAUSE_S)
        if down:
            sim.restart("n1")
            await sim.run_for(10)
        await bursts.finish()
        return bursts


async def verdicts(down=False):
    return (await finished(down)).verdicts(History())


@pytest.mark.parametrize("down", [False, True])
def test_a_burst_is_partly_refused_at_the_latest_after_the_heal(down):
    (verdict,) = simulate(lambda: verdicts(down))

    assert verdict.valid
    assert " 0 refused" not in verdict.summary


def test_a_timeout_that_poses_as_a_refusal_is_found(monkeypatch):
    monkeypatch.setattr(PendingCall, "expire", lambda call, _: call.fail(CallRefused("late")))

    (verdict,) = simulate(verdicts)

    assert "was refused, but has an effect" in verdict.problems[0]


def test_a_loss_of_the_database_excuses_only_the_calls_of_its_time(monkeypatch):
    async def nothing(*_):
        return {}

    def verdict(since_s, until_s):
        history = History()
        history.note(0, "world", "start")
        history.note(until_s, "nemesis", LOG_LOST, None, {"since_s": since_s, "rows": 1}, type_="info")
        return bursts.verdicts(history)[0]

    monkeypatch.setattr(Bursts, "_read", nothing)
    bursts = simulate(finished)

    assert verdict(0, 100).valid
    assert not verdict(0, 0.001).valid
    assert not verdict(99, 100).valid
    assert "excuses the call 1," in verdict(0, 100).summary
