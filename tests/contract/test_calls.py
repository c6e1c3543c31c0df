"""A call behaves alike whether its object runs on the caller's node, where it takes the direct way, or on another."""

import asyncio
import sys

import pytest

import quorate
from quorate.jepsen_like import simulate

from .stage import CLIENT, FIRST, KINDS, SECOND, staged, subject_of

BUDGET = {"singleton": 20, "partitioned": 24, "entity": 24}  # function calls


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


def run(via, story):
    async def main():
        async with staged([subject_of(kind, Log) for kind in KINDS]) as stage:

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


def test_calls_and_casts_keep_their_order_while_the_object_leaves_the_callers_node_and_returns():
    async def story(stage, one, ref):
        singletons, sent = stage.sim.node(FIRST).singletons, 0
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

    run(FIRST, story)


def test_a_local_call_stays_within_its_budget_of_function_calls():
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
        assert len(own) <= BUDGET[one.kind], " ".join(own)

    run(FIRST, story)
