"""The libraries: they may release a resource for code that has to stop (`cleanup.py`), and keep no state for it (`leftovers.py`).

They are known by their names, because a path does not tell them from an application's own packages: a team's helper is in a
source folder in its tests, and in `site-packages` in its image. The path only rules out a namesake among the application's files.
An unknown package is treated like the program, which is the safe side.

A package belongs here if it holds connections, or if its frames stand between those of such a package.
"""

import os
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
    aioboto3 aiobotocore aioftp aiohttp aioimaplib aioquic aiosmtplib asyncssh curl_cffi grpc grpclib httpcore httpcore2
    httpx httpx2 niquests playwright urllib3 websockets
"""
_PLUMBING = "aiofiles aiosignal anyio asgiref async_timeout greenlet uvloop wrapt"
_INSTRUMENTS = "ddtrace elasticapm logfire newrelic opentelemetry sentry_sdk"

_LISTED = frozenset(f"{_DATABASES} {_CACHES_AND_QUEUES} {_NETWORK} {_PLUMBING} {_INSTRUMENTS}".split())
_STANDARD = os.path.dirname(os.__file__)


def is_installed(file: str) -> bool:
    return "site-packages" in file or "dist-packages" in file


def is_library(module: str, file: str | None) -> bool:
    """Whether the module with this name and file belongs to a library."""
    package = module.partition(".")[0]
    installed = file is not None and is_installed(file)
    if package in sys.stdlib_module_names:
        return file is None or (file.startswith((_STANDARD, "<frozen")) and not installed)
    return package in _LISTED and (installed or file is None)
