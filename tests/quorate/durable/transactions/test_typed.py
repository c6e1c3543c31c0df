"""A message of a `Durable[Model]` is one transaction."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from typing import Generic, TypeVar

import pytest

import quorate
from quorate import RemoteError
from quorate.durable.stores.hints import EXPIRING

from .support import Ear, OneEar, Purse, Refusal, Scripted, Typed, numbered, on_bench

ways = pytest.mark.parametrize(
    "way", [{"how": "plain"}, {}, {"how": "plain", "key": "k"}], ids=["def", "async", "key"]
)
CHANGED = {"cents": 1, "tags": ["a"], "rows": {1: [1]}}


def change(self):
    self.state.cents += 1
    self.state.tags.append("a")
    self.state.rows.setdefault(1, []).append(1)


def failing(error):
    def code(self):
        change(self)
        raise error

    return code


@ways
@on_bench(Typed)
async def test_changes_in_place_are_one_write(bench, way):
    await bench.do(change, **way)
    of_state = [one for one in bench.database.written if not all(part.startswith(EXPIRING) for part in one)]
    assert await bench.stored() == CHANGED and len(of_state) == 1


@ways
@pytest.mark.parametrize(
    ("code", "raised"),
    [
        (failing(Refusal), Refusal),
        (lambda self: (change(self), self.caller().fail(Refusal())), Refusal),
        (failing(KeyError), RemoteError),
        (lambda self: (change(self), self.state.tags.append(object())), RemoteError),
    ],
    ids=["declared", "told", "undeclared", "unstorable"],
)
@on_bench(Typed)
async def test_an_error_undoes_its_message_and_other_callers_go_on(bench, way, code, raised, caplog):
    poll = bench.do(lambda self: asyncio.sleep(1, "polled"), how="beside")
    await bench.do(change)
    for _ in range(2):
        with pytest.raises(raised):
            await bench.do(code, **way)
    assert await poll == "polled" and await bench.stored() == CHANGED
    assert ("which is undone" in caplog.text) == (raised is RemoteError)


@ways
@on_bench(Typed)
async def test_exit_commits(bench, way):
    assert await bench.do(failing(quorate.Exit("normal", reply=7)), **way) == 7
    assert await bench.stored() == CHANGED


async def ears(node):
    plain, named = await node.start(Ear), await node.start(Ear)
    await node.registry.register("ear", named)
    return [
        plain,
        node.named(quorate.Name(Ear, "ear")),
        node.entity(OneEar, 1),
        await node.singleton(quorate.Name(OneEar, "one")),
    ]


@on_bench(Typed)
async def test_casts_and_publications_leave_after_the_commit_or_never(bench):
    refs = await ears(bench.node)
    bench.node.groups.join("all", member := await bench.node.start(Ear))

    async def tell(self, fails):
        self.state.tags.append("a")
        for ref in refs:
            ref.cast(Ear.hear, self.state.tags)
            ref.send(2)
        assert self.node.groups.publish("all", self.state.tags) == 1
        await self.node.groups.publish_patiently("all", 2)
        self.state.tags.append("b")
        if fails:
            raise Refusal

    async def heard():
        await asyncio.sleep(1)
        return [await ref.call(Ear.heard) for ref in (*refs, member)]

    with pytest.raises(Refusal):
        await bench.do(tell, True)
    bench.database.down = True
    telling = bench.do(tell, False)
    assert await heard() == [[]] * 5
    bench.database.down = False
    await telling
    assert await heard() == [[["a"], 2]] * 5


@pytest.mark.parametrize("sender", ["node", "process"])
@on_bench(Typed)
async def test_plain_messages_leave_after_the_commit_or_never(bench, sender):
    ear = await bench.node.start(Ear)

    async def tell(self, fails):
        getattr(self, sender).send(ear.pid, 1)
        getattr(self, sender).send_nowait(ear.pid, 2)
        await getattr(self, sender).send_patiently(ear.pid, 3)
        getattr(self, sender).send_after(0, ear.pid, 4)
        getattr(self, sender).send_after(2, ear.pid, 5)
        cancelled = getattr(self, sender).send_after(2, ear.pid, 6)
        await asyncio.sleep(1)
        cancelled.cancel()
        with pytest.raises(RuntimeError, match="overtake"):
            await ear.call(Ear.heard)
        if fails:
            raise Refusal

    with pytest.raises(Refusal):
        await bench.do(tell, True)
    await asyncio.sleep(2)
    assert await ear.call(Ear.heard) == []
    await bench.do(tell, False)
    assert await ear.call(Ear.heard) == [1, 2, 3, 4]
    await asyncio.sleep(1.1)
    assert await ear.call(Ear.heard) == [1, 2, 3, 4, 5]


@on_bench(Typed)
async def test_a_call_with_changes_raises_and_each_cure_works(bench):
    async def code(self):
        await ref.call(Ear.hear, "before")
        self.state.cents += 1
        with pytest.raises(RuntimeError, match=r"after_save.*quorate\.commit.*idempotent"):
            await ref.call(Ear.hear, "refused")
        assert await ref.call(Ear.heard) == [one async for one in ref.stream(Ear.each)] == ["before"]
        await quorate.commit()
        await ref.call(Ear.hear, "after")
        ref.cast(Ear.hear, "undone")
        with pytest.raises(RuntimeError, match="overtake"):
            await ref.call(Ear.heard)
        failing(Refusal)(self)

    for ref in await ears(bench.node):
        with pytest.raises(Refusal):
            await bench.do(code)
        assert await ref.call(Ear.heard) == ["before", "after"]
    assert await bench.stored() == {"cents": 4}


@pytest.mark.parametrize(
    "call",
    [
        lambda node: node.groups.multi_call("ears", Ear.hear, "refused"),
        lambda node: anext(node.entities(OneEar).each(OneEar.hear, "refused")),
        lambda node: node.entities(OneEar).delete("key"),
    ],
    ids=["group", "each", "delete"],
)
@on_bench(Typed)
async def test_a_call_without_a_ref_raises_after_a_change_too(bench, call):
    async def code(self):
        self.state.cents += 1
        await call(self.node)

    await bench.node.entity(OneEar, "key").call(Ear.hear, "before")
    with pytest.raises(RemoteError, match="while it has unsaved changes"):
        await bench.do(code)
    assert await bench.node.entity(OneEar, "key").call(Ear.heard) == ["before"]


@on_bench(Typed)
async def test_a_reentrant_call_reads_only_what_is_committed(bench):
    async def slow(self):
        self.state.cents, self.state.rows[0] = 5, []
        del self.state.rows[1]
        async with quorate.transaction():
            await asyncio.sleep(2)

    async def watch(self):
        seen = []
        for _ in range(2):
            await asyncio.sleep(1.5)
            seen.append((self.state.cents, len(self.state.rows), dict(self.state.rows)))
        return seen

    await bench.do(change)
    seen, _ = await asyncio.gather(bench.do(watch, how="beside"), bench.do(slow))
    assert seen == [(1, 1, {1: [1]}), (5, 1, {0: []})]


async def add_slowly(self):
    async with quorate.transaction():
        cents = self.state.cents
        await asyncio.sleep(0.3)
        self.state.cents = cents + 1


@on_bench(Typed)
async def test_blocks_and_messages_take_turns(bench):
    async def spawn(self):
        self.tasks = [asyncio.create_task(add_slowly(self)) for _ in range(3)]
        await asyncio.sleep(0.1)
        self.tasks[1].cancel()

    calls = [bench.do(add_slowly, how="beside"), bench.do(change, how="plain"), bench.do(spawn)]
    await asyncio.gather(
        *calls, bench.do(add_slowly, how="beside", key="k"), bench.do(add_slowly, how="plain")
    )
    assert await bench.stored() == {**CHANGED, "cents": 6}


@pytest.mark.parametrize("how", ["awaited", "beside"])
@on_bench(Typed)
async def test_an_error_undoes_only_its_block(bench, how):
    async def code(self):
        async with quorate.transaction():
            change(self)
        with suppress(KeyError):
            async with quorate.transaction():
                failing(KeyError)(self)
        with suppress(TimeoutError):
            async with asyncio.timeout(1), quorate.transaction():
                change(self)
                await asyncio.sleep(2)

    await bench.do(code, how=how)
    assert await bench.stored() == CHANGED


async def read_before(self):
    tags = self.state.tags
    async with quorate.transaction():
        self.state.cents += 1
        tags.append("a")


async def kept_afterwards(self):
    async with quorate.transaction():
        tags = self.state.tags
    tags.append("a")


@pytest.mark.parametrize(
    "code", [change, read_before, kept_afterwards, lambda self: setattr(self, "state", Purse(1))]
)
@on_bench(Typed)
async def test_a_change_outside_a_transaction_is_an_error(bench, code):
    with pytest.raises(RemoteError, match=r"async with quorate\.transaction"):
        await bench.do(code, how="beside")
    assert await bench.stored() == {}


class Busy(Typed):
    async def run(self):
        await add_slowly(self)
        self.state.tags.append("outside")
        await asyncio.sleep(0.1)
        try:
            self.told = self.state
        except RuntimeError as error:
            self.told = str(error)

    @quorate.every(5)
    async def job(self):
        self.state.tags.append("outside")


@on_bench(Busy, alone=True)
async def test_run_and_jobs_are_told_of_a_change_outside(bench, caplog):
    await asyncio.sleep(6)
    assert "outside a transaction" in await bench.do(lambda self: self.told)
    assert await bench.ref.call(Busy.read) == {"cents": 1} and "the job job has failed" in caplog.text


@on_bench(Typed)
async def test_a_task_cannot_change_what_a_message_has_given_it(bench, caplog):
    async def later(tags):
        tags.append("a")

    await bench.do(lambda self: setattr(self, "task", asyncio.create_task(later(self.state.tags))))
    assert await bench.stored() == {} and "outside a transaction" in caplog.text


@on_bench(Typed)
async def test_a_block_never_waits_for_itself_for_ever(bench):
    async def calls_itself(self):
        async with quorate.transaction():
            await quorate.Ref.of(self).call(Typed.read)

    with pytest.raises(RemoteError, match="CallCycle"):
        await bench.do(calls_itself, how="beside")
    await bench.do(lambda self: setattr(self, "task", asyncio.create_task(calls_itself(self))))
    with pytest.raises(RemoteError, match="CallCycle"):
        await bench.do(lambda self: self.task, how="beside")
    with pytest.raises(RemoteError, match="leave the block out"):
        await bench.do(lambda self: asyncio.gather(add_slowly(self)))


@on_bench(Typed)
async def test_a_call_with_a_key_that_has_committed_a_block_does_not_run_again(bench):
    async def code(self):
        await add_slowly(self)
        raise KeyError

    for raised in (RemoteError, quorate.PartlyDone):
        with pytest.raises(raised):
            await bench.do(code, how="beside", key="k")
    assert await bench.stored() == {"cents": 1}


@pytest.mark.parametrize("how", ["awaited", "beside"])
@on_bench(Typed)
async def test_retire_belongs_to_the_transaction(bench, how):
    ear = await bench.node.start(Ear)

    async def close(self, fails):
        async with quorate.transaction():
            await self.retire()
            change(self)
            ear.cast(Ear.hear, fails)
            if fails:
                raise Refusal
        return "closed"

    await bench.do(change)
    with pytest.raises(Refusal):
        await bench.do(close, True, how=how)
    assert await bench.stored() == CHANGED
    assert await bench.do(close, False, how=how) == "closed"
    assert await bench.stored() == {} and await ear.call(Ear.heard) == [False]


@on_bench(Typed)
async def test_a_message_that_waits_for_a_block_that_retires_does_not_run(bench):
    async def close(self):
        async with quorate.transaction():
            await self.retire()
            await asyncio.sleep(1)

    ran = []
    closing = bench.do(close, how="beside")
    with pytest.raises(quorate.CalleeExited, match="retired"):
        await bench.do(ran.append)
    await closing
    assert not ran


@on_bench(Typed)
async def test_a_reentrant_call_retires_without_a_block(bench):
    await bench.do(change)
    await bench.do(lambda self: self.retire(), how="beside")
    assert await bench.stored() == {}


@pytest.mark.parametrize(("reads", "changes"), [(True, True), (True, False), (False, True)])
@on_bench(Typed)
async def test_retire_without_a_block_warns_if_a_change_overtakes_what_was_read(
    bench, reads, changes, caplog
):
    async def close(self):
        await asyncio.sleep(0.5)
        if not (reads and self.state.cents):
            await self.retire()

    async def pay(self):
        await asyncio.sleep(1)
        self.state.cents += changes

    await asyncio.gather(bench.do(close, how="beside"), bench.do(pay))
    assert await bench.stored() == {}
    assert ("while self.retire() waited" in caplog.text) == (reads and changes)


@pytest.mark.parametrize("exits", [False, True])
@on_bench(Typed)
async def test_a_def_method_retires_without_await(bench, exits):
    def close(self):
        self.retire()
        if exits:
            raise quorate.Exit("normal", reply=1)
        return self.state.cents

    await bench.do(change)
    assert await bench.do(close, how="plain") == 1 and await bench.stored() == {}


@on_bench(Typed)
async def test_blocks_that_wait_for_each_other_end_by_a_refusal(bench):
    async def block(self, other):
        async with quorate.transaction():
            await asyncio.sleep(0.5)
            return await self.node.entity(Typed, other).within(1).call(Typed.read)

    number = numbered(lambda self, other: asyncio.create_task(block(self, other)))
    calls = [bench.node.entity(Typed, own).call(Typed.beside, number, other) for own, other in ("xy", "yx")]
    done, refused = sorted(await asyncio.gather(*calls, return_exceptions=True), key=bool)
    assert done == {} and "in a transaction waits for read" in str(refused)


@on_bench(Typed)
async def test_a_state_without_fields_is_not_upgraded(bench, monkeypatch):
    await bench.do(lambda self: None, key="k")
    monkeypatch.setattr(Typed, "state_version", 1)
    monkeypatch.setattr(Typed, "upgrade", lambda self, old: old.state.pop("euros"), raising=False)
    assert await bench.stored() == {}


@on_bench(Typed)
async def test_timers_and_continuations_are_messages(bench):
    def start(self):
        for code in (failing(KeyError), add_slowly):
            self.process.send_after(0.1, self.pid, numbered(code))
            self.continue_with(numbered(code))

    await bench.do(start)
    assert await bench.stored() == {"cents": 2}


@pytest.mark.parametrize("method", [Typed.items, Typed.items_beside])
@on_bench(Typed)
async def test_a_stream_commits_at_each_yield(bench, method):
    async def code(self):
        async with quorate.transaction():
            change(self)
            yield self.state.tags
            failing(KeyError)(self)

    stream = bench.ref.stream(method, numbered(code))
    assert await anext(stream) == ["a"] and bench.database.written
    with pytest.raises(RemoteError):
        await anext(stream)
    assert await bench.stored() == CHANGED


@on_bench(Typed)
async def test_a_stream_that_is_closed_midway_leaves_no_half(bench):
    async def code(self):
        yield
        self.state.cents = 5
        await asyncio.sleep(2)
        self.state.cents = 1
        yield

    async with bench.ref.stream(Typed.items, numbered(code)) as stream:
        await anext(stream)
        await asyncio.sleep(1)
    assert await bench.stored() == {"cents": 1}


@ways
@on_bench(Typed)
async def test_arguments_replies_and_errors_share_nothing_with_the_state(bench, way):
    def keep(self, tags):
        self.state = Purse(tags=tags)
        return self.state.tags

    def refuse(self):
        self.state.tags.append("b")
        raise Refusal(self.state.tags)

    (await bench.do(keep, mine := ["a"], **way)).append("reply")
    mine.append("argument")
    with pytest.raises(Refusal) as refused:
        await bench.do(refuse)
    assert refused.value.args == (["a", "b"],) and await bench.stored() == {"tags": ["a"]}


@on_bench(Typed)
async def test_a_reply_of_a_message_that_is_undone_leaves_its_caller_waiting(bench):
    def wait(self):
        self.waiter = self.caller()
        return self.waiter.later()

    def answer(self, fails):
        self.waiter.reply(fails)
        if fails:
            raise Refusal

    waiting = bench.do(wait)
    with pytest.raises(Refusal):
        await bench.do(answer, True)
    await bench.do(answer, False)
    assert await waiting is False


@pytest.mark.parametrize("returns", [False, True])
@on_bench(Typed)
async def test_upgrade_gets_plain_data_once(bench, returns, monkeypatch):
    def upgrade(self, old):
        assert old == quorate.Versioned(CHANGED, 0)
        return {**old.state, "cents": 100} if returns else old.state.update(cents=100)

    async def take_over(self, state):
        await self.node.entity(OneEar, 1).call(Ear.hear, self.state.cents)

    await bench.do(change)
    for name, value in {"state_version": 1, "upgrade": upgrade, "take_over": take_over}.items():
        monkeypatch.setattr(Typed, name, value, raising=False)
    await bench.ref.call(Typed.stop)
    assert await bench.stored() == {**CHANGED, "cents": 100}


T = TypeVar("T")


class Base(Scripted, quorate.Durable[T]):
    def read(self):
        return type(self.state).__name__


class Named(Base[Purse]): ...


class Derived(Named): ...


class Shelf(Scripted, quorate.Durable, Generic[T]):
    read = Base.read


class OfNumbers(Shelf[int], quorate.Durable[Purse]): ...


@dataclass
class Box(Generic[T]):
    content: T | None = None


class Boxed(Base[Box[T]]): ...


class BoxedNumber(Boxed[int]): ...


STATES = {Derived: "Purse", OfNumbers: "Purse", BoxedNumber: "Box"}


@pytest.mark.parametrize("kind", STATES)
@on_bench()
async def test_the_model_comes_through_subclasses_and_generic_bases(bench, kind):
    assert await bench.stored() == STATES[kind]


def test_two_models_are_refused():
    with pytest.raises(TypeError, match="different models"):

        class Both(Named, BoxedNumber): ...


@on_bench(Typed)
async def test_other_code_has_no_transaction(bench):
    with pytest.raises(RuntimeError, match="running Durable"):
        await quorate.commit()
