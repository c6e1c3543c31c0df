"""`quorate shed`: chooses the nodes, connects to them, and prints the result. `shedding.py` does the work."""

import asyncio
from collections.abc import Mapping
from contextlib import AsyncExitStack
from typing import Annotated, Any

import typer
lazy import psutil

from quorate.core import AdminClient, ConfigError, NodeName, QuorateError
from quorate.core.host.real import real_runtime
from quorate.core.values.address import has_no_port
from quorate.loop import run_command
from quorate.operations.local_client import require_port

from . import connect, output
from .failures import FAILED, CommandFailed, exit_code, one_line
from .options import ACCESS, Access, At, Json
from .shedding import Gateway, Shedding

Members = Mapping[str, Mapping[str, Any]]


def shed(
    prefix: Annotated[
        str, typer.Argument(help="How the names begin, such as device/, or billing::device/ in a namespace.")
    ],
    node: Annotated[str | None, typer.Argument(help="The node whose claims end, app@host:port.")] = None,
    pid: Annotated[
        int | None,
        typer.Option(
            min=1,
            help="Choose the nodes that run in this process of this machine, or in its descendants, such as the workers of uvicorn.",
        ),
    ] = None,
    among: Annotated[
        int | None,
        typer.Option(
            min=1,
            help="The number of nodes that share the names. Each keeps its share. Without NODE or --pid, this evens out all nodes.",
        ),
    ] = None,
    per_s: Annotated[
        int, typer.Option(min=1, help="How many claims end in each second, on all chosen nodes together.")
    ] = 100,
    at: At = None,
    access: Access = ACCESS,
    json: Json = False,
) -> None:
    """End claims to names at a given rate, so that devices reconnect elsewhere. The nodes keep running.

    Exit code 1 if a node still has too many.
    """
    if not prefix:
        raise ConfigError("the prefix is empty. Say how the names begin, as in `quorate shed device/ ...`")
    if node is not None and pid is not None:
        raise ConfigError("give either NODE or --pid")
    if node is None and pid is None and among is None:
        raise ConfigError(
            "say whose claims end: add NODE after the prefix, --pid for the nodes of a server on this machine, or --among "
            "to even out all nodes. --node only says how to reach the cluster"
        )
    gateways = [Gateway(one) for one in (_chosen(at, access, pid, among) if node is None else [node])]
    shedding = Shedding(real_runtime().clock, gateways, prefix, per_s, among)
    run_command(_run(shedding, gateways, access))
    _print(gateways, shedding.goal, json)
    if all(one.had == 0 for one in gateways):
        output.say(f"quorate: no name there begins with {prefix!r}. A prefix has no wildcards", err=True)
    failures = [(one.node, one.problem) for one in gateways if one.problem]
    for name, problem in failures:
        output.say(f"quorate: {name}: {one_line(problem)}", err=True)
    if over := [one.node for one in shedding.over_goal()]:
        output.say(f"quorate: {_why_left(over, shedding.goal, among)}", err=True)
    if failures or over:
        raise typer.Exit(exit_code(failures[0][1]) if failures else FAILED)


def _chosen(at: At, access: Access, pid: int | None, among: int | None) -> list[str]:
    """Asks as the operator's page does, because that lists the processes, and needs no majority."""
    members: Members = connect.expect(dict, connect.ask(at, "page.cluster", [], access=access), "shed")[
        "members"
    ]
    listening = sorted(node for node in members if not has_no_port(node))
    if among is not None and among > len(listening):
        raise ConfigError(f"--among is {among}, but only {len(listening)} of the cluster's nodes have a port")
    return listening if pid is None else _nodes_in(pid, members)


def _nodes_in(pid: int, members: Members) -> list[str]:
    try:
        family = {pid, *(child.pid for child in psutil.Process(pid).children(recursive=True))}
    except psutil.Error, OverflowError:
        raise CommandFailed(f"there is no process {pid} on this machine") from None
    locate = real_runtime().locate
    assert locate is not None
    host, _ = locate()
    found = {
        node: one["process_id"]
        for node, one in members.items()
        if one["hostname"] == host and one["process_id"] in family
    }
    if not found:
        raise CommandFailed(
            f"no member of the cluster runs on {host} in process {pid} or its descendants. Run this command where the "
            "server runs, in the same container"
        )
    places = {
        (process, NodeName.parse(node).host) for node, process in found.items() if not has_no_port(node)
    }
    if len(places) > len({process for process, _ in places}):
        raise ConfigError(
            f"several machines seem to have the host name {host}, so --pid cannot choose among "
            f"{output.some_names(sorted(found))}. Give each machine its own host name, or give NODE"
        )
    return sorted(found)


async def _run(shedding: Shedding, gateways: list[Gateway], access: Access) -> None:
    runtime, cookie, tls = real_runtime(), await connect.cookie_of(access), access.tls()

    async def dial(one: Gateway) -> None:
        try:
            require_port(one.node)
            one.client = await stack.enter_async_context(AdminClient(runtime, one.node, cookie, tls=tls))
        except QuorateError as error:
            one.problem = error

    async with AsyncExitStack() as stack:
        await asyncio.gather(*map(dial, gateways))
        await shedding.run()


def _print(gateways: list[Gateway], goal: int, json: bool) -> None:
    rows = [{"node": one.node, "had": one.had, "ended": one.ended, "left": one.left} for one in gateways]
    if json:
        problems = [{"problem": one.problem and one_line(one.problem)} for one in gateways]
        output.print_json(
            {"goal": goal, "nodes": [row | more for row, more in zip(rows, problems, strict=True)]}
        )
        return
    cells = [["?" if cell is None else cell for cell in row.values()] for row in rows]
    output.print_rows(("node", "had", "ended", "left"), cells, numbers=("had", "ended", "left"))


def _why_left(nodes: list[str], goal: int, among: int | None) -> str:
    names = output.some_names(nodes)
    if among is None:
        return f"names are left on {names}, because devices keep connecting there. First take it out of its load balancer"
    return (
        f"more than {goal:,} names are left on {names}, because too few devices reconnect elsewhere. Check that the load "
        f"balancer sends new connections to {among} nodes, and does not keep a device on its former one"
    )
