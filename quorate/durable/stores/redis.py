"""States in Redis or Valkey. Needs `quorate[redis]`.

A write is only as durable as the server makes it. So no request is sent until the server has passed `redis_durability.py`.

    quorate:{<owner>}:fence        the fence; with a space behind it if the set has listed itself
    quorate:{<owner>}:keys         a set: the names of the hashes, and its own name
    quorate:{<owner>}:parts:<key>  a hash: the parts of one state; owner and key are in hex

If its settings change later, Redis may evict any of these keys, so each vouches for the next. A missing hash is an empty state only if the set does not list
it, and the set is whole. A stored fence may lack the space.
"""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any, NamedTuple

from redis.exceptions import ResponseError

from quorate.core.host.untraced import untraced
from quorate.registry.errors import StateUnavailable

from .checked import LOWEST, CheckedStore, must_exist
from .port import KEYS_AT_ONCE, Changes, Fence, StateWrite, stale
from .redis_clients import RedisClients
from .redis_durability import require_durable
from .redis_url import promises_durability
from .shared import Shared

PAGE = 1000  # parts or keys in one request
READS_AT_ONCE, FENCES_AT_ONCE = 16, 120  # in one round trip
DONE, STALE, LOST = 1, 0, -1

# KEYS of all scripts: the fence, the set, and a hash. `WRITE` may have more hashes.
PRELUDE = f"""
local stored = redis.call('GET', KEYS[1])
local last = stored and string.sub(stored, 1, {len(LOWEST.text())})
local vouched = stored ~= last
local function lists(name) return redis.call('SISMEMBER', KEYS[2], name) == 1 end
local function exists(name) return redis.call('EXISTS', name) == 1 end
local function lost(hash) return not exists(hash) and (lists(hash) or vouched and not lists(KEYS[2])) end
"""
# ARGV: the cursor.
READ = f"""{PRELUDE}
if lost(KEYS[3]) then return {LOST} end
return {{last or '', redis.call('HLEN', KEYS[3]), redis.call('HSCAN', KEYS[3], ARGV[1], 'COUNT', {PAGE})}}
"""
# ARGV: the cursor. The names are returned as one string, which the client parses much faster.
LIST = f"""{PRELUDE}
if vouched and not lists(KEYS[2]) then return {LOST} end
local page = redis.call('SSCAN', KEYS[2], ARGV[1], 'COUNT', {KEYS_AT_ONCE})
return {{page[1], table.concat(page[2], ' ')}}
"""
# ARGV: the fence, and the lowest one that may be stored (empty: the owner may be new). Then for each hash that changes: the numbers
# of parts to delete and to set, the former, and the latter with their values.
WRITE = f"""{PRELUDE}
if last and last > ARGV[1] or ARGV[2] ~= '' and (not last or last < ARGV[2]) then return {STALE} end
local hashes = #ARGV > 2 and #KEYS or 0
for k = 3, hashes do if lost(KEYS[k]) then return {LOST} end end
if not vouched then redis.call('SADD', KEYS[2], KEYS[2]) end
redis.call('SET', KEYS[1], ARGV[1] .. ' ')
local at = 3
for k = 3, hashes do
    local set = at + 2 + tonumber(ARGV[at])
    local after = set + 2 * tonumber(ARGV[at + 1])
    for i = at + 2, set - 1 do redis.call('HDEL', KEYS[k], ARGV[i]) end
    for i = set, after - 1, 2 do redis.call('HSET', KEYS[k], ARGV[i], ARGV[i + 1]) end
    redis.call(exists(KEYS[k]) and 'SADD' or 'SREM', KEYS[2], KEYS[k])
    at = after
end
return {DONE}
"""
DELETE = f"""{PRELUDE}
if last and last > ARGV[1] then return {STALE} end
redis.call('SET', KEYS[1], ARGV[1])
for _, hash in ipairs(redis.call('SMEMBERS', KEYS[2])) do redis.call('UNLINK', hash) end
redis.call('UNLINK', KEYS[2], KEYS[3])
return {DONE}
"""
LIST_HASH = f"""{PRELUDE}
if exists(KEYS[3]) then redis.call('SADD', KEYS[2], KEYS[3]) end
"""
FORGET_LOST = f"""{PRELUDE}
for _, hash in ipairs(redis.call('SMEMBERS', KEYS[2])) do
    if not exists(hash) then redis.call('SREM', KEYS[2], hash) end
end
redis.call('SADD', KEYS[2], KEYS[2])
"""


class _Call(NamedTuple):
    script: Any
    keys: Sequence[str]
    arguments: Sequence[bytes | str | int]


class RedisStates(CheckedStore):
    """A `StateStore`. `url` is `redis://:password@host:6379/0`, or `rediss://...` with TLS. Raises `ConfigError`."""

    name = "redis"

    def __init__(self, url: str) -> None:
        self._clients = RedisClients(url)
        self.where = self._clients.where
        script = self._clients.first.register_script
        self._read = script(READ)
        self._list = script(LIST)
        self._write = script(WRITE)
        self._delete = script(DELETE)
        self._list_hash = script(LIST_HASH)
        self._forget_lost = script(FORGET_LOST)
        self._fences = Shared(self._clients.start, self._get_fences, FENCES_AT_ONCE)
        self._claims = Shared(self._clients.start, self._call_all, FENCES_AT_ONCE)
        self._reads = Shared(self._clients.start, self._call_all, READS_AT_ONCE)
        self._is_promised = promises_durability(url)
        self._is_durable = False  # the server has passed the check

    async def fence(self, owner: bytes) -> Fence | None:
        return _fence_in(await self._fences.ask(owner))

    async def fences(self) -> dict[bytes, Fence]:
        async with self._server() as client:
            owners = [owner async for owner, _ in self._scan(client, "fence")]
            found: dict[bytes, Fence] = {}
            for start in range(0, len(owners), PAGE):
                some = owners[start : start + PAGE]
                fences = map(_fence_in, await client.mget([_keys(owner)[0] for owner in some]))
                found.update((owner, fence) for owner, fence in zip(some, fences, strict=True) if fence)
            return found

    async def read(self, owner: bytes, key: bytes) -> tuple[Fence | None, dict[bytes, bytes]]:
        parts: dict[bytes, bytes] = {}
        texts: set[bytes] = set()
        cursor, count = b"0", 0
        while not texts or cursor != b"0":
            if (
                page := await self._call(_Call(self._read, _keys(owner, key), [cursor]), self._reads)
            ) == LOST:
                raise _lost()
            text, count, (cursor, flat) = page
            texts.add(text)
            parts.update(zip(flat[::2], flat[1::2], strict=True))
        if len(texts) > 1 or len(parts) != count:  # a cursor means nothing to another server
            raise OSError("the state or the server has changed while the state was being read")
        return _fence_in(texts.pop()), parts

    async def key_pages(self, owner: bytes) -> AsyncIterator[Sequence[bytes]]:
        head, cursor = _keys(owner)[2], b"0"
        while True:
            async with self._server() as client:
                if (page := await self._list(_keys(owner), [cursor], client)) == LOST:
                    raise _lost()
            cursor, names = page[0], page[1].decode().split()
            yield [bytes.fromhex(name[len(head) :]) for name in names if name.startswith(head)]
            if cursor == b"0":
                return

    async def write(self, owner: bytes, key: bytes, fence: Fence, changes: Changes, since: Fence) -> None:
        lowest = since.text() if must_exist(changes, since) else ""
        call = _Call(
            self._write,
            _keys(owner, key),
            [fence.text(), lowest, *_arguments({key: changes} if changes else {})],
        )
        outcome = await self._call(call, None if changes else self._claims)
        if outcome != DONE:
            raise _lost() if outcome == LOST else stale(self, fence)

    async def save_all(self, writes: Sequence[StateWrite]) -> Sequence[bool]:
        """After an error of a script, also that the server lacks it, `write` deals with the cause."""
        async with self._server() as client:
            pipeline = client.pipeline(transaction=False)
            for owner, fence, since, states in writes:
                keys = _keys(owner, *states)
                pipeline.evalsha(
                    self._write.sha, len(keys), *keys, fence.text(), since.text(), *_arguments(states)
                )
            return [outcome == DONE for outcome in await pipeline.execute(raise_on_error=False)]

    async def delete(self, owner: bytes, fence: Fence) -> None:
        async with self._server() as client:
            if await self._delete(_keys(owner), [fence.text()], client) != DONE:
                raise stale(self, fence)

    async def identities(self) -> Sequence[str]:
        """Redis has none that outlasts a restart."""
        async with self._server() as client:
            with suppress(ResponseError, KeyError):  # the user may lack the permission
                run = (await client.info("server"))["run_id"]
                return [f"{run} {client.connection_pool.connection_kwargs.get('db', 0)}"]
        return ()

    async def accept_losses(self) -> None:
        async with self._server() as client:
            async for owner, key in self._scan(client, "parts:*"):
                await self._list_hash(_keys(owner, bytes.fromhex(key)), [], client)
            async for owner, _ in self._scan(client, "fence"):
                await self._forget_lost(_keys(owner), [], client)

    async def close(self) -> None:
        for shared in (self._fences, self._claims, self._reads):
            shared.close()
        await self._clients.close()

    async def _call(self, call: _Call, shared: Shared[_Call, Any] | None) -> Any:
        """A call that has failed among others is repeated alone, so the error reaches only its caller."""
        if shared is not None and (reply := await shared.ask(call)) is not None:
            return reply
        async with self._server() as client:
            return await call.script(call.keys, call.arguments, client)

    async def _call_all(self, calls: Sequence[_Call]) -> list[Any]:
        """The replies to calls of one script, with None for an error."""
        async with self._server() as client:
            pipeline = client.pipeline(transaction=False)
            if len(calls) > 1:  # on a new server, they would all have to go alone
                pipeline.script_load(calls[0].script.script)
            for script, keys, arguments in calls:
                pipeline.evalsha(script.sha, len(keys), *keys, *arguments)
            replies = await pipeline.execute(raise_on_error=False)
        return [None if isinstance(one, Exception) else one for one in replies[-len(calls) :]]

    async def _get_fences(self, owners: Sequence[bytes]) -> list[bytes | None]:
        async with self._server() as client:
            pipeline = client.pipeline(transaction=False)  # a sharded server would refuse MGET
            for owner in owners:
                pipeline.get(_keys(owner)[0])
            return list(await pipeline.execute())

    async def _scan(self, client: Any, ending: str) -> AsyncIterator[tuple[bytes, str]]:
        """For each key with this ending: its owner, and what follows its last colon."""
        async for name in client.scan_iter(match=f"quorate:{{*}}:{ending}", count=10 * PAGE):
            _, owner, *_, last = name.decode().split(":")
            yield bytes.fromhex(owner[1:-1]), last

    @asynccontextmanager
    async def _server(self) -> AsyncIterator[Any]:
        with untraced():
            async with self._clients.one() as client:
                if not self._is_durable:
                    await require_durable(client, promised=self._is_promised)
                    self._is_durable = True
                yield client


def _keys(owner: bytes, *keys: bytes) -> list[str]:
    head = f"quorate:{{{owner.hex()}}}"
    return [f"{head}:fence", f"{head}:keys", *[f"{head}:parts:{key.hex()}" for key in keys or [b""]]]


def _arguments(states: Mapping[bytes, Changes]) -> list[bytes | int]:
    """Those of `WRITE` for its hashes."""
    found: list[bytes | int] = []
    for changes in states.values():
        deleted = [part for part, value in changes.items() if value is None]
        written = [one for part, value in changes.items() if value is not None for one in (part, value)]
        found += [len(deleted), len(written) // 2, *deleted, *written]
    return found


def _fence_in(text: bytes | None) -> Fence | None:
    return Fence.parse(text.decode()) if text else None


def _lost() -> StateUnavailable:
    return StateUnavailable(
        "Redis has lost this state or its index, probably by eviction; nothing was stored. Set maxmemory-policy noeviction. "
        "To go on without it, run `quorate accept-states`"
    )
