"""Writes of a `Durable`, beside the `UPDATE` that each replaces."""

import asyncio
import itertools
import sqlite3
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import asyncpg

import quorate
from benchmarks.harness import Figure, Round, Row, Target
from benchmarks.peers import postgres
from benchmarks.site import Site, Voters, Worker, spread
from benchmarks.worker import LIMIT_S, Host, for_each, rate, until

ENTITIES = 64
TABLE = f"""
    CREATE TABLE accounts (id int PRIMARY KEY, balance bigint NOT NULL);
    INSERT INTO accounts SELECT generate_series(0, {ENTITIES - 1}), 0
"""
SQLITE_TABLE = """
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = FULL;
    CREATE TABLE accounts (id integer PRIMARY KEY, balance bigint NOT NULL)
"""
UPDATE = "UPDATE accounts SET balance = balance + $2 WHERE id = $1 RETURNING balance"


class Account(quorate.Durable, name="account"):
    def add(self, amount: int) -> int:
        self.state["balance"] = balance = self.state.get("balance", 0) + amount
        return int(balance)


@dataclass
class Balance:
    balance: int = 0


class TypedAccount(quorate.Durable[Balance], name="typed account"):
    def add(self, amount: int) -> int:
        self.state.balance += amount
        return self.state.balance


async def open_accounts(host: Host, first: int, end: int, step: int = 1) -> None:
    def add(key: int) -> Awaitable[int]:
        return host.node.entity(Account, key).within(LIMIT_S).call(Account.add, 0)

    await for_each(add, range(first, end, step), ENTITIES)


def _share(client: int, clients: int, entities: int) -> Iterator[int]:
    return itertools.cycle(range(client % entities, entities, clients))


async def write(
    host: Host, own: list[int], clients: int, seconds: float, entities: int = ENTITIES, keyed: bool = False
) -> float:
    """Run the clients with the numbers `own`. Each goes round its share of the entities."""
    entity, keys = host.node.entity, host.kept.setdefault("keys", itertools.count())

    def add(share: Iterator[int]) -> Awaitable[int]:
        ref = entity(Account, next(share))
        return (ref.once(next(keys)) if keyed else ref).call(Account.add, 1)

    return await rate([partial(add, _share(one, clients, entities)) for one in own], seconds)


async def write_one_key(host: Host, clients: int, seconds: float) -> float:
    return await rate(
        [lambda: host.node.entity(TypedAccount, 0).call(TypedAccount.add, 1)] * clients, seconds
    )


async def update(host: Host, url: str, own: list[int], clients: int, seconds: float, rows: int) -> float:
    if not host.kept:
        host.kept["statements"] = [await (await asyncpg.connect(url)).prepare(UPDATE) for _ in own]

    def add(statement: Any, share: Iterator[int]) -> Any:
        return statement.fetchval(next(share), 1)

    shares = [_share(one, clients, rows) for one in own]
    return await rate(
        [partial(add, *pair) for pair in zip(host.kept["statements"], shares, strict=True)], seconds
    )


async def update_sqlite(host: Host, path: str, seconds: float) -> float:
    if not host.kept:
        host.kept["db"] = db = sqlite3.connect(path, isolation_level=None)
        db.executescript(SQLITE_TABLE)
        db.executemany("INSERT INTO accounts VALUES (?, 0)", [(key,) for key in range(ENTITIES)])
    db, keys = host.kept["db"], itertools.cycle(range(ENTITIES))

    async def add() -> None:
        db.execute(UPDATE, {"1": next(keys), "2": 1}).fetchall()

    return await rate([add], seconds)


async def know_members(host: Host, count: int) -> None:
    await until(lambda: len(host.node.members()) >= count)


def writers(
    site: Site, nodes: Sequence[Worker], clients: int, entities: int = ENTITIES, keyed: bool = False
) -> Round:
    async def total() -> float:
        work = [
            node.run(write, own, clients, site.size.round_s, entities, keyed)
            for node, own in spread(nodes, clients)
        ]
        return sum(await asyncio.gather(*work))

    return total


async def _accounts(site: Site, states: str | None = None) -> list[Worker]:
    nodes = await Voters(site, [Account], states=states).start()
    await nodes[0].run(open_accounts, 0, ENTITIES)
    return nodes


async def _durable(site: Site, clients: int, keyed: bool = False) -> Round:
    return writers(site, await site.shared(_accounts), clients, keyed=keyed)


async def _durable_in_postgres(site: Site, clients: int) -> Round:
    return writers(site, await _accounts(site, await site.shared(postgres.start)), clients)


async def _sqlite(site: Site) -> str:
    return f"sqlite://{site.folder()}/store.db"


async def without_voters(
    site: Site, store: Callable[[Site], Awaitable[str]], exports: Sequence[type]
) -> list[Worker]:
    """Start three nodes on a database, and open the accounts."""
    url = await site.shared(store)
    nodes = [await site.node(exports, store=url, preset=site.size.preset) for _ in range(3)]
    for node in nodes:
        await node.run(know_members, len(nodes))
    await nodes[0].run(open_accounts, 0, ENTITIES)
    return nodes


async def _durable_without_voters(site: Site, store: Callable[[Site], Awaitable[str]], clients: int) -> Round:
    return writers(site, await without_voters(site, store, [Account]), clients)


async def _one_key(site: Site, clients: int) -> Round:
    shares = spread(await without_voters(site, postgres.start, [Account, TypedAccount]), clients)

    async def total() -> float:
        work = [node.run(write_one_key, len(own), site.size.round_s) for node, own in shares]
        return sum(await asyncio.gather(*work))

    return total


async def _sqlite_updates(site: Site) -> Round:
    return (await site.worker()).bind(update_sqlite, str(site.folder() / "peer.db"), site.size.round_s)


async def _updates(site: Site, clients: int, rows: int = ENTITIES) -> Round:
    url = await site.shared(postgres.start)
    await postgres.execute(url, TABLE)
    shares = spread([await site.worker() for _ in range(min(3, clients))], clients)

    async def total() -> float:
        work = [one.run(update, url, own, clients, site.size.round_s, rows) for one, own in shares]
        return sum(await asyncio.gather(*work))

    return total


def rows() -> list[Row]:
    peer, in_sqlite = "PostgreSQL `UPDATE`", {"SQLite `UPDATE`": _sqlite_updates}
    return [
        Row(
            "durable",
            [Figure("`Durable` writes, 64 clients", "/s", Target(least=1.5))],
            "Three voters. The clients are tasks on those nodes, a third on each, and each adds to an entity of its own by "
            "`node.entity(...).call`. Entities are placed by their keys, so about two calls in three go to another node. The peer's "
            "clients are tasks in three processes with uvloop and asyncpg. Each client has its own row, its own connection and a prepared "
            "`UPDATE ... RETURNING`, without `BEGIN` or a pool. PostgreSQL is one server that syncs each commit, without a standby.",
            partial(_durable, clients=64),
            {peer: partial(_updates, clients=64)},
        ),
        Row(
            "durable-postgres",
            [Figure("`Durable` writes, 64 clients, states in PostgreSQL", "/s", Target(least=1.5))],
            'As `durable`, with `states="postgresql://..."` on the same server as the peer.',
            partial(_durable_in_postgres, clients=64),
            {peer: partial(_updates, clients=64)},
        ),
        Row(
            "durable-one",
            [Figure("`Durable` writes, 1 client", "/s", Target(least=0.5))],
            "As `durable`. The client runs on a follower, and writes to the 64 entities or rows in turn.",
            partial(_durable, clients=1),
            {peer: partial(_updates, clients=1)},
        ),
        Row(
            "durable-one-postgres",
            [Figure("`Durable` writes, 1 client, states in PostgreSQL", "/s", Target(least=0.5))],
            "As `durable-one`, with the states of `durable-postgres`.",
            partial(_durable_in_postgres, clients=1),
            {peer: partial(_updates, clients=1)},
        ),
        Row(
            "postgres-writes",
            [Figure("PostgreSQL: `Durable` writes, 64 clients", "/s", Target(least=1.5))],
            'As `durable`, on three nodes with only `store="postgresql://..."`. They use the same server as the peer.',
            partial(_durable_without_voters, store=postgres.start, clients=64),
            {peer: partial(_updates, clients=64)},
        ),
        Row(
            "postgres-one-key",
            [Figure("PostgreSQL: `Durable[Model]` writes, 64 clients on one key", "/s", Target(least=3))],
            "As `postgres-writes`, but all clients add to the same entity, or to the same row. The class has a model, so its queued calls "
            "share commits.",
            partial(_one_key, clients=64),
            {peer: partial(_updates, clients=64, rows=1)},
        ),
        Row(
            "postgres-writes-one",
            [Figure("PostgreSQL: `Durable` writes, 1 client", "/s", Target(least=0.35))],
            "As `postgres-writes`, with one client.",
            partial(_durable_without_voters, store=postgres.start, clients=1),
            {peer: partial(_updates, clients=1)},
        ),
        Row(
            "sqlite-writes",
            [Figure("SQLite: `Durable` writes, 64 clients", "/s")],
            'As `durable`, on three nodes with only `store="sqlite://..."`. SQLite has one writer at a time, so the peer is one '
            "connection in WAL mode, which syncs each `UPDATE`.",
            partial(_durable_without_voters, store=_sqlite, clients=64),
            in_sqlite,
        ),
        Row(
            "sqlite-writes-one",
            [Figure("SQLite: `Durable` writes, 1 client", "/s")],
            "As `sqlite-writes`, with one client.",
            partial(_durable_without_voters, store=_sqlite, clients=1),
            in_sqlite,
        ),
        Row(
            "keyed",
            [Figure("`Durable` writes with a key, 1 client", "/s")],
            "As `durable-one`, through `ref.once(key)` with a new key for each call.",
            partial(_durable, clients=1, keyed=True),
            {"without a key": partial(_durable, clients=1)},
        ),
    ]
