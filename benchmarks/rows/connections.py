"""The devices of a lost gateway connect to the others, all at the same time."""

import asyncio
import itertools
import time

import quorate
from benchmarks.harness import Figure, Round, Row, Target
from benchmarks.site import Site, Voters
from benchmarks.worker import LIMIT_S, Host, for_each
from quorate.jepsen_like.real.hosts.processes import delete_lock_files

from .failover import FOLLOWER, LEADER

CONNECTIONS = 30_000
ACCEPTED = 50  # connections in one turn of the loop
POLL_S = 0.01
LIST_AGAIN_S = 1.0  # only if claims were lost. More lists of this size would delay their return


class Connection(quorate.GenServer):
    def handle_info(self, message: object) -> None:
        """Gets `ClaimLost` and `ClaimRegained`."""


ONLINE = quorate.Group(Connection, "online")


async def _connect(node: quorate.Node, number: int) -> quorate.Claim:
    claim = await node.registry.register(
        f"device/{number}", await node.start(Connection), replace=True, on_lost="regain"
    )
    node.groups.join(ONLINE, claim)
    return claim


async def fill(host: Host, numbers: list[int]) -> None:
    """Connect this gateway's own devices, unless it has them."""
    if "claims" not in host.kept:
        claims = host.kept["claims"] = []

        async def connect(number: int) -> None:
            claims.append(await _connect(host.node, number))

        await for_each(connect, numbers, ACCEPTED)


async def take_in(host: Host, session: int, numbers: list[int]) -> float:
    """Connect these devices when the session has ended. Returns the last monotonic time at which it is known to have lived."""
    node, alive_at = host.node, time.monotonic()
    while True:
        asked_at = time.monotonic()
        if all(one.id != session for one in await node.store.sessions(timeout_s=LIMIT_S)):
            break
        alive_at = asked_at
        await asyncio.sleep(POLL_S)
    async with asyncio.TaskGroup() as tasks:
        for some in itertools.batched(numbers, ACCEPTED, strict=False):
            for number in some:
                tasks.create_task(_connect(node, number))
            await asyncio.sleep(0)
    return alive_at


async def listed(host: Host, count: int) -> float:
    """Return the monotonic time at which this node has listed all devices, each on a gateway that runs."""
    node = host.node
    async with asyncio.timeout(LIMIT_S):
        while True:
            await node.groups.sync()
            members, now = node.groups.members(ONLINE), time.monotonic()
            running = {member.node for member in node.members()}
            if members.complete and sum(member.pid.node in running for member in members) == count:
                return now
            await asyncio.sleep(LIST_AGAIN_S)


async def session_of(host: Host) -> int:
    return host.node.store.session.id


async def lost_claims(host: Host) -> int:
    """A claim that was regained counts too, because the process has got a new one."""
    return sum(not claim.valid() for claim in host.kept["claims"])


async def _gateway_lost(site: Site) -> Round:
    voters, places, count = Voters(site), itertools.cycle((FOLLOWER, LEADER)), site.size.of(CONNECTIONS)
    own = {name: list(range(first, count, len(voters.names))) for first, name in enumerate(voters.names)}

    async def one_round() -> list[float]:
        gateways = await voters.start()
        await asyncio.gather(*(one.run(fill, own[one.name]) for one in gateways))
        await asyncio.gather(*(one.run(listed, count) for one in gateways))
        victim = gateways.pop(next(places))
        session = await victim.run(session_of)
        await site.retire(victim)
        delete_lock_files([victim.process.pid])
        await victim.kill()
        halves = own[victim.name][::2], own[victim.name][1::2]
        ended = await asyncio.gather(
            *(one.run(take_in, session, half) for one, half in zip(gateways, halves, strict=True))
        )
        done = await asyncio.gather(*(one.run(listed, count) for one in gateways))
        return [max(done) - max(ended), sum([await one.run(lost_claims) for one in gateways])]

    return one_round


def rows() -> list[Row]:
    return [
        Row(
            "connections",
            [
                Figure(
                    "A gateway is lost: from its session's end until its connections are listed again",
                    "s",
                    Target(most=3, absolute=True),
                ),
                Figure("A gateway is lost: other claims that are lost", "", Target(most=0, absolute=True)),
            ],
            f"Three voters with default settings are the gateways of {CONNECTIONS:,} connections. Each connection is a process with a "
            'strong name, `replace=True` and `on_lost="regain"`, and a tied member of one group. It has no socket. One gateway is lost as in '
            "`owner-lost`. When its session has ended, the others start and register its connections, each by a call of its own. "
            "The time ends when `members` lists all connections on both.",
            _gateway_lost,
            rounds=2,
        )
    ]
