"""The page is not green while something keeps failing. It says what, why and what to do, and is green again afterwards."""

import asyncio
import json
from contextlib import suppress
from dataclasses import dataclass, field

import pytest

import quorate
from quorate.cli import main as command
from quorate.dashboard.names import Names
from quorate.metrics import NodeCollector
from quorate.registry.records.keys import TROUBLES
from tests.models import Nothing
from tests.quorate.test_entity_commands import HOSTILE, running, url  # noqa: F401 -- a fixture
from tests.support import run

from .support import VIEWER, VOTERS, Operator, operating

pytestmark = pytest.mark.long

MENDED: set[str] = set()


@pytest.fixture(autouse=True)
def broken():
    MENDED.clear()


def fail_unless_mended(text):
    if text not in MENDED:
        raise OSError(f"no server for {text}")


@dataclass
class Notes:
    notes: list[str] = field(default_factory=list)


class Stock(quorate.Durable[Notes], name="Stock"):
    def take(self, item: str) -> None:
        fail_unless_mended(item)

    async def give_up(self) -> None:
        task = asyncio.create_task(asyncio.Event().wait())
        task.cancel()
        await task

    def left(self, item: str) -> int:
        return 3

    def supplier(self):
        return object()

    async def count(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


class Order(quorate.Durable[Notes], name="Order"):
    def note(self, text: str) -> int:
        self.state.notes.append(text)
        return len(self.state.notes)

    def reserve(self, item: str) -> None:
        self.node.entity(Stock, item).after_save(Stock.take, item)

    async def ask(self, item: str) -> int:
        return await self.node.entity(Stock, item).call(Stock.left, item)

    def remind(self, text: str) -> None:
        self.set_reminder(self.mail, text, after_s=0)

    def forget(self) -> None:
        self.cancel_reminder(self.mail)

    def mail(self, text: str) -> None:
        fail_unless_mended(text)

    def plan(self) -> None:
        self.set_reminder(self.pack, after_s=1)

    async def pack(self) -> None:
        await asyncio.sleep(80)

    @quorate.reentrant
    async def hold(self) -> None:
        async with quorate.transaction():
            await asyncio.sleep(75)

    @quorate.raises(KeyError)
    def refuse(self) -> None:
        raise KeyError


class Reminding:
    async def remind(self, text: str) -> None:
        await self.set_reminder(self.mail, text, after_s=0)

    async def forget(self) -> None:
        await self.cancel_reminder(self.mail)

    async def mail(self, text: str) -> None:
        fail_unless_mended(text)


class Cart(Reminding, quorate.Durable[Nothing], name="Cart"):
    async def linger(self) -> None:
        await self.set_reminder(self.hang, after_s=0)

    async def hang(self) -> None:
        await asyncio.sleep(20)


class Basket(Reminding, quorate.Singleton, name="Basket"):
    pass


class Unborn(quorate.Durable[Nothing], name="Unborn"):
    def take_over(self, state):
        fail_unless_mended("start")

    def ping(self) -> None:
        pass


class Leaky(quorate.Singleton[int], name="Leaky"):
    copy_every_s = 600

    def take_over(self, state):
        self.leaks = False

    def hand_over(self):
        if self.leaks:
            raise OSError("no state")
        return 0

    def reconcile(self, parked):
        pass

    def leak(self):
        self.leaks = True


@quorate.only_one("mail/poller")
async def orphan(own):
    await asyncio.Event().wait()


@quorate.cron("0 3 1 1 *", name="report")
async def report():
    await asyncio.sleep(30)


operated = operating(Order, Stock, Cart, Basket, Unborn)


async def call(sim, kind, key, method, *args):
    with suppress(quorate.CalleeExited, quorate.RemoteError, quorate.DoesNotStart, KeyError):
        return await sim.start(VIEWER, sim.node(VIEWER).entity(kind, key).call(getattr(kind, method), *args))


async def listed(operator, after_s=4):
    """The troubles by their titles. The page is green exactly if there are none, and the metrics agree."""
    await operator.sim.run_for(after_s)
    document = await operator.read()
    found = {one["title"]: one for one in document["data"]["troubles"]}
    assert (document["status"]["level"] == "ok") == (not found), document["status"]
    families = NodeCollector(operator.sim.node(VIEWER)).collect()
    samples = [one.labels for family in families for one in family.samples if one.name == "quorate_trouble"]
    assert {one["what"]: one["cure"] for one in samples} == {
        title: one["cure"] for title, one in found.items()
    }
    assert all(one["cure"] for one in found.values()) and "secret" not in repr(samples)
    return found


@operating(Leaky)
async def test_a_state_that_a_deploy_has_dropped_is_listed_after_it(sim, operator):
    leaky = quorate.Name(Leaky, "bucket")
    ref = await sim.start(VIEWER, sim.node(VIEWER).singletons.get(leaky, pin=sim.full("b")))
    await sim.start(VIEWER, ref.call(Leaky.leak))
    await sim.run_for(2)
    await sim.stop("b")
    sim.restart("b")
    (one,) = (await listed(operator, 15)).values()
    assert one["title"] == "a state of Leaky was dropped (hand_over)"
    assert one["nodes"] == [sim.full("b")]


@operated
async def test_a_method_that_keeps_raising_is_listed_until_it_has_been_quiet(sim, operator):
    for kind in (Order, Cart, Basket):
        await call(sim, kind, "ada", "mail", "secret")
    for _ in range(5):
        await call(sim, Order, "ada", "refuse")
    assert await listed(operator) == {}
    assert sim.node(VIEWER).store.peek_range(TROUBLES).value == []

    for kind in (Order, Cart, Basket) * 2:
        await call(sim, kind, "ada", "mail", "secret")
    found = await listed(operator)
    assert sorted(found) == [f"{kind}.mail keeps raising an error" for kind in ("Basket", "Cart", "Order")]
    for one in found.values():
        assert (one["brief"], one["error"], one["failures"]) == ("OSError", None, 3)
        assert one["where"].startswith("test_troubles.py:") and one["where"].endswith(
            " in fail_unless_mended"
        )
    assert "Order.mail keeps raising an error" in await operator.says()

    one = (await listed(Operator(sim, states=True), 0))["Order.mail keeps raising an error"]
    assert one["error"] == "OSError('no server for secret')"
    (ada,) = one["names"]
    assert (await operator.data(ada["view"], open=ada["id"]))["open"]["key"] == "ada"
    hidden = json.dumps(await listed(Operator(sim, Names(b"key"), states=True), 0))
    assert not any(secret in hidden for secret in ("ada", b"ada".hex(), "secret"))
    assert await listed(operator, 60) == {}


@operated
async def test_casts_that_do_not_fit_and_escaped_cancellations_are_listed(sim, operator):
    for _ in range(3):
        sim.node(VIEWER).entity(Stock, "tea").cast(Stock.left, "too", "many")
        await call(sim, Stock, "cups", "give_up")
    assert sorted(one["brief"] for one in (await listed(operator)).values()) == [
        "CancelledError",
        "NotCallable",
    ]


@pytest.mark.nightly
@operated
async def test_entities_that_fail_once_each_are_one_trouble_of_a_limited_size(sim, operator):
    await asyncio.gather(*(call(sim, Order, key, "mail", "secret") for key in range(400)))
    (one,) = (await listed(operator, 18)).values()
    assert (one["failures"], one["objects"], one["more"], len(one["names"])) == (400, 300, True, 3)
    assert all(len(item.value) < 500 for item in sim.node(VIEWER).store.peek_range(TROUBLES).value)


@pytest.mark.nightly
@operated
async def test_reminders_are_listed_until_they_succeed_or_are_cancelled(sim, operator):
    for kind in (Order, Cart, Basket):
        await call(sim, kind, "ada", "remind", "secret")
        await call(sim, kind, "bob", "remind", "another")
    for after_s in (4, 20):
        found = await listed(operator, after_s)
        assert sorted(found) == [
            f"the reminder {kind}.mail keeps failing" for kind in ("Basket", "Cart", "Order")
        ]
        assert {(one["brief"], one["objects"], bool(one["where"])) for one in found.values()} == {
            ("OSError", 2, True)
        }
    MENDED.add("another")
    assert {one["objects"] for one in (await listed(operator, 32)).values()} == {1}
    for kind in (Order, Cart, Basket):
        await call(sim, kind, "ada", "forget")
    assert await listed(operator) == {}


def test_a_reminder_that_hangs_is_listed_until_it_returns(monkeypatch):
    async def test(sim, operator):
        await call(sim, Cart, "ada", "linger")
        assert await listed(operator) == {}
        (one,) = (await listed(operator, 12)).values()
        assert (one["title"], one["brief"]) == ("Cart.hang hangs", "it has not returned within 10 s")
        assert await listed(operator, 10) == {}

    monkeypatch.setattr("quorate.registry.singletons.shards.hangs.HANGS_S", 10.0)
    operated(test)()


@operated
async def test_a_method_that_keeps_others_waiting_is_listed_and_a_busy_object_is_not(sim, operator):
    viewer = sim.node(VIEWER)
    for _ in range(2):
        viewer.entity(Stock, "stuck").cast(Stock.count, 75)
    for _ in range(40):
        viewer.entity(Stock, "busy").cast(Stock.count, 2)
    viewer.entity(Stock, "slow").cast(Stock.count, 80)
    viewer.entity(Order, "slow").cast(Order.plan)
    viewer.entity(Order, "held").cast(Order.hold)
    await sim.run_for(1)
    viewer.entity(Order, "held").cast(Order.note, "waits")
    assert await listed(operator, 55) == {}
    found = await listed(operator, 14)
    assert sorted(found) == ["Order.hold hangs", "Stock.count hangs"]
    one = found["Stock.count hangs"]
    assert (one["objects"], one["names"][0]["name"]) == (1, "stuck")
    assert one["where"].startswith("test_troubles.py:") and one["where"].endswith(" in count")
    assert await listed(operator, 18) == {}


@pytest.mark.parametrize("once", [False, True])
def test_results_that_cannot_be_sent_are_listed(once):
    async def test(sim, operator):
        for key in range(3):
            ref = sim.node(VIEWER).entity(Stock, key)
            with pytest.raises(quorate.ResultLost):
                await sim.start(VIEWER, (ref.once("key") if once else ref).call(Stock.supplier))
        (one,) = (await listed(operator)).values()
        assert (one["class"], one["method"], one["brief"]) == ("Stock", "supplier", "ResultLost")
        assert "Export" in one["cure"]

    operated(test)()


@pytest.mark.nightly
@operated
async def test_a_stuck_outbox_and_its_receiver_are_listed_also_after_a_failover(sim, operator):
    await call(sim, Order, "ada", "reserve", "secret")
    title = "the outbox of Order does not deliver take"
    found = await listed(operator)
    assert sorted(found) == ["Stock.take keeps raising an error", title]
    assert (found[title]["brief"], found[title]["where"]) == ("OSError", "its receiver Stock 'secret'")
    sim.kill(owner := sim.short(*found[title]["nodes"]))
    await sim.run_for(10)
    sim.restart(owner)
    assert title in await listed(operator, 10)
    MENDED.add("secret")
    assert await listed(operator, 90) == {}


@operated
async def test_entities_and_singletons_that_do_not_start_are_listed(sim, operator):
    for _ in range(3):
        await call(sim, Unborn, "ada", "ping")
    (one,) = (await listed(operator)).values()
    assert (one["title"], one["brief"]) == ("Unborn does not start", "OSError")
    assert await listed(operator, 60) == {}
    await operator.start("mailer", Unborn)
    (one,) = (await listed(operator)).values()
    assert (one["names"][0]["name"], one["error"]) == ("mailer", "OSError('no server for start')")


async def restart_with(sim, name, *exports):
    await sim.stop(name, drain_s=1)
    sim.configure(name, exports=exports)
    sim.restart(name)
    await sim.up(name)
    await sim.run_for(5)


@operated
async def test_a_loop_that_no_node_exports_is_listed_until_it_is_removed(sim, operator):
    await restart_with(sim, VOTERS[1], orphan)
    assert await listed(operator) == {}
    await restart_with(sim, VOTERS[1])
    (one,) = (await listed(operator)).values()
    assert (one["kind"], one["names"][0]["name"]) == ("owner", "mail/poller")
    assert "no node exports" in one["error"] and "quorate remove" in one["cure"]
    await sim.start(VIEWER, sim.node(VIEWER).singletons.remove("mail/poller"))
    assert await listed(operator) == {}


@operated
async def test_a_job_that_each_stop_cancels_is_listed_until_a_run_ends(sim, operator):
    await restart_with(sim, VOTERS[1], report)
    await sim.start(VIEWER, sim.node(VIEWER).jobs.run_now("report"))
    for _ in range(3):
        assert await listed(operator) == {}
        await restart_with(sim, VOTERS[1], report)
    (one,) = (await listed(operator)).values()
    assert (one["kind"], one["failures"]) == (
        "cancelled",
        3,
    ) and "is cut short each time" in await operator.says()
    assert "3 attempts in a row were cut short" in (await operator.data("jobs"))["rows"][0]["problem"]
    assert await listed(operator, 30) == {}


def test_the_commands_show_the_troubles_of_a_node_without_a_port(url, capsys):  # noqa: F811 -- a fixture
    async def typed(*arguments):
        assert await asyncio.to_thread(command, [*arguments, "--store", url]) == 0
        printed = capsys.readouterr().out
        assert printed.replace("\n", "").isprintable()
        return " ".join(printed.split())

    async def main():
        async with running(url, topology="none", exports=[Cart]) as node:
            await node.entity(Cart, HOSTILE).within(60).call(Cart.remind, HOSTILE)
            while "the reminder Cart.mail keeps failing" not in (printed := await typed("status")):
                pass
            assert "last error OSError(" in printed and "cure Fix the method" in printed
            assert json.loads(await typed("top", "--json"))["status"]["level"] == "warning"
            assert "cure Fix the method" in await typed("top", "--once")

    run(main())
