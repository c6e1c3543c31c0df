"""Bugs in the copy of a state and in its merge, a context manager each, and for each a probe that returns whether the library is right."""

from contextlib import suppress
from unittest.mock import patch

import quorate
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.singletons.shards.by_key import StatesByKey
from quorate.registry.singletons.shards.copy import Copy, _Waiting


def crash_drops_the_copy():
    """An object that crashes starts again from its last save."""

    async def flush(self):
        self.close()

    return patch.object(Copy, "flush", flush)


def half_a_message_is_kept():
    """The memory is copied once more when a message fails or is cut off."""
    spoil = Copy.spoil

    def copy_first(self):
        if not (self.is_over or self.is_spoilt or self.is_merging):
            with suppress(Exception):
                self._take()
        spoil(self)

    return patch.object(Copy, "spoil", copy_first)


def reply_before_its_save():
    """In a class without `reconcile`, a reply leaves when its save begins."""
    return patch.object(Copy, "hold", lambda self, answer: self._keep(_Waiting(answer, needs_save=False)))


def merge_without_saves():
    """A merge is handled like any message, and so is saved in the background."""

    async def merge(self, reconcile, fence):
        self.is_merging = self.is_reconciling = True
        try:
            await reconcile()
        except BaseException:
            self.spoil()
            raise
        finally:
            self.is_merging = self.is_reconciling = False
        self._one.hold_merge(fence)
        self._replace(self._read())

    return patch.object(Copy, "merge", merge)


def first_state_ignored():
    """A singleton starts while the empty record of its last life is being deleted."""
    return patch.object(StatesByKey, "_is_being_written", lambda *_: False)


class Words(quorate.Singleton[list[str]], name="words"):
    def take_over(self, state):
        self.words = state or []

    def hand_over(self):
        return self.words

    def add(self, word):
        self.words.append(word)

    def fail(self):
        self.words.append("half")
        raise ValueError

    def read(self):
        return sorted(self.words)


class Merging(Words, name="words"):
    def reconcile(self, parked):
        self.words += [word for word in parked.state if word not in (parked.base or ())]


def _words_after(story, kind):
    """The story begins with the singleton on n5. It gets a function that calls it from a node."""

    async def main():
        async with Simulation(seed=1, nodes=5, exports=[kind]) as sim:

            async def call(node, method, *args):
                ref = await sim.node(node).singleton(quorate.Name(kind, "w"))
                return await ref.within(20).call(method, *args)

            for name in sim.names:
                await sim.node(name).ready()
            await sim.node("n1").singletons.get(quorate.Name(kind, "w"), pin=sim.full("n5"))
            await call("n1", Words.read)
            await story(sim, lambda node, *rest: sim.start(node, call(node, *rest)))
            return await call("n1", Words.read)

    return simulate(main)


def a_failed_call_changes_nothing():
    async def story(sim, call):
        await call("n1", Words.add, "whole")
        with suppress(quorate.RemoteError):
            await call("n1", Words.fail)

    return _words_after(story, Merging) == ["whole"]


def a_reply_outlasts_its_node():
    acknowledged = []

    async def story(sim, call):
        sim.isolate("n5")
        with suppress(quorate.CallError):
            await call("n5", Words.add, "a")
            acknowledged.append("a")
        sim.kill("n5")
        await sim.run_for(8)

    return _words_after(story, Words) == acknowledged


def a_merge_outlasts_its_node():
    async def story(sim, call):
        await call("n1", Words.add, "first")
        sim.isolate("n5")
        await sim.run_for(6)
        await sim.node("n1").singletons.move("w", sim.full("n4"))
        await sim.run_for(6)
        await call("n4", Words.add, "second")
        sim.heal()
        while "first" not in await call("n4", Words.read):
            await sim.run_for(0.05)
        sim.kill("n4")
        await sim.run_for(8)

    return _words_after(story, Merging) == ["first", "second"]


def a_singleton_that_is_created_again_has_its_first_state():
    from tests.registry.singletons.test_created_again import GAMES, first_states

    return simulate(first_states) == GAMES
