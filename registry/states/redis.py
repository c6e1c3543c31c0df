"""States in Redis or Valkey. Needs `quorate[redis]`.

A write is as durable as the server makes it: set `appendonly yes`, `appendfsync always` and `maxmemory-policy noeviction`.

    quorate:{<owner>}:fence        the fence
    quorate:{<owner>}:keys         a set: the names of the hashes
    quorate:{<owner>}:parts:<key>  a hash: the parts of one state; owner and key are in hex
"""

from typing import Any

from redis.asyncio import BlockingConnectionPool, Redis

from .port import Changes, Fence, stale

CONNECTIONS = 10  # of one node, at most

CHECK_FENCE = """
local last = redis.call('GET', KEYS[1])
if last and last > ARGV[1] then return 0 end
"""
# ARGV: the fence, the number of parts to delete, these parts, and then parts with their values.
SAVE = f"""{CHECK_FENCE}
if not last and #ARGV > 2 then return 0 end
redis.call('SET', KEYS[1], ARGV[1])
local deleted = 2 + tonumber(ARGV[2])
for i = 3, deleted do redis.call('HDEL', KEYS[3], ARGV[i]) end
for i = deleted + 1, #ARGV, 2 do redis.call('HSET', KEYS[3], ARGV[i], ARGV[i + 1]) end
redis.call(redis.call('EXISTS', KEYS[3]) == 1 and 'SADD' or 'SREM', KEYS[2], KEYS[3])
return 1
"""
DELETE = f"""{CHECK_FENCE}
redis.call('SET', KEYS[1], ARGV[1])
for _, hash in ipairs(redis.call('SMEMBERS', KEYS[2])) do redis.call('UNLINK', hash) end
redis.call('UNLINK', KEYS[2])
return 1
"""


class RedisStates:
    """A `StateStore`. `url` is `redis://:password@host:6379/0`, or `rediss://...` with TLS. Raises `ValueError`."""

    name = "redis"

    def __init__(self, url: str) -> None:
        self._pool = BlockingConnectionPool.from_url(url, max_connections=CONNECTIONS, timeout=None)
        self._redis: Any = Redis(connection_pool=self._pool)
        self._save = self._redis.register_script(SAVE)
        self._delete = self._redis.register_script(DELETE)

    async def fence(self, owner: bytes) -> Fence | None:
        text = await self._redis.get(_keys(owner)[0])
        return None if text is None else Fence.parse(text.decode())

    async def load(self, owner: bytes, key: bytes) -> dict[bytes, bytes]:
        return {part: value async for part, value in self._redis.hscan_iter(_keys(owner, key)[2], count=1000)}

    async def save(self, owner: bytes, key: bytes, fence: Fence, changes: Changes) -> None:
        deleted = [part for part, value in changes.items() if value is None]
        written = [one for part, value in changes.items() if value is not None for one in (part, value)]
        if not await self._save(_keys(owner, key), [fence.text(), len(deleted), *deleted, *written]):
            raise stale(self, fence)

    async def delete(self, owner: bytes, fence: Fence) -> None:
        if not await self._delete(_keys(owner)[:2], [fence.text()]):
            raise stale(self, fence)

    async def close(self) -> None:
        await self._pool.disconnect()


def _keys(owner: bytes, key: bytes = b"") -> list[str]:
    head = f"quorate:{{{owner.hex()}}}"
    return [f"{head}:fence", f"{head}:keys", f"{head}:parts:{key.hex()}"]
