"""The application whose data is checked in. Every release runs it, so it must not change in a way that its data would notice."""

from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from typing import Any

import quorate
from quorate.core import RealNetwork, real_runtime

VALUES = (
    None,
    True,
    -(2**70),
    1.5,
    "ü",
    b"\0",
    [1, (2,)],
    {"k": frozenset({3})},
    datetime(2024, 1, 2, tzinfo=UTC),
)
KEYS = ("ledger", "größe/東京", ("cart", 17), 42, b"\0\xff")
LARGE = "a state that no checkpoint can take " * 40_000
ALONE = "alone@127.0.0.1:9000"


@dataclass(frozen=True)
class Books:
    owner: Any
    entries: Any = VALUES


class Holder(quorate.GenServer):
    pass


class Plain(quorate.Singleton[Books]):
    def take_over(self, state):
        self.books = state

    def hand_over(self):
        return self.books

    async def put(self, books, *, durably=True):
        self.books = books
        if durably:
            await self.checkpoint(books)

    def get(self):
        return self.books

    def place(self):
        return self.pid.node, self.fence


class Merging(Plain):
    """Keeps what `reconcile` gets beside its own state."""

    merged = ()

    def reconcile(self, parked):
        self.merged += ((parked.state, parked.node),)

    def reconciled(self):
        return self.merged


@dataclass(frozen=True)
class Note:
    text: str


class Scripted(Plain):
    """Stands for a class of the script that was started, as `Note` does."""


Note.__module__ = Scripted.__module__ = "__main__"
EXPORTS = [Books, Plain, Merging]

if hasattr(quorate, "Durable"):

    class Shared(Plain):
        partitioned = True

    @dataclass
    class Shelves:
        rows: quorate.Table[Any, Books]
        books: Books | None = None
        rung: str | None = None

    class Cart(quorate.Durable[Shelves]):
        async def fill(self, owner):
            await self.set_reminder(self.ring, "never", after_s=100 * 365 * 86400, every_s=3600, name="far")
            self.state.books = Books(owner)
            self.state.rows = {key: Books(key) for key in KEYS}

        async def arm(self, after_s):
            await self.set_reminder(self.ring, "due", after_s=after_s)

        def ring(self, why):
            self.state.rung = why

        async def get(self):
            far = "far" in await self.list_reminders()
            return self.state.books, dict(self.state.rows), far

        def rung(self):
            return self.state.rung

    @dataclass
    class Runs:
        runs: list[int] = field(default_factory=list)

    class Hourly(quorate.Durable[Runs]):
        @quorate.cron("0 * * * *", tz="UTC", missed="all")
        async def tick(self, at):
            async with quorate.transaction():
                self.state.runs.append(int(at.timestamp()) // 3600)

        def runs(self):
            return self.state.runs

    EXPORTS += [Shared, Cart, Hourly]


def filled(owner):
    """What `Cart.get` returns after `fill`."""
    return Books(owner), {key: Books(key) for key in KEYS}, True


async def singleton(node, kind, key, **placement):
    return (await node.singletons.get(quorate.Name(kind, key), **placement)).within(60)


class AnyPort(RealNetwork):
    """A directory is bound to the address of its node. A node that is alone can listen elsewhere, because nobody dials it."""

    async def create_server(self, factory, host, port, **more):
        return await super().create_server(factory, host, 0, **more)


def alone(directory, states):
    """A real node, because a simulation has no SQLite files."""
    runtime = replace(real_runtime(directory), network=AnyPort())
    return quorate.Node(
        ALONE, cookie="only for released data", exports=EXPORTS, states=states, runtime=runtime
    )
