"""A `Durable` without a model saves no half of a message, and loses nothing silently."""

import asyncio

import pytest

import quorate
from quorate import RemoteError

from .support import Refusal, Typed, Untyped, numbered, on_bench


async def half(self):
    self.state["ada"] = -30
    await asyncio.sleep(2)
    raise KeyError


def polling(code):
    async def poll(self):
        await asyncio.sleep(0.5)
        return code(self.state)

    return poll


@pytest.mark.parametrize("key", [None, "k"])
@pytest.mark.parametrize(
    ("code", "stored"),
    [
        (lambda state: None, {}),
        (lambda state: state.get("news"), {}),
        (lambda state: state.update(seen=1), {"seen": 1}),
        (lambda state: state["ada"], {"ada": -30}),
        (list, {"ada": -30}),
    ],
)
@on_bench(Untyped)
async def test_a_reply_saves_the_changes_of_another_message_only_if_it_has_used_them(
    bench, key, code, stored
):
    poll = bench.do(polling(code), how="beside", key=key)
    with pytest.raises(RemoteError):
        await bench.do(half, key=key and "other")
    await poll
    assert await bench.stored() == stored


@pytest.mark.parametrize(
    "start",
    [
        lambda self: self.process.send_after(0.1, self.pid, numbered(half)) and None,
        lambda self: self.continue_with(numbered(half)),
    ],
)
@on_bench(Untyped)
async def test_timers_and_continuations_are_messages(bench, start):
    await bench.do(start)
    await asyncio.sleep(3)
    assert await bench.stored() == {}


def assign_then_append(self):
    items = self.state["items"] = []
    items.append("tea")


def assign_then_add_a_row(self):
    rows = self.state["rows"] = {}
    rows["tea"] = 1


def read_a_replaced_table(self):
    self.state["items"] = {"tea": 1}
    items = self.state["items"]
    self.state["items"] = {}
    self.state["order"] = list(items)


@pytest.mark.parametrize(
    "code",
    [
        assign_then_append,
        assign_then_add_a_row,
        read_a_replaced_table,
        lambda self: setattr(self.state, "count", 1),
        lambda self: self.state.setdefault("items", []).append("tea"),
    ],
)
@on_bench(Untyped)
async def test_a_change_that_is_not_saved_warns(bench, code, caplog):
    await bench.do(code)
    assert "not saved" in caplog.text


@on_bench(Untyped)
async def test_the_state_has_the_methods_of_a_dict(bench, caplog):
    def code(self):
        state = self.state
        state.update({"a": 1, "rows": {1: 2}}, b=[2])
        state.setdefault("more", {})[3] = 4
        assert isinstance(state["more"], quorate.Table)
        with pytest.raises(KeyError):
            state.pop("none")
        return [state.setdefault("a", 5), state.pop("rows"), state.pop("b"), state.pop("none", 7)]

    assert await bench.do(code) == [1, {1: 2}, [2], 7]
    assert await bench.stored() == {"a": 1, "more": {3: 4}} and "not saved" not in caplog.text


@pytest.mark.parametrize("key", [None, "k"])
@on_bench(Untyped)
async def test_discard_undoes_what_follows_the_last_save(bench, key):
    async def code(self):
        self.state["rows"][1] = 1
        await quorate.commit()
        self.state.update(rows={2: 2}, a=1)
        self.state.discard()
        self.state["refused"] = 1
        raise Refusal

    with pytest.raises(Refusal):
        await bench.do(code, key=key)
    assert await bench.stored() == {"rows": {1: 1}, "refused": 1}


@on_bench(Untyped)
async def test_discard_raises_if_the_changes_were_saved_early(bench):
    async def code(self):
        self.state["a"] = 1
        await asyncio.sleep(1)
        self.state.discard()

    poll = bench.do(polling(dict), how="beside")
    with pytest.raises(RemoteError, match="has undone nothing"):
        await bench.do(code)
    assert await poll == {"a": 1}


@pytest.mark.parametrize("own", [True, False], ids=["own", "earlier"])
@pytest.mark.parametrize("kind", [Untyped, Typed])
@on_bench()
async def test_a_reply_through_caller_waits_for_the_save(bench, kind, own):
    ended = []

    def wait(self):
        self.waiter = self.caller()
        return self.waiter.later()

    async def code(self):
        self.state.update(cents=1) if kind is Untyped else setattr(self.state, "cents", 1)
        (self.caller() if own else self.waiter).reply("early")
        await asyncio.sleep(20)
        ended.append(True)

    bench.database.down = True
    calls = [bench.do(one) for one in ([code] if own else [wait, code])]
    await asyncio.sleep(1)
    assert not calls[0].done()
    bench.database.down = False
    assert await calls[0] == "early" and bool(ended) == (kind is Typed and not own)
    await calls[-1]
    assert await bench.stored() == {"cents": 1}
