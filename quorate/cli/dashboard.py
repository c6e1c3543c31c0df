"""The commands `ui` and `top`."""

import asyncio
import getpass
import logging
import os
import platform
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager
from datetime import datetime
from functools import partial
from typing import Annotated

import typer

from quorate.core import AdminClient, ConfigError, Runtime, sleep
from quorate.core.host.real import real_runtime
from quorate.dashboard.names import Names
from quorate.dashboard.node_names import node_called
from quorate.dashboard.peers import PATIENCE_S, Peers
from quorate.dashboard.query import VIEWS, Query
from quorate.loop import run
from quorate.operations.local_client import client_for
lazy from quorate.dashboard.overview import Document, Overview

from . import connect, output
from .failures import CommandFailed
from .options import ACCESS, Access, Json, split

PORT = 9180
ONCE_S = 5.0  # for which a view that is printed once waits for a node
SAMPLE_S = 1.0  # between the two looks that a rate needs

Nodes = Annotated[
    list[str] | None,
    typer.Option(
        "--node",
        help="A node of the cluster, or several; the others are found. [env: QUORATE_NODE]",
        metavar="NODE",
    ),
]
HideNames = Annotated[bool, typer.Option("--hide-names", help="Show aliases instead of names and keys.")]


def ui(
    nodes: Nodes = None,
    port: Annotated[
        int | None,
        typer.Option(
            min=0, max=65535, help=f"The port on 127.0.0.1. Default: {PORT} if it is free, else any."
        ),
    ] = None,
    actions: Annotated[
        bool, typer.Option("--actions", help="Allow moves, drains and the like. Default: read-only.")
    ] = False,
    hide_names: HideNames = False,
    show_states: Annotated[
        bool, typer.Option("--show-states", help="Show the states of entities, which may hold private data.")
    ] = False,
    label: Annotated[
        str, typer.Option(help="Shown at the top, to tell clusters apart: production, staging.")
    ] = "",
    demo: Annotated[
        bool, typer.Option("--demo", help="Start three nodes on this machine, and show those.")
    ] = False,
    access: Access = ACCESS,
) -> None:
    """Serve the operator's page on this machine, and print a link to it."""
    try:
        from quorate.dashboard.access import Tokens
        from quorate.dashboard.server import HOST, serve
        from quorate.dashboard.web import Page
    except ImportError as error:
        raise ConfigError(f"the page needs more packages: pip install 'quorate[ui]' ({error})") from error
    if demo and (nodes or access.store):
        raise ConfigError("--demo starts its own nodes, so it cannot be used with --node or --store")
    if show_states and hide_names:
        raise ConfigError("--hide-names also hides states, so it cannot be used with --show-states")
    if actions:  # if no other node can be reached, this command's own one logs them
        logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    runtime = real_runtime()

    async def show(opening: AbstractAsyncContextManager[Overview], port: int) -> None:
        def link(what: str, token: str) -> None:
            _say(f"{what}\n\n    http://{HOST}:{port}/#token={token}\n")

        async with opening as overview:
            _say((await _first(overview, Query()))["status"]["text"])
            tokens = Tokens(
                runtime.entropy, _operator(), partial(link, "The link was used. For another browser:")
            )
            page = Page(
                lambda _: overview, user=tokens.user, tokens=tokens, actions=actions or demo, label=label
            )
            await serve(
                page, port, lambda: link("Open this link; it works once. Ctrl-C ends the page.", tokens.token)
            )

    async def show_demo(port: int) -> None:
        from quorate.jepsen_like.real import require_posix

        require_posix()
        from quorate.dashboard.playground import keep_busy, playground  # slow to import

        _say("Starting three nodes...")
        async with playground() as cluster:
            names = [cluster.context.full(name) for name in cluster.machines]
            _say("To see a failover, kill one of them in another terminal:")
            for name, machine in zip(names, cluster.machines.values(), strict=True):
                _say(f"    kill -9 {machine.pid}    # {name}")
            peers = Peers(runtime.clock, lambda address: AdminClient(runtime, address, cluster.cookie))
            busy = asyncio.create_task(keep_busy(cluster, _say))
            try:
                await show(aclosing(Overview(peers, names, _names(runtime, hide_names), states=True)), port)
            finally:
                busy.cancel()
                await asyncio.gather(busy, return_exceptions=True)

    async def main() -> None:
        free = await _free_port(runtime, HOST, port)
        await (
            show_demo(free)
            if demo
            else show(_overview(runtime, nodes, access, hide_names, states=show_states), free)
        )

    run(main())


def top(
    view: Annotated[str, typer.Argument(help=f"The view to begin with: {', '.join(VIEWS)}.")] = "now",
    nodes: Nodes = None,
    of: Annotated[
        str,
        typer.Option(
            help="The node whose processes are listed, or that would leave or be drained.", metavar="NODE"
        ),
    ] = "",
    filter: Annotated[
        str,
        typer.Option(
            help="List singletons or jobs with this in their name or node, or in this state; names that contain it, or are of this kind; or keys that begin with it."
        ),
    ] = "",
    order: Annotated[
        str,
        typer.Option(
            help="Of singletons: changed, name or state. Of jobs: state, next or name. Of processes: mailbox, time or memory."
        ),
    ] = "",
    limit: Annotated[int, typer.Option(min=1, max=200, help="How many rows to print.")] = 25,
    once: Annotated[
        bool, typer.Option("--once", help="Print the view and exit, as without a terminal.")
    ] = False,
    hide_names: HideNames = False,
    access: Access = ACCESS,
    json: Json = False,
) -> None:
    """Show the views of the operator's page in this terminal.

    With --json, the keys are view, at, status, source, nodes, pools and data.
    The exit code is 0 if any node or the database has answered.
    The states of entities are not hidden.
    """
    from quorate.dashboard import terminal
    from quorate.dashboard import top as screen

    offset = datetime.now().astimezone().utcoffset()
    query = Query(
        view, filter, order, 0, limit, "", of, int(offset.total_seconds()) if offset else 0
    ).checked()
    once = once or json or not (sys.stdin.isatty() and sys.stdout.isatty()) or os.name != "posix"
    runtime, console = real_runtime(), output.console()

    async def main() -> None:
        async with _overview(
            runtime, nodes, access, hide_names, ONCE_S if once else PATIENCE_S, states=True
        ) as overview:
            document = await _first(overview, query)
            if of and node_called(of, document["nodes"]) is None:
                raise CommandFailed(
                    f"there is no node {of!r}; the cluster has {output.some_names(list(document['nodes'])) or 'none'}"
                )
            if not once:
                return await screen.run(overview, query, console)
            if view in ("store", "processes"):
                await sleep(runtime.clock, SAMPLE_S)
                document = await _first(overview, query)
            while view == "names" and not (document["data"]["counts"] or document["data"]["problem"]):
                await sleep(runtime.clock, SAMPLE_S)  # the search is still under way
                document = await _first(overview, query)
            if json:
                output.print_json(document)
            else:
                console.print(terminal.status(document), "", terminal.Drawing(document, query), sep="\n")

    run(main())


@asynccontextmanager
async def _overview(
    runtime: Runtime,
    nodes: Sequence[str] | None,
    access: Access,
    hide_names: bool,
    patience_s: float = PATIENCE_S,
    *,
    states: bool = False,
) -> AsyncIterator[Overview]:
    dial = partial(AdminClient, runtime, cookie=await connect.cookie_of(access), tls=access.tls())
    names, chosen = _names(runtime, hide_names), connect.chosen_node(None, access)
    if not nodes and chosen is None:
        from .observer import observing  # slow to import

        async with observing(access) as own:
            peers = Peers(runtime.clock, partial(client_for, own=own, dial=dial), patience_s)
            async with aclosing(
                Overview(peers, [own.name], names, observer=own.name, states=states)
            ) as overview:
                yield overview
        return
    addresses = split(list(nodes or [chosen or ""]))
    if not addresses:
        raise ConfigError("--node is empty: give the address of a node, such as 127.0.0.1:9101")
    create = partial(client_for, own=None, dial=dial)
    for address in addresses:
        create(address)  # raises `ConfigError` for an invalid one
    peers = Peers(runtime.clock, create, patience_s)
    async with aclosing(Overview(peers, addresses, names, states=states)) as overview:
        yield overview


def _names(runtime: Runtime, hidden: bool) -> Names:
    return Names(runtime.entropy.token(16) if hidden else None)


async def _first(overview: Overview, query: Query) -> Document:
    """Read a view, or raise the reason why no node answers."""
    while (document := await overview.read(query))["source"] is None:
        if overview.error is not None:
            raise overview.error
        await sleep(overview.clock, PATIENCE_S)  # each request ends with an answer or an error
    return document


async def _free_port(runtime: Runtime, host: str, wanted: int | None) -> int:
    try:
        server = await runtime.network.create_server(
            asyncio.Protocol, host, PORT if wanted is None else wanted
        )
    except OSError as error:
        if wanted is None:
            return await _free_port(runtime, host, 0)
        raise CommandFailed(
            f"cannot listen on {host}:{wanted}: {error.strerror}. Use another --port"
        ) from error
    port = server.port()
    server.close()
    await server.wait_closed()
    return port


def _operator() -> str:
    try:
        return f"{getpass.getuser()}@{platform.node()}"
    except KeyError, OSError:  # in a container, the user may have no name
        return f"uid {os.getuid()}@{platform.node()}"


def _say(line: str) -> None:
    print(line, flush=True)
