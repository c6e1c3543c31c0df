"""Reminders survive their node."""

import asyncio
from datetime import UTC, datetime, timedelta
from typing import Any, ClassVar

import pytest

from quorate import Singleton, TooLarge, raises, reentrant
from quorate.jepsen_like import simulate
from quorate.registry.records.keys import PARTS

from .support import both, cluster, find, kill_owner, move, owner


class Alarm(Singleton[None], name="alarm"):
    idle_after_s = 2.0
    rang: ClassVar[list[object]] = []
    starts: ClassVar[list[object]] = []
    failures: ClassVar[list[None]] = []

    def take_over(self, state: None) -> None:
        self.starts.append(self.name)

    @raises(TypeError, ValueError, TooLarge)
    async def set(self, /, method: str, *args: object, **when: Any) -> None:
        await self.set_reminder(getattr(self, method), *args, **when)

    async def cancel(self, after_s: float = 0) -> None:
        await asyncio.sleep(after_s)
        await self.cancel_reminder(self.ring)

    async def pending(self) -> list[str]:
        return sorted(await self.list_reminders())

    def ring(self, what: object = None) -> None:
        if self.failures:
            self.failures.pop()
            raise ValueError("as asked")
        self.rang.append(what)

    async def ring_slowly(self) -> None:
        self.rang.append("begin")
        await asyncio.sleep(1)
        self.rang.append("end")

    async def snooze(self, times: int) -> None:
        self.rang.append(times)
        if times:
            await self.set_reminder(self.snooze, times - 1, after_s=1)

    async def finish(self) -> None:
        await self.retire()


@pytest.fixture(autouse=True)
def _silence(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("rang", "starts", "failures"):
        monkeypatch.setattr(Alarm, name, [])


@pytest.mark.long
@both
def test_a_reminder_runs_once_at_its_time_after_a_death_and_a_move(entity: bool) -> None:
    async def main() -> None:
        async with cluster(Alarm) as sim:
            ref = await find(sim, Alarm, entity=entity)
            await ref.call(Alarm.set, "ring", "first", after_s=5)
            await ref.call(Alarm.set, "ring", "second", after_s=30, name="ring")
            due = sim.now + 30
            await kill_owner(sim)
            await move(sim)
            await sim.run_for(due - 0.5 - sim.now)
            assert Alarm.rang == []
            await sim.run_for(1)
            assert Alarm.rang == ["second"]
            await kill_owner(sim)
            assert (Alarm.rang, await ref.call(Alarm.pending)) == (["second"], [])

    simulate(main)


@pytest.mark.long
@both
def test_a_reminder_runs_again_if_its_node_dies_in_the_middle_but_not_after_a_move(entity: bool) -> None:
    async def main() -> None:
        async with cluster(Alarm) as sim:
            ref = await find(sim, Alarm, entity=entity)
            for trouble in (kill_owner, move):
                await ref.call(Alarm.set, "ring_slowly", after_s=0)
                await sim.run_for(0.5)
                await trouble(sim)
                await sim.run_for(5)
            assert Alarm.rang == ["begin", "begin", "end", "begin", "end"]

    simulate(main)


@pytest.mark.long
@both
def test_a_periodic_reminder_runs_until_it_is_cancelled_even_if_it_is_due_already(entity: bool) -> None:
    async def main() -> None:
        async with cluster(Alarm) as sim:
            ref = await find(sim, Alarm, entity=entity)
            await ref.call(Alarm.set, "ring", every_s=5)
            await sim.run_for(16)
            await ref.call(Alarm.cancel, 6)
            await kill_owner(sim)
            assert len(Alarm.rang) == 3

    simulate(main)


@pytest.mark.long
@both
def test_a_reminder_can_set_itself_again(entity: bool) -> None:
    async def main() -> None:
        async with cluster(Alarm) as sim:
            await (await find(sim, Alarm, entity=entity)).call(Alarm.snooze, 2)
            await sim.run_for(10)
            assert Alarm.rang == [2, 1, 0]

    simulate(main)


@pytest.mark.long
@both
def test_a_reminder_that_raises_is_repeated_after_growing_delays(entity: bool) -> None:
    async def main() -> None:
        async with cluster(Alarm) as sim:
            Alarm.failures += [None] * 9
            await (await find(sim, Alarm, entity=entity)).call(Alarm.set, "ring", after_s=0)
            await sim.run_for(40)
            assert Alarm.rang == []
            await sim.run_for(40)
            assert Alarm.rang == [None]

    simulate(main)


@pytest.mark.long
@both
def test_reminders_end_with_their_owner(entity: bool) -> None:
    async def main() -> None:
        async with cluster(Alarm) as sim:
            ref = await find(sim, Alarm, entity=entity)
            await ref.call(Alarm.set, "ring", after_s=3)
            await ref.call(Alarm.finish)
            await sim.run_for(0.5)
            assert await (await find(sim, Alarm, entity=entity)).call(Alarm.pending) == []
            await sim.run_for(10)
            assert Alarm.rang == []
            assert len(await sim.node("n1").store.range(PARTS)) <= 1  # a fence

    simulate(main)


def test_a_reminder_that_comes_due_while_an_entity_retires_does_not_start_it_again() -> None:
    class Ticking(Alarm):
        async def run(self) -> None:
            await self.set_reminder(self.ring, every_s=1)

        async def finish(self) -> None:
            await asyncio.sleep(2)
            await self.retire()

    async def main() -> None:
        async with cluster(Ticking) as sim:
            await (await find(sim, Ticking, entity=True)).call(Alarm.finish)
            await sim.run_for(5)
            assert (Alarm.starts, Alarm.rang) == (["x"], [])

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("moves", [False, True])
@pytest.mark.parametrize("when", ["after_s", "every_s"])
def test_a_clock_that_was_far_ahead_does_not_delay_a_reminder(when: str, moves: bool) -> None:
    async def main() -> None:
        async with cluster(Alarm) as sim:
            ref = await find(sim, Alarm, entity=False)
            await ref.call(Alarm.pending)
            sim.jump(short := owner(sim), 86_400)
            await ref.call(Alarm.set, "ring", **{when: 5})
            sim.jump(short, -86_400)
            await (move(sim) if moves else sim.run_for(2))
            await sim.run_for(2.5)
            assert Alarm.rang == []
            await sim.run_for(7)
            assert len(Alarm.rang) == (1 if when == "after_s" else 2)

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("jump_s", [-100, 3000])
def test_a_reminder_at_a_time_goes_by_the_clock_when_that_is_set(jump_s: int) -> None:
    async def main() -> None:
        async with cluster(Alarm) as sim:
            ref = await find(sim, Alarm, entity=False)
            at = datetime.fromtimestamp(sim.clock.wall() + max(5, jump_s + 70), UTC)
            await ref.call(Alarm.set, "ring", at=at)
            sim.jump(owner(sim), jump_s)
            await sim.run_for(104 if jump_s < 0 else 69)
            assert Alarm.rang == []
            await sim.run_for(2)
            assert Alarm.rang == [None]

    simulate(main)


def test_a_move_that_waits_for_a_long_poll_lets_the_reminder_through_which_ends_it() -> None:
    class Polled(Alarm):
        @reentrant
        async def poll(self) -> None:
            await self.set_reminder(self.ring, after_s=1)
            while not self.rang:  # noqa: ASYNC110 -- the time is simulated
                await asyncio.sleep(0.1)

    async def main() -> None:
        async with cluster(Polled) as sim:
            polling = sim.start("n1", (await find(sim, Polled, entity=True)).within(5).call(Polled.poll))
            await sim.run_for(0.5)
            sim.node(before := owner(sim)).singletons.draining = True
            await polling
            await sim.run_for(4)
            assert not sim.node(before).singletons.running()

    simulate(main)


@pytest.mark.long
def test_many_reminders_that_are_due_together_all_run() -> None:
    async def main() -> None:
        async with cluster(Alarm) as sim:
            ref = await find(sim, Alarm, entity=False)
            at = datetime.fromtimestamp(sim.clock.wall(), UTC) + timedelta(seconds=8)
            for number in range(60):
                await ref.call(Alarm.set, "ring", number, at=at, name=str(number))
            await kill_owner(sim)
            await sim.run_for(3)
            assert sorted(map(str, Alarm.rang)) == sorted(map(str, range(60)))

    simulate(main)


def test_invalid_reminders_are_refused() -> None:
    async def main() -> None:
        async with cluster(Alarm) as sim:
            ref, now = await find(sim, Alarm, entity=True), datetime(2030, 1, 1, tzinfo=UTC)
            wrong: list[tuple[tuple[Any, ...], dict[str, Any], str]] = [
                (("ring",), {}, "needs a time"),
                (("ring",), {"after_s": 1, "at": now}, "not both"),
                (("ring",), {"after_s": float("nan")}, "number of seconds"),
                (("ring",), {"every_s": 0}, "number of seconds"),
                (("ring",), {"at": datetime.max.replace(tzinfo=UTC)}, "too far"),
                (("ring",), {"at": "noon"}, "time zone"),
                (("ring",), {"after_s": 1, "name": ""}, "not empty"),
                (("ring", 1, 2), {"after_s": 1}, "too many"),
                (("take_over", None), {"after_s": 1}, "no public method"),
                (("ring", bytes(20_000)), {"after_s": 1}, "over the limit"),
            ]
            for args, when, text in wrong:
                with pytest.raises(Exception, match=text):
                    await ref.call(Alarm.set, *args, **when)
            assert (await ref.call(Alarm.pending), Alarm.starts) == ([], ["x"])

    simulate(main)
