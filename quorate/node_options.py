"""The arguments of `Node` as a type, for the functions that make a node for their caller."""

import logging
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, TypedDict

from quorate.consensus import Timing
from quorate.consensus.engines.sql.port import LogDatabase, Password
from quorate.core import Application, ConfigError, Discovery, LinkConfig, ProcessConfig, Runtime
from quorate.core.authentication.cookie import Cookie
from quorate.core.authentication.tls import TLSArgument
from quorate.registry import StateStore

from .cluster_store import Role
from .node import Node
from .presets import Preset
from .topology.policy import Rule, Topology

log = logging.getLogger("quorate.node")

# An attribute of what makes a node for its caller: a function that returns such a node, not opened, for `quorate runner`.
MAKES_NODE = "_quorate_makes_node"


class NodeOptions(TypedDict, total=False):
    """The arguments of `Node`, which describes them."""

    name: str | None
    cookie: Cookie | None
    tls: TLSArgument
    voters: Sequence[str] | int
    cluster: Sequence[str]
    data_dir: str | Path | None
    role: Role | None
    store: str | LogDatabase | None
    states: str | StateStore | None
    seeds: Sequence[str]
    discovery: Discovery | None
    exports: Sequence[Any]
    applications: Sequence[Application]
    weight: float
    roles: Collection[str]
    zone: str
    version: str
    tags: Mapping[str, str] | None
    topology: Topology | Rule | str
    listen_host: str | None
    preset: Preset | str
    timing: Timing | None
    links: LinkConfig | None
    watchdog: bool
    processes: ProcessConfig | None
    snapshot_after_bytes: int
    tune_gc: bool
    runtime: Runtime | None
    join_only: bool
    cookie_file: str | Path | None
    moved: Mapping[str, str] | None
    database_password: Password | None


def checked_options(options: NodeOptions) -> NodeOptions:
    """Raises what `Node` raises, long before the node is needed."""
    Node(**options)  # it holds nothing until it is opened
    return options


def require_seconds(name: str, value: object) -> None:
    """Raises `ConfigError`."""
    if not (isinstance(value, int | float) and value >= 0):
        raise ConfigError(f"{name} must be a number of seconds, 0 or more, not {value!r}")


def warn_if_alone(node: Node) -> None:
    """Warn of a node that shares no store, in a program that is likely to have several workers."""
    if node.alone:
        log.warning(
            '%s shares its store with no other process, so each worker will be "the only one", and run every loop, job and '
            'singleton. Pass store="postgresql://..." or, on one machine, store="sqlite://quorate.db" (or cluster=, to join '
            'voters). If there is only one process, store="memory" ends this warning',
            node.name,
        )
