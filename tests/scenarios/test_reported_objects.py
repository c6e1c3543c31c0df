"""Failures that users of schedulers, virtual actors and idempotency keys have reported. `README.md` lists them."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, datetime, timedelta, tzinfo
from decimal import Decimal
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from apscheduler.events import EVENT_JOB_EXECUTED
from celery import Celery
from celery.schedules import crontab

import quorate
from quorate import Durable, JobStatus, Node, QuorateError, Ref
from quorate.integrations import apscheduler, celery
from quorate.jepsen_like import Simulation, simulate
from tests.quorate.integrations.voter import COOKIE, voter
from tests.support import run

HOUR, DAY = timedelta(hours=1), timedelta(days=1)


async def owner_and_other(sim: Simulation, cls: type[Durable], key: str) -> tuple[str, str]:
    """The node of an entity, and another one."""
    info = await sim.node("n1").entities(cls).show(key)
    assert info is not None and info.owner is not None
    owner = sim.short(info.owner)
    return owner, next(name for name in sim.names if name != owner)


# Jobs and reminders


@pytest.mark.long
def test_a_job_goes_on_with_its_next_time_after_a_long_pause_and_a_failover() -> None:
    """kubernetes#45825: a job that had been suspended for long never ran again."""
    runs: list[float] = []

    @quorate.cron("*/2 * * * * *", name="report")
    async def report(at: datetime) -> None:
        runs.append(at.timestamp())

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, preset="wan", exports=[report]) as sim:
            await sim.run_for(10)
            [paused] = await sim.node("n1").jobs.pause("report")
            assert runs and paused.node is not None
            await sim.run_for(1)
            runs.clear()
            owner = sim.short(paused.node)
            sim.kill(owner)
            await sim.run_for(210)  # more than 100 times
            assert runs == []
            node = sim.node(next(name for name in sim.names if name != owner))
            resumed = node.lowlevel.runtime.clock.wall()
            await node.jobs.resume("report")
            await sim.run_for(9)
            assert runs[0] > resumed
            assert runs[:4] == [runs[0] + 2 * number for number in range(4)]
            assert [one.state for one in await node.jobs.list()] in (["scheduled"], ["running"])

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("trouble", ["none", "raise", "kill"])
@pytest.mark.parametrize("periodic", [False, True])
def test_a_reminder_that_replaces_or_cancels_itself_has_each_effect(periodic: bool, trouble: str) -> None:
    """dapr#1867: a reminder that had cancelled itself ran again. Here its last run may also be cut short."""
    begun: list[int] = []

    async def main() -> None:
        last = asyncio.Event()

        @dataclass
        class PlanState:
            billed: int = 0

        class Plan(Durable[PlanState]):
            async def begin(self) -> None:
                await self.set_reminder(self.bill, after_s=5, every_s=5 if periodic else None)

            async def bill(self) -> None:
                begun.append(number := self.billed() + 1)
                if number >= 2:
                    await self.cancel_reminder("bill")
                    last.set()
                elif not periodic:
                    await self.set_reminder(self.bill, after_s=5)
                await asyncio.sleep(1)
                if trouble == "raise" and begun == [1, 2]:
                    raise OSError("the bank is away")
                self.state.billed = number

            def billed(self) -> int:
                return self.state.billed

        async with Simulation(seed=1, nodes=3, exports=[Plan]) as sim:
            await sim.node("n1").entity(Plan, "ada").call(Plan.begin)
            owner, other = await owner_and_other(sim, Plan, "ada")
            await last.wait()
            if trouble == "kill":
                sim.kill(owner)
            await sim.run_for(20)  # a failover, and three periods
            assert begun == ([1, 2] if trouble == "none" else [1, 2, 2])
            assert await sim.node(other).entity(Plan, "ada").call(Plan.billed) == 2

    simulate(main)


async def nothing() -> None:
    pass


async def has_taken_over(scheduler: apscheduler.Scheduler, marker: str) -> None:
    ran = asyncio.Event()
    scheduler.add_listener(lambda event: event.job_id == marker and ran.set(), EVENT_JOB_EXECUTED)
    scheduler.add_job(nothing, id=marker)
    await ran.wait()


@pytest.mark.parametrize("ends", [False, True])
def test_a_restart_does_not_postpone_an_interval_job(ends: bool) -> None:
    """apscheduler#696: each start gave a job a new next time. With `ends`, that time is its last one."""

    async def main() -> None:
        due = datetime.now(UTC) + HOUR
        times = {"days": 1, "end_date": due + HOUR if ends else None}
        async with Node("a@127.0.0.1", cookie=COOKIE, tune_gc=False) as node:
            # The first process was started 23 hours ago.
            for number, first in enumerate([{"next_run_time": due}, {}, {}]):
                scheduler = apscheduler.Scheduler("jobs", timezone=UTC)
                scheduler.add_job(nothing, "interval", id="daily", replace_existing=True, **times, **first)
                await scheduler.open(node)
                try:
                    await has_taken_over(scheduler, f"start {number}")
                    assert scheduler.get_job("daily").next_run_time == due
                finally:
                    await scheduler.close()

    run(main())


class Beat(celery.Scheduler):
    """Has one daily task at 7:00 in `zone`, and a clock that shows `time`."""

    def __init__(self, time: datetime, zone: tzinfo = UTC, **settings: object) -> None:
        self.sent: list[datetime] = []
        self.time = time
        app = Celery("tests", broker="memory://", set_as_current=False)
        schedule = crontab(minute=0, hour=7, nowfun=lambda: self.time.astimezone(zone))
        app.conf.update(
            settings, result_expires=None, beat_schedule={"daily": {"task": "report", "schedule": schedule}}
        )
        super().__init__(app)
        while self._tenure is None:
            self.tick()

    def send_task(self, name: str, *args: Any, **kwargs: Any) -> None:
        self.sent.append(self.time)

    def tick_for(self, hours: int) -> None:
        for _ in range(hours):
            self.time += HOUR
            self.tick()

    def status(self) -> JobStatus:
        [status] = self._client.run(self._client.node.jobs.list())
        return status


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with voter(tmp_path) as name:
        monkeypatch.setenv("QUORATE_COOKIE", COOKIE)
        monkeypatch.setenv("QUORATE_CLUSTER", name)
        yield


def test_a_beat_that_skips_a_stale_time_shows_the_next_one(cluster: None) -> None:
    """celery#4806: after an outage, a task was sent at a time that its crontab does not have."""
    noon = datetime.now(UTC).replace(hour=12, minute=0, second=0, microsecond=0)
    with closing(Beat(noon - 3 * DAY, beat_cron_starting_deadline=60)):
        pass
    with closing(Beat(noon, beat_cron_starting_deadline=60)) as beat:
        beat.tick_for(1)
        assert beat.sent == []
        status = beat.status()
        assert (status.late, status.next_at) == (False, noon + 19 * HOUR)


def test_a_crontab_with_a_zone_of_its_own_is_sent_once_a_day_across_restarts(cluster: None) -> None:
    """celery#9715: a crontab whose zone is behind that of the app was sent too often. Celery 5.5 goes by `nowfun`."""
    start, sent = datetime(2020, 1, 10, 20, tzinfo=UTC), []
    for day in range(3):
        with closing(Beat(start + day * DAY, ZoneInfo("America/New_York"))) as beat:
            beat.tick_for(24)
            sent += beat.sent
    assert sent == [sent[0] + day * DAY for day in range(3)]


# Listing and deleting entities


@dataclass
class RoomState:
    lines: quorate.Table[int, str]


class Room(Durable[RoomState]):
    async def take_over(self, state: object) -> None:
        await self.set_reminder(self.tidy, every_s=3600)

    def tidy(self) -> None:
        pass

    def say(self, text: str) -> None:
        self.state.lines[self.length()] = text

    def length(self) -> int:
        return len(self.state.lines)


@pytest.mark.long
@pytest.mark.parametrize("sweep", [False, True])
def test_deleted_entities_and_their_reminders_stay_deleted(sweep: bool) -> None:
    """service-fabric#388: the reminders of deleted actors went on. With `sweep`, an `each` is in progress."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[Room]) as sim:
            node = sim.node("n1")
            for key in range(20):
                await node.entity(Room, key).call(Room.say, "hello")
            rooms = node.entities(Room, concurrency=1)
            results = rooms.each(Room.length)
            if sweep:
                await anext(results)
            for key in range(20):
                assert await rooms.delete(key)
            assert await rooms.count() == 0
            async for _ in results:
                pass
            assert await rooms.count() == 0

    simulate(main)


@dataclass
class CartState:
    goods: quorate.Table[str, bool]


class Cart(Durable[CartState]):
    idle_after_s = 1
    once_for_s = 5
    state_version = 1

    def upgrade(self, old: quorate.Versioned) -> None:
        pass

    def add(self, item: str) -> None:
        self.state.goods[item] = True

    def remove(self, item: str) -> None:
        self.state.goods.pop(item, None)

    async def close(self) -> None:
        await self.retire()


@pytest.mark.parametrize("how", ["deleted", "retired", "emptied"])
def test_an_entity_that_has_nothing_left_is_not_listed(how: str) -> None:
    """durable-extension#1364: listings had entities whose state had been deleted."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[Cart]) as sim:
            cart, carts = sim.node("n1").entity(Cart, "ada"), sim.node("n1").entities(Cart)
            await cart.call(Cart.add, "tea")
            if how == "deleted":
                await carts.delete("ada")
            elif how == "retired":
                await cart.call(Cart.close)
            await cart.call(Cart.remove, "tea")
            await sim.run_for(30)
            assert await carts.show("ada") is None
            assert await carts.count() == 0

    simulate(main)


# Streams


@dataclass
class ChatState:
    lines: quorate.Table[int, str]
    tokens: int = 0


class Chat(Durable[ChatState]):
    def say(self, text: str) -> None:
        self.state.lines[self.length()] = text

    def length(self) -> int:
        return len(self.state.lines)

    @quorate.reentrant
    @quorate.idempotent
    async def follow(self) -> AsyncIterator[str]:
        number = quorate.stream_position()
        while True:
            while number < self.length():
                yield self.state.lines[number]
                number += 1
            await asyncio.sleep(0.5)

    @quorate.raises(KeyError, TimeoutError)
    async def answer(self, trouble: str) -> AsyncIterator[int]:
        async with asyncio.timeout(0.1):
            for number in range(1000):
                if number == 2 and trouble == "raises":
                    raise KeyError(number)
                if number == 2 and trouble == "hangs":
                    await asyncio.Event().wait()
                await asyncio.sleep(0.0001)
                self.state.tokens = number
                yield number


@pytest.mark.long
@pytest.mark.parametrize(
    ("trouble", "error"), [("raises", KeyError), ("hangs", TimeoutError), ("goes on", TimeoutError)]
)
def test_the_reader_of_a_stream_gets_the_error_of_its_method(trouble: str, error: type[Exception]) -> None:
    """orleans#9384: the error of a generator never reached its reader. Here it may be that of a time limit."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Chat]) as sim:
            for key in "abcd":  # the limit passes in the method, or while an item is saved
                got: list[int] = []
                with pytest.raises(error):
                    async for number in sim.node("n1").entity(Chat, key).stream(Chat.answer, trouble):
                        got.append(number)  # noqa: PERF401 -- the items before the error count
                assert got[:2] == [0, 1]

    simulate(main)


@pytest.mark.parametrize("then", ["call", "read"])
def test_a_quiet_stream_ends_with_the_entity_that_is_deleted(then: str) -> None:
    """orleans#8958: a generator that waited for its next item could not be cancelled. Here a deletion ends it."""
    got: list[str] = []

    async def follow(chat: Ref[Chat]) -> None:
        with suppress(QuorateError):
            async for line in chat.within(None).stream(Chat.follow):
                got.append(line)  # noqa: PERF401 -- it never ends

    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[Chat]) as sim:
            chat = sim.node("n1").entity(Chat, "ada")
            await chat.call(Chat.say, "old")
            reader = sim.start("n1", follow(chat))
            await sim.run_for(1)
            assert await sim.node("n1").entities(Chat).delete("ada")
            if then == "call":
                assert await chat.call(Chat.length) == 0
                return
            await sim.run_for(60)
            for line in ("first", "second"):
                await chat.call(Chat.say, line)
            await sim.run_for(2)
            assert (got, reader.done()) in [(["old"], True), (["old", "first", "second"], False)]

    simulate(main)


# Calls with a key, and late calls


@dataclass
class AccountState:
    paid: int = 0


class Account(Durable[AccountState]):
    def pay(self, order: object) -> int:
        self.state.paid = paid = self.state.paid + 1
        return paid

    async def close(self) -> int:
        paid = self.state.paid
        await self.retire()
        return paid


NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
EQUAL = {
    "order": ([{"a": {"x": 1, "y": {0, 8}}}], [{"a": {"y": {8, 0}, "x": 1}}]),
    "decimal": (Decimal("10.0"), Decimal("10.00")),
    "zone": (NOON, NOON.astimezone(ZoneInfo("UTC"))),
}


@pytest.mark.parametrize("case", EQUAL)
def test_a_repetition_with_equal_arguments_gets_the_saved_reply(case: str) -> None:
    """powertools#638: the order of a request's attributes decided whether it counted as a repetition."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[Account]) as sim:
            payment = sim.node("n1").entity(Account, "ada").once("payment-17")
            assert [await payment.call(Account.pay, order) for order in EQUAL[case]] == [1, 1]

    simulate(main)


def test_a_repetition_after_a_deploy_that_adds_a_field_gets_the_saved_reply() -> None:
    """powertools#638, with a dataclass that has gained a field with a default."""
    old = make_dataclass("Order", [("cents", int)], frozen=True)
    new = make_dataclass("Order", [("cents", int), ("note", str, field(default=""))], frozen=True)

    async def main() -> None:
        async with Simulation(seed=1, nodes=1, start=False) as sim:
            for order in (old, new):
                sim.configure("n1", exports=[Account, order])
                sim.restart("n1")
                node = await sim.up("n1")
                await sim.start("n1", node.ready())
                payment = node.entity(Account, "ada").once("payment-17").within(20)
                assert await payment.call(Account.pay, order(500)) == 1
                await sim.stop("n1")

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("method", ["pay", "close"])
def test_a_call_with_a_key_whose_reply_is_lost_is_not_answered_by_a_second_run(method: str) -> None:
    """powertools#8049: a request was carried out again after its first attempt had got no reply."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Account]) as sim:
            await sim.node("n1").entity(Account, "ada").call(Account.pay, "tea")
            owner, other = await owner_and_other(sim, Account, "ada")
            account = sim.node(other).entity(Account, "ada")
            await account.call(Account.pay, "cake")
            keyed = account.once("request-17").within(20)
            reply = sim.start(
                other, keyed.call(Account.close) if method == "close" else keyed.call(Account.pay, "jam")
            )
            sim.hold(owner, other, one_way=True)
            await sim.run_for(0.5)
            sim.reset(owner, other)
            sim.heal()
            if method == "pay":
                assert await reply == 3
            else:  # the reply would be deleted with the entity
                with pytest.raises(QuorateError, match="a call with a key cannot retire"):
                    await reply
                assert await account.call(Account.pay, "jam") == 3

    simulate(main)


@dataclass
class LampState:
    switched: quorate.Table[int, str]


class Lamp(Durable[LampState]):
    drop_late_calls = True

    def switch(self, to: str) -> None:
        self.state.switched[len(self.state.switched)] = to

    def switched(self) -> list[str]:
        return list(self.state.switched.values())


@pytest.mark.parametrize("ahead_s", [0, 50, -50])
def test_clocks_that_differ_drop_no_call_that_is_in_time(ahead_s: float) -> None:
    """orleans#1524: calls expired on arrival at machines whose clocks were 50 s ahead."""

    async def on_and_off(lamp: Ref[Lamp]) -> None:
        on = asyncio.ensure_future(lamp.call(Lamp.switch, "on"))
        await asyncio.sleep(0)  # it is sent
        lamp.cast(Lamp.switch, "off")
        await on

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Lamp]) as sim:
            await sim.node("n1").entity(Lamp, "hall").call(Lamp.switched)
            owner, other = await owner_and_other(sim, Lamp, "hall")
            lamp = sim.node(other).entity(Lamp, "hall")
            await lamp.call(Lamp.switched)
            sim.jump(owner, ahead_s)
            await sim.start(other, on_and_off(lamp))
            sent_again = ahead_s > 0  # so it comes after the cast
            assert await lamp.call(Lamp.switched) == (["off", "on"] if sent_again else ["on", "off"])

    simulate(main)
