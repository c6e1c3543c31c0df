"""A real etcd cluster of three members on this machine. Needs `etcd` and the `aetcd` client."""

import asyncio
import importlib
import importlib.util
import shutil
import signal
import socket
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any, Self

BULK = 120  # keys in a transaction; etcd allows 128


def installed() -> bool:
    return shutil.which("etcd") is not None and importlib.util.find_spec("aetcd") is not None


def free_ports(count: int) -> list[int]:
    sockets = [socket.socket() for _ in range(count)]
    try:
        for each in sockets:
            each.bind(("127.0.0.1", 0))
        return [int(each.getsockname()[1]) for each in sockets]
    finally:
        for each in sockets:
            each.close()


class Etcd:
    """Three members with their default settings (or those given) in `folder`."""

    def __init__(self, folder: Path, *options: str) -> None:
        self.folder = folder
        self.options = options
        ports = free_ports(6)
        self.client_ports, self.peer_ports = ports[:3], ports[3:]
        self.members: list[asyncio.subprocess.Process] = []

    async def __aenter__(self) -> Self:
        cluster = ",".join(f"m{i}=http://127.0.0.1:{port}" for i, port in enumerate(self.peer_ports))
        for i in range(3):
            peer, client = (
                f"http://127.0.0.1:{self.peer_ports[i]}",
                f"http://127.0.0.1:{self.client_ports[i]}",
            )
            member = await asyncio.create_subprocess_exec(
                "etcd", "--name", f"m{i}", "--data-dir", str(self.folder / f"m{i}"),
                "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
                "--listen-client-urls", client, "--advertise-client-urls", client,
                "--initial-cluster", cluster, "--log-level", "error", *self.options,
                stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.DEVNULL,
            )  # fmt: skip
            self.members.append(member)
        await self._until_ready()
        return self

    async def __aexit__(self, *exc: object) -> None:
        for member in self.members:
            if member.returncode is None:
                member.send_signal(signal.SIGKILL)
            await member.wait()

    def client(self, member: int = 0) -> Any:
        aetcd: Any = importlib.import_module("aetcd")  # in the dependency group "bench"
        return aetcd.Client("127.0.0.1", self.client_ports[member], timeout=10)

    @property
    def address(self) -> str:
        """For `Node(store=...)`."""
        return "etcd://" + ",".join(f"127.0.0.1:{port}" for port in self.client_ports) + "/bench"

    async def leader(self) -> int:
        """Return the index of the member that leads."""
        for i in range(3):
            async with self.client(i) as client:
                status = await client.status()
                if status.leader is not None and f"http://127.0.0.1:{self.client_ports[i]}" in (
                    status.leader.client_urls
                ):
                    return i
        raise RuntimeError("etcd has no leader")

    async def _until_ready(self) -> None:
        for _ in range(200):
            try:
                async with self.client() as client:
                    await client.put(b"ready", b"1")
                return
            except Exception:  # noqa: BLE001 -- retry, whatever the client raises
                await asyncio.sleep(0.1)
        raise RuntimeError("etcd did not start")


async def create_if_absent(client: Any, key: bytes) -> None:
    """Create a key unless it exists, which is how a name is registered in etcd."""
    succeeded, _ = await client.transaction(
        compare=[client.transactions.version(key) == 0],
        success=[client.transactions.put(key, b"owner")],
        failure=[],
    )
    assert succeeded


async def create_many(client: Any, prefix: bytes, worker: int, number: int) -> None:
    """Create `BULK` keys in one transaction."""
    keys = [b"%sbulk/%d-%d-%d" % (prefix, worker, number, index) for index in range(BULK)]
    succeeded, _ = await client.transaction(
        compare=[client.transactions.version(key) == 0 for key in keys],
        success=[client.transactions.put(key, b"owner") for key in keys],
        failure=[],
    )
    assert succeeded


async def seen_s(etcd: Etcd, client: Any, key: bytes) -> float:
    """Return the seconds from the beginning of a registration until watches on the other two members have reported it."""
    async with etcd.client(1) as second, etcd.client(2) as third:
        watches = [await other.watch(key) for other in (second, third)]
        started = time.perf_counter()
        await asyncio.gather(create_if_absent(client, key), *(anext(aiter(watch)) for watch in watches))
        return time.perf_counter() - started


async def rate(clients: int, each: int, operation: Callable[[int, int], Awaitable[object]]) -> float:
    """Return the operations per second of `clients` concurrent clients that do `each` operations in sequence."""

    async def one(client: int) -> None:
        for number in range(each):
            await operation(client, number)

    started = time.perf_counter()
    await asyncio.gather(*(one(client) for client in range(clients)))
    return clients * each / (time.perf_counter() - started)


async def figures(folder: Path, rounds: int) -> dict[str, list[float]]:
    """Return the operations per second for each round. Any member may get the requests."""
    found: dict[str, list[float]] = {
        name: [] for name in ("register_1", "register_64", "bulk_1", "whereis_100", "peek", "seen")
    }
    async with Etcd(folder) as etcd, etcd.client() as client:
        for number in range(rounds):
            prefix = b"%d/" % number

            async def register(c: int, n: int, prefix: bytes = prefix) -> None:
                await create_if_absent(client, prefix + b"%d-%d" % (c, n))

            async def alone(c: int, n: int, prefix: bytes = prefix) -> None:
                await create_if_absent(client, prefix + b"alone-%d" % n)

            found["register_1"].append(await rate(1, 200, alone))
            found["register_64"].append(await rate(64, 20, register))
            found["bulk_1"].append(BULK * await rate(8, 20, partial(create_many, client, prefix)))
            found["seen"].append(1000 * await seen_s(etcd, client, prefix + b"watched"))
            found["whereis_100"].append(await rate(100, 20, lambda c, n: client.get(b"ready")))
            found["peek"].append(await rate(1, 300, lambda c, n: client.get(b"ready", serializable=True)))
    return found


async def failover(folder: Path, rounds: int) -> list[float]:
    """Return the seconds from the leader's SIGKILL until the next write through another member succeeds."""
    seconds: list[float] = []
    for number in range(rounds):
        async with Etcd(folder / str(number)) as etcd:
            leader = await etcd.leader()
            async with etcd.client((leader + 1) % 3) as client:
                started = time.perf_counter()
                etcd.members[leader].send_signal(signal.SIGKILL)
                while True:
                    try:
                        await asyncio.wait_for(client.put(b"k", b"v"), 0.5)
                        break
                    except Exception:  # noqa: BLE001 -- retry, whatever the client raises
                        await asyncio.sleep(0.005)
                seconds.append(time.perf_counter() - started)
    return seconds
