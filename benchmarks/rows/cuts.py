"""A cut link between two members: how soon calls work again, and what they cost through a third node."""

import asyncio
import time
from contextlib import suppress
from dataclasses import replace

import quorate
from benchmarks.harness import Figure, Round, Row, Target
from benchmarks.site import Site, Voters, Worker, free_ports
from benchmarks.worker import COOKIE, LIMIT_S, Host, TurnMeter, until
from quorate.core import NodeName, RealNetwork, real_runtime
lazy from tests.faulty.network import FaultyNetwork  # a release that runs other rows lacks it

from .messages import SMALL, Server, call_us, start_server

AGAIN_S = 0.01


async def join(host: Host, name: str, voters: list[str]) -> None:
    network = host.kept["network"] = FaultyNetwork(RealNetwork())
    runtime = replace(real_runtime(), network=network)
    host.node = quorate.Node(name, cookie=COOKIE, cluster=voters, exports=[Server], runtime=runtime)
    await host.node.open()
    await host.node.ready()
    host.meter = TurnMeter()


async def call_across_a_cut(host: Host, peer: str) -> float:
    """Cut the link that this node has dialled. Returns the seconds from the notice of its loss until a call is answered."""
    address, lost_at = NodeName.parse(peer).address, list[float]()
    watch = host.node.on_nodes(lambda event: lost_at.append(time.monotonic()) if event.node == peer else None)
    host.kept["network"].cut(address.host, address.port)
    async with asyncio.timeout(LIMIT_S):
        while True:
            with suppress(quorate.QuorateError):
                await host.kept["server"].call(Server.echo, SMALL)
                watch.cancel()
                return time.monotonic() - lost_at[0]
            await asyncio.sleep(AGAIN_S)


async def heal(host: Host, peer: str) -> None:
    host.kept["network"].heal()
    await until(lambda: not host.node.link_stats()[peer].via)


async def _pair(site: Site) -> tuple[Worker, str]:
    voters = await site.shared(_voters)
    caller, callee = await site.worker(), await site.node([Server], cluster=voters)
    await caller.run(join, f"caller@127.0.0.1:{free_ports(1)[0]}", voters)
    await caller.run(start_server, callee.name)
    return caller, callee.name


async def _voters(site: Site) -> list[str]:
    await (voters := Voters(site)).start()
    return voters.names


async def _cut(site: Site) -> Round:
    caller, callee = await _pair(site)

    async def seconds() -> float:
        took_s = await caller.run(call_across_a_cut, callee)
        await caller.run(heal, callee)
        return took_s

    return seconds


async def _relayed(site: Site) -> Round:
    caller, callee = await _pair(site)
    await caller.run(call_across_a_cut, callee)
    return caller.bind(call_us, site.size.round_s)


async def _direct(site: Site) -> Round:
    return (await _pair(site))[0].bind(call_us, site.size.round_s)


def rows() -> list[Row]:
    return [
        Row(
            "cut-link",
            [
                Figure(
                    "Link cut: from the notice of its loss until calls work",
                    "s",
                    Target(most=1, absolute=True),
                )
            ],
            "Three voters and two members. The caller's `FaultyNetwork` drops all its traffic with the other member.",
            _cut,
            rounds=3,
        ),
        Row(
            "relayed-call",
            [Figure("Call through a third node, median", "µs", Target(most=2.5))],
            "As `call`, across the cut of `cut-link`. The peer is the same call without the cut.",
            _relayed,
            {"direct": _direct},
        ),
    ]
