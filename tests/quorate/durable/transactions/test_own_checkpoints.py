"""The mark for the first checkpoint of a `Durable` changes nothing else about `checkpoint`."""

import asyncio

import pytest

import quorate
from quorate.consensus import Delete, Put
from quorate.durable.stores.records import SETTING
from quorate.registry.records.keys import RELEASES

from .support import Typed, on_bench
from .test_convoy import add


class Keeps:
    last = None

    def take_over(self, state):
        self.got = state

    async def terminate(self, reason):
        if self.last:
            await self.checkpoint(self.last)


class Keeper(Keeps, Typed): ...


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
@on_bench(Keeper)
async def test_an_own_checkpoint_of_0_4_is_passed_in_a_cluster_that_began_with_0_3(bench, has_content):
    await bench.node.store.txn([], [Delete(RELEASES)])
    await bench.do(add if has_content else lambda self: None, key="k")
    await bench.do(lambda self: quorate.Singleton.checkpoint(self, 10))
    await bench.ref.call(Keeper.stop)
    assert await bench.do(lambda self: self.got) == 10


@on_bench(Keeper)
async def test_an_own_checkpoint_of_0_4_outlasts_the_first_change_of_the_state(bench):
    await bench.do(lambda self: quorate.Singleton.checkpoint(self, 10))
    assert await after_a_restart(bench) == 10
    await bench.do(add)
    assert await after_a_restart(bench) == 10


async def restarted(bench):
    await bench.ref.call(bench.kind.stop)
    return await bench.ref.call(bench.kind.read)


class Copies(Typed):
    def take_over(self, state):
        if state is not None:
            self.state.cents = state


class CopiesAndCommits(Copies):
    async def take_over(self, state):
        super().take_over(state)
        await quorate.commit()


copiers = pytest.mark.parametrize("kind", [Copies, CopiesAndCommits])


@copiers
@pytest.mark.parametrize("stored", [None, 7, 100])
@on_bench()
async def test_a_start_that_would_copy_a_checkpoint_over_later_changes_is_refused(
    bench, kind, stored, monkeypatch
):
    await bench.do(lambda self: self.checkpoint(100))
    await bench.do(lambda self: self.take_over(stored))
    await bench.do(add)
    with pytest.raises(quorate.CallError, match=r'own_checkpoints = True .* "formerly"'):
        await restarted(bench)
    monkeypatch.setattr(kind, "own_checkpoints", "formerly")
    await asyncio.sleep(5)
    assert await restarted(bench) == {"cents": (stored or 0) + 1}


@copiers
@on_bench()
async def test_a_class_that_no_longer_makes_checkpoints_gets_its_last_one_once(bench, kind, monkeypatch):
    await bench.do(lambda self: self.checkpoint(100))
    monkeypatch.setattr(kind, "own_checkpoints", "formerly")
    for cents in (100, 101, 102):
        assert await restarted(bench) == {"cents": cents}
        await bench.do(add)
    with pytest.raises(quorate.RemoteError, match="nothing was stored"):
        await bench.do(lambda self: self.checkpoint(5))


class Rewinds(Copies):
    own_checkpoints = True


@pytest.mark.parametrize("cents", [100, 200])
@on_bench(Rewinds)
async def test_a_new_checkpoint_may_overwrite_the_state(bench, cents):
    await bench.do(lambda self: self.checkpoint(100))
    await restarted(bench)
    await bench.do(add)
    await bench.do(lambda self: self.checkpoint(cents))
    assert await restarted(bench) == {"cents": cents}


class CountsAndResets(Typed):
    own_checkpoints = True

    def take_over(self, state):
        self.state.cents += 1
        self.state.tags = ["idle"]


@on_bench(CountsAndResets)
async def test_take_over_may_make_other_changes_at_each_start(bench):
    await bench.do(lambda self: self.checkpoint(3))
    for starts in (2, 3, 4):
        await bench.do(lambda self: self.state.tags.append("busy"))
        assert await restarted(bench) == {"cents": starts, "tags": ["idle"]}


class Resets(Typed):
    own_checkpoints = True

    def take_over(self, state):
        self.state.cents = 3


@on_bench(Resets)
async def test_a_value_that_take_over_also_sets_without_a_checkpoint_is_no_copy(bench):
    await bench.do(lambda self: self.checkpoint(4))
    await restarted(bench)
    await bench.do(lambda self: self.checkpoint(3))
    for _ in range(3):
        await bench.do(add)
        assert await restarted(bench) == {"cents": 3}


def test_the_setting_is_checked():
    with pytest.raises(TypeError, match="own_checkpoints must be"):
        type("Wrong", (quorate.Durable,), {"own_checkpoints": "no"})
