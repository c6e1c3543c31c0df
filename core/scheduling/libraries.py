"""The libraries that may release a resource for code that has to stop (see `cleanup.py`).

They are known by their names, because nothing else tells them from an application's own packages: a team's helper is in a
source folder in its tests, and in `site-packages`, with a distribution's metadata, in its image. An unknown package is
stopped like the program, which is the safe side.

A package belongs here if it holds connections, or if its frames stand between those of such a package.
"""

import sys

_DATABASES = """
    advanced_alchemy aiomysql aioodbc aiopg aiosqlite asynch asyncmy asyncpg beanie bson clickhouse_connect databases django
    edgedb elastic_transport elasticsearch gel gino motor mysql neo4j opensearchpy oracledb ormar peewee peewee_async piccolo
    playhouse prisma psqlpy psycopg psycopg_pool pymongo sqlalchemy sqlmodel tortoise
"""
_CACHES_AND_QUEUES = """
    aetcd aio_pika aiocache aiokafka aiomcache aiomqtt aioredis aiormq confluent_kafka coredis nats redis valkey zmq
"""
_NETWORK = """
    aioboto3 aiobotocore aioftp aiohttp aioimaplib aioquic aiosmtplib asyncssh curl_cffi grpc grpclib httpcore httpx niquests
    playwright urllib3 websockets
"""
_PLUMBING = "aiofiles aiosignal anyio asgiref async_timeout greenlet uvloop wrapt"
_INSTRUMENTS = "ddtrace elasticapm logfire newrelic opentelemetry sentry_sdk"

LIBRARIES = sys.stdlib_module_names.union(
    *map(str.split, (_DATABASES, _CACHES_AND_QUEUES, _NETWORK, _PLUMBING, _INSTRUMENTS))
)
"""The names of their top-level packages."""
