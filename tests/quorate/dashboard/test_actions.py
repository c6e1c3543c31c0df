"""The actions of an operator, in a simulated cluster."""

import pytest

from quorate import (
    ConfigError,
    QuorateError,
    RemoteError,
)
from quorate.jepsen_like import Simulation

from .support import Operator, operated, owners

pytestmark = pytest.mark.long


def test_an_action_must_be_confirmed_and_is_logged_with_who_and_why(caplog: pytest.LogCaptureFixture) -> None:
    @operated
    async def test(sim: Simulation, operator: Operator) -> None:
        await operator.start("ledger", on="a")
        move = {"id": (await operator.row("ledger"))["id"], "to": sim.full("b")}
        with pytest.raises(ConfigError, match="type ledger to confirm"):
            await operator.act("move", "Ledger", **move)
        with pytest.raises(ConfigError, match="give a reason"):
            await operator.act("move", "ledger", **move, why=" ")
        with pytest.raises(ConfigError, match="there is no node"):
            await operator.act("drain", "evil", node="evil@10.9.9.9:1")
        assert "asks to" not in caplog.text
        await operator.act("move", "ledger", **move)
        await sim.run_for(1)
        assert owners(sim) == {"ledger": "b"}
        assert f"'ada' asks to move 'ledger' to {sim.full('b')}, because: 'ticket 7'" in caplog.text

    test()


@operated
async def test_the_actions_on_nodes_and_processes_do_what_they_say(
    sim: Simulation, operator: Operator
) -> None:
    await operator.start("ledger", on="a")
    await sim.run_for(1)
    leader = sim.leader() or ""
    await operator.act("step-down", leader, node=sim.full(leader))
    await sim.run_for(1)
    assert sim.leader() not in (leader, None)
    with pytest.raises(RemoteError, match="does not lead"):
        await operator.act("step-down", leader, node=sim.full(leader))
    pid = sim.node("a").singletons.pid_of("ledger")
    assert pid is not None
    await operator.act("kill", str(pid.serial), node=sim.full("a"), id=str(pid))
    await sim.run_for(2)
    assert (await operator.row("ledger"))["restarts"] == 1
    assert (
        await operator.act("drain", "a", node=sim.full("a"))
        == "a has handed over 1 singleton; 0 could not move"
    )
    assert (await operator.says()).endswith("a draining")


def test_an_action_cannot_forge_a_line_of_the_log_and_any_name_can_be_confirmed(
    caplog: pytest.LogCaptureFixture,
) -> None:
    @operated
    async def test(sim: Simulation, operator: Operator) -> None:
        await operator.start("two\nlines")
        (row,) = (await operator.data("singletons"))["rows"]
        with pytest.raises(QuorateError):
            await operator.act("x\nforged", "a", node=sim.full("a"))
        with pytest.raises(QuorateError):
            await operator.act("move", row["name"], id=row["id"], to="x\nforged")
        assert "\nforged" not in caplog.text
        assert await operator.act("pause", "two\\nlines", id=row["id"]) == "pause two\\nlines: done"

    test()
