"""Writes and transfers of a `Durable` with a model, beside the SQL that a team would write instead."""

import asyncio
import itertools
from collections.abc import Awaitable, Sequence
from functools import partial

from pydantic import BaseModel

import quorate
from benchmarks.bank import ACCOUNTS, MANY, ONE_CLIENT, ONE_KEY, TRANSFERS, Bank, Clients, Load
from benchmarks.harness import Figure, Round, Row, Setup, Target
from benchmarks.peers import orm, outbox, postgres, tables
from benchmarks.site import Site, Voters, Worker
from benchmarks.worker import LIMIT_S, Host, for_each, until

TRANSACTION, ORM, UPDATE = "asyncpg transaction", "SQLAlchemy", "bare `UPDATE`"
PEERS = {TRANSACTION: tables.with_transactions, ORM: orm.with_sessions, UPDATE: tables.with_updates}


class Balance(BaseModel):
    opened: bool = False
    balance: int = 0


class Account(quorate.Durable[Balance], name="account"):
    def open_account(self) -> None:
        self.state.opened = True

    def add(self, amount: int) -> int:
        self.state.balance += amount
        return self.state.balance

    def pay(self, to: int, amount: int) -> None:
        self.state.balance -= amount
        self.node.entity(Account, to).after_save(Account.add, amount)

    def read(self) -> int:
        return self.state.balance


async def open_accounts(host: Host, first: int, end: int, step: int = 1) -> None:
    def store(key: int) -> Awaitable[None]:
        return host.node.entity(Account, key).within(LIMIT_S).call(Account.open_account)

    await for_each(store, range(first, end, step), ACCOUNTS)


async def open_bank(host: Host, keyed: bool = False) -> None:
    entity, keys = host.node.entity, itertools.count()

    def add(key: int) -> Awaitable[int]:
        ref = entity(Account, key)
        return (ref.once(next(keys)) if keyed else ref).call(Account.add, 1)

    host.kept["bank"] = Bank(
        read=lambda key: entity(Account, key).within(LIMIT_S).call(Account.read),
        add=add,
        pay=lambda key, to: entity(Account, key).call(Account.pay, to, 1),
    )


async def know_members(host: Host, count: int) -> None:
    await until(lambda: len(host.node.members()) >= count)


async def writers(site: Site, nodes: Sequence[Worker], load: Load, keyed: bool = False) -> Round:
    await asyncio.gather(*(node.run(open_bank, keyed) for node in nodes))
    return Clients(site, nodes, load, credits_later=True)


async def without_voters(site: Site, url: str, exports: Sequence[type]) -> list[Worker]:
    """Start three nodes on a database, and open the accounts."""
    nodes = [await site.node(exports, store=url, preset=site.size.preset) for _ in range(3)]
    for node in nodes:
        await node.run(know_members, len(nodes))
    await nodes[0].run(open_accounts, 0, ACCOUNTS)
    return nodes


async def _on_raft(site: Site, load: Load, keyed: bool = False, states_in_postgres: bool = False) -> Round:
    states = await site.shared(postgres.start) if states_in_postgres else None
    nodes = await Voters(site, [Account], states=states).start()
    await nodes[0].run(open_accounts, 0, ACCOUNTS)
    return await writers(site, nodes, load, keyed)


async def on_postgres(site: Site, load: Load) -> Round:
    return await writers(site, await without_voters(site, await site.shared(postgres.start), [Account]), load)


async def _on_sqlite(site: Site, load: Load) -> Round:
    url = f"sqlite://{site.folder()}/store.db"
    return await writers(site, await without_voters(site, url, [Account]), load)


def _peers(load: Load, *names: str) -> dict[str, Setup]:
    return {name: partial(tables.in_postgres, connect=PEERS[name], load=load) for name in names}


def postgres_rows() -> list[Row]:
    return [
        Row(
            "postgres-writes",
            [Figure("PostgreSQL: writes, 64 clients on 64 keys", "/s", Target(least=3))],
            'Three nodes with only `store="postgresql://..."`. The clients are tasks on those nodes. Each adds to its own `Durable`, whose '
            "state is a pydantic model with two fields. About two calls in three go to another node. [The peers](../benchmarks/peers/tables.py) "
            "use the same server, from three processes with uvloop. asyncpg and SQLAlchemy's ORM run `BEGIN`, `SELECT FOR UPDATE`, `UPDATE` "
            f"and `COMMIT`, on pools of {tables.POOL}. The bare `UPDATE` is prepared, with a connection for each client. "
            "The changed balances are checked after each round.",
            partial(on_postgres, load=MANY),
            _peers(MANY, *PEERS),
        ),
        Row(
            "postgres-one-key",
            [Figure("PostgreSQL: writes, 64 clients on one key", "/s", Target(least=6))],
            "As `postgres-writes`, but all clients add to the same entity, or to the same row. The entity's queued calls share commits.",
            partial(on_postgres, load=ONE_KEY),
            _peers(ONE_KEY, *PEERS),
        ),
        Row(
            "postgres-writes-one",
            [Figure("PostgreSQL: writes, 1 client", "/s", Target(least=0.8))],
            "As `postgres-writes`. One client writes to the 64 keys in turn.",
            partial(on_postgres, load=ONE_CLIENT),
            _peers(ONE_CLIENT, *PEERS),
        ),
        Row(
            "transfers",
            [Figure("PostgreSQL: transfers until the credit is saved, 64 clients", "/s", Target(least=1))],
            "As `postgres-writes`. Each client pays from its own account to a random other one by `after_save`, and goes on when the "
            "debit is saved. A round ends when all credits are saved. asyncpg and SQLAlchemy lock both rows in one transaction. "
            "[The outbox table](../benchmarks/peers/outbox.py) takes one statement for each debit, and one for up to "
            f"{outbox.BATCH:,} credits.",
            partial(on_postgres, load=TRANSFERS),
            {**_peers(TRANSFERS, TRANSACTION, ORM), "outbox table": outbox.transfers},
        ),
    ]


def rows() -> list[Row]:
    return [
        Row(
            "durable",
            [Figure("Raft: writes, 64 clients on 64 keys", "/s")],
            "As `postgres-writes`, on three voters. They sync three copies to one disk, and the peer's PostgreSQL syncs one.",
            partial(_on_raft, load=MANY),
            _peers(MANY, TRANSACTION, UPDATE),
        ),
        Row(
            "durable-postgres",
            [Figure("Raft: writes, 64 clients, states in PostgreSQL", "/s")],
            'As `durable`, with `states="postgresql://..."` on the same server as the peer.',
            partial(_on_raft, load=MANY, states_in_postgres=True),
            _peers(MANY, TRANSACTION),
        ),
        Row(
            "durable-one",
            [Figure("Raft: writes, 1 client", "/s")],
            "As `durable`. The client runs on a follower, and writes to the 64 keys in turn.",
            partial(_on_raft, load=ONE_CLIENT),
            _peers(ONE_CLIENT, TRANSACTION, UPDATE),
        ),
        Row(
            "durable-one-postgres",
            [Figure("Raft: writes, 1 client, states in PostgreSQL", "/s")],
            "As `durable-one`, with the states of `durable-postgres`.",
            partial(_on_raft, load=ONE_CLIENT, states_in_postgres=True),
            _peers(ONE_CLIENT, TRANSACTION),
        ),
        Row(
            "sqlite-writes",
            [Figure("SQLite: writes, 64 clients on 64 keys", "/s")],
            "As `postgres-writes`, on one SQLite file. SQLite has one writer at a time, so the peer is one "
            "connection in WAL mode, which syncs each `UPDATE`.",
            partial(_on_sqlite, load=MANY),
            {UPDATE: tables.in_sqlite},
        ),
        Row(
            "sqlite-writes-one",
            [Figure("SQLite: writes, 1 client", "/s")],
            "As `sqlite-writes`, with one client.",
            partial(_on_sqlite, load=ONE_CLIENT),
            {UPDATE: tables.in_sqlite},
        ),
        Row(
            "keyed",
            [Figure("Raft: writes with an idempotency key, 1 client", "/s")],
            "As `durable-one`, through `ref.once(key)` with a new key for each call.",
            partial(_on_raft, load=ONE_CLIENT, keyed=True),
            {"without a key": partial(_on_raft, load=ONE_CLIENT)},
        ),
    ]
