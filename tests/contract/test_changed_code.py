"""A deploy renames or moves classes that have `name=`, and their types. Two more starts follow. No state is lost."""

import enum
from dataclasses import dataclass, make_dataclass
from itertools import product

import pydantic
import pytest

import quorate
from quorate.jepsen_like import simulate

from .probes import DurableProbe, DurableProbeState, Probe
from .stage import CLIENT, DEPLOYS, FIRST, KINDS, SECOND, Subject, staged

FIRST_VERSION = ("shop", "")


def frozen(module, name, **fields):
    kind = make_dataclass(name, list(fields.items()), frozen=True)
    kind.__module__ = module
    return kind


class Typed(Probe):
    """Keeps each word in a dataclass, which has a model, which has an enum."""

    def entry(self, word):
        entry, detail, plan = self.state_types[:3]
        return entry(word, detail(plan=plan.PRO))

    def _put(self, word):
        super()._put(self.entry(word))

    def read(self):
        assert all(one == self.entry(one.word) for one in self._words())
        return [one.word for one in self._words()]

    async def plan(self, word, after_s):
        await self.set_reminder(self.due, self.entry(word), after_s=after_s)

    async def due(self, entry):
        await self.save(entry.word)


@dataclass
class Orders(DurableProbeState):
    orders: int = 0


class HasOrders(quorate.Durable[Orders]): ...


class TypedValue(HasOrders, Typed, DurableProbe):
    """Only its reminders and its kept replies store the names of types."""

    def _put(self, word):
        self.state.words.append(word)

    def _words(self):
        return [self.entry(word) for word in self.state.words]

    def order(self, plan):
        self.state.orders += 1
        return self.entry(self.state.orders)


def version(module, prefix):
    """The subjects of one version."""
    plan = enum.Enum(prefix + "Plan", "PRO FREE", module=module)
    detail = pydantic.create_model(
        prefix + "Detail", __module__=module, __config__={"frozen": True}, plan=(plan, ...)
    )
    types = (frozen(module, prefix + "Entry", word=str, detail=detail), detail, plan)
    subjects = []
    for kind, style in product(KINDS, (Typed, TypedValue)):
        key = kind.title() + style.__name__
        members = {"partitioned": kind == "partitioned", "__module__": module, "state_types": types}
        subjects.append(Subject(kind, type(prefix + key, (style,), members, name=key), key))
    return subjects


def play(story, subjects):
    async def main():
        async with staged(subjects) as stage:
            await stage.tell("save", "old")
            await story(stage)

    simulate(main)


async def order(stage):
    """Make the same call with a key. Returns the numbers of the orders."""

    async def call(one):
        ref = (await stage.ref(one, SECOND)).within(30).once("order")
        return (await ref.call(one.cls.order, one.cls.state_types[2].PRO)).word

    durable = [one for one in stage.subjects if issubclass(one.cls, quorate.Durable)]
    return set(await stage.each(lambda one: stage.sim.start(SECOND, call(one)), durable))


@pytest.mark.long
@pytest.mark.parametrize("how", DEPLOYS)
def test_states_reminders_and_kept_replies_survive_a_move(how):
    async def story(stage):
        await stage.tell("plan", "due", 60)
        assert await order(stage) == {1}
        stage.subjects, words = version("shop.models", ""), ["old"]
        for start in (how, "killed", "rolling"):
            await stage.deploy(start)
            assert await stage.ask("read") == stage.all_are(words)
            assert await order(stage) == {1}
            await stage.tell("save", start)
            words.append(start)
        await stage.sim.run_for(45)
        assert await stage.ask("read") == stage.all_are([*words, "due"])

    play(story, version(*FIRST_VERSION))


@pytest.mark.long
def test_a_renamed_type_is_refused_until_formerly_names_it():
    async def story(stage):
        stage.subjects = version("shop", "New")
        await stage.deploy("stopped")
        for one in stage.subjects:
            if issubclass(one.cls, quorate.Durable):  # a model stores no names of types
                assert await stage.call(one, "read") == ["old"]
                continue
            with pytest.raises(quorate.QuorateError, match=r"formerly=\[.{1,3}shop\."):
                await stage.call(one, "read")
        for worker in (FIRST, SECOND):
            for kind in stage.subjects[0].cls.state_types:
                stage.sim.node(worker).export(kind, formerly=["shop." + kind.__name__.removeprefix("New")])
        await stage.sim.run_for(15)
        assert await stage.ask("read") == stage.all_are(["old"])

    play(story, version(*FIRST_VERSION))


def singletons(**classes):
    """Subjects by key. Each is the name of a class and its base."""
    made = {one: type(one[0], one[1:], {"__module__": "shop"}) for one in classes.values()}
    return [Subject("singleton", made[one], key) for key, one in classes.items()]


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize(
    ("classes", "why"),
    [
        ({"x": ("Left", Probe), "y": ("Old", Probe)}, "still in use"),
        ({"x": ("New", Probe)}, "no deploy has said so"),
    ],
)
def test_a_class_gets_no_singleton_of_another_one(classes, why):
    async def story(stage):
        [old] = stage.subjects
        other = Subject("singleton", old.cls, "y")
        await stage.call(other, "save", "old")
        stage.subjects = singletons(**classes)
        await stage.deploy("stopped")
        asking = stage.sim.start(CLIENT, stage.ref(stage.subjects[0]))
        with pytest.raises(quorate.SingletonConflict, match=rf"{why}.*name='shop.Old'"):
            await asking
        stage.subjects = [old]
        await stage.deploy("stopped")
        assert await stage.ask("read", subjects=[old, other]) == {"x": ["old"], "y": ["old"]}

    play(story, singletons(x=("Old", Probe)))
