"""Names and groups on three nodes in three processes, beside Erlang's `global` and `pg`, and etcd.

python -m benchmarks registry
"""

import asyncio
import importlib.util
import signal
import time
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from . import erlang, etcd
from .cluster import Child, Cluster
from .table import Row, measured

Figures = dict[str, list[float]]

ROUNDS = 5
NAMES = 100_000
SUBSCRIBERS = 3334  # on each node
MESSAGES = 50
PARTITION_S = 10.0
TITLES = {
    "register_1": ("register, 1 client", "per s"),
    "register_64": ("register, 64 clients", "per s"),
    "bulk_1": ("register in bulk, 1 client", "per s"),
    "bulk_64": ("register in bulk, 64 clients", "per s"),
    "whereis_100": ("whereis, 100 clients", "per s"),
    "peek": ("peek", "per s"),
    "seen": ("until all nodes see a name", "ms"),
    "publish_1": ("publish to 10,000 subscribers, until all have it", "ms"),
    "publish": ("publish to 10,000 subscribers, deliveries", "per s"),
    "memory_owner": ("memory per name, on its node", "bytes"),
    "memory_other": ("memory per name, on each other node", "bytes"),
    "freed": ("100,000 names of a dead node are free, after its session", "s"),
    "resync_all": ("resync after 10 s, 100,000 new names", "s"),
    "resync_all_bytes": ("resync after 10 s, 100,000 new names: bytes sent / bytes that differ", "times"),
    "resync_few": ("resync after 10 s, 1,000 new names among 100,000", "s"),
    "resync_few_bytes": (
        "resync after 10 s, 1,000 new names among 100,000: bytes sent / bytes that differ",
        "times",
    ),
}


@asynccontextmanager
async def nodes(store: str = "raft") -> AsyncIterator[list[Child]]:
    """Three nodes with their logs on disk. The last one leads."""
    with TemporaryDirectory() as folder:
        async with Cluster(Path(folder), "lan", store) as cluster:
            first = await cluster.leader() + 1
            yield [cluster.children[(first + offset) % 3] for offset in range(3)]


async def rates(scope: str, store: str = "raft", rounds: int = ROUNDS) -> Figures:
    """Registrations and look-ups, on a node that does not lead."""
    found: Figures = defaultdict(list)
    many = 20_000 if store == "raft" else 5000
    one, each = (300, 40) if scope == "strong" else (many, many // 64)
    async with nodes(store) as (asked, *others):
        await others[0].ask("announce", scope, "known")
        await asked.ask("register", scope, 1, 50)
        for _ in range(rounds):
            found["register_1"].append(one / await asked.ask("register", scope, 1, one))
            found["register_64"].append(64 * each / await asked.ask("register", scope, 64, each))
            found["bulk_1"].append(many / await asked.ask("register", scope, 1, many, True))
            found["bulk_64"].append(
                64 * (many // 64) / await asked.ask("register", scope, 64, many // 64, True)
            )
            found["whereis_100"].append(100 * 200 / await asked.ask("whereis", scope, "known", 100, 200))
            found["peek"].append(200_000 / await asked.ask("peek", scope, "known", 200_000))
        for number in range(21):
            began, *seen = await asyncio.gather(
                asked.ask("announce", scope, f"seen/{number}"),
                *(other.ask("seen", scope, f"seen/{number}") for other in others),
            )
            found["seen"].append(1000 * (max(seen) - began))
    return found


async def publications() -> Figures:
    found: Figures = defaultdict(list)
    async with nodes() as children:
        await asyncio.gather(*(child.ask("subscribe", SUBSCRIBERS) for child in children))

        async def seconds(messages: int) -> float:
            await asyncio.gather(*(child.ask("expect", SUBSCRIBERS * messages) for child in children))
            began: float = await children[0].ask("publish", messages)
            ends: list[float] = await asyncio.gather(*(child.ask("all_heard") for child in children))
            return max(ends) - began

        for _ in range(ROUNDS):
            found["publish_1"].append(1000 * await seconds(1))
            found["publish"].append(3 * SUBSCRIBERS * MESSAGES / await seconds(MESSAGES))
    return found


async def death() -> Figures:
    """A node with many strong names is killed."""
    async with nodes() as (victim, survivor, _):
        before = await survivor.ask("memory")
        own_bytes, _ = await victim.ask("hold", "strong", "sessions/", NAMES)
        last = f"sessions/{NAMES - 1:06}"
        await survivor.ask("seen", "strong", last)
        other_bytes = await survivor.ask("memory") - before
        victim.process.send_signal(signal.SIGKILL)
        seconds = await survivor.ask("take_over", victim.name, last)
    return {"memory_owner": [own_bytes / NAMES], "memory_other": [other_bytes / NAMES], "freed": [seconds]}


async def resync() -> Figures:
    """A node is paused, so that its links are lost, while another registers available names."""
    found: Figures = {}
    async with nodes() as (owner, paused, other):
        await owner.ask("announce", "available", "first")
        before = await other.ask("memory")
        for key, count in (("resync_all", NAMES), ("resync_few", NAMES // 100)):
            paused.process.send_signal(signal.SIGSTOP)
            until, last = time.monotonic() + PARTITION_S, f"{key[-3:]}/sessions/{count - 1:06}"
            await asyncio.sleep(3)  # until the link is lost
            own_bytes, differ_bytes = await owner.ask("hold", "available", last[:-6], count)
            await other.ask("seen", "available", last)
            found.setdefault("memory_owner", [own_bytes / NAMES])
            found.setdefault("memory_other", [(await other.ask("memory") - before) / NAMES])
            await asyncio.sleep(until - time.monotonic())
            began = time.monotonic()
            paused.process.send_signal(signal.SIGCONT)
            found[key] = [await paused.ask("seen", "available", last) - began]
            found[f"{key}_bytes"] = [await paused.ask("received", owner.name) / differ_bytes]
    return found


async def all_rows() -> list[Row]:
    """Return Quorate's figures in each scope and on each store, and those of the other systems."""
    found = _rows(
        "quorate", await rates("strong") | await death() | await publications(), "3 processes, durable"
    )
    found += _rows(
        "quorate, available", await rates("available") | await resync(), "until all nodes have them"
    )
    if importlib.util.find_spec("pysyncobj") is not None:
        found += _rows("quorate, store pysyncobj", await rates("strong", "pysyncobj"), "3 processes, durable")
    if etcd.installed():
        with TemporaryDirectory() as folder:
            async with etcd.Etcd(Path(folder)) as members:
                figures = await rates("strong", members.address)
        found += _rows("quorate, store etcd", figures, "3 processes, 3 members of etcd")
    if erlang.installed():
        found += _rows("Erlang global", await erlang.global_figures(ROUNDS), "3 nodes, not durable")
        found += _rows("Erlang pg", await erlang.pg_figures(ROUNDS, SUBSCRIBERS, MESSAGES), "3 nodes")
    if etcd.installed():
        with TemporaryDirectory() as folder:
            found += _rows("etcd", await etcd.figures(Path(folder), ROUNDS), "3 members, Python client aetcd")
    return sorted(found, key=lambda row: [title for title, _ in TITLES.values()].index(row.benchmark))


def _rows(system: str, figures: Figures, note: str) -> list[Row]:
    return [measured(TITLES[key][0], system, TITLES[key][1], rounds, note) for key, rounds in figures.items()]


def run() -> list[Row]:
    return asyncio.run(all_rows())
