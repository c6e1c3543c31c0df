"""A deploy gives a class another base, and two more starts follow. An old checkpoint reaches a `Durable` once."""

from dataclasses import dataclass

import pytest

import quorate
from quorate.consensus import Delete, Put
from quorate.durable.stores.records import SETTING
from quorate.registry.records.keys import RELEASES

from .probes import DurableProbe, DurableProbeState, Probe
from .stage import CLIENT, DEPLOYS, on_stage
from .test_state import case


class Checkpoints(Probe):
    hand_over = quorate.Singleton.hand_over


class Converts(DurableProbe):
    def take_over(self, state):
        if state is not None:
            self.state.words = state

    def clear(self):
        self.state.words = []


class ConvertsWithVersion(Converts):
    state_version = 1


class ConvertsWithOldMethod(Converts):
    async def unused(self):
        await self.checkpoint([])


@dataclass
class Steps(DurableProbeState):
    begun: bool = False


class HasSteps(quorate.Durable[Steps]): ...


class ConvertsInSteps(HasSteps, Converts):
    """Fails once, after it has saved a part of the copy."""

    async def take_over(self, state):
        if state is not None and not self.state.begun:
            self.state.begun = True
            await quorate.commit()
            raise OSError("the tool has failed")
        super().take_over(state)


class HasConverted(Converts):
    own_checkpoints = False


class ConvertsAndSaves(Converts):
    async def take_over(self, state):
        super().take_over(state)
        await quorate.commit()


class Forgets(DurableProbe):
    take_over = quorate.Singleton.take_over


class ConvertsAtFirstWrite(DurableProbe):
    def take_over(self, state):
        self.old = state

    def _put(self, word):
        if self.old is not None:
            self.state.words, self.old = self.old, None
        super()._put(word)


class SaysThatItConvertsLate(ConvertsAtFirstWrite):
    own_checkpoints = False


@dataclass
class KeepsBothState:
    last: str | None = None
    starts: int = 0


class KeepsBoth(Checkpoints, quorate.Durable[KeepsBothState]):
    def _put(self, word):
        super()._put(word)
        self.state.last = word


async def commit(probe):
    await probe.checkpoint(probe.words)


class KeepsBothByHelper(KeepsBoth):
    async def _commit(self):
        await commit(self)


def rebase(stage, style):
    for one in stage.subjects:
        kept = {name: getattr(one.cls, name) for name in ("partitioned", "__module__", "__qualname__")}
        one.cls = type(style.__name__, (style,), kept)


async def two_more_starts(stage, words):
    for how in ("killed", "rolling"):
        await stage.tell("save", how)
        await stage.deploy(how)
        words = [*words, how]
        assert await stage.ask("read") == stage.all_are(words)


@pytest.mark.parametrize(
    ("style", "how"),
    [
        case(style, how, quick=style is Converts and how == "rolling")
        for style in (Converts, ConvertsWithVersion, ConvertsWithOldMethod, KeepsBoth)
        for how in DEPLOYS
    ],
)
@on_stage(Probe, Checkpoints)
async def test_a_singleton_becomes_durable(stage, style, how):
    await stage.tell("save", "old")
    rebase(stage, style)
    await stage.deploy(how)
    await two_more_starts(stage, ["old"])


@pytest.mark.long
@pytest.mark.slow
@on_stage(Probe)
async def test_a_state_that_was_handed_over_does_not_return_to_an_emptied_one(stage):
    await stage.tell("save", "old")
    await stage.tell("note", "handed")
    rebase(stage, Converts)
    await stage.deploy("rolling")
    assert await stage.ask("read") == stage.all_are(["old", "handed"])
    await stage.tell("clear")
    await stage.deploy("killed")
    assert await stage.ask("read") == stage.all_are([])


@pytest.mark.long
@pytest.mark.parametrize("first", [Forgets, ConvertsInSteps, ConvertsAtFirstWrite])
@on_stage(Probe)
async def test_the_checkpoint_waits_until_take_over_has_copied_it(stage, first):
    await stage.tell("save", "old")
    for style in (first, Converts):
        rebase(stage, style)
        await stage.deploy("stopped")
        await stage.ask("read")
    await two_more_starts(stage, ["old"])


@pytest.mark.long
@pytest.mark.parametrize("writes", [False, True])
@on_stage(Probe)
async def test_after_a_rollback_only_a_new_checkpoint_is_passed(stage, writes, caplog):
    await stage.tell("save", "old")
    rebase(stage, Converts)
    await stage.deploy("stopped")
    await stage.tell("save", "new")
    rebase(stage, Probe)
    await stage.deploy("stopped")
    await (stage.tell("save", "back") if writes else stage.tell("read"))
    rebase(stage, Converts)
    await stage.deploy("stopped")
    await two_more_starts(stage, ["old", "back" if writes else "new"])
    assert ("has run as a Singleton again" in caplog.text) == writes


@on_stage(DurableProbe)
async def test_a_durable_that_becomes_a_singleton_does_not_start_empty(stage):
    await stage.tell("save", "old")
    rebase(stage, Probe)
    await stage.deploy("stopped")

    async def is_refused(one):
        with pytest.raises(quorate.CallError, match="Make the class a Durable again"):
            await stage.call(one, "read")

    await stage.each(is_refused)
    rebase(stage, DurableProbe)
    await stage.deploy("stopped")
    await two_more_starts(stage, ["old"])


@pytest.mark.long
@pytest.mark.slow
@on_stage(Probe)
async def test_a_checkpoint_that_take_over_does_not_copy_lasts_until_the_first_write(stage, caplog):
    await stage.tell("save", "old")
    rebase(stage, SaysThatItConvertsLate)
    await stage.deploy("stopped")
    await two_more_starts(stage, ["old"])
    assert "has not copied its old checkpoint" in caplog.text


async def is_refused_until_the_class_decides(stage, undecided, decided, words):
    rebase(stage, undecided)
    await stage.deploy("stopped")

    async def is_refused(one):
        with pytest.raises(quorate.CallError, match=r"own_checkpoints = True.*own_checkpoints = False"):
            await stage.call(one, "read")

    await stage.each(is_refused)
    rebase(stage, decided)
    await stage.deploy("stopped")
    await two_more_starts(stage, words)


@pytest.mark.long
@on_stage(Probe)
async def test_a_checkpoint_that_may_have_been_copied_later_is_neither_passed_nor_dropped(stage):
    await stage.tell("save", "old")
    rebase(stage, ConvertsAtFirstWrite)
    await stage.deploy("stopped")
    await stage.tell("save", "new")
    await is_refused_until_the_class_decides(
        stage, ConvertsAtFirstWrite, SaysThatItConvertsLate, ["old", "new"]
    )


async def date_back_to_0_3(stage):
    """Make the checkpoints so far older than the first record of release 0.4."""
    setting = await stage.sim.start(CLIENT, stage.sim.node(CLIENT).store.get(SETTING))
    for change in (Delete(RELEASES), Put(RELEASES, b""), Delete(SETTING), Put(SETTING, setting.value)):
        await stage.sim.start(CLIENT, stage.sim.node(CLIENT).store.txn([], [change]))


class LeavesNoMark(DurableProbe):
    """Stores what a conversion by release 0.3 has left: a checkpoint, and a later state."""

    async def _commit(self):
        await quorate.Singleton.checkpoint(self, ["stale"])


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("style", [ConvertsWithOldMethod, ConvertsAndSaves])
@on_stage(LeavesNoMark)
async def test_a_checkpoint_without_a_mark_is_not_copied_over_a_state(stage, style):
    await stage.tell("save", "old")
    await date_back_to_0_3(stage)
    await is_refused_until_the_class_decides(stage, style, HasConverted, ["old"])


class KeepsBothWithoutMark(KeepsBoth):
    async def _commit(self):
        await quorate.Singleton.checkpoint(self, self.words)


class CountsStarts(KeepsBothByHelper):
    own_checkpoints = True

    def take_over(self, state):
        super().take_over(state)
        self.state.starts += 1


@pytest.mark.long
@pytest.mark.parametrize(
    ("style", "release"), [(KeepsBothByHelper, "0.3"), (CountsStarts, "0.3"), (KeepsBothByHelper, "0.4")]
)
@on_stage(KeepsBothWithoutMark)
async def test_a_durable_gets_its_own_checkpoint_of_an_earlier_release(stage, style, release):
    await stage.tell("save", "old")
    if release == "0.3":
        await date_back_to_0_3(stage)
    rebase(stage, style)
    await stage.deploy("stopped")
    await two_more_starts(stage, ["old"])


@pytest.mark.long
@on_stage(KeepsBoth, CountsStarts)
async def test_a_durable_gets_its_own_checkpoint_at_each_start(stage):
    await two_more_starts(stage, [])
    await stage.deploy("killed")
    assert await stage.ask("read") == stage.all_are(["killed", "rolling"])


@on_stage(Probe)
async def test_an_object_that_retires_as_a_singleton_leaves_no_durable_state(stage):
    await stage.tell("save", "old")
    rebase(stage, Converts)
    await stage.deploy("stopped")
    await stage.tell("save", "new")
    rebase(stage, Probe)
    await stage.deploy("stopped")
    await stage.tell("close")
    await stage.sim.run_for(2)
    rebase(stage, DurableProbe)
    await stage.deploy("stopped")
    assert await stage.ask("read") == stage.all_are([])
