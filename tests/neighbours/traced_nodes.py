"""A program that runs a node on each store with instrumented drivers, and prints the spans.

Its arguments are the addresses of PostgreSQL, Redis, etcd and SQLite.
"""

import asyncio
import json
import sqlite3
import sys
from contextlib import closing
from dataclasses import dataclass

import asyncpg
import sentry_sdk
from opentelemetry.instrumentation.asyncpg import AsyncPGInstrumentor
from opentelemetry.instrumentation.grpc import GrpcAioInstrumentorClient
from opentelemetry.instrumentation.redis import RedisInstrumentor
from opentelemetry.instrumentation.sqlite3 import SQLite3Instrumentor
from redis.asyncio import Redis
from sentry_sdk.integrations.asyncpg import AsyncPGIntegration
from sentry_sdk.integrations.grpc import GRPCIntegration
from sentry_sdk.integrations.redis import RedisIntegration

import quorate

from .tracers import start_tracers

IDLE_S = 3  # long enough for polls and a renewal


@dataclass
class Count:
    n: int = 0


class Asker(quorate.Durable[Count], name="asker"):
    @quorate.idempotent
    async def ask(self, postgres: str, redis: str) -> None:
        self.state.n += 1
        connection = await asyncpg.connect(postgres)
        await connection.fetch("SELECT 42")
        await connection.close()
        async with Redis.from_url(redis) as client:
            await client.echo("mine")
        with closing(sqlite3.connect(":memory:")) as database:
            database.cursor().execute("VACUUM")


async def main(postgres, redis, etcd, sqlite):
    spans = start_tracers(
        [AsyncPGIntegration(), GRPCIntegration(), RedisIntegration()],
        [AsyncPGInstrumentor(), GrpcAioInstrumentorClient(), RedisInstrumentor(), SQLite3Instrumentor()],
    )

    async def live(**stores):
        async with quorate.Node(
            "a@127.0.0.1", cookie="only-for-this-one-test", exports=[Asker], **stores
        ) as node:
            await node.ready(timeout_s=60)
            await node.entity(Asker, "ada").within(60).call(Asker.ask, postgres, redis)
            await asyncio.sleep(IDLE_S)

    await asyncio.gather(live(store=postgres), live(store=sqlite), live(store=etcd, states=redis))
    sentry_sdk.flush(60)
    print(json.dumps(spans))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
