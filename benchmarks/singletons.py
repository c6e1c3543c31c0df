"""Singletons and entities on real processes: starts, a join, a failover, moves, calls, and a rolling deploy.

    python -m benchmarks singletons
    python -m benchmarks objects       # on one node: calls beside Erlang's, and entities beside those of the last release

This process is a member without singletons, and makes all calls. The nodes are started by `quorate node`, with the preset `lan`.
casty, xoscar (see `peers.py`) and Erlang's `global` are measured where they do the same.
"""

import asyncio
import gc
import io
import json
import os
import subprocess
import sys
import tarfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO, TypeVar

import quorate
from quorate import Name, Node, Pid, Ref
from quorate.hashing import Ring

from . import erlang, hashing
from .actors_measure import resident
from .etcd import free_ports
from .peers import CALLS, CLIENTS, ENTITIES, ROUNDS, SYSTEMS
from .table import Row, measured

COOKIE = "only-for-this-benchmark"
RELEASE = "9c7a5bea"  # the commit that entities are compared with
SINGLETONS = 10_000
DEPLOYED = 1_000  # singletons in the rolling deploy
QUIET_S = 8.0  # without a move, after which the cluster counts as balanced
LIMIT_S = 120.0
FIGURES = {  # that other systems have too: the title and the unit
    "local": ("a call by name, to the same node", "µs"),
    "remote": ("a call by name, to another node", "µs"),
    "local_ratio": ("a call by name, to the same node, compared", "times by pid"),
    "local_rate": ("calls in sequence, to the same node", "/s"),
    "remote_ratio": ("a call by name, to another node, compared", "times by pid"),
    "activations": ("activations of entities, with their callers on one node", "/s"),
    "memory": ("memory of a running entity", "bytes"),
    "start": (f"start {SINGLETONS:,} singletons", "s"),
}

T = TypeVar("T")


class Cell(quorate.Singleton[tuple[int, int, bytes]]):
    """Counts its calls and its starts. `ballast` makes its state large."""

    def take_over(self, state: tuple[int, int, bytes] | None) -> None:
        self.count, starts, self.ballast = state or (0, 0, b"")
        self.starts = starts + 1

    def hand_over(self) -> tuple[int, int, bytes]:
        return self.count, self.starts, self.ballast

    def add(self) -> int:
        self.count += 1
        return self.count

    def grow(self, size_bytes: int) -> None:
        self.ballast = bytes(size_bytes)

    @quorate.idempotent
    def facts(self) -> tuple[Pid, int, int]:
        return self.pid, self.count, self.starts


class PartitionedCell(Cell):
    partitioned = True


class Plain(quorate.GenServer):
    """What a call to a `Cell` is compared with: a server without a name or a lease."""

    count = 0

    def add(self) -> int:
        self.count += 1
        return self.count


class Cluster:
    """Three voters, and members that come and go."""

    def __init__(self, folder: Path, log: IO[bytes]) -> None:
        self.voters = [
            f"{letter}@127.0.0.1:{port}" for letter, port in zip("abc", free_ports(3), strict=True)
        ]
        self.processes: dict[str, asyncio.subprocess.Process] = {}
        self.node = Node("client@127.0.0.1", cookie=COOKIE, cluster=self.voters, weight=0, exports=[Plain])
        self._folder = folder
        self._log = log

    async def start(self, name: str, *options: str) -> None:
        joins = ["--voters", ",".join(self.voters), "--data-dir", str(self._folder / name[0])]
        self.processes[name] = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "quorate", "node", "--name", name, *options),
            *(f"--export={__name__}:{kind.__name__}" for kind in (Cell, PartitionedCell, Plain)),
            *(joins if name in self.voters else ["--cluster", ",".join(self.voters)]),
            env={**os.environ, "QUORATE_COOKIE": COOKIE},
            stdout=asyncio.subprocess.DEVNULL,
            stderr=self._log,
        )

    async def join(self, *options: str) -> str:
        """Start a member, and wait until it has joined."""
        name = f"m@127.0.0.1:{free_ports(1)[0]}"
        await self.start(name, *options)
        await self.joined(name)
        return name

    async def joined(self, *names: str) -> None:
        await until(lambda: {member.node for member in self.node.members()}.issuperset(names))

    async def cells(self, count: int, kind: type[Cell] = Cell) -> list[Ref[Cell]]:
        """Start singletons, and wait until each has answered."""

        async def started(number: int) -> Ref[Cell]:
            ref = (await self.node.singleton(Name(kind, f"cell/{number}"), timeout_s=LIMIT_S)).within(LIMIT_S)
            await ref.call(Cell.facts)
            return ref

        return await each(started, range(count))

    async def balanced(self) -> None:
        """Wait until the store has not changed for a while."""
        revision = 0
        async with asyncio.timeout(LIMIT_S):
            while revision != (revision := self.node.store.status().revision):  # noqa: ASYNC110 -- there is no event for it
                await asyncio.sleep(QUIET_S)


@asynccontextmanager
async def cluster(*options: str, log: Path = Path(os.devnull)) -> AsyncIterator[Cluster]:
    with TemporaryDirectory() as folder, log.open("wb") as errors:
        made = Cluster(Path(folder), errors)
        try:
            for voter in made.voters:
                await made.start(voter, *options)
            async with made.node:
                await made.joined(*made.voters)
                yield made
        finally:
            for process in made.processes.values():
                if process.returncode is None:
                    process.kill()
                await process.wait()


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(LIMIT_S):
        while not condition():  # noqa: ASYNC110 -- there is no event for it
            await asyncio.sleep(0.01)


async def each(work: Callable[[T], Awaitable[object]], items: Iterable[T]) -> list:  # type: ignore[type-arg]  # of what `work` returns
    """The results of `work` for all items, in their order. `CLIENTS` of them are in progress at a time."""
    left, results = enumerate(items), {}

    async def client() -> None:
        for number, item in left:
            results[number] = await work(item)

    await asyncio.gather(*(client() for _ in range(CLIENTS)))
    return [results[number] for number in sorted(results)]


async def facts(refs: list[Ref[Cell]]) -> list[tuple[Pid, int, int]]:
    return await each(lambda ref: ref.call(Cell.facts), refs)


async def seconds(work: Awaitable[object]) -> float:
    began = time.perf_counter()
    await work
    return time.perf_counter() - began


@asynccontextmanager
async def load(refs: list[Ref[Cell]], per_s: int) -> AsyncIterator[list[float]]:
    """Call `add` on the singletons in turn, at a fixed rate. Yields the seconds that each call has taken. A failed call raises."""
    took: list[float] = []

    async def call(ref: Ref[Cell], due: float) -> None:
        await ref.call(Cell.add)
        took.append(time.perf_counter() - due)

    async def calls() -> None:
        began = time.perf_counter()
        for number in range(int(10 * LIMIT_S * per_s)):
            due = began + number / per_s
            await asyncio.sleep(max(0.0, due - time.perf_counter()))
            group.create_task(call(refs[number % len(refs)], due))

    async with asyncio.TaskGroup() as group:
        calling = group.create_task(calls())
        yield took
        calling.cancel()


def figure(name: str, system: str, rounds: list[float], note: str = "") -> Row:
    title, unit = FIGURES[name]
    return measured(title, system, unit, rounds, note)


async def call_cost(node: Node, ref: Ref[Cell], where: str) -> list[Row]:
    async def calls(call: Callable[[], Awaitable[int]]) -> None:
        for _ in range(CALLS):
            await call()

    there = (await ref.call(Cell.facts))[0].node
    plain = await (node.start(Plain) if there == node.name else node.start_on(there, Plain))
    by_name, by_pid = partial(ref.call, Cell.add), partial(plain.call, Plain.add)
    rounds = [(await seconds(calls(by_name)), await seconds(calls(by_pid))) for _ in range(ROUNDS)]
    return [
        figure(where, "quorate", [1e6 * name_s / CALLS for name_s, _ in rounds]),
        figure(f"{where}_ratio", "quorate", [name_s / pid_s for name_s, pid_s in rounds]),
    ]


async def local_calls() -> list[Row]:
    async with Node("alone@127.0.0.1", cookie=COOKIE, exports=[Cell]) as node:
        cost, ratio = await call_cost(node, await node.singleton(Name(Cell, "cell")), "local")
    return [cost, ratio, figure("local_rate", "quorate", [1e6 / us for us in cost.rounds], "a singleton")]


async def entities(rounds: int) -> dict[str, list[float]]:
    """The figures `activations` and `memory` for each round. The second one needs a process that has done nothing else."""
    figures: dict[str, list[float]] = {"activations": [], "memory": []}
    async with Node("alone@127.0.0.1", cookie=COOKIE, exports=[Cell]) as node:

        async def activate(number: int) -> None:
            keys = range(number * ENTITIES, (number + 1) * ENTITIES)
            await each(lambda key: node.entity(Cell, key).within(LIMIT_S).call(Cell.add), keys)

        await activate(0)  # and the partitions
        for number in range(rounds):
            gc.collect()
            before = resident()
            figures["activations"].append(ENTITIES / await seconds(activate(1 + number)))
            gc.collect()
            figures["memory"].append((resident() - before) / ENTITIES)
    return figures


async def alone() -> list[Row]:
    return [*await local_calls(), figure("activations", "quorate", (await entities(ROUNDS))["activations"])]


def beside_release() -> list[Row]:
    """`entities` of this code and of `RELEASE`. They take turns, and each round has a new process."""
    here = Path(__file__).resolve().parent
    program = f"import json, quorate, {__name__} as b; print(json.dumps(quorate.run(b.entities(1))))"
    archive = subprocess.run(
        ["git", "archive", RELEASE, ":!benchmarks"], cwd=here.parent, capture_output=True, check=False
    )
    with TemporaryDirectory() as folder:
        trees = {"quorate": here.parent}
        if archive.returncode:
            print(f"{RELEASE} was not measured, because this is no clone that has it", file=sys.stderr)
        else:
            trees[RELEASE] = Path(folder)
            with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
                files.extractall(folder, filter="data")
            (Path(folder) / here.name).symlink_to(here)
        rounds = [
            (system, json.loads(subprocess.check_output([sys.executable, "-c", program], cwd=tree)))
            for _ in range(ROUNDS)
            for system, tree in trees.items()
        ]
    return [
        figure(name, system, [figures[name][0] for one, figures in rounds if one == system])
        for name in ("activations", "memory")
        for system in trees
    ]


async def moves() -> list[Row]:
    async with cluster() as made:
        node, (ref,) = made.node, await made.cells(1)
        rows = await call_cost(node, ref, "remote")
        for size, size_bytes in (("1 kB", 1000), ("100 MB", 100_000_000)):
            await ref.call(Cell.grow, size_bytes)
            pauses = []
            for _ in range(ROUNDS):
                there = (await ref.call(Cell.facts))[0].node
                async with load([ref], 100) as took:
                    await node.singletons.move("cell/0", next(one for one in made.voters if one != there))
                    while (await ref.call(Cell.facts))[0].node == there:  # noqa: ASYNC110 -- it asks another node
                        await asyncio.sleep(0.05)
                pauses.append(1000 * max(took))
            rows.append(measured(f"the longest call in a planned move of {size}", "quorate", "ms", pauses))
    return rows


async def many(kind: type[Cell] = Cell) -> list[Row]:
    async with cluster() as made:
        began = time.perf_counter()
        refs = await made.cells(SINGLETONS, kind)
        start_s = time.perf_counter() - began
        new = await made.join()
        await made.balanced()
        found = await facts(refs)
        moved = sum(starts - 1 for _, _, starts in found)
        there = [ref for ref, (pid, _, _) in zip(refs, found, strict=True) if pid.node == new]
        made.processes[new].kill()
        await until(lambda: all(member.node != new for member in made.node.members()))
        failover_s = await seconds(facts(there))
    share, system = SINGLETONS / 4, "quorate, partitioned" if kind.partitioned else "quorate"
    return [
        figure("start", system, [start_s]),
        Row(
            "moves when a fourth node joins",
            system,
            moved / share,
            "times its share",
            note=f"it has {len(there):,}",
        ),
        Row(
            f"that node is killed: its {share:,.0f} answer elsewhere",
            system,
            failover_s,
            "s after its lease",
        ),
    ]


async def deploy() -> list[Row]:
    """Replace five members one by one, each after its successor has started. The voters run no singletons."""
    async with cluster("--weight", "0") as made:
        old = [await made.join("--app-version", "1") for _ in range(5)]
        refs = await made.cells(DEPLOYED)
        async with load(refs, 1000) as took:
            for name in old:
                await made.join("--app-version", "2")
                made.processes[name].terminate()
                await made.processes[name].wait()
            await made.balanced()
        found = await facts(refs)
    title, moved = (
        "a rolling deploy of five nodes under 1,000 calls/s",
        sum(starts - 1 for _, _, starts in found),
    )
    lost = len(took) - sum(count for _, count, _ in found)
    return [
        Row(
            f"{title}: moves", "quorate", moved / DEPLOYED, "each", note=f"{lost} of {len(took):,} calls lost"
        ),
        Row(
            f"{title}: 99th percentile",
            "quorate",
            1000 * sorted(took)[len(took) * 99 // 100],
            "ms",
            note=f"longest {max(took):.2f} s",
        ),
    ]


def peer(system: str) -> list[Row]:
    """The figures of another Python library. If it does not run here, print why and return none."""
    command = [os.environ.get("PEERS_PYTHON", sys.executable), "-m", "benchmarks.peers", system]
    done = subprocess.run(command, capture_output=True, text=True, timeout=5 * LIMIT_S, check=False)
    if done.returncode:
        why = done.stderr.strip().rpartition("\n")[2]
        needs = " (it needs Python 3.12; PEERS_PYTHON may name another Python)" * (system == "casty")
        print(f"{system} was not measured: {why}{needs}", file=sys.stderr)
        return []
    python, figures = json.loads(done.stdout.splitlines()[-1])
    return [figure(name, system, rounds, f"Python {python}") for name, rounds in figures.items()]


async def erlang_global(count: int = SINGLETONS) -> list[Row]:
    if not erlang.installed():
        print("Erlang's global was not measured: erl is not installed", file=sys.stderr)
        return []
    figures = await erlang.server_figures(ROUNDS, CALLS, count)
    note = "not durable, not restarted"
    rates = [1e6 * ratio / us for us, ratio in zip(figures["local"], figures["local_ratio"], strict=True)]
    by_pid = figure("local_rate", "Erlang", rates, "gen_server:call to a pid")
    return [*(figure(name, "Erlang global", rounds, note) for name, rounds in figures.items()), by_pid]


def objects() -> list[Row]:
    ours = quorate.run(local_calls()) or []
    titles = {row.benchmark for row in ours}
    erlangs = [row for row in quorate.run(erlang_global(1)) or () if row.benchmark in titles]
    return [*ours, *erlangs, *beside_release()]


def run() -> list[Row]:
    parts = (alone, moves, many, partial(many, PartitionedCell), deploy, erlang_global)
    rows = [row for part in parts for row in quorate.run(part()) or ()]
    ring = measured(f"look-ups in a ring of {hashing.NODES} nodes", "quorate", "/s", hashing.look_ups(Ring))
    return [*rows, *(row for system in SYSTEMS for row in peer(system)), ring]
