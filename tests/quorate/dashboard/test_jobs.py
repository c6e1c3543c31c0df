"""The view of the jobs, in a simulated cluster."""

import asyncio
import json
from typing import Any

import pytest

from quorate import ConfigError, Singleton, cron, every
from quorate.dashboard.names import Names
from quorate.jepsen_like import Simulation
from quorate.registry.singletons import jobs

from .support import Operator, operating
from .test_terminal import Terminal

pytestmark = pytest.mark.long


class Billing(Singleton[int], name="Billing"):
    @every(10)
    async def collect(self) -> None:
        await asyncio.sleep(2)

    @cron("0 6 1 7 *")
    async def close(self) -> None:
        raise ValueError("no ledger of alice")


operated = operating(Billing)


async def job(operator: Operator, name: str) -> Any:
    await operator.sim.run_for(1)
    (row,) = (await operator.data("jobs", filter=name))["rows"]
    return row


def test_a_job_is_shown_steered_and_in_the_sentence_while_it_has_failed(
    caplog: pytest.LogCaptureFixture,
) -> None:
    @operated
    async def test(sim: Simulation, operator: Operator) -> None:
        await operator.start("billing", Billing)
        await sim.run_for(25)
        collect, close = await job(operator, "collect"), await job(operator, "close")
        assert (collect["last_result"], round(collect["last_duration_s"])) == ("ok", 2)
        assert collect["next_at"] > collect["last_at"] and "10" in collect["schedule"]
        assert (close["state"], close["last_at"]) == ("scheduled", None)
        assert (await operator.says()).endswith("; 2 jobs")

        with pytest.raises(ConfigError, match="type billing close to confirm"):
            await operator.act("run-job", "billing", id=close["id"])
        await operator.act("run-job", "billing close", id=close["id"])
        assert "'ada' asks to run-job 'billing' 'close', because: 'ticket 7'" in caplog.text
        assert "no ledger" in (await job(operator, "failed"))["last_error"]
        for view in ("now", "jobs"):
            status = (await operator.read(view))["status"]
            assert status["level"] == "warning" and status["text"].endswith(
                "2 jobs, 1 failed (billing close)"
            )
        terminal = Terminal(operator)
        assert "billing close" in await terminal.shows("3") and "no ledger" in await terminal.shows("\n")

        for action, state, level in (
            ("pause", "paused", "ok"),
            ("resume", "failed", "warning"),
            ("reset", "scheduled", "ok"),
        ):
            await operator.act(f"{action}-job", "billing close", id=close["id"])
            assert (await job(operator, "close"))["state"] == state
            assert (await operator.read("jobs"))["status"]["level"] == level
            assert (await job(operator, "collect"))["state"] != "paused"
        with pytest.raises(ConfigError, match="does not exist any more"):
            await operator.act("run-job", "billing close", id="00")

    test()


@operated
async def test_a_job_that_no_node_runs_is_late(sim: Simulation, operator: Operator) -> None:
    await operator.start("billing", Billing)
    await sim.run_for(15)
    for name in "abc":
        await operator.act("drain", name, node=sim.full(name))
    await sim.run_for(80)
    found = await operator.read("jobs")
    assert [row["trouble"] for row in found["data"]["rows"]] == ["late", None]
    assert "2 jobs, 1 late (billing collect)" in found["status"]["text"]


@operated
async def test_pages_cover_all_jobs_and_hidden_names_hide_their_errors(
    sim: Simulation, operator: Operator
) -> None:
    await operator.start_many(5, Billing)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(jobs, "PAGE", 2)
        pages = [await operator.data("jobs", order="name", offset=offset, limit=4) for offset in (0, 4, 8)]
    names = [f"ledger/{number:02d} {job}" for number in range(5) for job in ("close", "collect")]
    assert [row["name"] for page in pages for row in page["rows"]] == names and pages[0]["total"] == 10

    hiding = Operator(sim, Names(b"key"))
    row = (await hiding.data("jobs", order="name"))["rows"][0]
    await hiding.act("run-job", row["name"], id=row["id"])
    await sim.run_for(1)
    found = await hiding.read("jobs", open=row["id"])
    assert found["data"]["open"]["trouble"] == "failed" and row["name"] in found["status"]["text"]
    assert not any(secret in json.dumps(found) for secret in ("ledger", b"ledger".hex(), "alice"))
    assert (await hiding.data("jobs", filter="ledger"))["total"] == 0
