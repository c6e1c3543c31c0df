"""Bugs in the reconciliation, a context manager each, and for each a probe that returns whether the library is right."""

from contextlib import contextmanager
from unittest.mock import patch

from quorate.registry.shards import activation
from quorate.registry.shards.merge_message import MergeMessage


def failed_call_crashes():
    """An error of the cluster counts as a bug of the object, which so does not hand over."""
    return patch.object(activation, "is_interruption", lambda _: False)


@contextmanager
def merge_without_saves():
    """The state of an owner that is cut off in a merge has no known base. A `reconcile` that raises still loses nothing."""

    async def merge(self, one, control, reconcile, **_):
        own = one._handed(await one.runtime.hand_over())
        try:
            await self._reconcile(reconcile)
        except Exception:
            if self._is_refused:
                one.merging = activation.Merging(self._parked.fence, is_expendable=False, handed=own)
            raise

    with patch.object(MergeMessage, "_merge", merge), patch.object(activation.Activation, "merge_failed"):
        yield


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
