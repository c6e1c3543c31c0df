"""Real processes: members use three voters, one of which loses its disk."""

import contextlib
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from quorate.core import RealEntropy, RealNetwork
from tests.ports import free_ports
from tests.support import run

from .node_in_thread import COOKIE

MEMBERS = 10  # in each of these processes
PROCESSES = 5
PATIENCE_S = 120.0

PROGRAM = """
import asyncio, contextlib, sys
import quorate


class Counter(quorate.Singleton[int]):
    n = 0

    def take_over(self, state: int | None) -> None:
        self.n = state or 0

    def hand_over(self) -> int:
        return self.n

    async def incr(self) -> int:
        await self.checkpoint(self.n + 1)
        self.n += 1
        return self.n


COUNTER = quorate.Name(Counter, "counter")


async def main(cluster: list[str], count: int, call_s: float) -> None:
    async with contextlib.AsyncExitStack() as stack:
        nodes = [
            await stack.enter_async_context(
                quorate.Node("web@127.0.0.1", cookie="COOKIE", cluster=cluster, exports=[Counter])
            )
            for _ in range(count)
        ]
        for node in nodes:
            await node.ready()
        print("ready", flush=True)
        while True:
            for node in nodes:
                try:
                    counter = await node.singleton(COUNTER)
                    print(await counter.within(call_s).call(Counter.incr), flush=True)
                except quorate.QuorateError as error:
                    print("?", type(error).__name__, flush=True)
                await asyncio.sleep(0.05)


if __name__ == "__main__":
    quorate.run(main(sys.argv[3:], int(sys.argv[1]), float(sys.argv[2])))
""".replace("COOKIE", COOKIE)


class Machines:
    """The voters and the programs with members, each a process of its own in `place`."""

    def __init__(self, place: Path, names: list[str]) -> None:
        self.place = place
        self.names = names
        self.env = {**os.environ, "QUORATE_COOKIE": COOKIE}
        self.running: dict[str, subprocess.Popen[bytes]] = {}
        (place / "counting.py").write_text(PROGRAM)

    def keep(self, number: int) -> None:
        """Start a node with a data directory. The first three found the cluster."""
        name = self.names[number]
        joins = ["--voters" if number < 3 else "--cluster", ",".join(self.names[:3])]
        command = ["node", "--name", name, "--data-dir", f"data{number}", *joins]
        self._start(name, ["-m", "quorate", *command], "keeper")

    def use(self, number: int, members: int = MEMBERS, call_s: float = 30.0) -> None:
        """Start a process with members."""
        self._start(
            f"use{number}", ["counting.py", str(members), str(call_s), *self.names[:2]], f"use{number}"
        )

    def _start(self, key: str, arguments: list[str], output: str) -> None:
        with (self.place / output).open("ab") as file:
            self.running[key] = subprocess.Popen(
                [sys.executable, *arguments], cwd=self.place, env=self.env, stdout=file, stderr=file
            )

    def kill(self, number: int) -> None:
        process = self.running.pop(self.names[number])
        process.kill()
        process.wait()

    def lose(self, number: int) -> None:
        """Kill a node, and delete its data directory."""
        self.kill(number)
        shutil.rmtree(self.place / f"data{number}")

    def quorate(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "quorate", *arguments, "--node", self.names[0]]
        return subprocess.run(
            command, cwd=self.place, env=self.env, capture_output=True, text=True, check=False
        )

    def members(self) -> dict[str, str]:
        """The role of each node."""
        for key, process in self.running.items():
            assert process.poll() is None, f"{key} has exited with {process.returncode}"
        told = self.quorate("members", "--json")
        rows = json.loads(told.stdout) if told.returncode == 0 else []
        return {row["node"]: row["role"] for row in rows if row["running"]}

    def counted(self, number: int) -> list[int]:
        """What the members of one process were told."""
        lines = (self.place / f"use{number}").read_text().splitlines()
        return [int(line) for line in lines if line.isdigit()]


def until(holds: Callable[[], bool]) -> None:
    end = time.monotonic() + PATIENCE_S
    while not holds():
        assert time.monotonic() < end, "it takes too long"
        time.sleep(0.2)


@contextlib.contextmanager
def machines(place: Path) -> Iterator[Machines]:
    ports = run(free_ports(RealNetwork(), RealEntropy(), 4))
    found = Machines(
        place, [f"{letter}@127.0.0.1:{port}" for letter, port in zip("abcd", ports, strict=True)]
    )
    try:
        yield found
    finally:
        for process in found.running.values():
            process.kill()
            process.wait()


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.timeout(400)
@pytest.mark.nightly
def test_a_fourth_machine_replaces_one_whose_disk_is_gone_while_fifty_members_work(tmp_path: Path) -> None:
    with machines(tmp_path) as found:
        for number in range(3):
            found.keep(number)
        for number in range(PROCESSES):
            found.use(number)
        until(lambda: len(found.members()) == 3 + MEMBERS * PROCESSES)
        until(lambda: all(len(found.counted(number)) > 20 for number in range(PROCESSES)))
        found.lose(2)
        found.keep(3)
        old, new = found.names[2:]
        until(lambda: found.members().get(new) == "learner")
        done = found.quorate("members", "replace", old, new)
        assert done.returncode == 0, done.stderr
        highest = max(max(found.counted(number)) for number in range(PROCESSES))
        until(lambda: min(found.counted(number)[-1] for number in range(PROCESSES)) > highest)
        assert found.members()[new] in ("voter", "leader")
        numbers = [number for each in range(PROCESSES) for number in found.counted(each)]
        assert len(numbers) == len(set(numbers)), "each acknowledged count was kept"


@pytest.mark.slow
@pytest.mark.parametrize("attempt", range(int(os.environ.get("QUORATE_REPEAT", "1"))))
@pytest.mark.long
@pytest.mark.timeout(400)
def test_a_voter_that_was_behind_and_one_with_a_new_disk_do_not_outvote_what_was_acknowledged(
    attempt: int, tmp_path: Path
) -> None:
    def count_more() -> None:
        before = len(found.counted(0))
        until(lambda: len(found.counted(0)) > before + 3)

    def refusals() -> int:
        return (tmp_path / "use0").read_text().count("? ")

    with machines(tmp_path) as found:
        for number in range(3):
            found.keep(number)
        found.use(0, members=1, call_s=3.0)
        count_more()
        found.kill(1)
        count_more()  # only a and c have these
        found.kill(0)
        found.lose(2)
        found.keep(1)
        found.keep(2)
        until(lambda: refusals() > 0)
        acknowledged, refused = found.counted(0), refusals()
        until(lambda: refusals() > refused + 1 or found.counted(0) != acknowledged)
        assert found.counted(0) == acknowledged, "b and the empty c are no majority"
        found.keep(0)
        count_more()
        until(lambda: sorted(found.members().values()) == ["leader", "member", "voter", "voter"])
        assert found.counted(0) == sorted(set(found.counted(0)))
