"""The saves of a node share commits, and each has its own result."""

import asyncio
import zlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import pytest

from quorate import CalleeExited, Durable, Name, RemoteError, StateWrite, Table
from quorate.durable.stores.checked import Adapted, checked, save_all_of
from quorate.durable.stores.postgres import PostgresStates
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records.keys import PARTITIONS, PARTS, encode_name, partition_of

from .support import Database, cluster, kill_owner


@dataclass
class Values:
    large: Table[int, bytes]
    n: int | bytes | None = None
    lost: int | None = None
    a: int | None = None
    b: int | None = None


class Counter(Durable[Values]):
    def put(self, **values: Any) -> None:
        for name, value in values.items():
            setattr(self.state, name, value)

    def put_much(self) -> None:
        for number in range(5):
            self.state.large[number] = bytes(900_000)

    async def put_async(self, **values: Any) -> None:
        self.put(**values)

    def put_wrapped(self, **values: Any) -> Any:
        self.put(**values)
        return asyncio.sleep(0.1)

    def read(self) -> dict[str, Any]:
        return {name: value for name, value in vars(self.state).items() if value not in (None, {})}


class Batching(Database):
    """With `loses_reply`, the next batch is stored, but raises."""

    def __init__(self) -> None:
        super().__init__()
        self.batches: list[Sequence[StateWrite]] = []
        self.loses_reply = False

    async def entity_keys(self, owner: bytes) -> list[bytes]:
        return [key for (its, key), parts in self.parts.items() if its == owner and parts]

    async def save_all(self, writes: Sequence[StateWrite]) -> list[bool]:
        self.batches.append(writes)
        await self._reach()
        stored = [write.since <= self.fences[write.owner] <= write.fence for write in writes]
        for write in (write for write, allowed in zip(writes, stored, strict=True) if allowed):
            for key, changes in write.states.items():
                self._write(write.owner, key, write.fence, changes)
        if self.loses_reply:
            self.loses_reply = False
            raise ConnectionResetError
        return stored


def neighbours() -> list[int]:
    """Two keys of one partition."""
    seen: dict[object, int] = {}
    for key in range(PARTITIONS + 1):
        if (other := seen.setdefault(partition_of("", encode_name(key)), key)) != key:
            return [other, key]
    raise AssertionError


async def started(sim: Simulation, keys: Sequence[int]) -> list[Any]:
    """References on the node that runs the entities."""
    refs = [sim.node("n2").entity(Counter, key).within(30) for key in keys]
    await asyncio.gather(*(ref.call(Counter.put, n=0) for ref in refs))
    return refs


def test_the_saves_of_one_turn_are_one_entry_with_one_put_each() -> None:
    async def main() -> None:
        async with cluster(Counter, nodes=2) as sim:
            refs, events = await started(sim, [*range(-64, 0), *neighbours()]), list[Any]()
            sim.node("n2").store.watch(PARTS, events.extend)
            await asyncio.gather(*(ref.call(Counter.put, n=1) for ref in refs))
            assert len(events) == len(refs) and len({event.revision for event in events}) == 1

    simulate(main)


@pytest.mark.parametrize("large", ["one value", "together"])
def test_a_save_that_is_too_large_fails_alone(large: str) -> None:
    async def main() -> None:
        async with cluster(Counter, nodes=2) as sim:
            bad, *others = await started(sim, [*neighbours(), -1])
            call = (
                bad.call(Counter.put, n=bytes(1 << 20))
                if large == "one value"
                else bad.call(Counter.put_much)
            )
            calls = [call, *(ref.call(Counter.put, n=1) for ref in others)]
            error, *results = await asyncio.gather(*calls, return_exceptions=True)
            assert isinstance(error, RemoteError | CalleeExited) and results == [None, None]
            assert [await ref.call(Counter.read) for ref in (bad, *others)] == [{"n": 0}, {"n": 1}, {"n": 1}]

    simulate(main)


def test_a_save_whose_fence_is_refused_fails_alone() -> None:
    async def main() -> None:
        async with cluster(Counter, states=(database := Batching()), nodes=2) as sim:
            refs = await started(sim, range(5))
            owner = next(owner for owner, key in database.parts if key == encode_name(3))
            database.fences[owner] = database.fences[owner]._replace(era=7)
            database.batches.clear()
            calls = [ref.call(Counter.put, n=1) for ref in refs]
            results = await asyncio.gather(*calls, return_exceptions=True)
            assert [result is None for result in results] == [True, True, True, False, True]
            assert "refused the fence" in str(results[3]) and list(map(len, database.batches)) == [5]

    simulate(main)


def test_no_batch_changes_a_state_that_was_loaded_before_a_loss() -> None:
    async def main() -> None:
        async with cluster(Counter, states=(database := Batching()), nodes=2) as sim:
            one, sibling = await started(sim, neighbours())
            go_back = database.snapshot()
            await one.call(Counter.put, lost=1)
            go_back()
            with pytest.raises(RemoteError, match="lost writes"):
                await sibling.call(Counter.put, n=1)
            await sibling.call(Counter.put, n=1)
            with pytest.raises(RemoteError, match="lost writes"):
                await one.call(Counter.put, n=1)
            assert await one.call(Counter.read) == {"n": 0}

    simulate(main)


@pytest.mark.parametrize("between", [0, 1])
def test_a_batch_in_doubt_is_repeated_with_all_its_changes_of_a_state(between: int) -> None:
    """An earlier change alone would undo half of a later one."""

    together = asyncio.Event()

    class Waiting(Counter, name="waiting"):
        async def hold(self) -> None:
            await together.wait()

    async def main() -> None:
        async with cluster(Waiting, states=(database := Batching()), nodes=2) as sim:
            ref, sibling = (sim.node("n2").entity(Waiting, key).within(30) for key in neighbours())
            for one in (ref, sibling):
                await one.call(Waiting.put, n=0)
                one.cast(Waiting.hold)
            puts = [(ref, {"a": 1}), *[(sibling, {"n": 1})] * between, (ref, {"a": 2, "b": 2})]
            calls = [asyncio.ensure_future(one.call(Waiting.put, **values)) for one, values in puts]
            await sim.run_for(0.1)
            database.loses_reply, before = True, len(database.written)
            together.set()
            await asyncio.gather(*calls)
            first, *repeated = (one for one in database.written[before:] if b"a" in one)
            assert first.keys() == {b"a", b"b"} and repeated and all(one == first for one in repeated)

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("put", [Counter.put, Counter.put_async, Counter.put_wrapped])
def test_a_reply_waits_for_its_batch_and_so_does_the_next_message(put: Any) -> None:
    async def main() -> None:
        async with cluster(Counter, states=(database := Batching())) as sim:
            ref = (await sim.node("n1").singleton(Name(Counter, "x"))).within(30)
            await ref.call(Counter.put, n=1)
            await sim.run_for(1)  # no earlier save may be what holds the reply back
            database.down = True
            calls = [asyncio.ensure_future(call) for call in (ref.call(put, n=2), ref.call(Counter.read))]
            await sim.run_for(2)
            assert not any(call.done() for call in calls)
            database.down = False
            reply, read = await asyncio.gather(*calls, return_exceptions=True)
            assert reply is None and read == {"n": 2}
            await kill_owner(sim)
            assert await ref.call(Counter.read) == {"n": 2}

    simulate(main)


class Compressing(Batching):
    async def save(self, owner: bytes, key: bytes, fence: Any, changes: Any) -> None:
        packed = {part: value and zlib.compress(value) for part, value in changes.items()}
        await Batching.save(self, owner, key, fence, packed)

    async def load(self, owner: bytes, key: bytes) -> dict[bytes, bytes]:
        parts = await Batching.load(self, owner, key)
        return {part: zlib.decompress(value) for part, value in parts.items()}


class Forwarding:
    save, load = Compressing.save, Compressing.load

    def __init__(self) -> None:
        self._inner = Batching()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    name, fence, delete, close = Database.name, Database.fence, Database.delete, Database.close


def patched() -> Any:
    store: Any = Batching()
    store.save, store.load = Compressing.save.__get__(store), Compressing.load.__get__(store)
    return store


@pytest.mark.long
@pytest.mark.parametrize("make", [Compressing, Forwarding, patched])
def test_no_optional_method_bypasses_a_store_that_changes_what_it_saves(make: Any) -> None:
    async def main() -> None:
        async with cluster(Counter, states=make()) as sim:
            ref = (await sim.node("n1").singleton(Name(Counter, "x"))).within(30)
            await ref.call(Counter.put, n=7)
            await kill_owner(sim)
            assert await ref.call(Counter.read) == {"n": 7}

    simulate(main)
    assert Adapted(make()).entity_keys is None


def test_a_subclass_has_batches_unless_they_would_bypass_it() -> None:
    def batches(base: type, *overridden: str) -> bool:
        kind: Any = type("Derived", (base,), {name: getattr(base, name) for name in overridden})
        return save_all_of(kind("postgresql://app@127.0.0.1/app")) is not None

    assert batches(PostgresStates, "close") and batches(PostgresStates, "write", "save_all")
    assert not batches(PostgresStates, "write")


def test_an_owner_that_waits_for_a_lock_spoils_only_one_batch() -> None:
    class Locking(Batching):
        locked = b""

        async def save(self, owner: bytes, key: bytes, fence: Any, changes: Any) -> None:
            if owner == self.locked:
                await asyncio.Event().wait()
            await super().save(owner, key, fence, changes)

        async def save_all(self, writes: Sequence[StateWrite]) -> list[bool]:
            if all(write.owner != self.locked for write in writes):
                return await super().save_all(writes)
            spoiled.append(len(writes))
            return [False] * len(writes)

        entity_keys = Batching.entity_keys

    async def main() -> None:
        async with cluster(Counter, states=(database := Locking()), nodes=2) as sim:
            refs = await started(sim, [*neighbours(), -1, -2])
            database.locked = next(
                owner for owner, key in database.parts if key == encode_name(neighbours()[0])
            )
            waiting = list[Any]()
            for n in range(1, 5):
                waiting += [asyncio.ensure_future(ref.call(Counter.put, n=n)) for ref in refs[:2]]
                await asyncio.gather(*(ref.call(Counter.put, n=n) for ref in refs[2:]))
                await sim.run_for(4)
            assert len(spoiled) == 1 and not any(call.done() for call in waiting)
            database.locked = b""
            await asyncio.gather(*waiting)

    spoiled: list[int] = []
    simulate(main)


@pytest.mark.parametrize("method", ["save", "load", "write", "read", "close"])
def test_a_subclass_of_a_built_in_store_is_used_by_the_methods_that_it_overrides(method: str) -> None:
    kind: Any = type("Derived", (PostgresStates,), {method: getattr(PostgresStates, method)})
    store = kind("postgresql://app@127.0.0.1/app")
    assert isinstance(checked(store), Adapted) == (method in ("save", "load"))
