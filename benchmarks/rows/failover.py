"""The time without an owner or a leader, after a voter is killed."""

import asyncio
import itertools
import os
import signal
import time
from contextlib import suppress
from functools import partial

import quorate
from benchmarks.harness import Figure, Round, Row, Target
from benchmarks.peers import etcd
from benchmarks.site import Site, Voters
from benchmarks.worker import LIMIT_S, Host
from quorate.jepsen_like.real.hosts.processes import delete_lock_files

from .names import Idle

FOLLOWER, LEADER = 0, -1  # in the result of `Voters.start`
SETTLE_S = {True: 1.5, False: 0.3}  # for the links of a restarted node, and the imports of its watchdog


class Probe(quorate.Singleton[None], name="probe"):
    def where(self) -> str:
        return self.pid.node


PROBE = quorate.Name(Probe, "probe")


async def move_probe(host: Host, to: str) -> None:
    ref = (await host.node.singleton(PROBE)).within(LIMIT_S)
    await host.node.singletons.move(PROBE, to)
    while await ref.call(Probe.where) != to:  # noqa: ASYNC110 -- it asks another node
        await asyncio.sleep(0.02)


async def kill_owner(host: Host, owner: str, pid: int) -> float:
    ref = (await host.node.singleton(PROBE)).within(LIMIT_S)
    assert await ref.call(Probe.where) == owner, "the singleton has moved before the kill"
    began = time.perf_counter()
    os.kill(pid, signal.SIGKILL)
    while True:
        with suppress(quorate.NodeDown):  # the call was sent before this node noticed the death
            if await ref.call(Probe.where) != owner:
                return time.perf_counter() - began


async def remove_probe(host: Host) -> None:
    """Each round needs a new singleton. One whose node has died three times in a row would be held back."""
    await host.node.singletons.remove(PROBE, timeout_s=LIMIT_S)


async def kill_leader(host: Host, pid: int) -> float:
    ref, began = await host.node.start(Idle), time.perf_counter()
    os.kill(pid, signal.SIGKILL)
    while True:
        try:
            await host.node.registry.register(f"name/{time.monotonic_ns()}", ref)
        except quorate.QuorateError:
            await asyncio.sleep(0.002)
        else:
            return time.perf_counter() - began


async def _owner_killed(
    site: Site, victims: tuple[int, ...], alone: bool = False, watchdog: bool = False
) -> Round:
    """The `victims` take turns. One that is `alone` has no lock file that another node could see."""
    voters, places = Voters(site, [Probe], watchdog=watchdog), itertools.cycle(victims)
    await voters.start()
    client = await site.node(cluster=voters.names, weight=0)

    async def seconds() -> float:
        victim = (await voters.start())[next(places)]
        await client.run(move_probe, victim.name)
        await asyncio.sleep(SETTLE_S[watchdog])
        await site.retire(victim)
        if alone:
            delete_lock_files([victim.process.pid])
        took_s = await client.run(kill_owner, victim.name, victim.process.pid)
        await victim.process.wait()
        await client.run(remove_probe)
        return took_s

    return seconds


async def _leader_killed(site: Site) -> Round:
    voters = Voters(site)

    async def seconds() -> float:
        follower, _, leader = await voters.start()
        await asyncio.sleep(SETTLE_S[False])
        await site.retire(leader)
        took_s = await follower.run(kill_leader, leader.process.pid)
        await leader.process.wait()
        return took_s

    return seconds


def rows() -> list[Row]:
    return [
        Row(
            "owner-killed",
            [
                Figure(
                    "Owner killed, until its singleton answers elsewhere",
                    "s",
                    Target(most=0.2, absolute=True),
                )
            ],
            "Three voters on one machine, with default settings. The owner, a follower, gets `SIGKILL`, and a member calls its "
            "singleton until that answers elsewhere. Each round has a new singleton, because a third death in a row delays a start.",
            partial(_owner_killed, victims=(FOLLOWER,)),
            rounds=3,
        ),
        Row(
            "owner-killed-leader",
            [Figure("The same, if the owner is the leader", "s", Target(most=0.5, absolute=True))],
            "As `owner-killed`, but the owner is also the leader.",
            partial(_owner_killed, victims=(LEADER,)),
            rounds=3,
        ),
        Row(
            "owner-lost",
            [Figure("The same, if its machine is lost", "s")],
            "As `owner-killed`, but the owner's lock file is deleted first, so the others wait for its lease. Its connections "
            "still close. In every second round, the owner is the leader.",
            partial(_owner_killed, victims=(FOLLOWER, LEADER), alone=True),
            rounds=2,
        ),
        Row(
            "owner-killed-watchdog",
            [Figure("The same, if only a watchdog sees the death", "s")],
            "As `owner-lost`, with `watchdog=True`. The watchdog reports a dead process, but not a dead machine.",
            partial(_owner_killed, victims=(FOLLOWER, LEADER), alone=True, watchdog=True),
            rounds=4,
        ),
        Row(
            "leader-killed",
            [Figure("Leader killed, until the next write", "s")],
            "`SIGKILL`, then a write through a follower. The killed process closes its connections, so Quorate elects immediately. If "
            "the machine dies, Quorate waits for an election timeout, as etcd does here. etcd's client repeats its write after 0.1 s.",
            _leader_killed,
            {"etcd": etcd.leader_killed},
            rounds=3,
        ),
    ]
