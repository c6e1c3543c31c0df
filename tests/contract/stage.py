"""A simulated cluster for the contract: one voter, which is also the client, and three workers. It uses the public API alone.

With the store in a database, the client has no vote.
"""

import asyncio
import functools
import inspect
import itertools
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field

import quorate
from quorate.jepsen_like import Simulation, simulate
from quorate.presets import GRACE_S

from .ledgers import World

KINDS = ("singleton", "partitioned", "entity")
CLIENT, FIRST, SECOND, THIRD = "store", "first", "second", "third"
WORKERS = (FIRST, SECOND, THIRD)
CALL_S = 90.0
DEPLOYS = ("rolling", "stopped", "killed")
STORE = "raft"  # see `conftest.py`


@dataclass
class Subject:
    """One object under test, and what its clients know of it."""

    kind: str
    cls: type
    key: str
    acknowledged: set = field(default_factory=set)
    refused: set = field(default_factory=set)
    deleted: set = field(default_factory=set)


def subject_of(kind, style, **attributes):
    """A subject with a class of its own, so that it shares its partition with no other."""
    key = f"{kind}/{style.__name__}"
    attributes |= {"partitioned": kind == "partitioned", "__module__": "shop", "__qualname__": key}
    return Subject(kind, type(style.__name__, (style,), attributes), key)


def subjects_of(*styles, **attributes):
    """A subject of each kind for each style."""
    return [subject_of(kind, style, **attributes) for kind, style in itertools.product(KINDS, styles)]


class Stage:
    def __init__(self, sim, subjects):
        self.sim = sim
        self.world = World(sim)
        self.subjects = subjects
        self.ids = itertools.count(1)

    @property
    def singletons(self):
        return self.sim.node(CLIENT).singletons

    def export(self, formerly=None, nodes=WORKERS):
        """Have nodes export the subjects' classes from their next start on. `formerly` has earlier names by key."""
        for node in nodes:
            exports = quorate.Exports()
            for one in self.subjects:
                exports.export(
                    quorate.factory(one.cls, self.world), formerly=(formerly or {}).get(one.key, ())
                )
            self.sim.configure(node, exports=[exports])

    async def start(self, *nodes):
        for node in nodes:
            self.sim.restart(node)
        for node in nodes:
            await self.sim.up(node)
            await self.sim.start(node, self.sim.node(node).ready(timeout_s=CALL_S))
        await self.sim.run_for(1)

    async def deploy(self, how):
        """Restart the first two workers with the subjects' present classes: "rolling", "stopped" together, or "killed"."""
        self.export()
        for workers in [(FIRST,), (SECOND,)] if how == "rolling" else [(FIRST, SECOND)]:
            if how == "killed":
                for worker in workers:
                    self.sim.kill(worker)
            else:
                await asyncio.gather(*map(self.sim.stop, workers))
            await self.start(*workers)
        await self.sim.run_for(5)

    def cut_from_store(self, worker):
        if self.sim.has_database:
            self.sim.database.trouble("silent", nodes=[worker])
        else:
            self.sim.cut(worker, CLIENT)

    @contextmanager
    def slow_writes(self, seconds):
        if self.sim.has_database:
            with self.sim.database.trouble("slow", calls=["append"], delay_s=seconds):
                yield
            return
        disk = self.sim.disk(CLIENT)
        usual_s, disk.latency_s = disk.latency_s, seconds
        yield
        disk.latency_s = usual_s

    async def ref(self, one, via=CLIENT):
        node = self.sim.node(via)
        if one.kind == "entity":
            return node.entity(one.cls, one.key)
        return await node.singleton(quorate.Name(one.cls, one.key))

    def call(self, one, method, *args, via=CLIENT, within=CALL_S):
        async def call():
            return await (await self.ref(one, via)).within(within).call(getattr(one.cls, method), *args)

        return self.sim.start(via, call())

    async def each(self, act, subjects=None):
        return await asyncio.gather(*map(act, self.subjects if subjects is None else subjects))

    async def ask(self, method, *args, subjects=None):
        """Call the subjects concurrently. Returns by key the reply, or the class of the error."""

        async def outcome(one):
            try:
                return one.key, await self.call(one, method, *args)
            except quorate.QuorateError as error:
                return one.key, type(error)

        return dict(await self.each(outcome, subjects))

    async def tell(self, method, *args, subjects=None):
        """Call the subjects concurrently. No call may fail."""
        await self.each(lambda one: self.call(one, method, *args), subjects)

    def seen(self, look):
        """`look(key)` by key, to compare with `all_are` or `by_kind`."""
        return {one.key: look(one.key) for one in self.subjects}

    def all_are(self, value):
        return {one.key: value for one in self.subjects}

    def by_kind(self, **values):
        return {one.key: values[one.kind] for one in self.subjects}

    async def until_on(self, worker):
        await self.until(lambda: all(self.owner(one) == worker for one in self.subjects))

    async def until(self, done, limit_s=CALL_S, step_s=0.05):
        until = self.sim.now + limit_s
        while not done():
            assert self.sim.now < until, "it did not happen"
            await self.sim.run_for(step_s)

    def owned_as(self, one):
        return self.singletons.partition_of(one.cls, one.key) if one.kind == "entity" else one.key

    def owner(self, one):
        owner = self.singletons.status_of(self.owned_as(one)).owner
        return owner and self.sim.short(owner)

    async def pin(self, worker):
        """Have all subjects run on a worker while that is alive."""
        full = self.sim.full(worker)
        await self.each(lambda one: self.sim.start(CLIENT, self.singletons.move(self.owned_as(one), full)))

    async def steer(self, action):
        """`pause` or `resume` all that are no entities."""
        act = getattr(self.singletons, action)
        named = [one for one in self.subjects if one.kind != "entity"]
        await self.each(lambda one: self.sim.start(CLIENT, act(one.key)), named)


@asynccontextmanager
async def staged(subjects, *, seed=1, **options):
    """A cluster in which the subjects are placed on the first worker. The second one runs too, and the third does not."""
    async with Simulation(seed=seed, nodes=(CLIENT, *WORKERS), members=3, store=STORE, start=False) as sim:
        stage = Stage(sim, subjects)
        for node in sim.names:
            sim.configure(node, **options)
        sim.configure(CLIENT, weight=0)
        stage.export()
        await stage.start(CLIENT, FIRST)
        await stage.each(lambda one: sim.start(CLIENT, stage.ref(one)))
        await sim.run_for(1)
        await stage.pin(FIRST)
        await stage.until_on(FIRST)
        await stage.start(SECOND)
        yield stage


def on_stage(*styles, grace_s=GRACE_S, **attributes):
    """Make a test of `async def test(stage, ...)`, with a subject of each kind for each style. No fence of a probe may fall."""

    def decorate(story):
        @functools.wraps(story)
        def test(**parameters):
            async def main():
                async with staged(subjects_of(*styles, **attributes), grace_s=grace_s) as stage:
                    await story(stage, **parameters)
                    fences = stage.seen(lambda key: [start.fence for start in stage.world.tries[key]])
                    assert fences == {key: sorted(some) for key, some in fences.items()}

            simulate(main)

        test.__signature__ = inspect.Signature(list(inspect.signature(story).parameters.values())[1:])
        return test

    return decorate
