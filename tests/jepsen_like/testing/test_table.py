"""A fenced table refuses an old owner's late write, and its checker finds code that passes no fence, or a stale one."""

import asyncio
import time
from collections.abc import Iterator, Mapping
from typing import Any
from uuid import uuid4

import pytest

import quorate
from quorate.jepsen_like import FencedTable, RunContext, SimpleWorkload, Simulation, judge, run, simulate
from quorate.jepsen_like.runs.spec import RunSpec
from quorate.jepsen_like.testing.table import GOAL
from quorate.jepsen_like.testing.trial import Scenario, Trial, try_seed

TABLE = FencedTable()
MISTAKE = [""]


def fence_of(own: Any, *, reads: bool = False) -> int | None:
    wrong = {"none": None, "constant": 1, "falling": 10**6 - own.fence}
    return None if MISTAKE == ["read"] and reads else wrong.get(MISTAKE[0], own.fence)


@quorate.only_one("poller")
@quorate.idempotent
def blocking(own: quorate.Own) -> None:
    offset = TABLE.read("mail", "offset", fence=fence_of(own, reads=True)) or 0
    time.sleep(0.2)
    while True:
        TABLE.write("mail", "offset", offset := offset + 1, fence=fence_of(own))


@quorate.only_one("poller")
@quorate.idempotent
async def awaiting(own: quorate.Singleton[None]) -> None:
    offset = await TABLE.aread("mail", "offset", fence=fence_of(own, reads=True)) or 0
    await asyncio.sleep(0.2)
    while True:
        await TABLE.awrite("mail", "offset", offset := offset + 1, fence=fence_of(own))


@quorate.only_one("poller")
@quorate.idempotent
async def in_a_thread(own: quorate.Singleton[None]) -> None:
    def poll(fence: int | None) -> None:  # it outlives its owner
        while True:
            TABLE.write("mail", "offset", 1, fence=fence)
            time.sleep(0.2)

    await asyncio.to_thread(poll, fence_of(own))


@pytest.fixture(autouse=True)
def no_mistake() -> Iterator[None]:
    yield
    MISTAKE[0] = ""


def trials(function: Any, moves: int = 3) -> Iterator[Trial]:
    async def body(given: Mapping[str, Any]) -> None:
        sim = given["sim"]
        while not TABLE.rows("mail"):
            await sim.run_for(0.1)
        for number in range(moves):
            await sim.node("n1").singletons.move("poller", sim.full(sim.names[number % 2]))
            await sim.run_for(7 if function is in_a_thread else 1)  # a move waits 5 s for a thread

    return (
        try_seed(Scenario("table", body, RunSpec(nodes=2, faults="none"), [function]), seed)
        for seed in range(1, 9)
    )


def is_late(trial: Trial) -> bool:
    return trial.goals.verdict([GOAL]).valid


@pytest.mark.parametrize("function", [blocking, awaiting, in_a_thread])
def test_with_the_fence_a_late_write_is_refused(function: Any) -> None:
    trial = next(filter(is_late, trials(function)))
    [verdict] = [one for one in trial.record.verdicts if one.checker == "table"]
    assert trial.record.outcome == "valid" and not verdict.summary.endswith(" 0 refused")


@pytest.mark.long
@pytest.mark.parametrize(
    ("function", "mistake", "story"),
    [
        (blocking, "none", "without a fence"),
        (awaiting, "constant", "with fence=1 "),
        (awaiting, "read", "read 'offset' without a fence"),
        (in_a_thread, "none", "the table accepted it"),
        (blocking, "falling", "the table refused the latest owner"),
    ],
)
def test_a_mistake_is_invalid_with_its_story(function: Any, mistake: str, story: str) -> None:
    MISTAKE[0] = mistake
    trial = next(one for one in trials(function) if one.record.outcome == "invalid")
    [verdict] = [one for one in trial.record.verdicts if not one.valid]
    text = "\n".join(verdict.problems)
    assert verdict.checker == "table" and story in text
    assert "the owner of poller on sim@n" in text and "test_table.py:" in text


def test_a_test_without_a_late_write_misses_the_goal() -> None:
    async def body(given: Mapping[str, Any]) -> None:
        while not TABLE.rows("mail"):
            await given["sim"].run_for(0.1)

    trial = try_seed(Scenario("table", body, RunSpec(nodes=1, faults="none"), [awaiting]), 1)
    assert trial.record.outcome == "valid" and trial.goals.verdict().outcome == "unknown"


def test_each_name_has_its_own_fence_and_each_run_an_empty_table() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=1) as sim:
            assert TABLE.rows("a") == {} and TABLE.check().outcome == "unknown"
            began_s = sim.now
            for name, fence in (("a", 7), ("a", 7), ("b", 1)):
                await TABLE.awrite(name, "key", [fence], fence=fence)
            with pytest.raises(PermissionError, match="a has a later owner than fence 6"):
                await TABLE.awrite("a", "key", 0, fence=6)
            assert TABLE.read("a", "key") == [7] and sim.now > began_s and TABLE.check().valid

    simulate(main)
    simulate(main)
    with pytest.raises(quorate.ConfigError, match="only in a simulation"):
        TABLE.rows("a")


class Receipts(quorate.Singleton[None]):
    async def issue(self) -> list[Any]:
        receipt = [str(uuid4()), time.time()]
        await asyncio.to_thread(TABLE.write, "receipts", *receipt, fence=self.fence)
        return receipt


async def issue(node: quorate.Node) -> Any:
    return await (await node.singleton(quorate.Name(Receipts, "receipts"))).call(Receipts.issue)


@pytest.mark.long
def test_ordinary_code_passes_under_faults_and_replays() -> None:
    async def body(given: Mapping[str, Any]) -> None:
        await given["clients"].repeat(lambda: given["clients"].call(issue))
        assert all(
            TABLE.rows("receipts")[op.value[0]] == op.value[1]
            for op in given["history"]
            if op.type == "ok" and op.f == "issue"
        )

    scenario = Scenario("receipts", body, RunSpec(nodes=3, time_s=8, faults="kill,pause,clock"), [Receipts])
    first, again = try_seed(scenario, 1).record, try_seed(scenario, 1).record
    assert first.outcome == "valid"
    assert (first.trace_hash, first.history.dump()) == (again.trace_hash, again.history.dump())


class Issuing(SimpleWorkload):
    exports = (Receipts,)
    checkers = (lambda history: judge("mine", [], len(history), ""),)

    def draw(self, random: Any) -> Any:
        return "issue", "receipts", None

    async def issue(self, node: quorate.Node, key: str, value: None) -> Any:
        return await issue(node)


def test_a_workload_gets_the_verdict_of_its_table_and_is_still_checked_from_a_history_alone() -> None:
    record = run(RunSpec(f"{__name__}:Issuing", nodes=1, time_s=1, faults="none"))
    assert "table" in [one.checker for one in record.verdicts if one.valid]
    assert all(Issuing().check(RunContext(record.nodes, history=record.history))[0])
