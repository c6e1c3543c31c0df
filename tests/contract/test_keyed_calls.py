"""A call with a key is carried out once, and each later call with that key gets its reply."""

import asyncio
import dataclasses
from dataclasses import dataclass
from datetime import UTC, datetime

import pytest

import quorate
from quorate.core import Codec
from quorate.core.values.canonical import fingerprint
from tests.models import changing

from .stage import CLIENT, FIRST, SECOND, on_stage


@dataclasses.dataclass(frozen=True)
class Order:
    items: object


@dataclass
class AccountState:
    paid: int = 0


class Account(quorate.Durable[AccountState]):
    idle_after_s = None

    def __init__(self, world):
        self.world = world

    def pay(self, amount=1, order=None):
        self.world.starts[self.name] += 1
        self.state.paid += amount
        return self.state.paid

    def paid(self):
        return self.state.paid

    def names(self):
        return [name for name, value in vars(self.state).items() if value]

    async def pay_slowly(self, saves=False):
        paid = self.pay()
        if saves:
            await quorate.commit()
        await asyncio.sleep(1)
        return paid

    @quorate.idempotent
    async def pay_in_steps(self):
        self.state.paid = 1
        await quorate.commit()
        await asyncio.sleep(1)
        return "done"

    @quorate.reentrant
    async def pay_beside(self):
        await asyncio.sleep(1)
        async with changing(self):
            return self.pay()

    @quorate.reentrant
    async def pay_by_a_call(self):
        await quorate.Ref.of(self).call(Account.pay)
        await asyncio.sleep(1)

    @quorate.reentrant
    async def pay_and_wait(self):
        async with changing(self):
            self.pay()
        await asyncio.sleep(60)
        yield

    async def close(self):
        self.pay()
        await self.retire()

    @quorate.reentrant
    async def close_by_a_call(self):
        await quorate.Ref.of(self).call(Account.close)

    @quorate.raises(KeyError)
    def decline(self):
        raise KeyError(self.pay())

    def crash(self):
        self.pay()
        raise OSError("the bank is closed")

    def pay_and_exit(self):
        raise quorate.Exit(reply=self.pay())

    def reply_later(self):
        self.pay()
        return self.caller().later()


class Plain(quorate.Singleton):
    def __init__(self, world):
        pass

    def pay(self):
        return 1


async def once(stage, key, method, *args, within=90, via=CLIENT, **kwargs):
    """The reply of each subject, or the class of its error."""

    async def call(one):
        try:
            ref = (await stage.ref(one, via)).once(key).within(within)
            return one.key, await ref.call(getattr(one.cls, method), *args, **kwargs)
        except (quorate.QuorateError, KeyError) as error:
            return one.key, type(error)

    return dict(await stage.each(lambda one: stage.sim.start(via, call(one))))


async def kill_midway(stage, *call):
    calling = asyncio.ensure_future(once(stage, *call))
    await stage.sim.run_for(0.5)
    stage.sim.kill(FIRST)
    return await calling


@on_stage(Account)
async def test_a_key_has_one_effect_and_one_reply_on_each_owner(stage):
    total = 8  # the declined payment is undone
    assert await once(stage, "a", "pay", 5) == stage.all_are(5)
    assert await once(stage, ("b", 1), "pay", 2, via=FIRST) == stage.all_are(7)
    assert await once(stage, "a", "pay", 5, via=FIRST) == stage.all_are(5)
    assert await once(stage, "no", "decline") == stage.all_are(KeyError)
    assert await once(stage, "exit", "pay_and_exit") == stage.all_are(total)
    await stage.pin(SECOND)
    await stage.until_on(SECOND)
    assert await once(stage, "a", "pay", 5) == stage.all_are(5)
    stage.sim.kill(SECOND)
    assert await once(stage, ("b", 1), "pay", 2) == stage.all_are(7)
    assert await once(stage, "no", "decline") == stage.all_are(KeyError)
    assert await once(stage, "exit", "pay_and_exit") == stage.all_are(total)
    assert await stage.ask("paid") == stage.all_are(total)
    assert await stage.ask("names") == stage.all_are(["paid"])


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize(
    ("call", "reply"),
    [
        (["pay_slowly"], 1),
        (["pay_slowly", True], quorate.PartlyDone),
        (["pay_by_a_call"], quorate.PartlyDone),
        (["pay_in_steps"], "done"),
    ],
    ids=["unsaved", "partly saved", "saved by a call", "idempotent"],
)
@on_stage(Account)
async def test_a_call_goes_on_at_the_next_owner_unless_it_has_saved_a_part(stage, call, reply):
    await stage.tell("paid")
    assert await kill_midway(stage, "k", *call) == stage.all_are(reply)
    assert await once(stage, "k", *call) == stage.all_are(reply)
    assert await stage.ask("paid") == stage.all_are(1)


@on_stage(Account)
async def test_a_reply_that_is_lost_is_not_made_again(stage):
    await stage.tell("paid")
    assert await once(stage, "k", "pay_slowly", within=0.5) == stage.all_are(quorate.CallTimeout)
    await stage.sim.run_for(2)
    stage.sim.kill(FIRST)
    assert await once(stage, "k", "pay_slowly") == stage.all_are(1)
    assert stage.seen(stage.world.starts.get) == stage.all_are(1)


@on_stage(Account)
async def test_concurrent_calls_of_a_reentrant_method_share_one_run(stage):
    replies = await asyncio.gather(*(once(stage, key, "pay_beside") for key in "kkkl"))
    assert replies == [stage.all_are(1)] * 3 + [stage.all_are(2)]


@on_stage(Account)
async def test_other_arguments_are_refused_but_another_order_is_not(stage):
    stage.sim.node(FIRST).export(Order)
    first, second = {"tea": 1, "milk": {"a": 1, "b": 2}}, {"milk": {"b": 2, "a": 1}, "tea": 1}
    assert await once(stage, "k", "pay", amount=1, order=Order(first), via=FIRST) == stage.all_are(1)
    assert await once(stage, "k", "pay", order=Order(second), amount=1, via=FIRST) == stage.all_are(1)
    for method, kwargs in [("pay", {"amount": 1, "order": Order({})}), ("pay", {}), ("paid", {})]:
        assert await once(stage, "k", method, via=FIRST, **kwargs) == stage.all_are(quorate.KeyReused)
    assert await once(stage, "k", "pay", 1.0, Order(first), via=FIRST) == stage.all_are(1)
    assert await once(stage, "l", "pay", 1, 2, 3) == stage.all_are(quorate.NotCallable)
    assert await once(stage, "l", "pay") == stage.all_are(2)


@pytest.mark.parametrize("method", ["crash", "reply_later", "close"])
@on_stage(Account)
async def test_a_crash_saves_nothing_and_leaves_the_key_free(stage, method):
    assert await once(stage, "k", method) == stage.all_are(quorate.RemoteError)
    assert stage.seen(stage.world.starts.get) == stage.all_are(1)
    assert await once(stage, "k", "pay", 3) == stage.all_are(3)


@pytest.mark.long
@pytest.mark.slow
@on_stage(Account, once_limit=3, once_for_s=20)
async def test_keys_expire_and_none_is_given_up_for_a_new_one(stage):
    for key in "abc":
        await once(stage, key, "pay")
    stage.sim.kill(FIRST)
    assert await once(stage, "a", "pay") == stage.all_are(1)
    assert await once(stage, "d", "pay") == stage.all_are(quorate.TooManyKeys)
    await stage.sim.run_for(20)
    assert await once(stage, "a", "pay") == stage.all_are(4)
    assert await once(stage, "d", "pay") == stage.all_are(5)
    assert await once(stage, "e", "pay") == stage.all_are(6)
    assert await once(stage, "a", "pay") == stage.all_are(4)
    assert await once(stage, "f", "pay") == stage.all_are(quorate.TooManyKeys)


@on_stage(Account, once_for_s=1)
async def test_a_repetition_that_outlasts_its_key_is_unknown(stage):
    await stage.tell("paid")
    assert await kill_midway(stage, "k", "pay_slowly") == stage.all_are(quorate.CallTimeout)
    assert await stage.ask("paid") == stage.all_are(0)


@on_stage(Account)
async def test_a_call_with_a_key_cannot_retire_through_another_call(stage):
    await once(stage, "a", "pay")
    await once(stage, "k", "close_by_a_call", within=2)
    assert await once(stage, "a", "pay", 2) == stage.all_are(quorate.KeyReused)


@on_stage(Account)
async def test_a_reentrant_stream_that_waits_does_not_hold_back_saves(stage):
    async def read(one):
        with pytest.raises(quorate.NodeDown):
            await anext((await stage.ref(one)).within(30).stream(one.cls.pay_and_wait))

    waiting = asyncio.ensure_future(stage.each(lambda one: stage.sim.start(CLIENT, read(one))))
    await stage.sim.run_for(3)
    stage.sim.kill(FIRST)
    await waiting
    assert await stage.ask("paid") == stage.all_are(1)


def test_the_stored_digests_of_arguments_do_not_change():
    """Otherwise a call that is repeated after an upgrade would raise `KeyReused`."""
    mixed = ("pay", 2.5, {"b": [1, 2.0], "a": {"x", "y"}}, datetime(2030, 1, 1, tzinfo=UTC))
    assert fingerprint(Codec(), ("pay", 5), {}, 16).hex() == "ce298eafe8c2fd9cbd0a6e1711ec10f5"
    assert fingerprint(Codec(), mixed, {"note": None}, 16).hex() == "8624db2134c599ce0e9fce8fb73136e9"


@on_stage(Plain)
async def test_first_mistakes_name_their_cure(stage):
    async def mistakes(one):
        ref = await stage.ref(one)
        with pytest.raises(quorate.NotCallable, match="needs a public method of a Durable class"):
            await ref.once("k").call(one.cls.pay)
        with pytest.raises(ValueError, match="needs a key"):
            ref.once(None)
        with pytest.raises(TypeError, match="only `call` can have a key"):
            ref.once("k").cast(one.cls.pay)
        with pytest.raises(TypeError, match="only a Durable"):
            stage.sim.node(CLIENT).ref(ref.pid, Plain).once("k")

    await stage.each(lambda one: stage.sim.start(CLIENT, mistakes(one)))
    with pytest.raises(TypeError, match="once_for_s must be a number over 0"):
        type("Wrong", (Account,), {"once_for_s": "1h"})
