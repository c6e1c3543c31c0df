"""One node of a benchmark, in a process of its own. It reads operations as JSON lines, and replies with seconds.

python -m benchmarks.child NAME VOTERS DATA_DIR PRESET STORE
"""

import asyncio
import json
import sys
import time
from collections.abc import Awaitable
from typing import Any

import quorate
from quorate import OutcomeUnknown, Pid, QuorateError
from quorate.core.runtime.real import resident_bytes
from quorate.registry.names.registration import Scope
from quorate.registry.records.members import member_key


class Idle(quorate.GenServer):
    """A process to be registered."""


class Listener(quorate.GenServer):
    """A subscriber, which counts for its node."""

    def __init__(self, bench: "Bench") -> None:
        self._bench = bench

    def handle_info(self, message: Any) -> None:
        self._bench.heard()


class Bench:
    """Times that are returned as they are (`time.monotonic`) can be compared between the processes of one machine."""

    def __init__(self, node: quorate.Node) -> None:
        self._node = node
        self._registry = node.registry
        self._tags = 0

        async def sync() -> None:
            await node.groups.sync(timeout_s=60)

        self._sync = node.export(sync, "sync")
        self._expected = 0
        self._all_heard: asyncio.Future[float] = asyncio.get_running_loop().create_future()

    async def register(self, scope: Scope, clients: int, each: int, bulk: bool = False) -> float:
        """Return the seconds until `clients` concurrent clients have registered `each` processes, and all nodes know them.

        The processes are started before, and stopped afterwards.
        """
        self._tags += 1
        wanted = [await self._processes(f"{self._tags}/{client}/", each) for client in range(clients)]

        async def one(names: list[tuple[str, Pid]]) -> None:
            if bulk:
                results = await self._registry.register_many(names, scope=scope)
                assert all(isinstance(result, quorate.Claim) for result in results)
                return
            for count, (name, pid) in enumerate(names):
                await self._registry.register(name, pid, scope=scope)
                if count % 100 == 0 and scope == "available":  # which never waits by itself
                    await asyncio.sleep(0)

        async def all_of_them() -> None:
            await asyncio.gather(*map(one, wanted))
            if scope == "available":
                await self._node.multicall(self._node.nodes(), self._sync, timeout_s=60)

        seconds = await _timed(all_of_them())
        for names in wanted:
            for _, pid in names:
                self._node.exit(pid, "shutdown")
                if pid.serial % 100 == 0:
                    await asyncio.sleep(0)
        while (await self._registry.page(f"{self._tags}/", scope=scope, limit=1)).after:  # noqa: ASYNC110 -- a watch would cost more
            await asyncio.sleep(0.1)
        return seconds

    async def _processes(self, prefix: str, count: int) -> list[tuple[str, Pid]]:
        started = []
        for number in range(count):
            started.append((f"{prefix}{number:06}", (await self._node.start(Idle)).pid))
            if number % 100 == 0:
                await asyncio.sleep(0)
        return started

    async def hold(self, scope: Scope, prefix: str, count: int) -> tuple[int, int]:
        """Register processes for good. Returns the memory that the names take here, and the size of their encoded records."""
        wanted = await self._processes(prefix, count)
        before = await self.memory()
        await self._registry.register_many(wanted, scope=scope)
        return await self.memory() - before, count * len(self._node.kernel.codec.encode([*wanted[0], None]))

    async def memory(self) -> int:
        return resident_bytes() or 0

    async def whereis(self, scope: Scope, name: str, clients: int, each: int) -> float:
        async def one() -> None:
            for _ in range(each):
                assert await self._registry.whereis(name, scope=scope)

        return await _timed(asyncio.gather(*(one() for _ in range(clients))))

    async def peek(self, scope: Scope, name: str, count: int) -> float:
        peek, given = self._registry.peek, name if scope == "strong" else quorate.Name(Idle, name, scope)
        assert peek(given).value
        started = time.perf_counter()
        for _ in range(count):
            peek(given)
        return time.perf_counter() - started

    async def announce(self, scope: Scope, name: str) -> float:
        """Register a name. Returns the time at which that began."""
        ref = await self._node.start(Idle)
        await asyncio.sleep(0.02)  # until the others wait for it
        started = time.monotonic()
        await self._registry.register(name, ref, scope=scope)
        return started

    async def seen(self, scope: Scope, name: str) -> float:
        """Return the time at which this node finds a name."""
        await self._registry.wait_for(name, scope=scope)
        return time.monotonic()

    async def received(self, peer: str) -> int:
        """The bytes of signals that have come from a node over the present link."""
        return self._node.link_stats()[peer].signals.bytes_received

    async def take_over(self, peer: str, name: str) -> float:
        """Return the seconds from the end of a dead node's session until all its names are gone, and one is registered here."""
        await self._registry.wait_for(name)
        member = member_key(peer)
        while self._node.store.peek(member).value is not None:  # noqa: ASYNC110 -- the store hides it before it is reported
            await asyncio.sleep(0.005)
        started = time.perf_counter()
        await self._registry.register(name, await self._node.start(Idle))
        assert len((await self._registry.page(name.rpartition("/")[0])).entries) == 1
        return time.perf_counter() - started

    async def subscribe(self, count: int) -> None:
        for _ in range(count):
            self._node.groups.join("news", await self._node.start(Listener, self))
            await asyncio.sleep(0)

    async def expect(self, count: int) -> None:
        await self._node.groups.sync()
        self._expected, self._all_heard = count, asyncio.get_running_loop().create_future()

    def heard(self) -> None:
        self._expected -= 1
        if not self._expected:
            self._all_heard.set_result(time.monotonic())

    async def publish(self, count: int) -> float:
        """Returns the time at which it began."""
        started = time.monotonic()
        for number in range(count):
            await self._node.groups.publish_patiently("news", number)
        return started

    async def all_heard(self) -> float:
        return await self._all_heard

    async def write(self) -> float:
        """Return the seconds until the next registration succeeds. It is tried repeatedly."""

        async def one() -> None:
            ref = await self._node.start(Idle)
            while True:
                self._tags += 1
                try:
                    await self._node.registry.register(f"{self._node.name}/write/{self._tags}", ref)
                    return
                except OutcomeUnknown:
                    continue
                except QuorateError:
                    await asyncio.sleep(0.002)

        return await _timed(one())

    async def status(self) -> Any:
        return self._node.status()


async def _timed(work: Awaitable[object]) -> float:
    started = time.perf_counter()
    await work
    return time.perf_counter() - started


async def main(name: str, voters: str, data_dir: str, preset: str, store: str) -> None:
    reader = asyncio.StreamReader()
    loop = asyncio.get_running_loop()
    await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    listed = voters.split(",") if voters else ()
    async with quorate.Node(
        name, cookie="only-for-this-benchmark", voters=listed, data_dir=data_dir, preset=preset, store=store
    ) as node:
        bench = Bench(node)
        print(json.dumps({"ready": name}), flush=True)
        while line := await reader.readline():
            method, *args = json.loads(line)
            result = await getattr(bench, method)(*args)
            print(json.dumps({"result": result}), flush=True)


if __name__ == "__main__":
    quorate.run(main(*sys.argv[1:6]))
