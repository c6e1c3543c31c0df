"""A node's connections to Redis.

The pool of redis-py hands out the connection that was used last, even if the server has just refused it. This one prefers those
that have worked, so a node goes on while the server is full, or its password has changed.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from math import inf
from typing import Any

from redis.asyncio import BlockingConnectionPool, Redis
from redis.exceptions import AuthenticationError, BusyLoadingError, RedisError, ResponseError
from redis.exceptions import ConnectionError as RedisConnectionError

from quorate.consensus.engines.sql.port import REFUSED_S, DatabaseProblem
from quorate.core.host.tcp_keepalive import TcpKeepalive
from quorate.core.runtime.background import own_task

from .redis_url import client_url

CONNECTIONS = 4  # of one node, unless the URL has `max_connections`


class _Refused(DatabaseProblem):
    """Each subclass is also the error of redis-py that it explains, because programs catch that."""


class LoginRefused(_Refused, AuthenticationError):
    pass


class StillLoading(_Refused, BusyLoadingError):
    pass


class ServerFull(_Refused, RedisConnectionError):
    pass


class RedisClients:
    """Each client has one caller at a time, and so one connection. `where` has no password. Raises `ConfigError`."""

    def __init__(self, url: str) -> None:
        self._url = client_url(url, lambda one: _pool_at(one).make_connection())
        pool = _pool_at(self._url)
        given = {"host": "localhost", "port": 6379, "db": 0, **pool.connection_kwargs}
        form = "unix://{path}?db={db}" if "path" in given else "redis://{host}:{port}/{db}"
        self.where = form.format_map(given)
        self.first: Any = Redis(connection_pool=pool)
        self._all = [self.first]
        self._idle = deque(self._all)  # the best one is last
        self._free = asyncio.Semaphore(pool.max_connections)
        self._tasks: set[asyncio.Task[None]] = set()
        self._refused_at = inf  # the password, for the first time since a request has worked

    @asynccontextmanager
    async def one(self) -> AsyncIterator[Any]:
        """Wait for a client. Raises `DatabaseProblem` if the server admits no requests, and otherwise what redis-py raises."""
        async with self._free:
            if not self._idle:
                self._all.append(Redis(connection_pool=_pool_at(self._url)))
                self._idle.append(self._all[-1])
            client, put_back = self._idle.pop(), self._idle.appendleft
            try:
                yield client
                put_back, self._refused_at = self._idle.append, inf
            except RedisError as error:
                if (problem := self._refusal(error)) is not None:
                    vars(problem).update(vars(error))
                    raise problem from error
                if isinstance(error, ResponseError):  # the address may lead to a new primary by now
                    await self._disconnect(in_use=False)
                raise
            finally:
                put_back(client)

    def start(self, work: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine until `close`."""
        task = own_task(work, name="quorate redis")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)
        await self._disconnect(in_use=True)

    async def _disconnect(self, *, in_use: bool) -> None:
        for client in self._all:
            await client.connection_pool.disconnect(inuse_connections=in_use)

    def _refusal(self, error: RedisError) -> DatabaseProblem | None:
        if isinstance(error, AuthenticationError):
            now = asyncio.get_running_loop().time()
            self._refused_at = min(self._refused_at, now)
            return LoginRefused(
                f"{self.where} has refused the user or the password. Correct the URL, and restart this node",
                lasting=True,
                needs_restart=now >= self._refused_at + REFUSED_S,
            )
        if isinstance(error, BusyLoadingError):
            return StillLoading(f"{self.where} is still loading its data", in_doubt=True, crowded=True)
        if "max number of clients" in str(error):
            return ServerFull(
                f"{self.where} has no connection to spare. Raise its maxclients, or close other clients",
                crowded=True,
            )
        return None


def _pool_at(url: str) -> Any:
    """The parameters of the URL override these."""
    defaults: dict[str, Any] = {"max_connections": CONNECTIONS, "timeout": None}
    if not url.startswith("unix:"):
        defaults |= {"socket_keepalive": True, "socket_keepalive_options": TcpKeepalive().options()}
    return BlockingConnectionPool.from_url(url, **defaults)
