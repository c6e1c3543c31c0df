"""One ledger, written in each way that a user can keep state.

A change enters an id twice, as a debit and as a credit, and waits in between. So a lost change shows as a missing id, and half a
change as an id on one side only.
"""

import asyncio
from collections import Counter, defaultdict
from contextlib import suppress
from dataclasses import dataclass

import quorate


class World:
    """What is outside the cluster. It steers the ledgers and the probes, and sees what they do."""

    def __init__(self, sim):
        self.sim = sim
        self.midway_s = 0.0  # between the debit and the credit
        self.start_s = 0.0  # of `take_over`
        self.padding = ""  # is saved with each change
        self.midway = set()  # ledgers that have begun a change
        self.saving = set()  # ledgers that have made one
        self.starts = Counter()
        self.acts = defaultdict(list)  # by ledger: (node, fence), in the order of time
        self.told = defaultdict(set)  # ids that a ledger has called durable, other than by a reply
        self.broken = None  # the worker on which probes fail to start
        self.tries = defaultdict(list)  # by probe: each `Start`, also those that failed
        self.terminated = set()  # objects whose `terminate` has ended
        self.offered = defaultdict(list)  # by probe: (state, base) of each `reconcile`
        self.rings = defaultdict(list)  # by probe: the times at which its reminder was delivered
        self.pids = {}  # by probe: its latest process
        self.pools = {}  # by probe: the pool that it has taken a connection from


class Ledger(quorate.Singleton):
    """What all ledgers have in common. `add` acknowledges an id, and `read` returns the debits and the credits."""

    idle_after_s = None
    keeps = True  # acknowledged ids
    has_jobs = False

    def __init__(self, world):
        self.world = world
        self.debits, self.credits = [], []

    async def take_over(self, state):
        self.world.starts[self.name] += 1
        self._act()
        self.debits, self.credits = map(list, (state or [[], []])[:2])
        await asyncio.sleep(self.world.start_s)

    def read(self):
        self._act()
        return sorted(self.debits), sorted(self.credits)

    def fail(self):
        raise OSError("the tool has failed")

    async def close(self):
        await self.retire()

    def close_soon(self):
        self.closing = asyncio.create_task(self.retire())

    async def close_but_not_after_all(self, after_s):
        self.close_soon()
        await asyncio.sleep(after_s)
        self.closing.cancel()

    def _act(self):
        self.world.acts[self.name].append((self.pid.node, self.fence))

    async def _change(self, debit, credit):
        self._act()
        debit()
        self.world.midway.add(self.name)
        await asyncio.sleep(self.world.midway_s)
        self._act()
        credit()
        self.world.saving.add(self.name)


class Stateless(Ledger):
    keeps = False

    async def add(self, id_):
        await self._change(list, list)


class Checkpoints(Ledger):
    """Changes its memory, then saves it. It has no `hand_over`."""

    async def add(self, id_):
        await self._change(lambda: self.debits.append(id_), lambda: self.credits.append(id_))
        await self.checkpoint([self.debits, self.credits, self.world.padding])


class HandsOver(Checkpoints):
    def hand_over(self):
        return [self.debits, self.credits]


class SavesFirst(HandsOver):
    """Saves, then changes its memory. So its memory can be older than the store."""

    async def add(self, id_):
        debits, credits = [*self.debits], [*self.credits]
        await self._change(lambda: debits.append(id_), lambda: credits.append(id_))
        await self.checkpoint([debits, credits, self.world.padding])
        self.debits, self.credits = debits, credits


class SavesFirstAndRuns(SavesFirst):
    async def run(self):
        await asyncio.Event().wait()


@dataclass
class Books:
    debits: quorate.Table[object, str]
    credits: quorate.Table[object, str]


class DurableByCall(Ledger, quorate.Durable[Books]):
    async def add(self, id_):
        await self._enter(id_)

    @quorate.reentrant
    async def close_but_not_after_all(self, after_s):
        """In any other method, the commit would retire it, and no task."""
        await super().close_but_not_after_all(after_s)

    def read(self):
        self._act()
        return sorted(self.state.debits), sorted(self.state.credits)

    async def _enter(self, id_):
        await self._change(lambda: self._put("debits", id_), lambda: self._put("credits", id_))

    def _put(self, side, id_):
        getattr(self.state, side)[id_] = self.world.padding


class DurableByRun(DurableByCall):
    """Its reply acknowledges nothing. `run` makes the change, and tells the world when it is saved."""

    keeps = False

    def __init__(self, world):
        super().__init__(world)
        self.queue = asyncio.Queue()

    def add(self, id_):
        self.queue.put_nowait(id_)

    async def run(self):
        while True:
            id_ = await self.queue.get()
            with suppress(quorate.QuorateError):
                async with quorate.transaction():
                    await self._enter(id_)
                self.world.told[self.name].add(id_)


class DurableByJob(DurableByCall):
    """Enters each of its times. So its ids have no gap."""

    keeps = False
    has_jobs = True

    def add(self, id_):
        pass

    @quorate.every(2, missed="all")
    async def bill(self, at):
        async with quorate.transaction():
            await self._enter(int(at.timestamp()) // 2)


class DurableByReminder(DurableByCall):
    """Its reply acknowledges a reminder, which makes the change."""

    async def add(self, id_):
        await self.set_reminder(self.enter, id_, after_s=0, name=str(id_))

    async def enter(self, id_):
        await self._enter(id_)


class DurableByReminderThatGoesOn(DurableByReminder):
    """The reminder commits its own successor before it makes the change."""

    async def enter(self, id_):
        await self.set_reminder(self.read, after_s=1e6, name=str(id_))
        await quorate.commit()
        await self._enter(id_)


STYLES = (
    Stateless,
    Checkpoints,
    HandsOver,
    SavesFirst,
    SavesFirstAndRuns,
    DurableByCall,
    DurableByRun,
    DurableByJob,
    DurableByReminder,
    DurableByReminderThatGoesOn,
)
