"""Objects that show the world when they start and stop."""

import asyncio
from dataclasses import dataclass, field
from typing import NamedTuple

import quorate


class Start(NamedTuple):
    node: str
    fence: int
    at: float


class Probe(quorate.Singleton):
    """Its state is a list of words. `save` makes a checkpoint. In a subclass with `reconcile`, `note` replies before its save."""

    idle_after_s = None

    def __init__(self, world):
        self.world = world

    def take_over(self, state):
        world, node = self.world, self.world.sim.short(self.pid.node)
        world.tries[self.name].append(Start(node, self.fence, world.sim.now))
        if node == world.broken:
            raise OSError("the tool is missing")
        self.words = list(state or [])

    def hand_over(self):
        return self.words

    def note(self, word):
        self.words.append(word)

    async def save(self, word):
        self._put(word)
        await self._commit()

    async def save_slowly(self, word, takes_s):
        self._put(word)
        await asyncio.sleep(takes_s)
        await self._commit()

    def read(self):
        """Long words are cut, so that the reply stays small."""
        return [word[:20] for word in self._words()]

    def fail(self):
        raise OSError("the tool has failed")

    async def close(self):
        await self.retire()

    async def ring_in(self, after_s):
        await self.set_reminder(self.ring, after_s=after_s)

    def ring(self):
        self.world.rings[self.name].append(self.world.sim.now)

    def _words(self):
        return self.words

    def _put(self, word):
        self.words.append(word)

    async def _commit(self):
        await self.checkpoint(self.words)


class Reconciles(Probe):
    """Shows what it is offered, and merges nothing."""

    def reconcile(self, parked):
        self.world.offered[self.name].append((parked.state, parked.base))


@dataclass
class DurableProbeState:
    words: list[object] = field(default_factory=list)


class DurableProbe(Probe, quorate.Durable[DurableProbeState]):
    """Saves each change, also that of `note`."""

    hand_over = quorate.Singleton.hand_over

    def note(self, word):
        self._put(word)

    def fail(self):
        raise quorate.Exit("the tool has failed")  # an error would only undo the message

    def _words(self):
        return self.state.words

    def _put(self, word):
        self.state.words.append(word)

    async def _commit(self):
        pass
