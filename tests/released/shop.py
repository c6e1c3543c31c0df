"""The application whose data 0.3.0 has written on real stores. It must not change in a way that its data would notice."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from decimal import Decimal
from enum import Enum

import quorate
from quorate.core import real_runtime

from .program import ALONE, KEYS, AnyPort, Books, Cart, Plain, Shared, singleton

CENTURY_S = 100 * 365 * 86400
ROWS = 3000  # enough for buckets that are split
# The name of the folder or schema, `store` and `states`.
SETUPS = {
    "raft": ("raft", None),
    "raft_voters": ("raft", "voters"),
    "sqlite": ("sqlite://{folder}/store.db", None),
    "sqlite_states": ("sqlite://{folder}/store.db", "sqlite://{folder}/states.db"),
    "postgresql": ("{database}", None),
    "postgresql_states": ("{database}", "{database}"),
}


class Size(Enum):
    SMALL = "s"


@dataclass(frozen=True)
class Line:
    price: Decimal
    size: Size = Size.SMALL


@dataclass
class Lines:
    lines: quorate.Table[int, Line]
    rung: tuple[Line | None, int] = (None, 0)


class Order(quorate.Durable[Lines], name="order"):
    state_types = (Line, Size)
    once_for_s = CENTURY_S

    async def fill(self):
        await self.set_reminder(self.ring, Line(Decimal(7)), every_s=1)
        self.state.lines = {number: Line(Decimal(number)) for number in range(ROWS)}

    def add(self):
        count = len(self.state.lines)
        self.state.lines[count] = Line(Decimal(count))
        return Line(Decimal(count))

    def ring(self, line):
        self.state.rung = line, self.fence

    def rung_here(self):
        line, fence = self.state.rung
        return line if fence == self.fence else None

    def lines(self):
        return dict(self.state.lines)


class NeverBoots:
    """A back end that only notes what the pool's manager wants."""

    def __init__(self):
        self.started, self.groups = [], set()

    async def start(self, launch):
        self.started.append(launch.id)

    async def stop(self, id):
        pass

    async def list(self, group):
        self.groups.add(group)
        return list(self.started)


POLLED, BACKEND = [], NeverBoots()


@quorate.only_one("mail/poller")
async def poll(own):
    await own.checkpoint(own.state or Books("cursor"))
    POLLED.append(own.state)
    await asyncio.Event().wait()


@quorate.cron("0 3 1 1 *", name="yearly")
async def yearly():
    pass


EXPORTS = [Books, Line, Size, Plain, Shared, Cart, Order, poll, yearly, quorate.Pool("work", BACKEND, min=1)]


@asynccontextmanager
async def shop(setup, folder, server, exports=EXPORTS):
    """A real node. `server` is the address of PostgreSQL."""
    places = {"folder": folder / setup, "database": f"{server}&schema={setup}"}
    store, states = (one and one.format(**places) for one in SETUPS[setup])
    settings = {"store": store, "states": states, "cookie": "only for released data", "exports": exports}
    POLLED.clear()
    BACKEND.started.clear()
    if store == "raft":
        node = quorate.Node(
            ALONE, runtime=replace(real_runtime(folder / setup), network=AnyPort()), **settings
        )
    else:
        node = quorate.Node(**settings)
    async with node:
        await node.ready()
        yield node


async def until(probe):
    async with asyncio.timeout(60):
        while not (found := await probe()):  # noqa: ASYNC110 - a release has no event for these
            await asyncio.sleep(0.05)
    return found


async def loop_runs():
    return POLLED


async def fill(node):
    """Returns what only this run knows."""

    async def runner_is_recorded():
        return BACKEND.started

    async def job_has_run():
        return [job.last_at for job in await node.jobs.list() if job.last_at and job.state != "running"]

    fences = []
    for key in KEYS:
        plain = await singleton(node, Plain, key)
        for ref in (plain, await singleton(node, Shared, ("shared", key)), node.entity(Plain, key)):
            await ref.call(Plain.put, Books(key))
        fences.append((await plain.call(Plain.place))[1])
        await node.entity(Cart, key).call(Cart.fill, key)
    await (await singleton(node, Cart, "durable")).call(Cart.fill, "durable")
    await node.entity(Cart, "deleted").call(Cart.fill, "deleted")
    await node.entities(Cart).delete("deleted")
    await (await singleton(node, Plain, "paused")).call(Plain.put, Books("paused"))
    await node.singletons.pause("paused")
    for order in await orders(node):
        await order.call(Order.fill)
        await order.once("first").call(Order.add)
    for probe in (loop_runs, runner_is_recorded, node.jobs.list):
        await until(probe)
    await node.jobs.run_now("yearly")
    (last_run,) = await until(job_has_run)
    await node.jobs.pause("yearly")
    return {"fences": fences, "last run": str(last_run)}


async def orders(node):
    return node.entity(Order, 1).within(60), await singleton(node, Order, "order")
