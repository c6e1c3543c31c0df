"""The mark for the first checkpoint of a `Durable` changes nothing else about `checkpoint`."""

import asyncio

import pytest

import quorate
from quorate.consensus import Delete, Put
from quorate.registry.records.keys import RELEASES
from quorate.registry.states.records import SETTING

from .support import Typed, Untyped, on_bench
from .test_convoy import add


class Keeps:
    last = None

    def take_over(self, state):
        self.got = state

    async def terminate(self, reason):
        if self.last:
            await self.checkpoint(self.last)


class Keeper(Keeps, Untyped): ...


async def after_a_restart(bench):
    await bench.stored()
    return await bench.do(lambda self: self.got)


@on_bench(Keeper)
async def test_checkpoints_keep_their_order(bench):
    await bench.do(lambda self: asyncio.gather(self.checkpoint(1), self.checkpoint(2)))
    assert await after_a_restart(bench) == 2


@on_bench(Keeper)
async def test_a_checkpoint_has_the_value_of_its_call(bench):
    bench.database.down, words = True, ["whole"]
    call = bench.do(lambda self: self.checkpoint(words))
    await asyncio.sleep(0.1)
    words.append("half")
    bench.database.down = False
    await call
    assert await after_a_restart(bench) == ["whole"]


@pytest.mark.parametrize("crashes", [False, True])
@on_bench(Keeper)
async def test_terminate_can_make_the_first_checkpoint(bench, crashes):
    await bench.do(lambda self: setattr(self, "last", "words"))
    if crashes:
        with pytest.raises(quorate.RemoteError):
            await bench.do(lambda self: add(self) / 0)
    assert await after_a_restart(bench) == "words"


@on_bench(Keeper)
async def test_a_deleted_checkpoint_leaves_nothing(bench):
    await bench.do(lambda self: self.checkpoint(1))
    await bench.do(lambda self: self.checkpoint(None))
    parts = {part: data for changes in bench.database.written for part, data in changes.items()}
    assert not any(parts.values())


class Adds(Typed):
    def take_over(self, state):
        self.state.cents += state or 0


@pytest.mark.parametrize("later", ["nothing", "states move", "store copy"])
@on_bench(Adds)
async def test_a_checkpoint_of_0_3_is_not_added_to_a_model_again(bench, later):
    await bench.node.store.txn([], [Delete(RELEASES)])
    await bench.do(add)
    await bench.do(lambda self: quorate.Singleton.checkpoint(self, 1))
    setting = await bench.node.store.get(SETTING)
    for change in (Delete(SETTING), Put(SETTING, setting.value)):
        await bench.node.store.txn([], [change])
    if later != "nothing":
        await bench.node.store.txn([], [Put(RELEASES, b"")])
    if later == "store copy":
        [saved] = bench.node.store.peek_range(b"se/").value
        for change in (Delete(saved.key), Put(saved.key, saved.value)):
            await bench.node.store.txn([], [change])
    with pytest.raises(quorate.CallError, match="own_checkpoints"):
        await bench.stored()
    assert [changes[b"cents"] for changes in bench.database.written if b"cents" in changes] == [b"\1"]


@pytest.mark.parametrize("has_content", [False, True])
@on_bench(Adds)
async def test_an_own_checkpoint_of_0_4_is_passed_in_a_cluster_that_began_with_0_3(bench, has_content):
    await bench.node.store.txn([], [Delete(RELEASES)])
    await bench.do(add if has_content else lambda self: None, key="k")
    await bench.do(lambda self: quorate.Singleton.checkpoint(self, 10))
    await bench.ref.call(Adds.stop)
    assert await bench.do(lambda self: self.state.cents) == 10 + has_content


@on_bench(Keeper)
async def test_an_own_checkpoint_of_0_4_outlasts_the_first_change_of_the_state(bench):
    await bench.do(lambda self: quorate.Singleton.checkpoint(self, 10))
    assert await after_a_restart(bench) == 10
    await bench.do(add)
    assert await after_a_restart(bench) == 10


@on_bench(Adds)
async def test_copying_an_own_checkpoint_at_each_start_warns(bench, caplog):
    await bench.do(lambda self: self.checkpoint(1))
    await bench.ref.call(Adds.stop)
    assert await bench.do(lambda self: self.state.cents) == 1
    assert "delete it afterwards with checkpoint(None)" in caplog.text


def test_the_setting_is_checked():
    with pytest.raises(TypeError, match="own_checkpoints must be"):
        type("Wrong", (quorate.Durable,), {"own_checkpoints": "no"})
