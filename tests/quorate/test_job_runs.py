"""What happens to the runs of a job when they fail, hang or end their node, after outages and deploys, and on command."""

import asyncio
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Any

import pytest

import quorate
from quorate import JobStatus, Name, SingletonError
from quorate.consensus import Put
from quorate.jepsen_like import Simulation, simulate
from quorate.metrics import NodeCollector
from quorate.registry.records.keys import JOBS, encode_name
from quorate.registry.singletons import jobs as operator

DAY = 86_400
Body = Callable[[Any], Awaitable[object]]


async def nothing(_: object) -> None:
    pass


def singleton(declare: Any, runs: list[float], body: Body = nothing, *, shared: bool = False) -> Any:
    """A class with the job `work`, which adds its `at` to `runs`. Without `declare`, it has no job."""

    class Worker(quorate.Singleton[None], name="worker"):
        partitioned = shared

        if declare is not None:

            @declare
            async def work(self, at: datetime) -> None:
                runs.append(at.timestamp())
                await body(self)

    return Worker


class Cluster:
    """Simulated nodes with the singleton "w"."""

    def __init__(self, sim: Simulation) -> None:
        self.sim = sim

    @property
    def node(self) -> quorate.Node:
        return self.sim.node("n1")

    def wall(self) -> float:
        return self.node.lowlevel.runtime.clock.wall()

    async def status(self) -> JobStatus:
        (one,) = await self.sim.start("n1", self.node.jobs.list())
        return one

    async def command(self, action: str) -> None:
        await self.sim.start("n1", getattr(self.node.jobs, action)("w"))
        await self.sim.run_for(0.5)

    async def until(self, condition: Callable[[], object]) -> None:
        for _ in range(1000):
            if condition():
                return
            await self.sim.run_for(0.1)
        raise AssertionError("it has not happened")

    async def restart(self, *exports: Any, after_s: float = 0.0, for_s: float = 25.0) -> None:
        self.sim.kill("n1")
        self.sim.jump("n1", after_s)
        self.sim.configure("n1", exports=exports)
        self.sim.restart("n1")
        await self.sim.run_for(for_s)

    async def jump(self, seconds: float) -> None:
        """Set the clock, and wait until the job has looked at it."""
        self.sim.jump("n1", seconds)
        await self.sim.run_for(61)


@asynccontextmanager
async def running(kind: Any, *, nodes: int = 1, preset: str = "wan", **more: Any) -> AsyncIterator[Cluster]:
    async with Simulation(seed=1, nodes=nodes, preset=preset, exports=[kind], **more) as sim:
        await sim.start("n1", sim.node("n1").ready())
        await sim.start("n1", sim.node("n1").singleton(Name(kind, "w")))
        cluster = Cluster(sim)
        await cluster.until(lambda: cluster.node.store.peek_range(JOBS).value)
        yield cluster


async def refuse(*_: object) -> None:
    raise OSError("refused")


async def with_task(own: Any) -> None:
    await (await own.process.tasks.run(refuse))


async def with_task_of_node(own: Any) -> None:
    await (await own.node.tasks.run(refuse))


async def for_a_caller(_: object) -> None:
    raise quorate.CallerError(OSError("refused"))


async def leave(_: object) -> None:
    sys.exit("refused")


async def cancelled(_: object) -> None:
    raise asyncio.CancelledError


async def hang(_: object) -> None:
    await asyncio.Event().wait()


async def deaf(_: object) -> None:
    with suppress(asyncio.CancelledError):
        await asyncio.Event().wait()
    await asyncio.Event().wait()


@pytest.mark.parametrize(
    ("body", "result", "error"),
    [
        *[(one, "failed", "refused") for one in (refuse, with_task, with_task_of_node, for_a_caller, leave)],
        (cancelled, "failed", "cancelled"),
        (hang, "timed out", "within 1 s"),
        (deaf, "timed out", "within 1 s"),
    ],
)
def test_a_run_that_raises_or_times_out_waits_for_its_next_time(body: Body, result: str, error: str) -> None:
    runs: list[float] = []

    async def main() -> None:
        async with running(singleton(quorate.every(10, missed="once", timeout_s=1), runs, body)) as cluster:
            fence = cluster.node.singletons.status()[0].fence
            await cluster.until(lambda: len(runs) == 2)
            await cluster.sim.run_for(8)
            status = await cluster.status()
            assert (status.state, status.last_result, status.attempts) == ("failed", result, 0)
            assert error in status.last_error and status.next_at.timestamp() == runs[1] + 10 == runs[0] + 20
            assert cluster.node.singletons.status()[0].fence == fence, "its singleton goes on"

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("shared", [False, True], ids=["alone", "partitioned"])
def test_a_run_that_ends_its_singleton_is_given_up(shared: bool, caplog: pytest.LogCaptureFixture) -> None:
    runs: list[float] = []

    async def fatal(own: Any) -> None:
        own.node.exit(own.pid, "kill")
        await hang(own)

    async def main() -> None:
        async with running(
            singleton(quorate.every(DAY, missed="once"), runs, fatal, shared=shared)
        ) as cluster:
            await cluster.command("run_now")
            await cluster.sim.run_for(35)  # two lifetimes of a session have passed
            status = await cluster.status()
            assert (status.state, status.attempts, len(runs)) == ("retrying", 3, 3)
            await cluster.jump(60)
            await cluster.command("run_now")  # instead of five more minutes
            await cluster.sim.run_for(30)
            status = await cluster.status()
            assert (status.state, status.last_result, runs) == ("failed", "given up", runs[:1] * 5)
            await cluster.command("reset")
            assert (await cluster.status()).state == "scheduled"

    simulate(main)
    assert "Attempt 3 of 5 follows in 15 s" in caplog.text and "Attempt 4 of 5 follows in 60 s" in caplog.text
    assert "given up after 5 attempts" in caplog.text


@pytest.mark.long
@pytest.mark.parametrize("harm", ["kill", "pause"])
def test_a_run_that_ends_or_blocks_its_node_is_repeated_with_back_off(harm: str) -> None:
    runs: list[float] = []
    victims: list[str] = []

    async def fatal(own: Any) -> None:
        victims.append(own.pid.node)
        await hang(own)

    async def main() -> None:
        kind = singleton(quorate.every(DAY, missed="once"), runs, fatal)
        async with running(kind, nodes=3, preset="lan", grace_s=0) as cluster:
            sim = cluster.sim
            await sim.start("n1", cluster.node.jobs.run_now("w"))
            for _ in range(80):
                await sim.run_for(0.5)
                if victims and harm == "pause":
                    sim.pause(sim.short(victims.pop()), 5)
                elif victims:
                    sim.kill(name := sim.short(victims.pop()))
                    sim.restart(name)
            assert runs == runs[:1] * 3 and (await cluster.status()).state == "retrying"

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("repeat", [True, False])
def test_an_orderly_stop_costs_no_attempt(repeat: bool) -> None:
    runs: list[float] = []
    kind = singleton(quorate.every(DAY, missed="once", repeat=repeat), runs, hang)

    async def main() -> None:
        async with running(kind) as cluster:
            await cluster.command("run_now")
            await cluster.sim.start("n1", cluster.node.singletons.pause("w"))
            await cluster.until(lambda: cluster.node.singletons.pid_of("w") is None)
            await cluster.sim.start("n1", cluster.node.singletons.resume("w"))
            await cluster.sim.run_for(18)  # the repeat waits for a session's lifetime
            await cluster.sim.start("n1", cluster.node.close())
            await cluster.restart(kind, for_s=40)
            status = await cluster.status()
            if repeat:
                assert (status.state, status.attempts, runs) == ("running", 1, runs[:1] * 3)
            else:
                assert (status.last_result, len(runs)) == ("interrupted", 1)

    simulate(main)


def test_a_long_run_is_logged_and_late_and_what_passes_meanwhile_is_skipped(
    caplog: pytest.LogCaptureFixture,
) -> None:
    runs: list[float] = []

    async def slow_once(_: object) -> None:
        await asyncio.sleep(95 if len(runs) == 1 else 0)

    async def main() -> None:
        async with running(singleton(quorate.every(10), runs, slow_once)) as cluster:
            await cluster.until(lambda: runs)
            await cluster.sim.run_for(80)
            status = await cluster.status()
            assert status.late and status.running_since is not None and round(status.late_s) == 70
            found = {
                one.name: one.value
                for family in NodeCollector(cluster.node).collect()
                for one in family.samples
            }
            assert found["quorate_jobs_late"] == 1 and found["quorate_job_late_seconds"] > 60
            await cluster.sim.run_for(25)
            assert runs == [runs[0], runs[0] + 100] and (await cluster.status()).state == "scheduled"

    simulate(main)
    assert caplog.text.count("takes longer than its period of 10 s") == 1


@pytest.mark.long
def test_a_frequent_job_is_only_sampled_but_can_be_seen_and_paused() -> None:
    runs: list[float] = []

    async def fails_later(own: object) -> None:
        if len(runs) > 500:
            await refuse()

    async def main() -> None:
        async with running(singleton(quorate.every(0.05), runs, fails_later)) as cluster:
            await cluster.sim.run_for(24)
            status, (item,) = await cluster.status(), cluster.node.store.peek_range(JOBS).value
            assert len(runs) > 470 and item.version <= 5
            assert status.last_result == "ok" and status.late_s < 0.1
            await cluster.sim.run_for(3)
            assert (await cluster.status()).state == "failed"
            await cluster.command("pause")
            count = len(runs)
            await cluster.sim.run_for(5)
            assert len(runs) == count
            await cluster.command("resume")
            assert len(runs) > count and runs == sorted(set(runs))

    simulate(main)


def test_an_interrupted_run_is_repeated_and_then_the_catch_up_gets_the_latest_time() -> None:
    runs: list[float] = []
    kind = singleton(quorate.cron("* * * * *"), runs, lambda _: asyncio.sleep(1))

    async def main() -> None:
        async with running(kind) as cluster:
            await cluster.until(lambda: runs)
            await cluster.restart(kind, after_s=1000 * DAY)
            assert runs == [runs[0], runs[0], runs[0] + 1000 * DAY]

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("between", ["the same", "no job", "no class", "other times", "another policy"])
@pytest.mark.parametrize("shared", [False, True], ids=["alone", "partitioned"])
def test_a_job_that_is_back_after_a_deploy_begins_with_its_next_time(between: str, shared: bool) -> None:
    runs: list[float] = []
    daily = quorate.cron("0 12 * * *")
    kind = singleton(daily, runs, shared=shared)
    others = {
        "the same": daily,
        "no job": None,
        "other times": quorate.cron("0 13 * * *"),
        "another policy": quorate.cron("0 12 * * *", missed="skip"),
    }

    async def main() -> None:
        async with running(kind, preset="lan") as cluster:
            exports = [singleton(others[between], runs, shared=shared)] if between in others else []
            await cluster.restart(*exports, for_s=16)
            assert len(await cluster.sim.start("n1", cluster.node.jobs.list())) == (
                not between.startswith("no ")
            )
            await cluster.restart(kind, after_s=3 * DAY, for_s=8)
            assert len(runs) == (between == "the same") and (await cluster.status()).state == "scheduled"

    simulate(main)


def test_a_pause_outlasts_a_deploy_without_the_job_and_a_run_by_hand_is_made_anyway() -> None:
    runs: list[float] = []
    kind = singleton(quorate.every(20, missed="once"), runs)

    async def main() -> None:
        async with running(kind, preset="lan") as cluster:
            await cluster.command("pause")
            runs.clear()
            await cluster.restart(singleton(None, runs), for_s=8)
            await cluster.restart(kind, after_s=DAY, for_s=30)
            assert not runs and (await cluster.status()).state == "paused"
            await cluster.command("run_now")
            assert len(runs) == 1 and cluster.wall() - 1 < runs[0] < cluster.wall()
            resumed = cluster.wall()
            await cluster.command("resume")
            await cluster.until(lambda: len(runs) == 2)
            assert runs[1] > resumed and runs[1] % 20 == 0

    simulate(main)


def test_a_record_from_the_future_is_reported_and_can_be_reset(caplog: pytest.LogCaptureFixture) -> None:
    runs: list[float] = []

    async def main() -> None:
        async with running(singleton(quorate.every(DAY, missed="all", repeat=False), runs)) as cluster:
            await cluster.jump(5 * DAY)
            await cluster.jump(-5 * DAY)
            assert "ahead of the clock" in (await cluster.status()).problem
            await cluster.command("reset")
            status = await cluster.status()
            assert status.problem is None and status.next_at.timestamp() == runs[0] and len(runs) == 5

    simulate(main)
    assert "It waits until then" in caplog.text and "`quorate jobs reset w work`" in caplog.text


def test_the_record_of_an_earlier_release_counts() -> None:
    runs: list[float] = []
    kind = singleton(
        quorate.every(DAY, missed="all"), runs, lambda own: hang(own) if len(runs) == 3 else nothing(own)
    )

    async def main() -> None:
        async with running(kind) as cluster:
            key, codec, today = (
                JOBS + encode_name("w"),
                cluster.node.lowlevel.kernel.codec,
                cluster.wall() // DAY * DAY,
            )
            earlier = Put(key, codec.encode(["work: 86400 s", today - 3 * DAY]))
            await cluster.sim.start("n1", cluster.node.store.txn([], [earlier]))
            await cluster.until(lambda: len(runs) == 3)
            assert runs == [today - 2 * DAY, today - DAY, today]

    simulate(main)


def test_jobs_are_listed_in_pages_and_a_command_names_what_is_wrong(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(operator, "PAGE", 2)

    class Two(quorate.Singleton[None]):
        @quorate.every(3600)
        async def fetch(self) -> None: ...

        @quorate.cron("0 7 * * *", tz="Asia/Tokyo")
        async def report(self) -> None: ...

    @quorate.every(90, name="tidy")
    async def tidy() -> None: ...

    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[Two, tidy]) as sim:
            node = sim.node("n1")
            for name in "abc":
                await node.singleton(Name(Two, name))
            await sim.run_for(3)
            found = [(one.singleton, one.job, one.schedule) for one in await node.jobs.list()]
            assert len(found) == 7 and found[-1] == ("tidy", None, "every 90 s")
            assert found[:2] == [("a", "fetch", "every 1 h"), ("a", "report", "0 7 * * * Asia/Tokyo")]
            assert len(await node.jobs.pause("a")) == 2 and len(await node.jobs.pause("b", "fetch")) == 1
            assert [one.state for one in await node.jobs.list("b")] == ["paused", "scheduled"]
            for names, text in [
                (["x"], "no singleton or scheduler 'x' has jobs"),
                (["a"], "several jobs.*fetch, report"),
                (["a", "x"], "no job 'x'.*fetch, report"),
                (["tidy", "tidy"], "name no job"),
            ]:
                with pytest.raises(SingletonError, match=text):
                    await node.jobs.run_now(*names)
            await node.singletons.remove("a")
            assert await node.jobs.list("a") == []

    simulate(main)


@pytest.mark.parametrize("leads", [True, False], ids=["owner leads", "owner follows"])
def test_a_command_gets_through_although_the_owner_writes_without_a_break(leads: bool) -> None:
    runs: list[float] = []
    kind = singleton(quorate.every(0.0001, missed="all"), runs)

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[kind]) as sim:
            await sim.run_for(3)
            first, second = (name for name in sim.names if name != sim.leader())
            owner = sim.full(sim.leader() if leads else first)
            await sim.start(second, sim.node(second).singletons.get(Name(kind, "w"), pin=owner))
            while not runs:
                await sim.run_for(0.01)
            before = len(runs)
            (status,) = await asyncio.wait_for(sim.start(second, sim.node(second).jobs.pause("w")), 1)
            await sim.run_for(0.2)
            assert status.state == "paused" and len(runs) < before + 20

    simulate(main)


@pytest.mark.parametrize(
    ("declare", "shared"),
    [
        (quorate.every(20), False),
        (quorate.every(20, missed="once", repeat=False), False),
        (quorate.every(20), True),  # sampled
    ],
)
def test_a_run_is_shown_only_when_its_changes_are_saved(declare: Any, shared: bool) -> None:
    @dataclass
    class BillingState:
        runs: int = 0

    class Billing(quorate.Durable[BillingState], name="worker"):
        partitioned = shared

        @declare
        async def work(self) -> None:
            async with quorate.transaction():
                self.state.runs += 1

        def runs(self) -> int:
            return self.state.runs

    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[Billing]) as sim:
            one, name = Cluster(sim), Name(Billing, "w")
            await sim.start("n1", one.node.singleton(name))
            await sim.run_for(1)
            while (await one.status()).last_result != "ok":
                await sim.run_for(0.2)
            await one.restart(Billing, for_s=10)
            ref = await sim.start("n1", one.node.singleton(name))
            assert await sim.start("n1", ref.call(Billing.runs)) == 1

    simulate(main)


def test_a_paused_job_that_is_renamed_runs_and_warns_once(caplog: pytest.LogCaptureFixture) -> None:
    runs: list[float] = []
    before = singleton(quorate.every(5), [])

    class Renamed(quorate.Singleton[None], name="worker"):
        @quorate.every(5)
        async def toil(self, at: datetime) -> None:
            runs.append(at.timestamp())

        @quorate.every(5)
        async def other(self) -> None:
            pass

    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[before]) as sim:
            one = Cluster(sim)
            await sim.start("n1", one.node.singleton(Name(before, "w")))
            await sim.run_for(1)
            await one.command("pause")
            await one.restart(Renamed)
            await one.restart(Renamed)
            assert runs and caplog.text.count("no longer has the job work, which was paused") == 1

    simulate(main)
