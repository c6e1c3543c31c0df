"""What a session bears, and what it costs."""

import asyncio
import time

import asyncpg

from benchmarks.harness import Figure, Round, Row, Target
from benchmarks.peers import postgres
from benchmarks.site import Site, free_ports
from benchmarks.worker import Host

TURNS_S = (0.15, 0.4, 0.8, 1.2, 2.0)
BUSY_S = 8.0  # with each length of turn
IDLE_S = 20.0
SETTLE_S = 11.0  # a quiet connection reports its transactions after 10 s
TRANSACTIONS = "SELECT xact_commit + xact_rollback FROM pg_stat_database WHERE datname = 'idle'"
STORES = ("PostgreSQL", "SQLite", "a voter of Raft", "a member of Raft")


async def longest_turn(host: Host, lengths_s: list[float], busy_s: float) -> float:
    host.meter = None
    session, borne_s = host.node.store.session, 0.0
    first = session.id
    for turn_s in lengths_s:
        for _ in range(1 + int(busy_s / turn_s)):
            time.sleep(turn_s)  # noqa: ASYNC251 -- this is the load
            await asyncio.sleep(0)
        if session.id != first:
            break
        borne_s = turn_s
    return borne_s


async def _busy(site: Site) -> Round:
    url, size = await postgres.start(site), site.size
    names = [f"n@127.0.0.1:{port}" for port in free_ports(2)]
    *workers, _ = await asyncio.gather(
        site.node(store=url, preset=size.preset),
        site.node(store=f"sqlite://{site.folder()}/store.db", preset=size.preset),
        *(
            site.node(name=one, voters=[one], data_dir=str(site.folder()), preset=size.preset)
            for one in names
        ),
    )
    workers.append(await site.node(cluster=names[1:], preset=size.preset))
    lengths_s = list(TURNS_S[: size.of(len(TURNS_S))])
    return lambda: asyncio.gather(
        *(one.run(longest_turn, lengths_s, BUSY_S / size.divisor) for one in workers)
    )


async def _idle(site: Site) -> Round:
    server, size = await postgres.start(site), site.size
    await postgres.execute(server, "CREATE DATABASE idle")
    url = f"{server.rpartition('/')[0]}/idle"
    await asyncio.gather(*(site.node(store=url, preset=size.preset) for _ in range(size.of(3))))
    db = await asyncpg.connect(server)
    site.stack.push_async_callback(db.close)

    async def rate() -> float:
        await asyncio.sleep(SETTLE_S / size.divisor)
        before, began = await db.fetchval(TRANSACTIONS), time.monotonic()
        await asyncio.sleep(IDLE_S / size.divisor)
        return float(await db.fetchval(TRANSACTIONS) - before) / (time.monotonic() - began)

    return rate


def rows() -> list[Row]:
    borne = Target(least=0.8, absolute=True)
    return [
        Row(
            "busy-loop",
            [Figure(f"Even turns of the loop that keep the session: {one}", "s", borne) for one in STORES],
            f"A task blocks each turn, for {', '.join(map(str, TURNS_S))} s, and for {BUSY_S:g} s with each length. The voter is "
            "the only one of its cluster. The member's voter is idle.",
            _busy,
            rounds=1,
        ),
        Row(
            "postgres-transactions",
            [Figure("PostgreSQL: transactions of three idle workers", "/s", Target(most=10, absolute=True))],
            f"according to `pg_stat_database` in {IDLE_S:g} s.",
            _idle,
            rounds=1,
        ),
    ]
