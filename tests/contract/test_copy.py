"""The result of `hand_over` is copied after each message. That copy is saved, and an object starts again from it."""

import asyncio
import contextlib
import time
from collections import Counter
from unittest.mock import patch

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records.singleton_records import CHECKPOINT_BYTES
from quorate.registry.singletons.shards.activation import Activation
from quorate.registry.singletons.shards.lease import Lease

from .stage import CLIENT, FIRST, SECOND, THIRD, on_stage, staged, subjects_of

SAVE_S = 5.0
CUT_S = 10.0


class Saves(quorate.Singleton[dict]):
    """It has no `reconcile`, so it saves before it replies."""

    def __init__(self, world):
        self.notes = vars(world).setdefault("notes", {}).setdefault(type(self).__qualname__, [])

    def take_over(self, state):
        self.counts = Counter(state or {})
        self.shown = {}

    def hand_over(self):
        return dict(self.counts)

    def read(self):
        return {word: count for word, count in self.counts.items() if count}

    def add(self, word="n"):
        self.counts[word] += 1
        return self.counts[word]

    def add_and_read_all(self):
        self.shown["n"] = self.add()
        return self.shown

    def put(self, word, value):
        self.counts[word] = value

    def grow(self):
        self.counts["padding"] = bytes(CHECKPOINT_BYTES)

    def spoil(self):
        self.counts["half"] = object()

    async def fail(self, how, after_s=0.0):
        self.add("half")
        await asyncio.sleep(after_s)
        if how == "timeout":
            async with asyncio.timeout(0.1):
                await asyncio.sleep(1)
        raise quorate.Exit("normal") if how == "exit" else ValueError(how)

    async def only_fail(self, after_s):
        await asyncio.sleep(after_s)
        raise ValueError

    @quorate.raises(ValueError)
    def refuse(self):
        self.add()
        raise ValueError

    def leave(self):
        raise quorate.Exit("normal", reply=self.add())

    @quorate.reentrant
    async def add_in(self, after_s):
        await asyncio.sleep(after_s)
        return self.add()

    def add_later(self):
        async def work():
            await asyncio.sleep(0.5)
            caller.reply(self.add())

        caller = self.caller()
        self.task = asyncio.create_task(work())
        return caller.later()

    async def tickets(self):
        while True:
            yield self.add()
            await asyncio.sleep(1)

    async def pairs(self):
        while True:
            self.add("left")
            await asyncio.sleep(1)
            yield self.add("right")

    async def remind(self, after_s):
        await self.set_reminder(self.ring, after_s=after_s)

    def ring(self):
        self.notes.append(self.add())

    def count_on(self):
        async def work():
            while True:
                await asyncio.sleep(0.1)
                self.notes.append(self.add())

        self.task = asyncio.create_task(work())

    def save_then_assign(self):
        async def work():
            quorate.Ref.of(self).cast(type(self).read)
            await self.checkpoint({**self.counts, "given": 1})
            self.notes.append("confirmed")
            self.counts["given"] = 1

        self.task = asyncio.create_task(work())

    async def add_and_save(self):
        self.add()
        await self.checkpoint()


class Merges(Saves):
    """It replies first. `notes` may have what its next merges do halfway."""

    async def reconcile(self, parked):
        self.counts.update(parked.state)
        self.counts.subtract(parked.base or {})
        if self.notes and callable(self.notes[0]):
            await self.notes.pop(0)(self)


class Releases(Merges):
    def terminate(self, reason):
        self.notes.append("terminate")


class Seldom(Merges):
    copy_every_s = 60


def notes(stage, key):
    return stage.world.notes[key]


def losses(caplog):
    return [record.getMessage() for record in caplog.records if getattr(record, "quorate_loss", False)]


async def cut_off(stage, worker=FIRST):
    stage.sim.isolate(worker)
    await stage.sim.run_for(CUT_S)


async def heal(stage):
    stage.sim.heal()
    await stage.sim.run_for(20)


async def kill(stage):
    stage.sim.kill(FIRST)
    await stage.sim.run_for(CUT_S)


def begin(stage, method, *args):
    return asyncio.ensure_future(stage.ask(method, *args))


# What is acknowledged


@on_stage(Saves, Merges)
async def test_a_partition_loses_nothing_and_reports_no_loss(stage, caplog):
    await stage.tell("add")
    await stage.tell("add")
    await cut_off(stage)
    await stage.tell("add")
    await heal(stage)
    assert await stage.ask("read") == stage.all_are({"n": 3})
    assert losses(caplog) == []


@pytest.mark.parametrize("method", ["add", "refuse", "leave", "add_later"])
@on_stage(Saves)
async def test_without_reconcile_each_kind_of_reply_survives_a_kill(stage, method):
    async def ask(one):
        with contextlib.suppress(ValueError):
            await stage.call(one, method)

    await stage.tell("read")
    with stage.slow_writes(0.2):
        await stage.each(ask)
        await stage.each(ask)  # its write could not begin before the first has ended
        await kill(stage)
    assert await stage.ask("read") == stage.all_are({"n": 2})


@on_stage(Saves)
async def test_without_reconcile_an_item_of_a_stream_survives_a_kill(stage):
    async def first_ticket(one):
        async with contextlib.aclosing((await stage.ref(one)).stream(one.cls.tickets)) as tickets:
            return await anext(tickets)

    with stage.slow_writes(0.2):
        assert set(await stage.each(lambda one: stage.sim.start(CLIENT, first_ticket(one)))) == {1}
        await kill(stage)
    assert await stage.ask("add") == stage.all_are(2)


@on_stage(Saves)
async def test_queued_messages_share_a_write_and_keep_their_own_replies(stage):
    store = stage.sim.node(CLIENT).store
    for one in stage.subjects:
        await stage.call(one, "read")
        before = store.status().revision
        with stage.slow_writes(0.05):
            replies = await asyncio.gather(*[stage.call(one, "add_and_read_all") for _ in range(50)])
        assert sorted(reply["n"] for reply in replies) == list(range(1, 51))
        assert store.status().revision - before <= 3


@on_stage(Saves)
async def test_a_change_that_nobody_was_told_of_is_no_loss(stage, caplog):
    await stage.tell("add")
    stage.sim.isolate(FIRST)
    for one in stage.subjects:
        with pytest.raises(quorate.OutcomeUnknown):
            await stage.call(one, "add", "unsaved", via=FIRST, within=0.1)
    await stage.sim.run_for(CUT_S)
    await stage.tell("add")
    await heal(stage)
    assert await stage.ask("read") == stage.all_are({"n": 2})
    assert losses(caplog) == []
    assert not stage.sim.node(FIRST).singletons.parked()


@on_stage(Merges)
async def test_with_reconcile_a_change_is_saved_in_the_background(stage):
    await stage.tell("add")
    await stage.sim.run_for(SAVE_S + 0.5)
    await stage.tell("add", "unsaved")
    await kill(stage)
    assert await stage.ask("read") == stage.all_are({"n": 1})


@on_stage(Saves, Merges)
async def test_the_changes_of_a_task_are_saved_without_any_message(stage):
    await stage.tell("count_on")
    await stage.sim.run_for(30)
    await kill(stage)
    for key, state in (await stage.ask("read")).items():
        assert 0 <= len(notes(stage, key)) - state["n"] <= 10 * SAVE_S + 1


@on_stage(Merges)
async def test_a_reminder_ends_only_when_its_change_is_saved(stage):
    await stage.tell("remind", 20)
    await stage.until(lambda: all(stage.seen(lambda key: notes(stage, key)).values()))
    await stage.sim.run_for(1)
    await kill(stage)
    assert await stage.ask("read") == stage.all_are({"n": 1})


class Bills(Merges):
    @quorate.every(60)
    async def bill(self):
        self.ring()


def test_a_run_of_a_job_ends_only_when_its_change_is_saved():
    async def main():
        async with staged([one for one in subjects_of(Bills) if one.kind != "entity"]) as stage:
            await stage.until(lambda: all(stage.seen(lambda key: notes(stage, key)).values()))
            await stage.sim.run_for(0.5)
            await kill(stage)
            assert await stage.ask("read") == stage.all_are({"n": 1})

    simulate(main)


# Failures


@pytest.mark.parametrize("how", ["bug", "timeout", "exit"])
@on_stage(Saves, Merges)
async def test_a_failed_message_changes_nothing_and_takes_nothing_along(stage, how, caplog):
    added, failed = begin(stage, "add"), begin(stage, "fail", how)
    assert await added == stage.all_are(1)
    assert await failed == stage.all_are(quorate.CalleeExited if how == "exit" else quorate.RemoteError)
    await stage.sim.run_for(1)
    await kill(stage)
    assert await stage.ask("read") == stage.all_are({"n": 1})
    assert losses(caplog) == []


@on_stage(Saves, Merges)
async def test_a_message_that_is_cut_off_changes_nothing(stage):
    await stage.tell("add")
    failed = begin(stage, "fail", "bug", 60)
    await stage.sim.run_for(1)
    await cut_off(stage)
    await stage.tell("add")
    await heal(stage)
    await failed
    assert await stage.ask("read") == stage.all_are({"n": 2})


@on_stage(Saves, Merges)
async def test_a_message_that_outlasts_a_stop_changes_nothing(stage, caplog):
    await stage.tell("add")
    failed = begin(stage, "fail", "bug", 600)
    await stage.sim.run_for(1)
    await stage.sim.stop(FIRST)
    await failed
    assert await stage.ask("read") == stage.all_are({"n": 1})
    assert losses(caplog) == []


@on_stage(Merges)
async def test_a_failed_message_keeps_what_a_task_has_done_before(stage):
    await stage.tell("count_on")
    await stage.sim.run_for(3.05)
    await stage.ask("fail", "bug")
    assert await stage.ask("read") == stage.seen(lambda key: {"n": len(notes(stage, key))})


@on_stage(Saves, Merges)
async def test_a_reentrant_call_that_ends_inside_a_failing_message_is_undone_with_it(stage):
    added = begin(stage, "add_in", 0.5)
    await stage.sim.run_for(0.2)
    await stage.ask("fail", "bug", 1)
    assert await added == stage.all_are(quorate.CalleeExited)
    assert await stage.ask("read") == stage.all_are({})


class Idles(Merges):
    async def run(self):
        await asyncio.Event().wait()


@on_stage(Saves, Idles)
async def test_a_stream_that_is_closed_between_two_changes_keeps_both(stage):
    async def first_pair(one):
        async with contextlib.aclosing((await stage.ref(one)).stream(one.cls.pairs)) as pairs:
            await anext(pairs)
            await asyncio.sleep(0.5)

    await stage.each(lambda one: stage.sim.start(CLIENT, first_pair(one)))
    assert await stage.ask("read") == stage.all_are({"left": 2, "right": 2})


@pytest.mark.parametrize(("method", "cause"), [("spoil", "EncodeError"), ("grow", "copy_every_s")])
@on_stage(Saves, Merges)
async def test_a_state_that_cannot_be_saved_fails_its_message(stage, method, cause):
    await stage.tell("add")
    for one in stage.subjects:
        with pytest.raises(quorate.RemoteError, match=cause):
            await stage.call(one, method)
    assert await stage.ask("read") == stage.all_are({"n": 1})


class Empties(Saves):
    def hand_over(self):
        return self.read() or None


@on_stage(Empties)
async def test_none_is_a_state(stage):
    await stage.tell("add")
    await stage.tell("put", "n", 0)
    await kill(stage)
    assert await stage.ask("read") == stage.all_are({})


class Shares(Merges):
    def take_over(self, state):
        self.counts = {"n": 1} if state is None else state

    def hand_over(self):
        return self.counts

    def spoil(self):
        self.counts["n"] += 1
        raise ValueError


@on_stage(Shares)
async def test_a_state_shares_nothing_with_its_copy(stage):
    await stage.tell("read")
    for _ in range(2):
        await stage.ask("spoil")
    assert await stage.ask("read") == stage.all_are({"n": 1})


class Works(Merges):
    """Its `run` counts, and makes a checkpoint of its memory under a lock that `reconcile` takes too."""

    def take_over(self, state):
        super().take_over(state)
        self.lock = asyncio.Lock()

    async def run(self):
        while True:
            async with self.lock:
                await asyncio.sleep(0.1)
                self.notes.append(self.add("work"))
                await self.checkpoint(self.hand_over())

    async def reconcile(self, parked):
        async with self.lock:
            self.counts.update(parked.state)
            self.counts.subtract(parked.base or {})

    async def save_and_lock(self):
        await self.checkpoint(self.hand_over())
        async with self.lock:
            return self.add()


@on_stage(Works)
async def test_a_checkpoint_of_the_memory_does_not_make_its_message_halfway(stage):
    assert await stage.each(lambda one: stage.call(one, "save_and_lock", within=2)) == [1, 1, 1]


@on_stage(Merges)
async def test_a_waiting_message_that_has_changed_nothing_holds_nothing_up(stage):
    await stage.tell("count_on")
    added = begin(stage, "add_in", 1)
    await stage.sim.run_for(0.2)
    failed = begin(stage, "only_fail", 20.05)
    await stage.sim.run_for(2)
    assert added.done()
    await failed
    assert await stage.ask("read") == stage.seen(lambda key: {"n": len(notes(stage, key)) + 1})


@on_stage(Works)
async def test_a_checkpoint_of_the_memory_waits_for_a_message_that_is_halfway(stage):
    await stage.ask("fail", "bug", 2)
    assert all("half" not in state for state in (await stage.ask("read")).values())


@on_stage(Works)
async def test_a_merge_may_wait_for_a_lock_that_is_held_across_a_checkpoint(stage, caplog):
    await stage.tell("read")
    stage.sim.isolate(FIRST)
    await stage.each(lambda one: stage.call(one, "add", "parked", via=FIRST))
    await stage.sim.run_for(CUT_S)
    await stage.tell("add")
    await stage.pin(SECOND)
    await heal(stage)
    assert {(state["parked"], state["n"]) for state in (await stage.ask("read")).values()} == {(1, 1)}
    assert "crashed" not in caplog.text


class Retries(Saves):
    def ring(self):
        self.add()
        if quorate.delivery_attempt() < 3:
            raise quorate.Retry


@on_stage(Retries)
async def test_a_retry_undoes_its_attempt(stage):
    await stage.tell("remind", 1)
    await stage.sim.run_for(30)
    assert await stage.ask("read") == stage.all_are({"n": 1})


class KeepsRetrying(Saves):
    async def remind_often(self):
        for number in range(10):
            await self.set_reminder(self.ring, after_s=1, name=str(number))

    def ring(self):
        self.add()
        raise quorate.Retry


@on_stage(KeepsRetrying)
async def test_retries_do_not_hold_up_calls(stage):
    await stage.tell("remind_often")
    for _ in range(15):
        await stage.sim.run_for(1)
        assert await stage.each(lambda one: stage.call(one, "read", within=1)) == [{}, {}, {}]


class Drains(Saves):
    def hand_over(self):
        state, self.counts = dict(self.counts), Counter()
        return state


@on_stage(Drains)
async def test_a_hand_over_that_changes_the_state_is_named(stage, caplog):
    await stage.tell("add")
    assert "has returned two different states in a row" in caplog.text


# Checkpoints


class Saver(Saves):
    def vote(self):
        if (votes := self.add()) == 1:
            self.task = asyncio.create_task(self.save_in(0.5, self.hand_over()))
        return votes

    async def save_in(self, after_s, state):
        await asyncio.sleep(after_s)
        await self.checkpoint(state)

    def save_on_and_on(self):
        async def work():
            while True:
                await self.checkpoint({**self.counts, "n": self.counts["n"] + 1})
                self.add()

        self.task = asyncio.create_task(work())


@on_stage(Saver)
async def test_a_checkpoint_of_an_earlier_state_loses_no_later_change(stage):
    await stage.tell("vote")
    await stage.tell("vote")
    await stage.sim.run_for(2)
    await kill(stage)
    assert await stage.ask("read") == stage.all_are({"n": 2})


@on_stage(Saver)
async def test_checkpoints_in_a_row_let_replies_leave(stage):
    with stage.slow_writes(0.1):
        await stage.tell("save_on_and_on")
        await stage.each(lambda one: stage.call(one, "add", "other", within=2))
        await kill(stage)
    assert all(state["other"] == 1 for state in (await stage.ask("read")).values())


@on_stage(Saves)
async def test_no_copy_replaces_a_checkpoint_before_its_caller_has_gone_on(stage):
    with stage.slow_writes(0.2):
        await stage.tell("save_then_assign")
        await stage.until(lambda: all(stage.seen(lambda key: notes(stage, key)).values()), step_s=0.01)
        await stage.sim.run_for(1)
        await kill(stage)
    assert await stage.ask("read") == stage.all_are({"given": 1})


@on_stage(Merges, Seldom)
async def test_a_checkpoint_without_an_argument_saves_the_result_of_hand_over(stage):
    await stage.tell("add_and_save")
    await kill(stage)
    assert await stage.ask("read") == stage.all_are({"n": 1})


class Tasks(Saves):
    """Its tasks make checkpoints."""

    def later(self, work, after_s):
        async def run():
            await asyncio.sleep(after_s)
            await getattr(self, work)()

        self.task = asyncio.create_task(run())

    async def start_and_fail(self):
        self.later("add_and_save", 0.5)
        await self.fail("bug", 2)

    async def save_in_tasks_and_fail(self):
        self.add()
        await asyncio.gather(asyncio.shield(self.checkpoint()))
        await self.fail("bug")

    async def save_memory(self):
        self.shown |= self.counts
        await self.checkpoint(self.shown)

    async def fail_in_memory(self):
        self.shown["half"] = 1
        await self.fail("bug", 2)

    async def save_meanwhile(self, is_given):
        self.add()
        saving = asyncio.create_task(self.checkpoint(self.hand_over()) if is_given else self.checkpoint())
        await asyncio.sleep(0.5)
        await saving
        await self.fail("bug")

    def start_saving(self, how):
        """The message calls `checkpoint` itself, or leaves that to its task."""

        def save():
            return self.checkpoint(self.hand_over()) if "given" in how else self.checkpoint()

        async def in_task():
            await save()

        self.task = asyncio.create_task(in_task() if "task" in how else save())
        return self.task

    async def change_while_saving(self, how, after_s):
        self.add()
        saving = self.start_saving(how)
        await asyncio.sleep(after_s)
        self.add("half")
        await asyncio.gather(saving, self.fail("bug", 1))

    async def save_before_a_change(self, how):
        saving = self.start_saving(how)
        await asyncio.sleep(0.5)
        self.add("half")
        await saving
        raise ValueError

    def add_around_saving(self, how):
        self.add()
        self.start_saving(how)
        return self.add()

    def save_and_assign(self):
        counts = self.counts + Counter(given=1)
        self.task = asyncio.create_task(self.checkpoint(dict(counts)))
        self.counts = counts
        return self.add()

    async def save_twice_and_fail(self, how):
        self.add()
        first = self.start_saving(how)
        self.add()
        second = self.start_saving(how)
        self.add("half")
        await asyncio.gather(second, first)
        raise ValueError

    async def add_and_await_task(self):
        self.add()
        await self.task

    async def add_and_save_shielded(self):
        self.add()
        await asyncio.shield(self.checkpoint())

    async def add_and_start_saving(self):
        self.add()
        self.start_saving("given")

    async def save_present(self):
        await self.checkpoint(self.hand_over())

    async def save_ahead_and_fail_late(self):
        self.add()
        await asyncio.sleep(2)
        await self.checkpoint(self.hand_over() | {"given": 1})
        self.add("given")
        await self.only_fail(12)

    async def save_ahead_and_fail(self):
        await self.checkpoint(self.hand_over() | {"given": 1})
        self.add("given")
        await self.only_fail(0)

    def begin_to_save_ahead_and_fail(self, after_s=0):
        async def finish(saving):
            await saving
            self.add("given")
            self.counts["n"] -= 1
            await self.only_fail(after_s)

        return finish(self.checkpoint(self.hand_over() | {"given": 1}))

    async def save_each_ahead_and_fail(self):
        self.add()
        for _ in range(30):
            await self.checkpoint(self.hand_over() | {"given": self.counts["given"] + 1})
            self.add("given")
            self.notes.append(self.counts["given"])
            if self.task.done():
                break
        raise ValueError

    async def save_shielded(self):
        await asyncio.shield(self.checkpoint({"n": 1}))
        self.add()

    async def save_shielded_and_cast(self):
        """A failing message begins between the write and the assignment."""
        saving = asyncio.ensure_future(self.checkpoint({"n": 1}))
        saving.add_done_callback(lambda _: quorate.Ref.of(self).cast(type(self).fail, "bug", 0.5))
        await asyncio.gather(asyncio.shield(asyncio.shield(saving)))
        self.add()

    async def save_half(self):
        self.add("half")
        try:
            await self.checkpoint(self.hand_over() | {"given": 1})
        finally:
            await asyncio.sleep(0.5)

    async def take_and_fail(self):
        self.counts["n"] -= 1
        await self.only_fail(2)


@on_stage(Tasks)
async def test_a_checkpoint_stores_the_state_as_it_was_at_the_call(stage):
    await stage.tell("later", "save_memory", 0.1)
    with stage.slow_writes(0.2):
        added = begin(stage, "add")
        await stage.sim.run_for(0.15)
        await stage.ask("fail_in_memory")
    await added
    assert await stage.ask("read") == stage.all_are({"n": 1})


@on_stage(Tasks)
async def test_a_task_cannot_save_half_of_the_message_that_has_started_it(stage):
    await stage.ask("start_and_fail")
    assert await stage.ask("read") == stage.all_are({})


@on_stage(Tasks)
async def test_a_message_may_make_its_checkpoint_in_a_task_that_it_awaits(stage):
    await stage.ask("save_in_tasks_and_fail")
    assert await stage.ask("read") == stage.all_are({"n": 1})


@pytest.mark.parametrize("is_given", [False, True])
@on_stage(Tasks)
async def test_a_message_may_await_its_checkpoint_later(stage, is_given):
    failed = begin(stage, "save_meanwhile", is_given)
    await stage.sim.run_for(2)
    assert failed.done()
    assert await stage.ask("read") == stage.all_are({"n": 1})


WAYS_TO_SAVE = ["plain", "given", "plain in a task", "given in a task"]


@pytest.mark.parametrize("after_s", [0.5, 12])
@pytest.mark.parametrize("how", ["plain", "given"])
@on_stage(Tasks)
async def test_a_checkpoint_that_is_awaited_later_has_the_state_of_its_call(stage, how, after_s):
    await stage.tell("read")
    failed = begin(stage, "change_while_saving", how, after_s)
    await stage.sim.run_for(after_s + 2)
    assert failed.done()
    assert await stage.ask("read") == stage.all_are({"n": 1})


@pytest.mark.parametrize("how", WAYS_TO_SAVE)
@on_stage(Tasks)
async def test_a_checkpoint_of_an_unchanged_state_waits_for_no_message(stage, how):
    await stage.tell("add")
    failed = begin(stage, "save_before_a_change", how)
    await stage.sim.run_for(2)
    assert failed.done()
    assert await stage.ask("read") == stage.all_are({"n": 1})


@pytest.mark.parametrize("how", WAYS_TO_SAVE)
@on_stage(Tasks)
async def test_a_checkpoint_that_runs_after_its_message_undoes_nothing(stage, how):
    await stage.tell("read")
    with stage.slow_writes(0.2):
        assert await stage.ask("add_around_saving", how) == stage.all_are(2)
        await kill(stage)
    assert await stage.ask("read") == stage.all_are({"n": 2})


@on_stage(Tasks)
async def test_a_given_state_that_nobody_awaits_undoes_no_later_change(stage):
    await stage.tell("read")
    with stage.slow_writes(0.2):
        assert await stage.ask("save_and_assign") == stage.all_are(1)
        await kill(stage)
    assert await stage.ask("read") == stage.all_are({"given": 1, "n": 1})


@on_stage(Tasks)
async def test_a_reply_behind_a_given_state_waits_for_no_harmless_message(stage):
    await stage.tell("read")
    with stage.slow_writes(0.3):
        saved = begin(stage, "save_and_assign")
        await stage.sim.run_for(0.1)
        failed = begin(stage, "only_fail", 20)
        assert await saved == stage.all_are(1)
    await failed


@pytest.mark.parametrize("how", ["plain", "given"])
@on_stage(Tasks)
async def test_checkpoints_count_in_the_order_of_their_calls(stage, how):
    await stage.ask("save_twice_and_fail", how)
    assert await stage.ask("read") == stage.all_are({"n": 2})


@on_stage(Tasks)
async def test_a_message_may_await_the_checkpoint_of_an_earlier_ones_task(stage):
    await stage.tell("later", "add_and_save", 0.5)
    await stage.tell("add_and_await_task")
    assert await stage.ask("read") == stage.all_are({"n": 2})


@on_stage(Tasks)
async def test_a_message_may_await_a_shielded_checkpoint_beside_a_given_one(stage):
    await stage.tell("later", "save_memory", 0.5)
    with stage.slow_writes(1):
        await stage.sim.run_for(0.7)
        await stage.tell("add_and_save_shielded")
    assert await stage.ask("read") == stage.all_are({"n": 1})


@on_stage(Tasks)
async def test_a_checkpoint_that_has_waited_in_vain_undoes_no_later_one(stage):
    await stage.tell("later", "save_present", 1)
    await stage.ask("save_ahead_and_fail_late")
    assert await stage.ask("read") == stage.all_are({"n": 1, "given": 1})


@on_stage(Tasks)
async def test_a_checkpoint_of_the_present_state_holds_back_no_copy(stage):
    await stage.tell("read")
    with stage.slow_writes(1):
        added = [begin(stage, "add_and_start_saving") for _ in range(3)]
        await stage.sim.run_for(0.3)
        await stage.ask("fail", "bug", 2)
    for replies in added:
        assert await replies == stage.all_are(None)
    assert await stage.ask("read") == stage.all_are({"n": 3})


@on_stage(Tasks)
async def test_a_given_state_stays_if_the_caller_is_on_the_owners_node(stage):
    async def call(one):
        ref = await stage.ref(one, FIRST)
        await ref.call(one.cls.add)
        with pytest.raises(quorate.RemoteError):
            await ref.call(one.cls.save_ahead_and_fail)

    await stage.each(lambda one: stage.sim.start(FIRST, call(one)))
    assert await stage.ask("read") == stage.all_are({"n": 1, "given": 1})


@on_stage(Tasks)
async def test_a_given_state_stays_if_a_plain_method_returns_what_awaits_it(stage):
    await stage.ask("begin_to_save_ahead_and_fail")
    assert await stage.ask("read") == stage.all_are({"given": 1})


@on_stage(Tasks)
async def test_a_reentrant_call_that_cancels_out_a_change_after_a_given_state_is_not_acknowledged(stage):
    await stage.tell("add")
    added = begin(stage, "add_in", 1)
    await stage.sim.run_for(0.2)
    await stage.ask("begin_to_save_ahead_and_fail", 2)
    assert not any(isinstance(reply, int) for reply in (await added).values())
    assert await stage.ask("read") == stage.all_are({"n": 1, "given": 1})


@on_stage(Tasks)
async def test_a_checkpoint_that_waits_beside_given_states_in_a_row_undoes_none(stage):
    await stage.tell("later", "save_present", 1)
    with stage.slow_writes(0.45):
        await stage.ask("save_each_ahead_and_fail")
    saved = {one.key: {"n": 1, "given": notes(stage, one.key)[-1]} for one in stage.subjects}
    assert await stage.ask("read") == saved


@on_stage(Tasks)
async def test_a_shielded_checkpoint_stays_until_its_state_is_assigned(stage):
    await stage.tell("later", "save_shielded", 0.1)
    await stage.sim.run_for(0.6)
    await kill(stage)
    assert await stage.ask("read") == stage.all_are({"n": 1})


@on_stage(Tasks)
async def test_a_shielded_checkpoint_stays_if_a_message_begins_before_its_state_is_assigned(stage):
    await stage.tell("later", "save_shielded_and_cast", 0.1)
    await stage.sim.run_for(3)
    assert await stage.ask("read") == stage.all_are({"n": 1})


@on_stage(Tasks)
async def test_a_refused_checkpoint_leaves_its_message_halfway(stage, monkeypatch):
    async def refuse(*_):
        await asyncio.sleep(0.1)
        raise quorate.NoQuorum("nothing was stored")

    monkeypatch.setattr(Activation, "_write_checkpoint", refuse)
    await stage.tell("later", "read", 600)
    await stage.ask("save_half")
    assert await stage.ask("read") == stage.all_are({})


@on_stage(Tasks)
async def test_a_reentrant_call_that_cancels_out_half_of_a_message_is_not_acknowledged(stage):
    await stage.tell("add")
    added = begin(stage, "add_in", 1)
    await stage.sim.run_for(0.2)
    await stage.ask("take_and_fail")
    assert not any(isinstance(reply, int) for reply in (await added).values())
    assert await stage.ask("read") == stage.all_are({"n": 1})


class Ahead(Merges):
    """It saves a state, and then assigns it. `written` is set between the two, if a task passes the result on."""

    def take_over(self, state):
        super().take_over(state)
        self.lock, self.written = asyncio.Lock(), asyncio.Event()

    def begin_to_save(self):
        counts = self.counts + Counter(given=1)
        saving = asyncio.ensure_future(self.checkpoint(dict(counts)))
        saving.add_done_callback(lambda _: self.written.set())

        async def assign():
            await asyncio.gather(asyncio.shield(asyncio.shield(saving)))
            self.counts = counts

        self.task = asyncio.create_task(assign())

    def save_later(self, timeout_s):
        async def work():
            await asyncio.sleep(0.5)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await self.checkpoint({"given": 1})
                    self.add("given")

        self.task = asyncio.create_task(work())

    async def end_before_the_assignment(self):
        quorate.Ref.of(self).cast(type(self).fail, "bug", 0.5)
        self.begin_to_save()
        await self.written.wait()

    def save_under_the_lock(self, how):
        async def work():
            async with self.lock:
                await asyncio.sleep(1)
                if how == "shielded":
                    await asyncio.shield(self.checkpoint({"given": 1}))
                    self.add("given")
                else:
                    self.add("given")
                    await self.checkpoint({"given": 1, "stamp": 0})
            if how == "in a group":
                await asyncio.Event().wait()

        async def group():
            await asyncio.gather(work())

        self.task = asyncio.create_task(group() if how == "in a group" else work())

    async def add_under_the_lock(self):
        quorate.Ref.of(self).cast(type(self).fail, "bug", 0.5)
        async with self.lock:
            return self.add()

    def save_a_backlog(self):
        async def work():
            while True:
                self.written.clear()
                counts = self.counts + Counter(given=1)
                await self.checkpoint(dict(counts))
                self.counts = counts
                self.written.set()
                await asyncio.sleep(0)

        self.task = asyncio.create_task(work())

    async def add_in_a_gap(self):
        while not self.written.is_set():
            await self.written.wait()
        return self.add()

    @quorate.reentrant
    async def save_and_leave(self):
        await self.checkpoint({"given": 1})
        self.add("given")
        self.leave()


@on_stage(Ahead)
async def test_a_given_state_stays_if_its_message_ends_before_the_assignment(stage):
    await stage.ask("end_before_the_assignment")
    await stage.sim.run_for(2)
    assert await stage.ask("read") == stage.all_are({"given": 1})


@pytest.mark.parametrize("how", ["shielded", "assigned first", "in a group"])
@on_stage(Ahead)
async def test_a_state_that_is_assigned_holds_no_reply_back(stage, how):
    await stage.tell("save_under_the_lock", how)
    assert await stage.ask("add_under_the_lock") == stage.all_are(1)
    assert await stage.ask("read") == stage.all_are({"given": 1, "n": 1})


@on_stage(Ahead)
async def test_a_message_may_go_on_between_two_given_states(stage):
    with stage.slow_writes(0.1):
        await stage.tell("save_a_backlog")
        assert await stage.ask("add_in_a_gap") == stage.all_are(1)


@on_stage(Ahead)
async def test_an_exit_may_follow_a_given_state(stage):
    assert await stage.ask("save_and_leave") == stage.all_are(1)
    assert await stage.ask("read") == stage.all_are({"given": 1, "n": 1})


class MergesAhead(Ahead):
    def save_in_the_merge(self):
        async def work():
            await self.merging.wait()
            await asyncio.sleep(0.1)
            self.begin_to_save()

        self.merging = asyncio.Event()
        self.starter = asyncio.create_task(work())

    async def reconcile(self, parked):
        if hasattr(self, "merging"):
            self.merging.set()
            await self.written.wait()
        await super().reconcile(parked)
        await asyncio.sleep(0.1)


@on_stage(MergesAhead)
async def test_a_late_assignment_undoes_no_merge(stage):
    await stage.tell("add", "parked")
    await cut_off(stage)
    await stage.pin(SECOND)
    await stage.tell("add")
    await stage.tell("save_in_the_merge")
    await heal(stage)
    assert await stage.ask("read") == stage.all_are({"parked": 1, "n": 1, "given": 1})


class Consumes(Saves):
    """It makes checkpoints in a row, and its `reconcile` waits first."""

    def consume(self):
        async def work():
            while True:
                self.add("offset")
                await self.checkpoint(self.hand_over())

        self.task = asyncio.create_task(work())

    async def reconcile(self, parked):
        self.notes.append("merge")
        await asyncio.sleep(0.5)
        self.counts["parked"] += parked.state["parked"]


@on_stage(Consumes)
async def test_a_merge_that_waits_first_ends_beside_checkpoints_in_a_row(stage):
    await stage.tell("add", "parked")
    await cut_off(stage)
    await stage.tell("add")
    await stage.pin(SECOND)
    with stage.slow_writes(0.1):
        await stage.tell("consume")
        await heal(stage)
        assert {state["parked"] for state in (await stage.ask("read")).values()} == {1}
    assert all(notes(stage, one.key) == ["merge"] for one in stage.subjects)


@on_stage(Ahead)
async def test_a_given_state_that_was_never_assigned_is_not_taken_back_in_a_merge(stage):
    with stage.slow_writes(0.3):
        await stage.tell("save_later", None)
        await stage.sim.run_for(0.55)
        stage.sim.pause(FIRST)
        await stage.sim.run_for(1)
    await stage.sim.run_for(CUT_S)
    await stage.tell("add")
    stage.sim.resume(FIRST)
    await stage.sim.run_for(20)
    assert await stage.ask("read") == stage.all_are({"given": 1, "n": 1})


@on_stage(Ahead)
async def test_a_given_state_whose_caller_gave_up_is_taken_back_before_a_later_cut(stage):
    with stage.slow_writes(0.2):
        await stage.tell("save_later", 0.1)
        await stage.sim.run_for(1.5)
    stage.sim.isolate(FIRST)
    await stage.sim.run_for(CUT_S)
    assert await stage.ask("read") == stage.all_are({})


class Impatient(Merges):
    async def run(self):
        while True:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(0.25):
                    await self.checkpoint({**self.counts, "n": self.counts["n"] + 1})
                    self.add()
            await asyncio.sleep(0.1)


@on_stage(Impatient)
async def test_given_states_that_time_out_hold_no_reply_back(stage):
    await stage.tell("read")
    with stage.slow_writes(0.5):
        await stage.sim.run_for(10)
        asked = begin(stage, "read")
        await stage.sim.run_for(1)
        assert asked.done()


class SeldomAhead(Ahead):
    copy_every_s = 60


@on_stage(SeldomAhead)
async def test_replies_wait_for_a_given_state_even_with_a_seldom_copy(stage):
    with stage.slow_writes(1):
        await stage.tell("save_later", None)
        await stage.sim.run_for(0.6)
        added = begin(stage, "add")
        await stage.sim.run_for(0.3)
        assert not added.done()
    assert await added == stage.all_are(1)


class SavesAhead(Merges):
    async def run(self):
        while "goes on" in self.notes:
            await self.checkpoint({**self.counts, "offset": self.counts["offset"] + 1})
            self.add("offset")

    async def reconcile(self, parked):
        self.notes.append("merge")
        await super().reconcile(parked)


@on_stage(SavesAhead)
async def test_given_states_in_a_row_wait_for_the_end_of_a_merge(stage):
    await stage.tell("add", "parked")
    for one in stage.subjects:
        notes(stage, one.key).append("goes on")
    with stage.slow_writes(0.1):
        await cut_off(stage)
        await stage.pin(SECOND)
        await stage.tell("add")
        await heal(stage)
    assert {state["parked"] for state in (await stage.ask("read")).values()} == {1}
    assert all(notes(stage, one.key).count("merge") == 1 for one in stage.subjects)


# Merges


async def park_and_go_on(stage, halfway):
    """Leave two changes on the first worker, and make one on the second."""
    await stage.tell("add", "parked")
    await stage.tell("add", "parked")
    await cut_off(stage)
    await stage.tell("add")
    for one in stage.subjects:
        notes(stage, one.key)[:] = [halfway]


MERGED = {"parked": 2, "n": 1}


@pytest.mark.parametrize("error", [OSError(), quorate.CallerError(ValueError())], ids=["bug", "declared"])
@on_stage(Merges, Releases, Seldom)
async def test_a_failed_merge_is_undone(stage, error):
    async def fail(_):
        raise error

    await park_and_go_on(stage, fail)
    await heal(stage)
    assert await stage.ask("read") == stage.all_are(MERGED)


@on_stage(Merges, Seldom)
async def test_a_checkpoint_in_reconcile_ends_the_merge(stage):
    async def save_and_fail(server):
        server.notes.append(save_and_fail)
        await server.checkpoint()
        server.add("half")
        raise OSError

    await park_and_go_on(stage, save_and_fail)
    await heal(stage)
    assert await stage.ask("read") == stage.all_are(MERGED)


@pytest.mark.parametrize("is_given", [False, True])
@on_stage(Merges)
async def test_reconcile_may_await_its_checkpoint_later(stage, is_given):
    async def save_meanwhile(server):
        server.notes.append(save_meanwhile)
        saving = asyncio.create_task(
            server.checkpoint(server.hand_over()) if is_given else server.checkpoint()
        )
        await asyncio.sleep(0.5)
        await saving

    await park_and_go_on(stage, save_meanwhile)
    await heal(stage)
    assert await stage.ask("read") == stage.all_are(MERGED)


@on_stage(Merges, Seldom)
async def test_a_checkpoint_that_reconcile_does_not_await_undoes_nothing(stage):
    async def save_and_go_on(server):
        server.task = asyncio.create_task(server.checkpoint(server.hand_over()))
        server.add("last")

    await park_and_go_on(stage, save_and_go_on)
    await heal(stage)
    await stage.tell("read")
    stage.sim.kill(SECOND)
    assert await stage.ask("read") == stage.all_are(MERGED | {"last": 1})


class SavesAhead(Saves):
    """A task saves a new state while `reconcile` waits."""

    def begin(self):
        async def work():
            await self.merging.wait()
            await asyncio.sleep(0.1)
            saving = asyncio.create_task(self.checkpoint(self.hand_over() | {"given": 1}))
            self.add("given")
            await saving
            self.notes.append("returned")

        self.merging = asyncio.Event()
        self.task = asyncio.create_task(work())

    async def reconcile(self, parked):
        if hasattr(self, "merging"):
            self.merging.set()
            await asyncio.sleep(60)


@on_stage(SavesAhead)
async def test_a_state_that_is_assigned_before_its_checkpoint_is_awaited_is_saved_in_a_merge(stage):
    await stage.tell("add", "parked")
    await cut_off(stage)
    await stage.pin(SECOND)
    await stage.tell("begin")
    stage.sim.heal()
    await stage.until(lambda: all(notes(stage, one.key) for one in stage.subjects))
    stage.sim.kill(SECOND)
    await stage.sim.run_for(CUT_S)
    assert {state.get("given") for state in (await stage.ask("read")).values()} == {1}


@on_stage(Merges)
async def test_a_task_that_reconcile_has_started_does_not_end_the_merge(stage):
    async def start_and_fail(server):
        server.add("half")
        server.task = asyncio.create_task(server.add_and_save())
        await server.only_fail(1)

    await park_and_go_on(stage, start_and_fail)
    await heal(stage)
    assert await stage.ask("read") == stage.all_are(MERGED)


@pytest.mark.parametrize("fails", [True, False], ids=["fails", "is slow"])
@on_stage(Merges)
async def test_a_task_cannot_save_half_of_a_merge(stage, fails):
    async def save_often(server):
        while True:
            await asyncio.sleep(0.5)
            await server.checkpoint(server.hand_over())

    async def fail_slowly(server):
        if fails:
            await asyncio.sleep(3)
            raise OSError
        await asyncio.sleep(12)
        server.notes.append("ended")

    for one in stage.subjects:
        one.cls.handle_info = lambda self, _: setattr(self, "task", asyncio.create_task(save_often(self)))
    await park_and_go_on(stage, fail_slowly)
    for one in stage.subjects:
        (await stage.sim.start(CLIENT, stage.ref(one))).send("begin")
    await stage.sim.run_for(1)
    await heal(stage)
    assert await stage.ask("read") == stage.all_are(MERGED)
    assert fails or all(notes(stage, one.key) == ["ended"] for one in stage.subjects)


@pytest.mark.parametrize("kind", range(3))
def test_a_second_cut_between_a_merge_and_its_save_loses_nothing(kind):
    async def main():
        async with staged([subjects_of(Merges)[kind]]) as stage:
            cut = []

            async def cut_again(_):
                stage.sim.isolate(SECOND)
                cut.append(True)

            await park_and_go_on(stage, cut_again)
            await stage.pin(SECOND)
            await stage.sim.run_for(2 * SAVE_S)  # after a save, the parked state is no common base
            await stage.tell("add", "unsaved")
            await stage.start(THIRD)
            stage.sim.heal()
            await stage.until(lambda: cut)
            await stage.sim.run_for(CUT_S)
            await stage.tell("add", "third")
            await stage.sim.run_for(30)
            await heal(stage)
            assert await stage.ask("read") == stage.all_are(MERGED | {"unsaved": 1, "third": 1})

    simulate(main)


@on_stage(Releases)
async def test_a_merge_runs_no_other_hook(stage):
    async def nothing(_):
        return

    await park_and_go_on(stage, nothing)
    await stage.pin(SECOND)
    await heal(stage)
    assert await stage.ask("read") == stage.all_are(MERGED)
    assert stage.seen(lambda key: notes(stage, key)) == stage.all_are([])


class Runs(Merges):
    async def run(self):
        self.may_fail = asyncio.Event()
        await self.may_fail.wait()
        self.add("half")
        raise ValueError


@pytest.mark.parametrize("turns", [1, 2])
def test_a_merge_saves_nothing_of_a_run_that_fails_meanwhile(turns):
    async def let_run_fail(server):
        server.may_fail.set()
        for _ in range(turns):
            await asyncio.sleep(0)

    async def main():
        async with staged(subjects_of(Runs)[:1]) as stage:
            await park_and_go_on(stage, let_run_fail)
            await stage.pin(SECOND)
            await heal(stage)
            assert await stage.ask("read") == stage.all_are(MERGED)

    simulate(main)


# `copy_every_s`


def test_a_reply_that_a_merge_has_held_does_not_wait_for_a_seldom_copy():
    async def main():
        async with staged([one := subjects_of(Seldom)[0]]) as stage:
            await park_and_go_on(stage, lambda _: asyncio.sleep(10))
            await stage.pin(SECOND)
            added = stage.call(one, "add_in", 9, within=25)
            stage.sim.heal()
            assert await added == 2

    simulate(main)


@on_stage(Seldom)
async def test_a_seldom_copy_is_taken_for_a_partition_and_may_be_large(stage):
    await stage.tell("add", "parked")
    await cut_off(stage)
    await stage.tell("add")
    await stage.tell("grow")
    await stage.pin(SECOND)
    await heal(stage)
    assert await stage.ask("add", "parked") == stage.all_are(2)
    assert await stage.ask("add") == stage.all_are(2)


@on_stage(Seldom)
async def test_an_exit_with_a_reply_takes_a_seldom_copy(stage):
    await stage.tell("add")
    assert await stage.ask("leave") == stage.all_are(2)
    assert await stage.ask("read") == stage.all_are({"n": 2})


@on_stage(Seldom)
async def test_a_failure_goes_back_to_a_seldom_copy_and_says_so(stage, caplog):
    await stage.tell("add")
    await stage.sim.run_for(Seldom.copy_every_s + 1)
    await stage.tell("add", "lost")
    await stage.ask("fail", "bug")
    assert await stage.ask("read") == stage.all_are({"n": 1})
    assert len(losses(caplog)) == len(stage.subjects)


# The lease


@contextlib.asynccontextmanager
async def in_a_grace(subjects, *first_calls, then=lambda: asyncio.sleep(0)):
    """Three voters, each of which is cut off for 20 s after the first calls. Yields the simulation, and a function that calls all."""
    async with Simulation(seed=1, nodes=3, start=False, grace_s=120) as sim:
        for name in sim.names:
            sim.configure(name, exports=[quorate.factory(one.cls, sim) for one in subjects])
            sim.restart(name)

        async def call(one, method, *args):
            node, name = sim.node("n1"), quorate.Name(one.cls, one.key)
            is_entity = one.kind == "entity"
            ref = node.entity(one.cls, one.key) if is_entity else await node.singleton(name, timeout_s=60)
            return await ref.within(60).call(getattr(one.cls, method), *args)

        async def ask(*words):
            await sim.up("n1")
            return await asyncio.gather(*[sim.start("n1", call(one, *words)) for one in subjects])

        for method in first_calls:
            await ask(method)
        await then()
        for name in sim.names:
            sim.isolate(name)
        await sim.run_for(20)
        yield sim, ask


async def crash_and_restart_all(sim):
    for name in sim.names:
        sim.crash(name)
    sim.heal()
    for name in sim.names:
        sim.restart(name)
    await sim.run_for(60)


@pytest.mark.parametrize("resumes", [False, True], ids=["killed in it", "killed after it"])
def test_in_a_grace_the_unsaved_changes_are_on_the_disk_and_count_once(resumes):
    async def main():
        async with in_a_grace(subjects := subjects_of(Merges, Seldom), "add") as (sim, ask):
            if resumes:
                sim.heal()
                await ask("add_and_save")
            await crash_and_restart_all(sim)
            assert await ask("read") == [{"n": 1 + resumes}] * len(subjects)

    simulate(main)


def test_in_a_grace_the_disk_has_the_last_changes_of_a_task():
    async def main():
        async with in_a_grace(subjects := subjects_of(Merges), "count_on") as (sim, ask):
            counted = [{"n": sim.notes[one.key][-1]} for one in subjects]
            await crash_and_restart_all(sim)
            assert await ask("read") == counted

    simulate(main)


class StopsAhead(Ahead):
    waits_for_store = False


@on_stage(StopsAhead)
async def test_the_write_of_a_given_state_does_not_delay_the_parking(stage):
    await stage.tell("add")
    await stage.tell("save_later", None)
    node = stage.sim.node(FIRST)
    stage.sim.isolate(FIRST)
    await stage.until(lambda: not node.store.session.valid())
    await stage.sim.run_for(1)
    assert node.singletons.parked() == len(stage.subjects)


@on_stage(Merges)
async def test_a_save_that_became_due_during_a_slow_one_follows_it_immediately(stage):
    await stage.tell("add")
    txn, answered = Lease.txn, asyncio.Event()

    async def slow(*args):
        result = await txn(*args)
        await answered.wait()
        return result

    with patch.object(Lease, "txn", slow):
        await stage.sim.run_for(5.5)
        await stage.tell("add")
        await stage.sim.run_for(6)
    answered.set()
    await stage.sim.run_for(1)
    await kill(stage)
    assert await stage.ask("read") == stage.all_are({"n": 2})


class Rests(Merges):
    idle_after_s = 0.5


def test_in_a_grace_a_state_whose_last_save_is_in_doubt_counts_once():
    async def lose_the_reply_to_a_save():
        txn, stored = Lease.txn, asyncio.Event()

        async def unanswered(*args):
            await txn(*args)
            stored.set()
            await asyncio.Event().wait()

        with patch.object(Lease, "txn", unanswered):
            await stored.wait()

    async def main():
        entities = [one for one in subjects_of(Rests) if one.kind == "entity"]
        async with in_a_grace(entities, "add", then=lose_the_reply_to_a_save) as (sim, ask):
            await crash_and_restart_all(sim)
            assert await ask("read") == [{"n": 1}]

    simulate(main)


def test_a_large_copy_that_is_taken_in_a_grace_is_kept_after_it():
    async def main():
        async with in_a_grace(subjects_of(Seldom)[:1], "grow", "add") as (sim, ask):
            sim.heal()
            await sim.run_for(2 * Seldom.copy_every_s)
            with pytest.raises(quorate.RemoteError):
                await ask("fail", "bug")
            assert await ask("add") == [2]

    simulate(main)


def test_a_move_that_is_called_off_restarts_an_object_that_has_terminate():
    class Later(Releases):
        state_version = 1

        def take_over(self, state):
            super().take_over(state)
            self.notes.append(self.fence)

    async def main():
        async with staged([one := subjects_of(Later)[0]]) as stage:
            await stage.tell("add")
            one.cls = type(
                "Earlier", (one.cls,), {"state_version": 0, "__module__": "shop", "__qualname__": one.key}
            )
            stage.export(nodes=[THIRD])
            await stage.start(THIRD)
            await stage.sim.start(CLIENT, stage.singletons.move(one.key, stage.sim.full(THIRD)))
            await stage.until(lambda: "terminate" in notes(stage, one.key))
            assert await stage.call(one, "add") == 2
            first, released, second = notes(stage, one.key)[:3]
            assert (released, stage.owner(one)) == ("terminate", FIRST)
            assert second > first

    simulate(main)


@pytest.mark.parametrize("style", [Merges, Releases])
def test_a_move_that_is_called_off_does_not_put_off_a_save(style):
    async def main():
        async with staged([one := subjects_of(type("Later", (style,), {"state_version": 1}))[0]]) as stage:
            one_cls, one.cls = (
                one.cls,
                type(
                    "Earlier", (one.cls,), {"state_version": 0, "__module__": "shop", "__qualname__": one.key}
                ),
            )
            stage.export(nodes=[THIRD])
            await stage.start(THIRD)
            await stage.tell("add")
            await stage.sim.start(CLIENT, stage.singletons.move(one.key, stage.sim.full(THIRD)))
            await stage.sim.run_for(SAVE_S + 1)
            stage.sim.kill(FIRST)
            one.cls = one_cls
            await stage.sim.run_for(30)
            assert await stage.call(one, "read") == {"n": 1}

    simulate(main)


class Blocks(quorate.Singleton[int]):
    """It keeps no state."""

    def __init__(self, world):
        self.world = world

    def where(self):
        return self.pid.node

    def block(self):
        time.sleep(8)
        return "late"


@pytest.mark.parametrize("via", [CLIENT, FIRST])
@pytest.mark.parametrize("kind", range(3))
def test_no_reply_leaves_after_the_lease(kind, via):
    async def main():
        async with staged([one := subjects_of(Blocks)[kind]]) as stage:
            await stage.call(one, "where", via=via)
            with pytest.raises(quorate.CallError) as raised:
                await stage.call(one, "block", via=via)
            assert raised.value.outcome == "unknown"

    simulate(main)


# What is refused


def test_an_async_hand_over_is_refused():
    with pytest.raises(TypeError, match="Release resources in terminate"):

        class Waits(Saves):
            async def hand_over(self):
                return {}


class Forgets(quorate.Singleton[int]):
    async def save(self):
        await self.checkpoint(1)


@pytest.mark.parametrize(
    ("base", "members", "cure"),
    [
        (Forgets, {"hand_over": lambda self: 1}, "Define take_over"),
        (Saves, {"copy_every_s": 10}, "hand_over and reconcile"),
        (Merges, {"copy_every_s": 0}, "over 0"),
    ],
)
def test_hooks_that_would_lose_the_state_are_refused_at_the_start(base, members, cure):
    with pytest.raises(quorate.ConfigError, match=cure), quorate.Sandbox(type("Wrong", (base,), members)):
        pytest.fail("it has started")


def test_a_checkpoint_without_take_over_is_refused():
    with quorate.Sandbox(Forgets) as box, pytest.raises(quorate.RemoteError, match="Define take_over"):
        box.singleton(quorate.Name(Forgets, "forgets")).call(Forgets.save)
