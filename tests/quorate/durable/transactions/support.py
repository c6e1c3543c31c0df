"""Objects that run the function that a test gives them, as a message of each kind, on one simulated node."""

import asyncio
import inspect
from dataclasses import dataclass, field
from functools import wraps

import quorate
from quorate.jepsen_like import Simulation, simulate
from tests.quorate.durable.stores.support import Database

CODE = []


class Refusal(Exception):
    pass


@dataclass
class Purse:
    cents: int = 0
    tags: list[str] = field(default_factory=list)
    rows: quorate.Table[int, list[int]] = field(default_factory=quorate.Table)


class Scripted:
    idle_after_s = None

    @quorate.raises(Refusal)
    def plain(self, number, *args):
        return CODE[number](self, *args)

    @quorate.raises(Refusal)
    async def awaited(self, number, *args):
        result = CODE[number](self, *args)
        return await result if inspect.isawaitable(result) else result

    @quorate.reentrant
    @quorate.raises(Refusal)
    async def beside(self, number, *args):
        return await self.awaited(number, *args)

    async def items(self, number):
        async for item in CODE[number](self):
            yield item

    @quorate.reentrant
    async def items_beside(self, number):
        async for item in CODE[number](self):
            yield item

    def handle_info(self, number):
        return CODE[number](self)

    handle_continue = handle_info

    def stop(self):
        raise quorate.Exit("normal", reply=None)


class Typed(Scripted, quorate.Durable[Purse]):
    def read(self):
        return {name: value for name, value in vars(self.state).items() if value}


class Ear(quorate.GenServer):
    def __init__(self):
        self.got = []

    def hear(self, what):
        self.got.append(what)

    handle_info = hear

    @quorate.idempotent
    def heard(self):
        return self.got

    @quorate.idempotent
    async def each(self):
        for what in self.got:
            yield what


class OneEar(Ear, quorate.Singleton): ...


def numbered(code):
    CODE.append(code)
    return len(CODE) - 1


class Bench:
    def __init__(self, node, kind, database, ref):
        self.node, self.kind, self.database = node, kind, database
        self.ref = ref.within(100)

    def do(self, code, *args, how="awaited", key=None):
        """Begin the call now."""
        ref = self.ref if key is None else self.ref.once(key)
        number = CODE.index(code) if code in CODE else numbered(code)
        return asyncio.ensure_future(ref.call(getattr(self.kind, how), number, *args))

    async def stored(self):
        """The state, which has to be the same after a restart."""
        await asyncio.sleep(2)
        before = await self.ref.call(self.kind.read)
        await self.ref.call(self.kind.stop)
        assert await self.ref.call(self.kind.read) == before
        return before


def on_bench(kind=None, *, alone=False):
    """The test gets a `Bench` for this class, or for its parameter `kind`: with an entity, or a singleton if `alone`."""

    def decorate(test):
        @wraps(test)
        def run(**arguments):
            async def main():
                cls, database = kind or arguments["kind"], Database()
                async with Simulation(seed=1, nodes=1, exports=[cls, OneEar, Refusal], start=False) as sim:
                    sim.configure("n1", states=database)
                    sim.restart("n1")
                    await sim.run_for(2)
                    node = sim.node("n1")
                    ref = await node.singleton(quorate.Name(cls, "x")) if alone else node.entity(cls, "x")
                    bench = Bench(node, cls, database, ref)
                    await bench.ref.call(cls.read)
                    await sim.start("n1", test(bench, **arguments))

            try:
                simulate(main)
            finally:
                CODE.clear()

        run.__signature__ = inspect.Signature(list(inspect.signature(test).parameters.values())[1:])
        return run

    return decorate
