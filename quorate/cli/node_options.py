"""The options of `quorate node`. They are apart from `node_command.py`, which is slow to import."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer

from quorate.presets import GRACE_S

from . import connect
from .options import DEFAULTS, Credentials, cleaned


@dataclass(frozen=True, slots=True)
class NodeOptions:
    """Each field is one option, with the value as it was typed, but for what an env file adds to it."""

    name: Annotated[
        str | None,
        typer.Option(
            help=f"The node's name and the address where it listens: app@host:port. Default: {connect.DEFAULT_NAME}; with a database, a new one.",
            metavar="NAME",
            callback=cleaned,
        ),
    ] = None
    seed: Annotated[
        list[str] | None,
        typer.Option(help="A node to link with that need not share the store; repeatable.", metavar="NODE"),
    ] = None
    discover: Annotated[
        str | None,
        typer.Option(
            help="How to find more nodes: file:PATH, dns:HOST:PORT, srv:NAME, kubernetes:SELECTOR:PORT or multicast.",
            metavar="HOW",
            callback=cleaned,
        ),
    ] = None
    voters: Annotated[
        list[str] | None,
        typer.Option(
            help="The nodes that keep the store, separated by commas; the same list on each. Or only how many: 1, 3 or 5.",
            metavar="NODES",
        ),
    ] = None
    cluster: Annotated[
        list[str] | None,
        typer.Option(
            help="Some nodes of the cluster to join, separated by commas. Default: a cluster of its own.",
            metavar="NODES",
        ),
    ] = None
    data_dir: Annotated[
        Path | None,
        typer.Option(
            help="Directory for the log of this node alone. Without it, a single node on raft keeps its store in memory.",
            metavar="DIR",
        ),
    ] = None
    role: Annotated[
        str | None,
        typer.Option(
            help="voter (has a data directory, and may get a vote) or member (has none). Default: follows from --data-dir.",
            callback=cleaned,
        ),
    ] = None
    store: Annotated[
        str,
        typer.Option(
            help="Where the cluster keeps its names: raft (built in), postgresql://..., sqlite://PATH, memory, pysyncobj, or etcd://HOST:PORT,.../NAME.",
            envvar="QUORATE_STORE",
            callback=cleaned,
        ),
    ] = "raft"
    states: Annotated[
        str | None,
        typer.Option(
            help="Where Durable classes keep their state, if not in the store: voters, postgresql://..., redis://... or sqlite://PATH.",
            envvar="QUORATE_STATES",
        ),
    ] = None
    credentials: Credentials = DEFAULTS
    preset: Annotated[
        str,
        typer.Option(
            help="How fast failures are detected: local, lan or wan; the same on each node.", callback=cleaned
        ),
    ] = "lan"
    export: Annotated[
        list[str] | None,
        typer.Option(
            help="A class, loop or job that may run here; repeatable. Also searched in this directory.",
            metavar="MODULE:CLASS",
        ),
    ] = None
    application: Annotated[
        list[str] | None,
        typer.Option(
            help="An application to start when the node is up; repeatable, started in this order.",
            metavar="MODULE:CLASS",
        ),
    ] = None
    weight: Annotated[float, typer.Option(help="The node's share of the singletons; 0 for none.")] = 1.0
    max_singletons: Annotated[
        int | None,
        typer.Option(help="The most singletons that the node is given. One that fits nowhere waits."),
    ] = None
    roles: Annotated[
        list[str] | None,
        typer.Option(
            help="What this node is for, such as web,jobs; for placement, --topology and `quorate members`.",
            metavar="NAMES",
        ),
    ] = None
    zone: Annotated[
        str,
        typer.Option(
            help="Where this node runs; for placement, --topology and `quorate members`.", callback=cleaned
        ),
    ] = ""
    app_version: Annotated[
        str,
        typer.Option(
            help="The version of your application; for placement and `quorate members`.", callback=cleaned
        ),
    ] = ""
    tag: Annotated[
        list[str] | None,
        typer.Option(
            help="Anything else about this node, for placement and `quorate members`; repeatable.",
            metavar="KEY=VALUE",
        ),
    ] = None
    listen_host: Annotated[
        str | None,
        typer.Option(
            help="Where to listen, if not on the host in the name; 0.0.0.0 in a container.",
            metavar="HOST",
            callback=cleaned,
        ),
    ] = None
    topology: Annotated[
        str,
        typer.Option(
            help="Who links with whom: on-demand, full-mesh, hidden, none (no port; needs a database or etcd), roles:web+jobs,jobs+jobs, or module:name of your own.",
            metavar="POLICY",
            callback=cleaned,
        ),
    ] = "on-demand"
    relay: Annotated[
        bool, typer.Option(help="Let a third node carry a link that is cut, and carry such links for others.")
    ] = True
    watchdog: Annotated[
        bool,
        typer.Option(
            "--watchdog",
            help="Start a second process that reports a crash, so that singletons move immediately.",
        ),
    ] = False
    quick_takeover: Annotated[
        bool,
        typer.Option(
            help="Let others take over as soon as this node's death is proven, before its session expires."
        ),
    ] = True
    grace_s: Annotated[
        float,
        typer.Option(
            envvar="QUORATE_GRACE_S",
            metavar="SECONDS",
            help="How long the node and its objects wait for the store in an outage, instead of stopping.",
        ),
    ] = GRACE_S
    lossless_store: Annotated[
        bool,
        typer.Option(
            "--lossless-store",
            envvar="QUORATE_LOSSLESS_STORE",
            help="Promise that a restart or failover of PostgreSQL loses no commit. Only then does the grace outlast one.",
        ),
    ] = False
    metrics: Annotated[
        str | None,
        typer.Option(
            help="Serve metrics for Prometheus at this address.", metavar="HOST:PORT", callback=cleaned
        ),
    ] = None
    metrics_per_singleton: Annotated[
        bool, typer.Option("--metrics-per-singleton", help="Add metrics with the name of each singleton.")
    ] = False
    drain_s: Annotated[
        float, typer.Option(min=0.0, help="How long SIGTERM waits for the handoff, in seconds.")
    ] = connect.DRAIN_S
    verbose: Annotated[bool, typer.Option("--verbose", "-v", help="Log more details to stderr.")] = False
    json: Annotated[bool, typer.Option("--json", help="Print one JSON line per event on stdout.")] = False
    join_only: Annotated[
        bool,
        typer.Option(
            "--join-only",
            envvar="QUORATE_JOIN_ONLY",
            help="Never create a cluster: with an empty data directory, wait for the one that exists. Set it after the first start.",
        ),
    ] = False
    moved: Annotated[
        list[str] | None,
        typer.Option(
            "--moved",
            metavar="OLD=NEW",
            envvar="QUORATE_MOVED",
            help="If the addresses of all voters have changed: the old and new name of each, the same on all nodes.",
        ),
    ] = None
