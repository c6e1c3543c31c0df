"""The faults of real runs. Each is a coroutine that injects it, collects evidence of its effect, and undoes it.

When an injector returns, its nodes run again. After damage to a directory or a change of the voters, they also have their
votes again. So faults that follow each other never damage more than a minority.
"""

import asyncio
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from random import Random
from typing import TYPE_CHECKING, cast

from quorate.cluster_store import REPLICATED
from quorate.consensus import DiskFailed
from quorate.jepsen_like.losses import LOG_LOST
from quorate.jepsen_like.nemesis import Fault, topology
from quorate.jepsen_like.nemesis.kinds import without_leader
from quorate.jepsen_like.simulation import NodeDied, NodeIsDown
from quorate.presets import Preset, times_of

from .cluster import RealCluster
from .hosts.clocks import FakeClock
from .hosts.damage import Harm, damage
from .hosts.disks import How, SyscallFault
from .hosts.processes import delete_lock_files
from .layout import wall_offset_s
from .machine import Machine
from .networks.backend import Counts, Link, Shape

if TYPE_CHECKING:  # it needs asyncpg
    from .hosts.postgres import PostgresHost

LOOK_S = 0.2
PATIENCE_S = 30.0  # how much longer a fault lasts while it has had no effect
QUIET_S = 1.0  # without traffic that a fault of the network could hit, before the nodes are made to link
HEAL_S = 90.0  # for a node to recover, while other faults go on
DRAIN_S = 60.0  # for a node to exit after SIGTERM
SLICE_S = 0.005  # for which a starved process runs at a time

CUT = Shape(cut=True)


class Strike:
    """One fault in progress: its nodes, and the evidence so far. If `hurry` is set, it ends as soon as it has some."""

    def __init__(self, cluster: RealCluster, fault: Fault, hurry: asyncio.Event) -> None:
        self.cluster = cluster
        self.fault = fault
        self.evidence = 0
        self.detail = ""
        self.began_s = cluster.context.now
        self.nodes = self._aim()
        self.kind = fault.kind if cluster.leader() in self.nodes else without_leader(fault.kind)
        """The kind in its record. A fault of the leader counts as one only if it hits the leader."""
        self.in_place = False
        """Whether it is injected, and only waits for its end."""
        self._hurry = hurry

    def _aim(self) -> tuple[str, ...]:
        cluster, fault = self.cluster, self.fault
        wanted = tuple(dict.fromkeys(fault.nodes)) or cluster.spec.names
        if fault.kind == "disk-full":
            return tuple(name for name, machine in cluster.machines.items() if machine.small_disk)
        leader = cluster.leader()
        if leader is not None and fault.kind.endswith("-leader"):
            return tuple(dict.fromkeys((leader, *wanted)))[: len(wanted)]
        if leader is not None and fault.kind.startswith("voter-"):
            voters = cluster.machines[leader].status.voters
            return (next(name for name in (*wanted, *voters) if name in voters),)
        return wanted

    @property
    def machines(self) -> list[Machine]:
        return [self.cluster.machines[name] for name in self.nodes]

    async def last(
        self,
        look: Callable[[], Awaitable[None]] | None = None,
        *,
        share: float = 1.0,
        every_s: float = LOOK_S,
    ) -> None:
        """Wait for a share of the fault's duration, and longer while it has had no effect. `look` updates the evidence."""
        context = self.cluster.context
        end_s = context.now + share * self.fault.for_s
        while True:
            if look is not None:
                await look()
            self.in_place = True
            if self._hurry.is_set():
                end_s = min(end_s, context.now)
            over = context.now >= end_s
            if over and (self.evidence or look is None or context.now >= end_s + PATIENCE_S):
                return
            await asyncio.sleep(every_s)

    async def recovered(self, condition: Callable[[], object], problem: str) -> None:
        """Wait until the condition is true. If that takes too long, `problem` is a finding."""
        if not await self.cluster.until(condition, HEAL_S):
            self.cluster.findings.append(
                f"{problem} {HEAL_S:g} s after {self.fault.kind} at {self.began_s:.3f} s"
            )


Injector = Callable[[Strike], Awaitable[None]]


# -- the network -------------------------------------------------------------------------------------------


def _ensure_traffic(strike: Strike) -> None:
    """Nodes that keep no log link only on demand, which some workloads never make."""
    cluster = strike.cluster
    quiet = not strike.evidence and cluster.context.now > strike.began_s + QUIET_S
    if quiet and cluster.store.engine not in REPLICATED:
        for machine in cluster.machines.values():
            if machine.ready and not machine.paused:
                machine.call("agent.dial_all")


@asynccontextmanager
async def _network(strike: Strike, counted: str = "blocked") -> AsyncIterator[Callable[..., Awaitable[None]]]:
    """Yield a function that shapes links for a share of the fault's time. `counted` is the field of `Counts` that is evidence."""
    network = strike.cluster.network
    before = await network.counts()
    touched: set[Link] = set()

    def total(counts: Mapping[Link, Counts]) -> int:
        return sum(getattr(counts[link], counted) for link in touched & counts.keys())

    async def look() -> None:
        strike.evidence = total(await network.counts()) - total(before)
        strike.detail = f"{strike.evidence:,} packets or chunks {counted}"
        _ensure_traffic(strike)

    async def shape(shapes: Mapping[Link, Shape], share: float = 1.0, *, proven: bool = True) -> None:
        touched.update(shapes)
        await network.shape(shapes)
        await strike.last(look if proven else None, share=share)

    try:
        yield shape
    finally:
        await network.shape({})


async def partition(strike: Strike) -> None:
    """A node that is cut off alone also loses the store's server. In the other partitions, all nodes reach it."""
    names, nodes = strike.cluster.spec.names, strike.nodes
    order = tuple(dict.fromkeys((*nodes, *names)))
    match strike.fault.kind:
        case "partition-ring":
            links = topology.ring(order)
        case "partition-bridge":
            links = topology.bridge(order)
        case "partition-two" | "partition-two-leader":
            links = topology.between(nodes[:1], nodes)
        case "partition-one-way":
            links = topology.from_side(nodes, names)
        case "partition-one" | "partition-leader":
            links = topology.between(nodes, strike.cluster.network.nodes)
        case _:
            links = topology.between(nodes, names)
    async with _network(strike) as shape:
        await shape(dict.fromkeys(links, CUT))


async def swizzle(strike: Strike) -> None:
    """Each node is named twice: the first time it is cut off, the second time reconnected."""
    names, steps = strike.cluster.network.nodes, strike.fault.nodes
    off: set[str] = set()
    async with _network(strike) as shape:
        for name in steps:
            off ^= {name}
            if off:
                await shape(
                    {link: CUT for one in off for link in topology.all_of(one, names)}, 1 / len(steps)
                )


async def fading(strike: Strike) -> None:
    outward = topology.from_side(strike.nodes, strike.cluster.network.nodes)
    late = {(b, a): _delay(strike.fault.amount) for a, b in outward}
    async with _network(strike) as shape:
        await shape(late, 1 / 3, proven=False)
        await shape(late | dict.fromkeys(outward, CUT), 2 / 3)


async def slow_links(strike: Strike) -> None:
    names, amount = strike.cluster.network.nodes, strike.fault.amount
    links = [link for name in strike.nodes for link in topology.all_of(name, names)]
    match strike.fault.kind:
        case "link-loss":
            how, counted = Shape(loss=amount), "lost"
        case "link-bandwidth":
            how, counted = Shape(bytes_per_s=amount), "throttled"
        case "link-slow-reader":
            how, counted = Shape(read_bytes_per_s=amount), "throttled"
            links = [link for link in links if link[1] in strike.nodes]
        case _:
            how, counted = _delay(amount), "delayed"
    async with _network(strike, counted) as shape:
        await shape(dict.fromkeys(links, how))


def _delay(seconds: float) -> Shape:
    return Shape(delay_s=seconds / 2, jitter_s=seconds)


async def reset(strike: Strike) -> None:
    async def again() -> None:
        for a, b in topology.from_side(strike.nodes, strike.cluster.network.nodes):
            strike.evidence += await strike.cluster.network.reset(a, b)
        strike.detail = f"{strike.evidence} connections reset"
        _ensure_traffic(strike)

    await strike.last(again, every_s=strike.fault.every_s)


# -- processes ---------------------------------------------------------------------------------------------


@asynccontextmanager
async def _expecting_exits(strike: Strike) -> AsyncIterator[None]:
    """Let the nodes exit. At the end, start those that did, and wait until they are open."""
    machines = strike.machines
    with strike.cluster.holding(strike.nodes):
        yield
        for machine in machines:
            if machine.end is not None:
                await _exit(strike, machine)
    await asyncio.gather(*(machine.start() for machine in machines))
    await strike.recovered(
        lambda: all(one.ready for one in machines), f"not all of {', '.join(strike.nodes)} were open"
    )


async def _exit(strike: Strike, machine: Machine) -> None:
    if not await strike.cluster.until(lambda: not machine.running, DRAIN_S):
        strike.cluster.findings.append(f"{machine.name} needed more than {DRAIN_S:g} s to exit")
        await machine.kill()


async def kill(strike: Strike) -> None:
    """About half of the kills leave no proof of death, so that the others must wait for the lease."""
    unproven = Random(strike.fault.at_s).random() < 0.5
    deleted = unproven and delete_lock_files(pid for one in strike.machines for pid in one.pids())
    async with _expecting_exits(strike):
        strike.evidence = sum(await asyncio.gather(*(machine.kill() for machine in strike.machines)))
        strike.detail = f"{strike.evidence} killed with SIGKILL" + (", without lock files" if deleted else "")
        await strike.last()


async def restart(strike: Strike) -> None:
    """Drain and restart the nodes one by one. Each has a session again before the next one stops."""
    cluster = strike.cluster
    for machine in strike.machines:
        with cluster.holding([machine.name]):
            await machine.terminate()
            await _exit(strike, machine)
            if machine.end is not None and machine.end.kind == "stopped":
                strike.evidence += 1
            elif machine.end is not None and machine.end.kind != "killed":
                cluster.findings.append(
                    f"{machine.name} {machine.end.kind} after SIGTERM: {machine.end.detail}"
                )
            strike.detail = f"{strike.evidence} stopped with SIGTERM"
            if strike.fault.kind == "restart-drain":
                await strike.last()
        await machine.start()
        await strike.recovered(partial(cluster.serves, machine.name), f"{machine.name} did not serve")


async def pause(strike: Strike) -> None:
    async def look() -> None:
        strike.evidence = sum([await machine.is_stopped() for machine in strike.machines])
        strike.detail = f"{strike.evidence} stopped, as the operating system reports"

    try:
        await asyncio.gather(*(machine.pause() for machine in strike.machines))
        await strike.last(look)
    finally:
        await asyncio.gather(*(machine.resume() for machine in strike.machines))


async def starve(strike: Strike) -> None:
    (machine,) = strike.machines

    async def cycle() -> None:
        try:
            await machine.pause()
            await asyncio.sleep(SLICE_S * max(1.0, strike.fault.amount - 1.0))
            strike.evidence += await machine.is_stopped()
        finally:
            await machine.resume()
        strike.detail = f"stopped {strike.evidence} times"

    await strike.last(cycle, every_s=SLICE_S)


async def busy_loop(strike: Strike) -> None:
    machines = strike.machines
    before = sum(machine.long_turns for machine in machines)

    async def look() -> None:
        strike.evidence = sum(machine.long_turns for machine in machines) - before
        strike.detail = f"{strike.evidence} long turns"

    try:
        for machine in machines:
            machine.keep_busy(strike.fault.amount)
        await strike.last(look)
    finally:
        for machine in machines:
            machine.keep_busy(0.0)


# -- clocks ------------------------------------------------------------------------------------------------


async def wall_clock(strike: Strike) -> None:
    (machine,), fault = strike.machines, strike.fault
    clock, strobe = machine.clock, fault.kind == "clock-strobe"
    assert clock is not None

    def reaches_all() -> bool:
        pids = machine.pids()
        return len(pids) > 1 and FakeClock.reaches(pids)

    wrong, seen_s = False, 0.0

    async def look() -> None:
        nonlocal wrong, seen_s
        status = machine.status
        if status.at_s > max(seen_s, strike.began_s):
            seen_s = status.at_s
            if abs(status.wall_s - wall_offset_s() - fault.amount) < abs(fault.amount) / 4:
                if strike.cluster.context.layout.as_clients and not await asyncio.to_thread(reaches_all):
                    strike.detail = strike.detail or "the program has not loaded libfaketime"
                else:
                    strike.evidence += 1
                    strike.detail = f"its agent read the wrong time in {strike.evidence} checks"
        wrong = not (strobe and wrong)
        clock.set(fault.amount if wrong else 0.0)

    try:
        await strike.last(look, every_s=fault.every_s if strobe else LOOK_S)
    finally:
        clock.set(0.0)


# -- disks -------------------------------------------------------------------------------------------------


async def failing_disk(strike: Strike) -> None:
    fault, workspace = strike.fault, strike.cluster.workspace
    how: How = "sync-slow"
    if fault.kind.endswith("-error"):
        how = "sync-error" if fault.kind == "disk-sync-error" else "write-error"
    delay_s = fault.amount or fault.for_s + PATIENCE_S
    tracers: list[SyscallFault] = []

    async def look() -> None:
        strike.evidence = sum(tracer.count() for tracer in tracers)
        strike.detail = f"{strike.evidence} system calls {'delayed' if how == 'sync-slow' else 'failed'}"

    async with _expecting_exits(strike), AsyncExitStack() as stack:
        for machine in strike.machines:
            if (group := machine.group) is not None and group.running:
                tracers.append(await SyscallFault.start(workspace, group, how, machine.data_dir, delay_s))
                stack.push_async_callback(tracers[-1].stop)
        await strike.last(look)
        await stack.aclose()
        await _let_errors_arrive(strike)


async def full_disk(strike: Strike) -> None:
    (machine,) = strike.machines
    disk = machine.small_disk
    assert disk is not None

    async def look() -> None:
        if machine.end is not None:
            strike.evidence, strike.detail = 1, f"it {machine.end.kind}: {machine.end.detail}"
        elif strike.cluster.context.layout.as_clients and disk.full():  # other programs need not exit
            strike.evidence, strike.detail = 1, "no block was free, as the file system reports"

    async with _expecting_exits(strike):
        await disk.fill(0)
        await strike.last(look)
        await disk.free()
        await _let_errors_arrive(strike)


async def _let_errors_arrive(strike: Strike) -> None:
    """Wait until each node has ended or runs on, since it may only just have got its error. Only a failed disk excuses an end."""
    after_s = strike.cluster.context.now + 1.0
    await strike.cluster.until(
        lambda: all(one.end or one.status.at_s > after_s for one in strike.machines), HEAL_S
    )
    if strike.cluster.context.layout.as_clients:
        return
    for machine in strike.machines:
        end = machine.end
        if end and (
            strike.fault.kind.startswith("disk-slow") or not end.detail.startswith(DiskFailed.__name__)
        ):
            strike.cluster.findings.append(
                f"{end.node} {end.kind} at {end.at_s:.3f} s, and {strike.fault.kind} does not explain it: {end.detail}"
            )


async def rot(strike: Strike) -> None:
    """Kill the nodes and damage their files. One that then refuses to start gets an empty directory, as its error advises."""
    cluster = strike.cluster
    how = cast(Harm, strike.fault.kind.removeprefix("rot-"))
    said: dict[str, str] = {}
    with cluster.holding(strike.nodes):
        await asyncio.gather(*(machine.kill() for machine in strike.machines))
        for number, machine in enumerate(strike.machines):
            position = (strike.fault.amount + 0.618 * number) % 1.0
            if (done := damage(machine.files, how, position)) is not None:
                said[machine.name] = done
                strike.evidence += 1
            await machine.start()
        for machine in strike.machines:
            await _refilled(strike, machine)
            outcome = "it started"
            if machine.end is not None:
                if not machine.damaged:
                    cluster.findings.append(
                        f"{machine.name} {machine.end.kind} after {said.get(machine.name)}, without reporting a damaged "
                        f"directory: {machine.end.detail}"
                    )
                await _exit(strike, machine)
                await _empty(strike, machine)
                outcome = "it refused to start, and got an empty directory"
            strike.detail += (
                f"{'; ' if strike.detail else ''}{machine.name}: {said.get(machine.name)}, {outcome}"
            )


async def lost_directory(strike: Strike) -> None:
    (machine,) = strike.machines
    with strike.cluster.holding(strike.nodes):
        await machine.kill()
        strike.evidence = sum(path.is_file() for path in machine.files.rglob("*"))
        strike.detail = f"{strike.evidence} files lost"
        await _empty(strike, machine)


async def _empty(strike: Strike, machine: Machine) -> None:
    await asyncio.to_thread(shutil.rmtree, machine.files)
    await machine.start()
    await _refilled(strike, machine)
    if machine.end is not None:
        strike.cluster.findings.append(
            f"{machine.name} {machine.end.kind} with an empty directory: {machine.end.detail}"
        )
        await _exit(strike, machine)
        await machine.start()


async def _refilled(strike: Strike, machine: Machine) -> None:
    """Wait until the node has exited, or has all that was committed and the cluster has all its voters again."""
    cluster = strike.cluster
    index = max(one.status.commit_index for one in cluster.machines.values())

    def done() -> bool:
        voting = [
            one
            for one in cluster.machines.values()
            if one.ready and one.status.role in ("follower", "leader")
        ]
        votes = machine in voting or len(voting) >= cluster.context.layout.voters
        return machine.end is not None or (
            votes and cluster.serves(machine.name) and machine.status.applied_index >= index
        )

    await strike.recovered(done, f"{machine.name} had not caught up")


# -- the database ------------------------------------------------------------------------------------------


async def database_cut(strike: Strike) -> None:
    async with _network(strike) as shape:
        await shape(dict.fromkeys(topology.between(strike.nodes, strike.cluster.store.machines), CUT))


async def database_restart(strike: Strike) -> None:
    database = cast("PostgresHost", strike.cluster.store)
    before, crash = await database.started_at(), strike.cluster.context.stream.chance(0.5)
    await database.stop(crash=crash)
    await strike.last()
    await database.start()
    strike.evidence = int(await database.started_at() != before)
    strike.detail = f"the server {'crashed' if crash else 'was shut down'}, and started again"
    await _wait_out_sessions(strike)


async def database_failover(strike: Strike) -> None:
    """Let a standby fall behind, stop the primary, and promote the standby. The evidence is the rows that it lacks."""
    database, context = cast("PostgresHost", strike.cluster.store), strike.cluster.context
    await database.add_standby()
    since_s = context.now
    await database.hold_standby()
    last = held = await database.last_row()

    async def look() -> None:
        nonlocal last
        last = await database.last_row()
        strike.evidence = last - held

    await strike.last(look)
    await database.stop(crash=True)
    rows = max(1, last - held)  # more may have come since the last look
    context.note("nemesis", LOG_LOST, None, {"since_s": since_s, "rows": rows}, type_="info")
    await database.switch_to_standby()
    kept = await database.last_row()
    await database.promote()
    strike.evidence = last - max(held, kept)
    strike.detail = f"the primary had {last:,} rows or more, and the promoted standby {kept:,}"
    await _wait_out_sessions(strike)


async def _wait_out_sessions(strike: Strike) -> None:
    """No node may use a new server for one lifetime of a session, so that time belongs to the fault."""
    await asyncio.sleep(times_of(Preset(strike.cluster.spec.preset)).timing.busy_ttl_s)


# -- voters ------------------------------------------------------------------------------------------------


async def removed_voter(strike: Strike) -> None:
    (machine,) = strike.machines
    async with _expecting_exits(strike):
        await machine.kill()
        await _change(
            strike, "remove", lambda voters: [machine.name], lambda voters: machine.name not in voters
        )
    await _refilled(strike, machine)


async def replaced_voter(strike: Strike) -> None:
    (name,), names = strike.nodes, strike.cluster.spec.names

    def pair(voters: Sequence[str]) -> list[str]:
        return [name, *[other for other in names if other not in voters][:1]]

    await _change(strike, "replace", pair, lambda voters: name not in voters)


async def _change(
    strike: Strike,
    action: str,
    nodes: Callable[[Sequence[str]], list[str]],
    made: Callable[[Sequence[str]], bool],
) -> None:
    """Ask the leader for a change of the voters, again and again until it is made."""
    cluster = strike.cluster

    async def ask() -> None:
        if strike.evidence or (leader := cluster.leader()) is None:
            return
        machine = cluster.machines[leader]
        voters = machine.status.voters
        if made(voters):  # by a request whose outcome was unknown
            strike.evidence, strike.detail = 1, f"the voters are {', '.join(voters)}"
            return
        with suppress(NodeDied, NodeIsDown):
            done, strike.detail = await machine.call("agent.change_voters", action, nodes(voters))
            strike.evidence = int(done)

    await strike.last(ask)
