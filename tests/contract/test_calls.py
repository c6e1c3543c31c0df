"""A call behaves alike whether its object runs on the caller's node or on another, and whether it takes the direct way or not."""

import asyncio
import sys

import pytest

import quorate
from quorate.jepsen_like import simulate

from .stage import CLIENT, FIRST, KINDS, SECOND, THIRD, on_stage, staged, subject_of

BUDGET = {"singleton": 20, "partitioned": 24, "entity": 24}  # function calls
COPY_BUDGET = 15  # more, in a class with `hand_over`


class Log(quorate.Singleton):
    def __init__(self, world):
        pass

    def take_over(self, state):
        self.entries = state or []

    def hand_over(self):
        return self.entries

    def add(self, entry):
        self.entries.append(entry)
        return self.entries

    async def add_slowly(self, entry):
        await asyncio.sleep(0.01)
        return self.add(entry)

    def echo(self, value):
        return value

    def unsendable(self):
        return object()

    async def refuse(self, after_s):
        if after_s:
            await asyncio.sleep(after_s)
        raise quorate.CallerError(KeyError("no"))

    async def hang(self):
        await asyncio.sleep(3)

    async def add_and_wait(self, entry, wait_s):
        self.add(entry)
        await asyncio.sleep(wait_s)
        return self.entries

    @quorate.idempotent
    async def wait(self, wait_s):
        await asyncio.sleep(wait_s)
        return "waited"

    def zeros(self, size_bytes):
        return bytes(size_bytes)

    def never_reply(self):
        return self.caller().later()

    async def ask(self, other):
        try:
            return await other.call(Log.echo, 1)
        except quorate.CallCycle:
            return "cycle"


class Relay(quorate.GenServer):
    async def ask(self, other):
        return await other.call(Log.ask, quorate.Ref.of(self))

    def echo(self, value):
        return value


def run(via, story, **attributes):
    async def main():
        async with staged([subject_of(kind, Log, **attributes) for kind in KINDS]) as stage:

            async def one_story(one):
                ref = await stage.ref(one, via)
                await ref.call(Log.echo, 0)
                await story(stage, one, ref)

            for one in stage.subjects:
                await stage.sim.start(via, one_story(one))

    simulate(main)


@pytest.mark.parametrize("via", [FIRST, CLIENT])
def test_results_are_copies_and_errors_are_the_same(via):
    async def story(stage, one, ref):
        (await ref.call(Log.add, 1)).append("the caller's")
        assert await asyncio.gather(ref.call(Log.add_slowly, 2), ref.call(Log.add, 3)) == [[1, 2], [1, 2, 3]]
        with pytest.raises(quorate.ResultLost):
            await ref.call(Log.unsendable)
        for after_s in (0, 0.1):
            with pytest.raises(KeyError, match="no") as raised:
                await ref.call(Log.refuse, after_s)
            assert isinstance(raised.value.__cause__, quorate.RemoteError)
        with pytest.raises(quorate.CallTimeout, match=f"hang from the (singleton|entity) '{one.key}'"):
            await ref.within(1).call(Log.hang)

    run(via, story)


@pytest.mark.parametrize("via", [FIRST, CLIENT])
def test_calls_and_casts_keep_their_order_while_the_object_leaves_its_node_and_returns(via):
    async def story(stage, one, ref):
        singletons, sent = stage.sim.node(via).singletons, 0
        for worker in (SECOND, FIRST):
            moving = asyncio.ensure_future(singletons.move(stage.owned_as(one), stage.sim.full(worker)))
            there = 0
            while there < 3:
                ref.cast(Log.add, sent)
                method = Log.add_slowly if sent % 4 else Log.add
                assert await ref.call(method, sent + 1) == list(range(sent + 2))
                assert await ref.call(Log.add, sent + 2) == list(range(sent + 3))
                sent += 3
                there += stage.owner(one) == worker
                await asyncio.sleep(0.002)
            await moving

    run(via, story)


def test_a_remote_call_neither_overtakes_nor_is_overtaken():
    async def story(stage, one, ref):
        with pytest.raises(quorate.CallTimeout):
            await ref.within(0.1).call(Log.add_and_wait, 0, 1)
        ref.cast(Log.add, 1)
        assert await ref.call(Log.add, 2) == [0, 1, 2]
        calls = [
            asyncio.ensure_future(ref.call(Log.add_slowly if n % 3 else Log.add, n)) for n in range(3, 9)
        ]
        await asyncio.sleep(0)
        ref.cast(Log.add, 9)
        assert await asyncio.gather(*calls) == [list(range(n + 1)) for n in range(3, 9)]
        ref.cast(Log.echo, bytes(1_000_000))  # what follows it waits in the link's queue
        ref.cast(Log.add, 10)
        assert await ref.call(Log.add, 11) == list(range(12))

    run(CLIENT, story)


def test_a_remote_call_runs_once_if_its_link_is_lost_unless_it_is_idempotent():
    async def story(stage, one, ref):
        async def disturbed(call):
            calling = asyncio.ensure_future(call)
            await asyncio.sleep(0.1)
            stage.sim.reset(CLIENT, FIRST)
            return await calling

        with pytest.raises(quorate.NodeDown) as raised:
            await disturbed(ref.call(Log.add_and_wait, 1, 0.5))
        assert raised.value.outcome == "unknown"
        assert await ref.call(Log.add, 2) == [1, 2]
        assert await disturbed(ref.call(Log.wait, 0.5)) == "waited"

    run(CLIENT, story)


@on_stage(Log)
async def test_a_call_or_result_that_is_too_large_for_its_link_fails_alone(stage):
    stage.sim.configure(THIRD, links=quorate.LinkConfig(message_limit_bytes=100_000))
    await stage.start(THIRD)
    for one in stage.subjects:
        assert await stage.call(one, "add", 1, via=THIRD) == [1]
        with pytest.raises(quorate.ResultLost):
            await stage.call(one, "zeros", 200_000, via=THIRD)
        with pytest.raises(quorate.RemoteError, match="TooLarge") as raised:
            await stage.call(one, "add", bytes(200_000), via=THIRD)
        assert raised.value.outcome == "no"
        assert await stage.call(one, "add", 2, via=THIRD) == [1, 2]


@pytest.mark.parametrize("via", [FIRST, CLIENT])
def test_a_cycle_of_calls_is_detected(via):
    async def story(stage, one, ref):
        relay = await stage.sim.node(via).start(Relay)
        assert await ref.call(Log.ask, relay) == 1
        assert await relay.call(Relay.ask, ref) == "cycle"
        assert await ref.call(Log.ask, ref) == "cycle"

    run(via, story)


@pytest.mark.long
@pytest.mark.slow
@on_stage(Log)
async def test_a_draining_node_replies_to_the_calls_that_it_has_begun(stage):
    await stage.tell("echo", 0)
    owed = asyncio.ensure_future(stage.ask("never_reply"))
    await stage.sim.run_for(0.1)
    begun = asyncio.ensure_future(stage.ask("add_and_wait", 1, 1))
    await stage.sim.run_for(0.1)
    waiting = asyncio.ensure_future(stage.ask("add", 2))
    await stage.sim.stop(FIRST)
    assert await begun == stage.all_are([1])
    assert await waiting == stage.all_are([1, 2])
    assert await owed == stage.all_are(quorate.CalleeExited)


@on_stage(Log, grace_s=0)
async def test_a_node_that_has_lost_its_lease_neither_finishes_nor_begins_a_call(stage):
    await stage.each(lambda one: stage.call(one, "echo", 0, via=SECOND))
    begun = [stage.call(one, "add_and_wait", 1, 60, via=SECOND) for one in stage.subjects]
    await stage.sim.run_for(0.1)
    stage.cut_from_store(FIRST)
    for error in await asyncio.gather(*begun, return_exceptions=True):
        assert isinstance(error, quorate.CalleeExited | quorate.NodeDown) and error.outcome == "unknown"
    await stage.each(lambda one: stage.call(one, "echo", 0, via=SECOND))
    await stage.sim.start(CLIENT, stage.sim.node(CLIENT).store.get(b"any"))  # its copy may be behind
    assert [stage.owner(one) for one in stage.subjects] == [SECOND] * len(KINDS)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("via", [FIRST, CLIENT])
def test_the_messages_that_wait_for_an_owner_are_limited_in_bytes(via):
    async def story(stage, one, ref):
        if one.kind != "singleton":
            return
        singletons, mebibyte = stage.sim.node(via).singletons, bytes(2**20)
        await singletons.pause(one.key)
        await asyncio.sleep(1)
        for _ in range(64):
            ref.cast(Log.echo, mebibyte)
        with pytest.raises(quorate.Busy, match="67108864 bytes"):
            ref.cast(Log.add, "refused")
        with pytest.raises(quorate.MailboxFull) as raised:
            await ref.call(Log.add, "refused")
        assert raised.value.outcome == "no"
        await singletons.resume(one.key)
        await asyncio.sleep(2)
        assert await ref.within(60).call(Log.add, "accepted") == ["accepted"]

    run(via, story)


@pytest.mark.parametrize("has_copy", [False, True])
def test_a_local_call_stays_within_its_budget_of_function_calls(has_copy):
    async def story(stage, one, ref):
        calls = []
        sys.setprofile(lambda frame, event, _: event == "call" and calls.append(frame.f_code))
        try:
            await ref.call(Log.echo, 1)
        finally:
            sys.setprofile(None)
        own = [
            code.co_qualname
            for code in calls
            if "simulation" not in code.co_filename and code.co_name != "tick"
        ]
        assert len(own) <= BUDGET[one.kind] + COPY_BUDGET * has_copy, " ".join(own)

    run(FIRST, story, hand_over=Log.hand_over if has_copy else quorate.Singleton.hand_over)
