"""Horde and Swarm, optional peers that run `rooms.exs`. They must be compiled, in a folder that `ERL_LIBS` names."""

import asyncio
import os
import re
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path

from benchmarks import rooms
from benchmarks.harness import Round, Setup
from benchmarks.site import Child, NotInstalled, Site, Size, need
from benchmarks.worker import LIMIT_S

from . import erlang

SOURCE = Path(__file__).with_name("rooms.exs")
LIBRARIES = ("Horde", "Swarm")
# Three nodes share the cores, so a scheduler that spins would slow the other nodes.
NO_BUSY_WAIT = ("+sbwt", "none", "+sbwtdcpu", "none", "+sbwtdio", "none")


def version(library: str) -> str | None:
    """Return `None` if the library is not installed."""
    for folder in _folders():
        for application in folder.glob(f"*/ebin/{library.lower()}.app"):
            if found := re.search(r'\{vsn,\s*"(.*?)"', application.read_text()):
                return found[1]
    return None


def peers(count: int) -> dict[str, Setup]:
    return {library: partial(_setup, library=library, count=count) for library in LIBRARIES}


def _folders() -> list[Path]:
    return [Path(one).resolve() for one in os.environ.get("ERL_LIBS", "").split(os.pathsep) if one]


async def _setup(site: Site, library: str, count: int) -> Round:
    if version(library) is None:
        raise NotInstalled(f"{library} (no folder in ERL_LIBS has it; see docs/evidence.md)")
    need("elixir")
    count = rooms.at_least_one_each(site.size.of(count))
    return lambda: rooms.one_round(_cluster(site.size, library, count))


@asynccontextmanager
async def _cluster(size: Size, library: str, count: int) -> AsyncGenerator[rooms.Cluster]:
    async with Site(size) as site:
        nodes = await _start_nodes(site, library)
        victim, _, caller = nodes
        yield rooms.Cluster(
            nodes,
            count,
            start_all=partial(_ask, caller, "start", count, rooms.CLIENTS),
            call_all=partial(_ask, caller, "call", count, rooms.CLIENTS),
            kill=victim.kill,
        )


async def _start_nodes(site: Site, library: str) -> list[Child]:
    """One node joins at a time, because Swarm can hang if its nodes join together."""
    environment = await erlang.start_port_mapper(site)
    environment |= {"ERL_LIBS": os.pathsep.join(map(str, _folders())), "LC_ALL": "C.UTF-8"}
    flags = " ".join((*erlang.ON_LOOPBACK, *NO_BUSY_WAIT))
    nodes: dict[str, Child] = {}
    for letter in "abc":
        name = f"{letter}@127.0.0.1"
        node = await site.start(
            "elixir", "--erl", flags, "--name", name, SOURCE, library, env=environment, cwd=site.folder()
        )
        await _ask(node, "join", *nodes)
        nodes[name] = node
    return list(nodes.values())


async def _ask(node: Child, *words: object) -> list[str]:
    async with asyncio.timeout(LIMIT_S):
        nodes: list[str] = await node.ask(*words)
    return nodes
