"""Three members of etcd with their default settings, and their clients.

The clients use etcd's Go library if Go and that library are installed (Debian: `golang-go`, `golang-etcd-server-dev`). Otherwise,
they use the Python library `aetcd`, which takes so much of the processor that it flatters Quorate.
"""

import asyncio
import hashlib
import itertools
import os
import shutil
import time
from functools import partial
from pathlib import Path
from typing import Any

import aetcd

from benchmarks.harness import Round, Setup
from benchmarks.site import HERE, Child, Site, free_ports, need
from benchmarks.worker import Host, rate

SOURCE = Path(__file__).with_name("etcd_client.go")
LIBRARY = "src/go.etcd.io/etcd/clientv3"


def clients(operation: str, count: int) -> dict[str, Setup]:
    """Return the peer of a row, under a name that says which library it uses.

    `operation` is `register`, `look_up` or `lock`. Only the Go library has the `Mutex` for the last.
    """
    go_path = _go_path()
    if go_path is None and operation == "lock":
        return {}

    async def setup(site: Site) -> Round:
        ports = list(await _members(site))
        if go_path is None:
            return (await site.worker()).bind(_in_python, ports, operation, count, site.size.round_s)
        child = await site.start(await _built(site, go_path), *(f"127.0.0.1:{port}" for port in ports))
        return partial(child.ask, operation, count, site.size.round_s)

    return {f"etcd by its {'Go' if go_path else 'Python'} client": setup}


async def leader_killed(site: Site) -> Round:
    need("etcd")

    async def seconds() -> float:
        async with Site(site.size) as own:
            members = await _members(own)
            follower, _, leader = members
            async with aetcd.Client("127.0.0.1", follower) as client:
                began = time.perf_counter()
                members[leader].process.kill()
                await _write(client, attempt_s=0.1)
                return time.perf_counter() - began

    return seconds


async def _members(site: Site) -> dict[int, Child]:
    """Start the members, and return them by their ports for clients. The leader is last."""
    need("etcd")
    ports, members = free_ports(6), {}
    peers = {port: f"http://127.0.0.1:{peer}" for port, peer in zip(ports[:3], ports[3:], strict=True)}
    for port, peer in peers.items():
        url = f"http://127.0.0.1:{port}"
        members[port] = await site.start(
            "etcd", "--name", port, "--data-dir", site.folder(),
            "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
            "--listen-client-urls", url, "--advertise-client-urls", url,
            "--initial-cluster", ",".join(f"{name}={address}" for name, address in peers.items()),
        )  # fmt: skip
    async with asyncio.timeout(60):
        for port in members:
            await _listening(port)
            async with aetcd.Client("127.0.0.1", port) as client:
                await _write(client, attempt_s=2.0)
    async with aetcd.Client("127.0.0.1", ports[0]) as client:
        leader = (await client.status()).leader
    if leader is None:
        raise RuntimeError("etcd has lost its leader")
    members[int(leader.name)] = members.pop(int(leader.name))
    return members


async def _listening(port: int) -> None:
    """gRPC waits for a second after a refused connection, so ask the port first."""
    while True:
        try:
            _, writer = await asyncio.open_connection("127.0.0.1", port)
        except OSError:
            await asyncio.sleep(0.02)
        else:
            return writer.close()


async def _write(client: Any, attempt_s: float) -> None:
    while True:
        try:
            await asyncio.wait_for(client.put(b"probe", b""), attempt_s)
        except TimeoutError, aetcd.ClientError:
            await asyncio.sleep(0.005)
        else:
            return


def _go_path() -> str | None:
    places = [*os.environ.get("GOPATH", "").split(os.pathsep), "/usr/share/gocode"]
    found = [place for place in places if place and Path(place, LIBRARY).is_dir()]
    return found[0] if found and shutil.which("go") else None


async def _built(site: Site, go_path: str) -> Path:
    program = HERE.parent / "build" / f"etcd-client-{hashlib.sha256(SOURCE.read_bytes()).hexdigest()[:12]}"
    if not program.exists():
        environment = {**os.environ, "GO111MODULE": "off", "GOPATH": go_path}
        compiler = await site.start("go", "build", "-o", program, SOURCE, env=environment)
        if await compiler.process.wait():
            raise compiler.failure(f"could not compile {SOURCE.name}")
    return program


async def _in_python(host: Host, ports: list[int], operation: str, count: int, seconds: float) -> float:
    """Does what `etcd_client.go` does."""

    async def register(client: Any, lease: int) -> None:
        name, txn = b"name/%d" % next(host.kept["names"]), client.transactions
        created, _ = await client.transaction([txn.create(name) == 0], [txn.put(name, b"owner", lease)], [])
        assert created

    async def look_up(client: Any, lease: int) -> None:
        assert await client.get(b"name/1")

    if not host.kept:
        connections = [aetcd.Client("127.0.0.1", port) for port in ports]
        host.kept["members"] = [(client, (await client.lease(3600)).id) for client in connections]
        host.kept["names"] = itertools.count(1)
        await register(*host.kept["members"][0])
    members = itertools.islice(itertools.cycle(host.kept["members"]), count)
    work = {"register": register, "look_up": look_up}[operation]
    return await rate([partial(work, *member) for member in members], seconds)
