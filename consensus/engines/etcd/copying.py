"""What `quorate store` does with all keys below an address in etcd, while no node runs there.

Copies leave out the keys of sessions, because their owners do not run either.
"""

from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager
from typing import Any, Final

from aetcd import rpc

from quorate.consensus.errors import NoQuorum, StoreError
from quorate.consensus.state.keyspace import successor
from quorate.consensus.store import NO_SESSION, KeyRange, KeyValue
from quorate.core import Clock, ConfigError, sleep

from .address import KEYS, RECORDS, EtcdAddress
from .connection import ORIGIN, SEAL, Connection
from .mirror import LIST_S, Mirror
from .sessions import infos_of, sign_key
from .transactions import put, unchanged, unchanged_below

ATTEMPT_S: Final = 5.0
LOOK_S: Final = 1.0  # between two looks for renewed sessions
BATCH_KEYS: Final = 100  # etcd allows 128 operations in a transaction
BATCH_BYTES: Final = 1_000_000  # and 1.5 MB in a request


async def read_keys(address: EtcdAddress, clock: Clock) -> tuple[KeyRange, str]:
    """The keys, and the seal or "". Raises `ConfigError` if there are no keys, or if nodes are running, and `StoreError`s."""
    async with _connected(address, clock) as (connection, mirror):
        await _require_stopped(mirror, clock)
        found = await mirror.range(KEYS, clock.monotonic() + LIST_S)
    if not found:
        raise ConfigError(f"etcd has no keys of a cluster that begin with {address.prefix.decode()}")
    return KeyRange([item for item in found if item.session == NO_SESSION], found.revision), connection.seal


async def write_keys(address: EtcdAddress, clock: Clock, items: Sequence[KeyValue], revision: int) -> int:
    """Write keys where there are none yet. Returns how many. All later revisions are higher than `revision`.

    Raises `ConfigError` if there are keys already, and `StoreError`s. Nodes refuse what an interrupted copy has left.
    """
    where = address.prefix.decode()
    async with _connected(address, clock) as (connection, mirror):
        taken = ConfigError(
            f"etcd has keys that begin with {where} already. Use another path, or remove them with {address.removal()}"
        )
        try:
            found = await mirror.range(RECORDS, _soon(clock))
        except NoQuorum:
            raise
        except StoreError as error:  # an interrupted copy
            raise taken from error
        origin = b"%d" % (revision - found.revision)
        empty = [unchanged_below(address.prefix + part, 0) for part in (KEYS, RECORDS)]
        begun = await _set_origin(connection, address, clock, b"-" + origin, *empty)
        if not begun:
            raise taken
        copying = unchanged(address.prefix + ORIGIN, begun)  # so requests that arrive later change nothing
        copied = [item for item in items if item.session == NO_SESSION]
        for batch in _batches(copied):
            operations = [put(address.prefix + KEYS + item.key, item.value, NO_SESSION) for item in batch]
            request = rpc.TxnRequest(compare=[copying], success=operations)
            if not (await _write(connection, request, clock)).succeeded:
                raise _disturbed(address)
        no_node = unchanged_below(address.prefix + RECORDS, begun)
        if not await _set_origin(connection, address, clock, origin, copying, no_node):
            raise _disturbed(address)
    return len(copied)


async def raise_fences(
    address: EtcdAddress, clock: Clock, later: Callable[[int], int], seal: str | None = None
) -> tuple[int, int]:
    """Make all later revisions higher than `later(present revision)`. Returns the number of keys, and that revision.

    `seal` replaces the seal, and "" removes it. Raises `ConfigError` if nodes are running, and `StoreError`s.
    """
    async with _connected(address, clock) as (connection, mirror):
        keys = address.prefix + KEYS
        request = rpc.RangeRequest(key=keys, range_end=successor(keys), count_only=True)
        found = await connection.read(lambda channel: rpc.KVStub(channel).Range, request, _soon(clock))
        await _require_stopped(mirror, clock)
        in_etcd = found.header.revision
        revision = later(in_etcd + connection.origin)
        unused = unchanged_below(address.prefix + RECORDS, in_etcd)  # no node has opened a session since then
        seal = connection.seal if seal is None else seal
        origin = b"%d%s" % (revision - in_etcd, SEAL + seal.encode() if seal else b"")
        if not await _set_origin(connection, address, clock, origin, unused):
            raise ConfigError("a node has started meanwhile: stop all nodes, and repeat this")
    return found.count, revision


async def _set_origin(
    connection: Connection, address: EtcdAddress, clock: Clock, value: bytes, *conditions: rpc.Compare
) -> int:
    """Write the origin if the conditions hold. Returns its revision in etcd, or 0 if nothing was written.

    The conditions must not hold any more afterwards, and the value must be a new one.
    """
    key = address.prefix + ORIGIN
    request = rpc.TxnRequest(
        compare=conditions,
        success=[put(key, value, NO_SESSION)],
        failure=[rpc.RequestOp(request_range=rpc.RangeRequest(key=key))],
    )
    done = await _write(connection, request, clock)
    if done.succeeded:
        return int(done.header.revision)
    (found,) = done.responses
    written = [item.mod_revision for item in found.response_range.kvs if item.value == value]
    return written[0] if written else 0  # by an earlier copy of this request


async def _require_stopped(mirror: Mirror, clock: Clock) -> None:
    """Raise `ConfigError` if nodes are running."""
    running = await _running(mirror, clock)
    if running:
        raise ConfigError(f"stop the nodes first: {', '.join(sorted(running))}")


async def _running(mirror: Mirror, clock: Clock) -> list[str]:
    """The nodes that renew or open a session. A node that was killed has left one, but does not renew it."""
    first, until = None, clock.monotonic()
    while True:
        records = {item.key: item for item in await mirror.range(RECORDS, _soon(clock))}
        infos = infos_of(records.values())
        signs = {info: records.get(sign_key(info.id)) for info in infos}
        if first is None:
            first, until = signs, until + max((info.ttl_s for info in infos), default=0.0)
        renewed = [info.holder for info, sign in signs.items() if sign != first.get(info)]
        if renewed or clock.monotonic() >= until:
            return renewed
        await sleep(clock, LOOK_S)


def _soon(clock: Clock) -> float:
    """Until when the first reply must have come."""
    return clock.monotonic() + ATTEMPT_S


@asynccontextmanager
async def _connected(address: EtcdAddress, clock: Clock) -> AsyncIterator[tuple[Connection, Mirror]]:
    connection = Connection(address, clock, ATTEMPT_S, for_command=True)
    try:
        yield connection, Mirror(connection, clock, address.prefix, ATTEMPT_S, lambda *_: None)
    finally:
        await connection.close()


async def _write(connection: Connection, request: rpc.TxnRequest, clock: Clock) -> Any:
    return await connection.write(
        lambda channel: rpc.KVStub(channel).Txn, request, clock.monotonic() + LIST_S
    )


def _batches(items: Sequence[KeyValue]) -> Iterator[list[KeyValue]]:
    """Split items into parts that each fit into a transaction."""
    batch: list[KeyValue] = []
    size_bytes = 0
    for item in items:
        if len(batch) == BATCH_KEYS or size_bytes + len(item.value) > BATCH_BYTES:
            yield batch
            batch, size_bytes = [], 0
        batch.append(item)
        size_bytes += len(item.key) + len(item.value)
    yield batch


def _disturbed(address: EtcdAddress) -> ConfigError:
    return ConfigError(
        f"other programs have changed the keys that begin with {address.prefix.decode()} during the copy. Stop all nodes, "
        f"remove these keys with {address.removal()}, and repeat the copy"
    )
