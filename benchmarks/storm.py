"""How a cluster with many singletons and names recovers from one dead or paused node, in real processes.

    python -m benchmarks.storm kill  --preset lan --singletons 20000 --names 100000
    python -m benchmarks.storm pause --preset local --times 10

Prints the seconds until the cluster is calm again: every singleton has answered a call, and from then on no call fails, each
running node keeps its session, and the leader its term. Each running node calls its share of the singletons. The next fault
follows when the singletons are spread evenly again, after about a minute. The result depends on the speed of the processor,
which is printed, too.
"""

import asyncio
import json
import signal
import sys
import time
from math import inf
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO, Annotated, Any

import typer

import quorate
from quorate import QuorateError
from quorate.consensus import Timing

from .etcd import free_ports

PAUSE_S = 5.0
CALM_S = 10.0  # the cluster should be calm this long after the lease
STARTS = 200  # names and singletons that each node registers or starts at a time
CLIENTS = 60  # callers in each node, enough to keep two processors busy
ROUND_S = 30.0  # for one round of calls
RETRY_S = 0.2  # before a call that has failed is repeated
BALANCED_S = 3.0  # no singleton has moved for this long
NEXT_S = 0.2  # a client makes its next call after this time, even if the last one is still waiting


class Cell(quorate.Singleton[int]):
    """Counts its calls."""

    count = 0

    def take_over(self, state: int | None) -> None:
        self.count = state or 0

    def hand_over(self) -> int:
        return self.count

    def add(self) -> int:
        self.count += 1
        return self.count


class Idle(quorate.GenServer):
    """A process that owns names."""


# -- in a node's process ---------------------------------------------------------------------------------------


class Bench:
    """The operations that the parent requests from a node."""

    def __init__(self, node: quorate.Node) -> None:
        self.node = node
        self.longest_s = 0.0
        self.refs: dict[int, quorate.Ref[Cell]] = {}

    async def monitor_loop(self) -> None:
        """Measure the longest time for which the event loop was blocked."""
        while True:
            before = time.perf_counter()
            await asyncio.sleep(0.005)
            self.longest_s = max(self.longest_s, time.perf_counter() - before)

    async def names(self, numbers: range) -> int:
        processes = [await self.node.start(Idle) for _ in range(STARTS)]

        async def one(number: int) -> None:
            process = processes[number % STARTS]
            await self.node.registry.register(f"{self.node.name}/{number}", process, timeout_s=60)

        return await _all(one, numbers)

    async def get(self, numbers: range) -> int:
        """Get references to these singletons, which starts them. Return how many failed."""

        async def one(number: int) -> None:
            name = quorate.Name(Cell, f"cell/{number}")
            self.refs[number] = await self.node.singletons.get(name, timeout_s=60)

        return await _all(one, numbers)

    async def call(self, numbers: range) -> int:
        """Call these singletons until each has answered, or the round is over. Return how many calls failed."""
        failed = 0
        limit = time.perf_counter() + ROUND_S
        calls: list[asyncio.Task[None]] = []

        async def answered(number: int) -> None:
            nonlocal failed
            while time.perf_counter() < limit:
                try:
                    await self.refs[number].within(ROUND_S).call(Cell.add)
                    return
                except QuorateError:
                    failed += 1
                    await asyncio.sleep(RETRY_S)
            failed += 1  # it has not answered

        async def one(number: int) -> None:
            call = asyncio.ensure_future(answered(number))
            calls.append(call)
            await asyncio.wait([call], timeout=NEXT_S)

        if numbers.start not in self.refs:  # this node has restarted
            await self.get(range(numbers.stop))
        await _all(one, numbers, CLIENTS)
        await asyncio.gather(*calls)
        return failed

    async def status(self, _: range) -> dict[str, Any]:
        store, longest_s, self.longest_s = self.node.store.status(), self.longest_s, 0.0
        return {
            "term": store.term,
            "role": store.role,
            "session": store.session,
            "owned": self.node.singletons.running(),
            "parked": self.node.singletons.parked(),
            "longest_s": round(longest_s, 2),
        }


async def _all(one: Any, numbers: range, at_once: int = STARTS) -> int:
    """Run `one` for all numbers, `at_once` at a time. Returns how many failed."""
    left, failed = iter(numbers), 0

    async def client() -> None:
        nonlocal failed
        for number in left:
            await asyncio.sleep(0)  # `one` may have nothing to wait for
            try:
                await one(number)
            except QuorateError:
                failed += 1

    await asyncio.gather(*(client() for _ in range(at_once)))
    return failed


async def child(name: str, voters: str, folder: str, preset: str) -> None:
    """Run a node. It reads requests as JSON lines, and replies in order."""
    node = quorate.Node(
        name,
        cookie="only-for-this-benchmark",
        voters=voters.split(","),
        data_dir=folder,
        exports=[Cell],
        preset=preset,
    )
    async with node:
        bench = Bench(node)
        watch = asyncio.ensure_future(bench.monitor_loop())
        reader = asyncio.StreamReader()
        await asyncio.get_running_loop().connect_read_pipe(
            lambda: asyncio.StreamReaderProtocol(reader), sys.stdin
        )
        print(json.dumps("ready"), flush=True)
        while line := await reader.readline():
            operation, *numbers = json.loads(line)
            print(json.dumps(await getattr(bench, operation)(range(*numbers))), flush=True)
        watch.cancel()


# -- in the parent ---------------------------------------------------------------------------------------------


def additions_per_s() -> float:
    """Return the speed of Python on this machine: millions of additions per second, on one core."""
    began, total = time.perf_counter(), 0
    for number in range(2_000_000):
        total += number
    return 2.0 / (time.perf_counter() - began)


class Child:
    """The process of a node."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self.process = process

    async def answer(self) -> Any:
        assert self.process.stdout is not None
        line = await asyncio.wait_for(self.process.stdout.readline(), 180)
        if not line:
            raise RuntimeError("a node has exited")
        return json.loads(line)

    async def ask(self, operation: str, numbers: range = range(0)) -> Any:
        assert self.process.stdin is not None
        request = [operation, numbers.start, numbers.stop, numbers.step]
        self.process.stdin.write(json.dumps(request).encode() + b"\n")
        return await self.answer()


async def start(voter: str, voters: list[str], folder: Path, preset: str, errors: IO[bytes]) -> Child:
    """Start a node. It is ready when it sends its first reply."""
    arguments = ["child", voter, ",".join(voters), str(folder / voter[0]), preset]
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        "benchmarks.storm",
        *arguments,
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=errors,
    )
    return Child(process)


async def measure(
    fault: str, preset: str, singletons: int, names: int, times: int, limit_s: float, log: Path
) -> bool:
    """Start and fill three nodes. Inject the fault repeatedly, and wait each time until the cluster is calm."""
    ports = free_ports(3)
    voters = [f"{letter}@127.0.0.1:{port}" for letter, port in zip("abc", ports, strict=True)]
    nodes: dict[str, Child] = {}
    with TemporaryDirectory() as folder, log.open("wb") as errors:
        try:
            for voter in voters:
                nodes[voter] = await start(voter, voters, Path(folder), preset, errors)
            await asyncio.gather(*(one.answer() for one in nodes.values()))
            began = time.perf_counter()
            failed = await asyncio.gather(*(one.ask("names", range(names // 3)) for one in nodes.values()))
            failed += await asyncio.gather(*(one.ask("get", range(singletons)) for one in nodes.values()))
            print(
                f"{singletons} singletons and {names} names after {time.perf_counter() - began:.1f} s, {sum(failed)} failed"
            )
            await until_calm(list(nodes.values()), singletons, limit_s)
            took = []
            for _ in range(times):
                victim = await strike(fault, nodes)
                living = [one for voter, one in nodes.items() if fault != "kill" or voter != victim]
                took.append(await until_calm(living, singletons, limit_s))
                print(f"calm after {took[-1]:.1f} s", flush=True)
                if fault == "kill":
                    nodes[victim] = await start(victim, voters, Path(folder), preset, errors)
                    await nodes[victim].answer()
                await until_calm(list(nodes.values()), singletons, limit_s)
                await until_balanced(list(nodes.values()))
            lease_s: float = getattr(Timing, preset)().session_ttl_s
            shown = ", ".join("never" if one == inf else f"{one:.1f}" for one in took)
            print(f"{fault}, preset {preset}: calm after {shown} s; the lease is {lease_s} s")
            return max(took) <= lease_s + CALM_S
        finally:
            for one in nodes.values():
                if one.process.returncode is None:
                    one.process.kill()
                await one.process.wait()


async def strike(fault: str, nodes: dict[str, Child]) -> str:
    """Kill or pause the node with the most singletons that does not lead. Returns its name."""
    before = {voter: await one.ask("status") for voter, one in nodes.items()}
    followers = [voter for voter, status in before.items() if status["role"] != "leader"]
    victim = max(followers, key=lambda voter: int(before[voter]["owned"]))
    process = nodes[victim].process
    if fault == "kill":
        process.kill()
        await process.wait()
    else:
        process.send_signal(signal.SIGSTOP)
        await asyncio.sleep(PAUSE_S)
        process.send_signal(signal.SIGCONT)
    print(f"{fault}: {victim[0]}, which had {before[victim]['owned']} singletons", flush=True)
    return victim


async def until_calm(nodes: list[Child], singletons: int, limit_s: float) -> float:
    """Return the seconds until the cluster was calm, or infinity if that took more than `limit_s`."""
    began = time.perf_counter()
    before: list[tuple[int, int]] = []
    calm_s = inf  # the end of the previous round: the result if no call of the next round fails
    while time.perf_counter() - began < limit_s:
        shares = [range(first, singletons, len(nodes)) for first in range(len(nodes))]
        calls = (one.ask("call", share) for one, share in zip(nodes, shares, strict=True))
        failed = sum(await asyncio.gather(*calls))
        answered_s = time.perf_counter() - began
        statuses = [await one.ask("status") for one in nodes]
        now = [(status["session"], status["term"]) for status in statuses]
        if not failed and now == before and all(session for session, _ in now):
            return calm_s
        before, calm_s = now, answered_s
        print(
            f"{answered_s:7.1f} s: the round is over, {failed} calls failed;",
            *statuses,
            sep="\n    ",
            flush=True,
        )
    return inf


async def until_balanced(nodes: list[Child]) -> None:
    """Return when no more singletons move back to the node that had the fault, or after two minutes."""
    before: list[int] = []
    for _ in range(round(120 / BALANCED_S)):
        owned = [(await one.ask("status"))["owned"] for one in nodes]
        if owned == before:
            return
        before = owned
        await asyncio.sleep(BALANCED_S)


def main(
    fault: Annotated[str, typer.Argument(help="kill, or pause (for 5 s)")],
    preset: str = "lan",
    singletons: int = 20_000,
    names: int = 100_000,
    times: int = 1,
    limit_s: float = 60.0,
    log: Annotated[Path, typer.Option(help="where the nodes write their logs")] = Path("/dev/null"),
) -> None:
    """Kill or pause one of three nodes, `--times` in a row, and measure how long the cluster needs to recover. Exit code 1: too long."""
    print(f"Python makes {additions_per_s():.0f} million additions per second on this machine")
    if not asyncio.run(measure(fault, preset, singletons, names, times, limit_s, log)):
        raise typer.Exit(1)


if __name__ == "__main__":
    if sys.argv[1:2] == ["child"]:
        quorate.run(child(*sys.argv[2:]))
    else:
        typer.run(main)
