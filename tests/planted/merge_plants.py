"""Bugs in the reconciliation, a context manager each, and for each a probe that returns whether the library is right."""

from unittest.mock import patch

from quorate.registry.singletons.shards import interruptions
from quorate.registry.singletons.shards.merge_machine import MergeMachine, Phase, Undo
from quorate.registry.singletons.shards.merge_message import _Attempt


def failed_call_crashes():
    """An error of the cluster counts as a bug of the object, which so does not hand over."""
    return patch.object(interruptions, "is_interruption", lambda _: False)


def merge_without_saves():
    """A merge neither saves the object's own state first, nor keeps that if it is cut off."""

    async def prepared(shard, one, fence, **_):
        return _Attempt(shard, one, fence, MergeMachine(Phase.RECONCILE, runs_hooks=False, undo=Undo.WHOLE))

    return patch.object(_Attempt, "prepared", prepared)


def _words_after(story, style):
    from quorate.jepsen_like import simulate
    from tests.contract.stage import staged, subject_of
    from tests.contract.test_merges import words

    async def main():
        async with staged([one := subject_of("singleton", style)]) as stage:
            await story(stage, one.key)
            return (await words(stage))[one.key]

    return simulate(main)


def a_failed_call_loses_nothing():
    from tests.contract.test_interruptions import Interrupted

    async def story(stage, _):
        await stage.tell("note", "a")
        await stage.ask("plain", "call")

    return _words_after(story, Interrupted) == ["a"]


def a_cut_in_a_merge_loses_nothing():
    from tests.contract.stage import FIRST, SECOND
    from tests.contract.test_merges import Merges, park

    cuts = []

    class IsCutOff(Merges):
        async def _merged(self):
            if cuts:
                cuts.pop()()
            await super()._merged()

    async def story(stage, _):
        await park(stage)
        await stage.pin(SECOND)
        await stage.tell("save", "b")
        await stage.tell("note", "living")
        cuts.append(lambda: stage.sim.isolate(SECOND))
        stage.sim.heal()
        await stage.until_on(FIRST)
        await stage.tell("save", "c")
        await stage.sim.run_for(40)
        stage.sim.heal()
        await stage.sim.run_for(20)

    return _words_after(story, IsCutOff) == ["a", "b", "c", "living", "parked"]
