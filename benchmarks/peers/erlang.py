"""Nodes of Erlang/OTP with their default settings, which run the workloads of `bench.erl`."""

import os
from functools import partial
from pathlib import Path

from benchmarks.harness import Round, Setup
from benchmarks.site import Child, Site, free_ports, need

SOURCE = Path(__file__).with_name("bench.erl")
ON_LOOPBACK = (
    *("-setcookie", "benchmark", "-start_epmd", "false"),
    *("-kernel", "inet_dist_use_interface", "{127,0,0,1}"),
)


def workload(name: str, nodes: int) -> Setup:
    """Return the setup for a workload. With more than one node, its server runs on another node than its clients."""

    async def setup(site: Site) -> Round:
        child = await start(site, nodes)
        return partial(child.ask, name, "there" if nodes > 1 else "here", f"{site.size.round_s:f}")

    return setup


async def start_port_mapper(site: Site) -> dict[str, str]:
    """Start an `epmd` on loopback, and return the environment of the nodes that use it."""
    environment = {**os.environ, "ERL_EPMD_ADDRESS": "127.0.0.1", "ERL_EPMD_PORT": str(free_ports(1)[0])}
    await site.start("epmd", env=environment)
    return environment


async def start(site: Site, nodes: int) -> Child:
    """Start up to three nodes, with a port mapper of their own. Returns the node that runs the workloads."""
    need("erl")
    folder = site.folder()
    compiler = await site.start("erlc", "-o", folder, SOURCE)
    environment = await start_port_mapper(site)
    if await compiler.process.wait():
        raise compiler.failure(f"could not compile {SOURCE.name}")

    async def node(name: str, *options: str) -> Child:
        return await site.start(
            "erl", "-name", name, *ON_LOOPBACK, "-pa", folder, "+P", 2**20, "-kernel", "logger_level", "error", *options,
            env=environment, cwd=folder,
        )  # fmt: skip

    peers = [f"{letter}@127.0.0.1" for letter in "bc"[: nodes - 1]]
    for peer in peers:
        await node(peer, "-noinput")
    return await node("a@127.0.0.1", "-noshell", "-eval", f"bench:main({peers}).")
