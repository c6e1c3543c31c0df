"""Unit tests of objects: `quorate.Sandbox`."""

import asyncio
import cProfile
import logging
import pstats
import random
import re
import socket
import time
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta

import pytest

import quorate
from quorate.jepsen_like import Hang, NotSimulated, SimulationError

MONDAY = datetime(2030, 1, 7, 12, tzinfo=UTC)
RUNS = []
BROKEN = set()


class Empty(Exception):
    pass


@dataclass
class Basket:
    items: list[str] = field(default_factory=list)
    cleared: list[float] = field(default_factory=list)


class Cart(quorate.Durable[Basket]):
    def add(self, item: str, keep_s: float = 86_400) -> None:
        self.state.items.append(item)
        self.set_reminder(self.clear, after_s=keep_s)

    def clear(self) -> None:
        if "clear" in BROKEN:
            raise ValueError("the shelf is stuck")
        self.state.items.clear()
        self.state.cleared.append(time.time())

    def basket(self) -> Basket:
        return self.state

    @quorate.raises(Empty)
    def pass_on(self, keys: list[str]) -> None:
        if not self.state.items:
            raise Empty("nothing to pass on")
        self.node.entity(Cart, keys[0]).after_save(Cart.take, self.state.items.pop(), keys[1:])

    def take(self, item: str, keys: list[str]) -> None:
        if "take" in BROKEN:
            raise ValueError("the hands are full")
        self.state.items.append(item)
        if keys:
            self.pass_on(keys)

    async def slowly(self, item: str) -> None:
        await asyncio.sleep(3)
        self.state.items.append(await asyncio.to_thread(str.upper, item))

    def echo(self, value):
        return value

    def draw(self) -> float:
        return random.random()

    def connect(self) -> None:
        socket.socket()


class Tally(quorate.Singleton[int]):
    def take_over(self, state):
        self.count = state or 0

    def hand_over(self):
        return self.count

    def reconcile(self, parked):
        self.count += parked.state - (parked.base or 0)

    def add(self):
        self.count += 1
        return self.count


@quorate.cron("0 3 * * *")
async def nightly():
    RUNS.append(datetime.now(UTC))


@quorate.every(6 * 3600)
def blocking():
    RUNS.append(datetime.now(UTC))


@pytest.fixture(autouse=True)
def _reset():
    RUNS.clear()
    BROKEN.clear()


@pytest.fixture
def box():
    with quorate.Sandbox(Cart, Tally, now=MONDAY) as opened:
        yield opened


def items(box, key="ada"):
    return box.entity(Cart, key).call(Cart.basket).items


@pytest.mark.parametrize("keep_s", [1, 125, 131, 3600, 86_400, 7 * 86_400])
@pytest.mark.parametrize("restart", [None, "stop", "crash"])
def test_a_reminder_runs_at_its_time_also_after_a_restart(box, keep_s, restart, caplog):
    box.entity(Cart, "ada").call(Cart.add, "tea", keep_s)
    due = box.now.timestamp() + keep_s
    if restart:
        box.restart(crash=restart == "crash")

    box.advance(2 * keep_s)

    assert box.entity(Cart, "ada").call(Cart.basket) == Basket([], [pytest.approx(due, abs=0.5)])
    assert restart == "crash" or not [one for one in caplog.records if one.levelno >= logging.WARNING]


def test_a_reminder_that_is_due_at_the_end_of_the_advance_has_run(box):
    box.entity(Cart, "ada").call(Cart.add, "tea")
    box.advance(days=1)

    assert items(box) == []


def test_a_test_with_a_day_and_a_restart_keeps_its_budget_of_function_calls():
    with cProfile.Profile() as profile, quorate.Sandbox(Cart) as box:
        box.entity(Cart, "ada").call(Cart.add, "tea")
        box.restart()
        box.advance(days=1)
        box.settle()
        assert items(box) == []

    assert pstats.Stats(profile).total_calls < 170_000


def test_a_stop_saves_and_a_crash_does_not(box):
    tally = box.singleton(quorate.Name(Tally, "tally"))
    tally.call(Tally.add)
    box.restart()
    assert tally.call(Tally.add) == 2
    box.restart(crash=True)
    assert tally.call(Tally.add) <= 2


def test_arguments_results_and_errors_pass_through_the_codec(box):
    cart = box.entity(Cart, "ada")
    with pytest.raises(quorate.QuorateError, match="cannot be sent"):
        cart.call(Cart.echo, object())
    with pytest.raises(Empty, match="nothing to pass on"):
        cart.call(Cart.pass_on, ["bob"])

    cart.call(Cart.basket).items.append("only in the copy")
    assert items(box) == []


def test_settling_waits_for_casts_and_outboxes_but_not_for_later_reminders(box):
    box.entity(Cart, "ada").cast(Cart.slowly, "tea")
    box.entity(Cart, "ada").cast(Cart.pass_on, list("abcdef"))
    box.entity(Cart, "eve").cast(Cart.add, "cup", 60)

    box.settle()

    assert [items(box, key) for key in ("ada", "e", "f", "eve")] == [[], [], ["TEA"], ["cup"]]


@pytest.mark.long
@pytest.mark.parametrize(
    ("broken", "why"),
    [("clear", "reminder 'clear'.*the shelf is stuck"), ("take", "take.*the hands are full")],
)
def test_settling_names_what_keeps_failing_and_waits_for_its_retry(box, broken, why):
    BROKEN.add(broken)
    box.entity(Cart, "ada").call(Cart.add, "cup")
    box.entity(Cart, "ada").call(Cart.pass_on, ["bob"])
    box.entity(Cart, "ada").call(Cart.add, "tea", 0)
    with pytest.raises(Hang, match=why):
        box.settle()

    BROKEN.clear()
    box.settle()

    box.problems()
    assert (items(box), items(box, "bob")) == ([], ["cup"])


@pytest.mark.parametrize(
    ("send", "why"),
    [
        (lambda cart: cart.cast(Cart.clear), "the shelf is stuck"),
        (lambda cart: cart.cast(Cart.clear, "too", "many"), "was dropped: .*clear"),
        (lambda cart: cart.call(Cart.add, "tea", 5), "the shelf is stuck"),
    ],
)
def test_a_failure_that_no_call_raises_fails_the_test_unless_it_is_expected(send, why):
    def act(expected):
        with quorate.Sandbox(Cart) as box:
            send(box.entity(Cart, "ada"))
            box.advance(10)
            assert not expected or re.search(why, box.problems()[0])

    BROKEN.add("clear")
    act(expected=True)
    with pytest.raises(SimulationError, match=why):
        act(expected=False)


def test_a_failure_that_a_call_raises_is_no_problem(box):
    BROKEN.add("clear")
    with pytest.raises(quorate.RemoteError):
        box.entity(Cart, "ada").call(Cart.clear)
    box.settle()

    assert box.problems() == []


def test_small_advances_add_up(box):
    items(box)
    box.advance(timedelta(minutes=10))
    began = box.now
    for _ in range(100):
        box.advance(0.1)

    assert (box.now - began).total_seconds() == pytest.approx(10, abs=0.05)


def test_jobs_run_at_their_times():
    with quorate.Sandbox(nightly, now=MONDAY) as box:
        box.advance(days=3)
    assert [f"{one:%d %H:%M:%S}" for one in RUNS] == ["08 03:00:00", "09 03:00:00", "10 03:00:00"]


def test_a_blocking_job_runs_in_this_process():
    with quorate.Sandbox(blocking) as box:
        box.advance(hours=23)
    assert len(RUNS) in (3, 4)


def test_the_seed_decides_the_random_numbers():
    def drawn(seed):
        with quorate.Sandbox(Cart, seed=seed) as box:
            return [box.entity(Cart, "ada").call(Cart.draw) for _ in range(3)]

    assert drawn(1) == drawn(1) != drawn(2)
    assert len(set(drawn(1))) == 3


@pytest.mark.parametrize("value", [object(), [0] * 600_000], ids=["type", "size"])
@pytest.mark.parametrize("kind", ["entity", "singleton"])
def test_the_first_call_with_an_argument_that_cannot_be_sent_fails_like_later_ones(box, kind, value, caplog):
    cart = box.entity(Cart, "ada") if kind == "entity" else box.singleton(quorate.Name(Cart, "ada"))

    def failure():
        with pytest.raises((quorate.EncodeError, quorate.TooLarge)) as raised:
            cart.call(Cart.echo, value)
        return type(raised.value).__name__, str(raised.value), raised.value.outcome

    first = failure()
    assert cart.call(Cart.echo, 1) == 1
    assert first == failure()
    assert not [one for one in caplog.records if one.levelno >= logging.ERROR]


@dataclass
class Coupon:
    code: str

    def __post_init__(self):
        if "coupon" in BROKEN:
            raise ValueError("the coupon has expired")


def test_a_cast_that_its_receiver_cannot_decode_is_a_problem():
    coupon = Coupon("tea")
    BROKEN.add("coupon")
    with quorate.Sandbox(Cart, Coupon) as box:
        box.entity(Cart, "ada").cast(Cart.echo, coupon)
        box.settle()
        (problem,) = box.problems()
        assert "was dropped" in problem and "cannot be decoded" in problem


def test_only_the_objects_are_simulated(box):
    socket.socket().close()
    assert abs(datetime.now(UTC) - box.now) > timedelta(days=1)
    with pytest.raises(NotSimulated, match="socket"):
        box.entity(Cart, "ada").call(Cart.connect)


def test_an_async_test_can_use_it_and_two_share_nothing():
    async def test():
        with quorate.Sandbox(Cart) as one, quorate.Sandbox(Cart) as other:
            await one.entity(Cart, "ada").acall(Cart.add, "tea")
            await asyncio.sleep(0)
            return items(one), items(other)

    assert asyncio.run(test()) == (["tea"], [])


def test_mistakes_name_their_cure():
    with pytest.raises(quorate.ConfigError, match="time zone"):
        quorate.Sandbox(Cart, now=datetime(2030, 1, 1))
    with pytest.raises(quorate.ConfigError, match="each export as an argument"):
        quorate.Sandbox([Cart])
    with pytest.raises(RuntimeError, match="not open"):
        quorate.Sandbox(Cart).advance(1)
    with quorate.Sandbox(Tally) as box:
        with pytest.raises(ValueError, match="cannot go back"):
            box.advance(-1)
        with pytest.raises(quorate.QuorateError, match="export"):
            items(box)
    with pytest.raises(RuntimeError, match="closed"):
        box.advance(1)


@pytest.mark.parametrize("crash", [False, True])
def test_an_interrupted_loop_waits_as_long_as_with_the_default_preset(crash):
    starts = []

    @quorate.only_one("poll")
    async def poll(own):
        starts.append(own.fence)
        await asyncio.Event().wait()

    with quorate.Sandbox(poll) as box:
        box.advance(seconds=1)
        box.restart(crash=crash)
        assert len(starts) == 1
        box.advance(seconds=quorate.Timing().session_ttl_s)
        assert len(starts) == 2
