"""A reminder that cannot be handled is neither repeated without end nor dropped without a word."""

import asyncio
from dataclasses import replace
from itertools import pairwise
from typing import Any, ClassVar

import pytest

from quorate import Durable, Singleton
from quorate.core import pack, unpack
from quorate.durable.reminders.reminder import (
    ATTEMPTS,
    FIRST_DELAY_S,
    PAUSE_S,
    Reminder,
    ReminderStatus,
    statuses_of,
)
from quorate.jepsen_like import Simulation, simulate

from .support import both, cluster, find, move, owner

YEAR = 365 * 86_400


class Timer(Singleton[None], name="timer"):
    begun: ClassVar[list[float]] = []

    async def set(self, method: str, **when: Any) -> None:
        await self.set_reminder(getattr(self, method), **when)

    async def statuses(self) -> list[tuple[str, int, str | None]]:
        runtime = self._quorate_runtime
        if isinstance(self, Durable):
            found = statuses_of(await runtime.state_reminders().all())
        else:
            found = await (await runtime.host().storage()).reminders().statuses(runtime.host().key)
        return [(one.state, one.attempts, one.error) for one in found]

    async def pending(self) -> list[str]:
        return list(await self.list_reminders())

    def ring(self) -> None:
        self.begun.append(self.node.lowlevel.runtime.clock.wall())

    async def hang(self) -> None:
        self.ring()
        await asyncio.sleep(3.5 if len(self.begun) == 1 else 0)

    async def work(self) -> None:
        self.ring()
        await asyncio.sleep(1)

    async def work_long(self) -> None:
        self.ring()
        await asyncio.sleep(1000 if len(self.begun) == 1 else 0)
        self.found = await self.statuses()

    def seen(self) -> Any:
        return self.found

    async def end_object(self) -> None:
        self.ring()
        self.node.exit(self.pid, "kill")
        await asyncio.sleep(1)


@pytest.fixture(autouse=True)
def _forget(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Timer, "begun", [])


@pytest.fixture
def _hurry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.durable.reminders.reminder.REPEAT_AFTER_S", (0.0, 0.2, 0.4, 0.8))


@pytest.mark.long
def test_a_reminder_that_ends_its_node_is_repeated_with_growing_delays_and_given_up(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        async with cluster(Timer) as sim:
            ref, kills = await find(sim, Timer, entity=True), 0
            await ref.call(Timer.set, "work", after_s=1)
            while "given up" not in caplog.text:
                assert sim.now < 200
                await sim.run_for(0.25)
                if len(Timer.begun) > kills:
                    kills += 1
                    sim.crash(short := owner(sim))
                    await sim.run_for(2)
                    sim.restart(short)
            await sim.run_for(5)
            await move(sim)
            waits = [later - earlier for earlier, later in pairwise(Timer.begun)]
            assert kills == len(Timer.begun) == ATTEMPTS and waits == sorted(waits) and waits[-1] > 30
            assert [one[:2] for one in await ref.call(Timer.statuses)] == [("failed", ATTEMPTS)]

    simulate(main)


@pytest.mark.long
@both
@pytest.mark.usefixtures("_hurry")
def test_a_reminder_that_ends_its_object_is_given_up_until_it_is_set_again(
    entity: bool, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with cluster(Timer, nodes=2) as sim:
            ref = await find(sim, Timer, entity=entity)
            await ref.call(Timer.set, "end_object", after_s=0.1, name="poison")
            await sim.run_for(15)
            assert len(Timer.begun) == ATTEMPTS and await ref.call(Timer.pending) == []
            assert await ref.call(Timer.statuses) == [
                ("failed", ATTEMPTS, "its object or its node has ended while it ran")
            ]
            assert caplog.text.count("so it is given up") == 1 and "'poison' of 'x'" in caplog.text
            await ref.call(Timer.set, "ring", after_s=0, name="poison")
            await sim.run_for(1)
            assert len(Timer.begun) == ATTEMPTS + 1 and await ref.call(Timer.statuses) == []

    simulate(main)


@pytest.mark.long
@both
def test_an_orderly_stop_that_cancels_a_reminder_costs_no_attempt(entity: bool) -> None:
    async def main() -> None:
        async with cluster(Timer) as sim:
            await (await find(sim, Timer, entity=entity)).call(Timer.set, "work_long", after_s=0)
            await sim.run_for(1)
            await sim.stop(owner(sim))
            await sim.run_for(3)
            assert await (await find(sim, Timer, entity=entity)).call(Timer.seen) == [("running", 0, None)]

    simulate(main)


def test_a_renamed_method_says_once_what_to_do_and_its_reminder_waits_for_that(
    caplog: pytest.LogCaptureFixture,
) -> None:
    class Renamed(Timer, name="timer"):
        ring = None  # type: ignore[assignment]

    class Changed(Timer, name="timer"):
        def ring(self, tone: str) -> None: ...  # type: ignore[override]

    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[Timer]) as sim:
            await (await find(sim, Timer, entity=True)).call(Timer.set, "ring", after_s=1)
            for kind, seconds in ((Renamed, 10), (Changed, 10), (Timer, 30)):
                await sim.stop("n1")
                sim.configure("n1", exports=[kind])
                sim.restart("n1")
                await sim.run_for(seconds)
            assert len(Timer.begun) == 1

    simulate(main)
    renamed, changed = (one.getMessage() for one in caplog.records if one.levelname == "ERROR")
    assert "Renamed.ring: there is no such public method" in renamed and "cancel_reminder('ring')" in renamed
    assert "Changed.ring: missing a required argument" in changed


def test_a_periodic_reminder_that_overruns_is_logged_and_skips_the_times_that_have_passed(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        async with cluster(Timer, nodes=2) as sim:
            await (await find(sim, Timer, entity=True)).call(Timer.set, "hang", every_s=1)
            await sim.run_for(6.5)
            assert [round(at - Timer.begun[0]) for at in Timer.begun] == [0, 4, 5]

    simulate(main)
    assert caplog.text.count("has run for longer than its period of 1 s") == 1


@pytest.mark.long
def test_a_periodic_reminder_from_the_future_warns_and_returns_to_the_clock(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        async with cluster(Timer) as sim:
            ref = await find(sim, Timer, entity=False)
            await ref.call(Timer.pending)
            sim.jump(short := owner(sim), YEAR)
            await ref.call(Timer.set, "ring", every_s=5)
            sim.jump(short, -YEAR)
            for _ in range(6):  # more often than its period
                await move(sim)
            assert len(Timer.begun) == 2

    simulate(main)
    assert 1 <= caplog.text.count("set by a clock that was far ahead") <= 3


DAILY = Reminder(b"k", "report", "report", b"", 1000.0, 86_400, 86_400)


def test_after_an_outage_a_periodic_reminder_runs_once_and_keeps_its_time_of_day() -> None:
    now = DAILY.due + 3.5 * 86_400
    following = DAILY.following(now)
    assert DAILY.left_s(now) < 0 and following is not None and following.due == DAILY.due + 4 * 86_400


def test_a_periodic_reminder_that_was_given_up_gets_one_attempt_after_a_pause() -> None:
    reminder = replace(DAILY, every_s=1, longest_s=1)
    for _ in range(ATTEMPTS):
        reminder = reminder.interrupted(2000)
    assert (reminder.status().state, reminder.given_up) == ("failed", False)
    assert reminder.left_s(2000) == reminder.interrupted(3000).left_s(3000) == PAUSE_S + 1
    following = reminder.following(3000)
    assert following is not None and (following.status().state, following.left_s(3000)) == ("waiting", 1)


def test_reminders_that_were_interrupted_together_are_repeated_apart() -> None:
    twice = [replace(DAILY, name=name).interrupted(0).interrupted(0).until for name in "abcdefgh"]
    assert len(set(twice)) == len(twice)


@pytest.mark.parametrize("behind_s", [3, 10, 40])
def test_a_clock_that_is_behind_keeps_such_repeats_apart(behind_s: float) -> None:
    twice = [replace(DAILY, name=name).interrupted(YEAR).interrupted(YEAR) for name in "abcdefgh"]
    now = YEAR - behind_s
    assert [one.by_clock(now).until for one in twice] == [one.until for one in twice]
    assert len({one.left_s(now) for one in twice}) == len(twice)


def test_namesakes_of_several_singletons_are_repeated_apart() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[Timer]) as sim:
            for name in "abcdef":
                ref = await find(sim, Timer, entity=False, key=name)
                await ref.call(Timer.set, "end_object", after_s=1)
            await sim.run_for(14)
            third_runs = Timer.begun[12:]
            assert len(third_runs) == 6 and max(third_runs) - min(third_runs) > 1

    simulate(main)


def test_a_repeat_without_a_spread_waits_its_delay_and_on_no_clock_longer() -> None:
    failed = DAILY
    repeats = [failed := failed.postponed(YEAR, "error") for _ in range(12)]
    for repeat in [*repeats, DAILY.interrupted(YEAR)]:
        delay_s = repeat.until - YEAR
        assert repeat.left_s(YEAR) == repeat.hint.left_s(YEAR) == pytest.approx(delay_s)
        for behind_s in (50, 90, YEAR):
            now = YEAR - behind_s
            assert max(repeat.left_s(now), repeat.hint.left_s(now)) <= max(delay_s, FIRST_DELAY_S) + 1e-6


def test_records_have_the_seven_fields_of_earlier_releases_in_front() -> None:
    earlier = ["ring", b"", 1000.0, None, 5.0, 2, 1001.0]
    reminder = Reminder.decode(pack([b"k", "bell"]), pack(earlier))
    assert reminder.status() == ReminderStatus("bell", "ring", 1000.0, None, "retrying", 2, None)
    begun = replace(reminder, begun=True)
    assert list(unpack(begun.encode("bell"))[:7]) == earlier
