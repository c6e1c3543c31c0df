"""Checks on real processes that very many singletons or entities lose nothing when nodes die, stand still, join and leave.

    python -m benchmarks.proof singletons 50000
    python -m benchmarks.proof entities 1000000
    python -m benchmarks.proof partitioned 50000

Three voters run them, with the preset `lan`. This process is a member without singletons. It starts them all, and then calls
random ones at a fixed rate. Each call has a number, which the callee adds to its checkpoint before it replies. Meanwhile the first
voter is killed and started again, the second is paused until its session has ended, a fourth node joins, and the third is drained.
At the end, all that were called say which numbers they have.

The exit code is 0 if no acknowledged call is missing, none was carried out twice, and no name was without an owner for more than
the lease and `--grace-s`. A name counts as without an owner from the moment at which its node is killed or paused.
"""

import asyncio
import itertools
import random
import signal
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Annotated

import typer

import quorate
from quorate import Name, Node, QuorateError, Ref
from quorate.consensus import Event, Timing
from quorate.registry.records.keys import OWNERS
from quorate.registry.records.singleton_records import decode_owner

from .singletons import LIMIT_S, QUIET_S, Cluster, cluster, each, until

EXPORTS = ("--export", "benchmarks.proof:Counter", "--export", "benchmarks.proof:PartitionedCounter")
OPTIONS = (*EXPORTS, "--drain-s", "100")  # of each node


class Counter(quorate.Singleton[list[int]], name="counter"):
    """Counts calls by keeping their numbers, so that a lost call cannot hide behind one whose outcome was unknown."""

    idle_after_s = None

    def take_over(self, state: list[int] | None) -> None:
        self.calls = state

    def hand_over(self) -> list[int] | None:
        return self.calls

    async def add(self, number: int) -> None:
        self.calls = [*(self.calls or ()), number]
        await self.checkpoint(self.calls)

    @quorate.idempotent
    def read(self) -> list[int]:
        return self.calls or []


class PartitionedCounter(Counter, name="partitioned counter"):
    partitioned = True


async def singleton(node: Node, key: int) -> Ref[Counter]:
    return await node.singleton(Name(Counter, f"counter/{key}"), timeout_s=LIMIT_S)


async def entity(node: Node, key: int) -> Ref[Counter]:
    return node.entity(Counter, f"counter/{key}")


async def partitioned(node: Node, key: int) -> Ref[Counter]:
    return await node.singleton(Name(PartitionedCounter, f"counter/{key}"), timeout_s=LIMIT_S)


KINDS: dict[str, Callable[[Node, int], Awaitable[Ref[Counter]]]] = {
    "singletons": singleton,
    "partitioned": partitioned,
    "entities": entity,
}


@dataclass(slots=True)
class Phase:
    """What was seen from one fault to the next. A call belongs to the phase in which it was due."""

    name: str
    took_s: list[float] = field(default_factory=list[float])  # of all calls
    failed: list[str] = field(default_factory=list[str])  # the errors of calls
    ownerless_s: float = 0.0  # the longest time for which a name had no owner
    changes: int = 0  # of owners

    def __str__(self) -> str:
        took_s = sorted(self.took_s) or [0.0]
        failed = ", ".join(f"{self.failed.count(error):,} {error}" for error in sorted(set(self.failed)))
        return (
            f"{self.name:8} {self.changes:7,} new owners, none for up to {self.ownerless_s:5.1f} s; {len(self.took_s):7,} calls, "
            f"99 % within {took_s[len(took_s) * 99 // 100]:.3f} s, the longest {took_s[-1]:.1f} s; failed: {failed or 0}"
        )


class Trial:
    """The calls and the owners of one run, as this process sees them."""

    def __init__(self, node: Node, kind: str, count: int) -> None:
        self.phases = [Phase("start")]
        self._node = node
        self._find = KINDS[kind]
        self._count = count
        self._acknowledged: dict[int, list[int]] = defaultdict(list)  # the numbers of calls, by key
        self._owners: dict[bytes, str] = {}  # the nodes of singletons or partitions
        self._ownerless: dict[bytes, float] = {}  # since when
        self._changed_at = time.perf_counter()
        node.store.watch(OWNERS, self._owners_changed)

    def _owners_changed(self, events: Sequence[Event]) -> None:
        now, phase = time.perf_counter(), self.phases[-1]
        self._changed_at = now
        for event in events:
            if event.now is None:
                self._ownerless.setdefault(event.key, now)
            else:
                self._owners[event.key] = decode_owner(self._node.kernel.codec, event.now).node
                phase.ownerless_s = max(phase.ownerless_s, now - self._ownerless.pop(event.key, now))
                phase.changes += 1

    def struck(self, victim: str) -> None:
        """This node does not run from now on, though the store still names it as an owner."""
        now = time.perf_counter()
        for name, owner in self._owners.items():
            if owner == victim:
                self._ownerless.setdefault(name, now)

    async def settled(self, limit_s: float) -> None:
        """Wait until each name has an owner, and then until none moves any more, but for at most `limit_s` seconds."""
        await until(lambda: not self._ownerless)
        began = time.perf_counter()
        while time.perf_counter() < min(max(began, self._changed_at) + QUIET_S, began + limit_s):  # noqa: ASYNC110 -- there is no event for it
            await asyncio.sleep(0.1)
        await until(lambda: not self._ownerless)

    async def _read(self, key: int) -> list[int]:
        return await (await self._find(self._node, key)).within(LIMIT_S).call(Counter.read)

    async def start(self) -> None:
        """Start all, and wait until each has answered."""
        await each(self._read, range(self._count))

    async def load(self, group: asyncio.TaskGroup, per_s: int) -> None:
        """Make calls in the tasks of `group`, until this is cancelled."""
        began, keys = time.perf_counter(), random.Random(0)
        for number in itertools.count():
            due = began + number / per_s
            if (early_s := due - time.perf_counter()) > 0:
                await asyncio.sleep(early_s)
            group.create_task(self._call(keys.randrange(self._count), number, due, self.phases[-1]))

    async def _call(self, key: int, number: int, due: float, phase: Phase) -> None:
        acknowledged = self._acknowledged[key]
        try:
            await (await self._find(self._node, key)).within(LIMIT_S).call(Counter.add, number)
            acknowledged.append(number)
        except QuorateError as error:
            phase.failed.append(type(error).__name__)
        phase.took_s.append(time.perf_counter() - due)

    async def check(self) -> tuple[int, int]:
        """Return how many acknowledged calls are missing, and how many calls were carried out twice."""
        found = await each(self._read, self._acknowledged)
        pairs = zip(self._acknowledged.values(), found, strict=True)
        lost = sum(len(set(acknowledged) - set(kept)) for acknowledged, kept in pairs)
        return lost, sum(len(kept) - len(set(kept)) for kept in found)


# -- the faults ------------------------------------------------------------------------------------------------


async def calm(made: Cluster, trial: Trial) -> None:
    """No fault, for comparison."""


async def kill(made: Cluster, trial: Trial) -> None:
    made.processes[made.voters[0]].kill()
    trial.struck(made.voters[0])


async def restart(made: Cluster, trial: Trial) -> None:
    await made.start(made.voters[0], *OPTIONS)
    await made.joined(made.voters[0])


async def pause(made: Cluster, trial: Trial) -> None:
    victim = made.voters[1]
    made.processes[victim].send_signal(signal.SIGSTOP)
    trial.struck(victim)
    await until(lambda: all(member.node != victim for member in made.node.members()))
    made.processes[victim].send_signal(signal.SIGCONT)
    await made.joined(victim)


async def join(made: Cluster, trial: Trial) -> None:
    await made.join(*OPTIONS)


async def drain(made: Cluster, trial: Trial) -> None:
    made.processes[made.voters[2]].terminate()
    await until(lambda: made.processes[made.voters[2]].returncode is not None)


async def prove(kind: str, count: int, per_s: int, settle_s: float, grace_s: float, log: Path) -> bool:
    """Run the whole trial, and print what it has shown. Returns whether the guarantees have held."""
    began = time.perf_counter()

    def say(text: str) -> None:
        print(f"{time.perf_counter() - began:5.0f} s  {text}", flush=True)

    async with cluster(*OPTIONS, log=log) as made:
        trial = Trial(made.node, kind, count)
        await trial.start()
        say(f"{count:,} {kind} have answered")
        async with asyncio.TaskGroup() as group:
            load = group.create_task(trial.load(group, per_s))
            for fault in (calm, kill, restart, pause, join, drain):
                say(f"{fault.__name__}; the leader is {made.node.store.status().leader}")
                trial.phases.append(Phase(fault.__name__))
                try:
                    await fault(made, trial)
                    await trial.settled(settle_s)
                except TimeoutError:
                    say(f"the cluster has not recovered within {LIMIT_S:g} s")
                    trial.phases[-1].ownerless_s = float("inf")
                    break
            load.cancel()
        phases = trial.phases[1:]
        took_s = [one for phase in phases for one in phase.took_s]
        longest_s = max(phase.ownerless_s for phase in trial.phases)
        failed, changes = (
            [error for one in phases for error in one.failed],
            sum(one.changes for one in phases),
        )
        print(*trial.phases, Phase("all", took_s, failed, longest_s, changes), sep="\n", flush=True)
        lost, twice = await trial.check()
    lease_s = Timing.lan().session_ttl_s
    held = not lost and not twice and len(failed) < len(took_s) and longest_s <= lease_s + grace_s
    say(
        f"{lost:,} of {len(took_s) - len(failed):,} acknowledged calls are lost, {twice:,} were carried out twice"
    )
    say(
        f"a name had no owner for up to {longest_s:.1f} s; allowed: the lease of {lease_s:g} s, and {grace_s:g} s"
    )
    say("it has held" if held else "it has NOT held")
    return held


def main(
    kind: Annotated[str, typer.Argument(help=" or ".join(KINDS))],
    count: Annotated[int, typer.Argument(min=1)],
    per_s: Annotated[int, typer.Option(min=1, help="calls per second, each with a checkpoint")] = 300,
    settle_s: Annotated[
        float, typer.Option(help="the longest wait for moves to end, after each fault")
    ] = 20.0,
    grace_s: Annotated[
        float, typer.Option(help="for how long after the lease a name may have no owner")
    ] = 2.0,
    log: Annotated[Path, typer.Option(help="where the nodes write their logs")] = Path("/dev/null"),
) -> None:
    """Kill, pause, add and drain nodes under load. Exit code 1: a call was lost or repeated, or a name had no owner for too long."""
    if kind not in KINDS:
        raise typer.BadParameter(f"unknown kind {kind}; use {' or '.join(KINDS)}")
    if not quorate.run(prove(kind, count, per_s, settle_s, grace_s, log)):
        raise typer.Exit(1)


if __name__ == "__main__":
    typer.run(main)
