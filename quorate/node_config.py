"""Checks the arguments of a `Node`, and holds what they mean."""

import os
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Self

from quorate.consensus import MESSAGE_LIMIT_BYTES, Timing
from quorate.core import ConfigError, CookieError, Discovery, LinkConfig, RealEntropy, Runtime
from quorate.core.authentication.cookie import Cookie, Keys, keys_of, resolve_cookie
from quorate.core.authentication.tls import TLS, TLSArgument, checked_tls
from quorate.hashing import WEIGHT_LIMIT
from quorate.registry import Labels, StateStore

from .cluster_store import REPLICATED, Role, StoreSetup, features_of, listed_nodes, store_setup
from .presets import Preset, times_of
from .topology.policy import Rule, Topology
from .watchdog.keeper import require_watchable


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeConfig:
    """The settings of a node, which never change. `Node` describes the arguments from which they follow."""

    cookie: Keys
    tls: TLS | None
    in_clear: bool  # others could read the traffic; a simulated network has no eavesdroppers
    has_directory: bool
    setup: StoreSetup
    counts_voters: bool  # `voters` is a number
    on_voters: bool  # the states are on the voters' disks
    seeds: tuple[str, ...]
    discovery: Discovery | None
    weight: float
    labels: Labels
    topology: Topology
    timing: Timing
    links: LinkConfig
    features: frozenset[str]
    watchdog: bool
    snapshot_after_bytes: int

    @property
    def hidden(self) -> bool:
        return not self.topology.listed

    @property
    def contacts(self) -> tuple[str, ...]:
        """The names and addresses through which the node finds its cluster."""
        return *self.setup.contacts, *self.setup.addresses

    @classmethod
    def checked(
        cls,
        name: str,
        *,
        cookie: Cookie | None,
        cookie_file: str | Path | None,
        tls: TLSArgument,
        voters: Sequence[str] | int,
        cluster: Sequence[str],
        data_dir: str | Path | None,
        role: Role | None,
        store: str,
        states: str | StateStore | None,
        seeds: Sequence[str],
        discovery: Discovery | None,
        exports: Sequence[Any],
        weight: float,
        labels: Labels,
        topology: Topology | Rule | str,
        listen_host: str | None,
        preset: Preset | str,
        timing: Timing | None,
        links: LinkConfig | None,
        watchdog: bool,
        snapshot_after_bytes: int,
        runtime: Runtime | None,
        join_only: bool,
    ) -> Self:
        """Raises `ConfigError`."""
        keys, secured = _keys(cookie, cookie_file), checked_tls(tls)
        if not isinstance(data_dir, str | Path | None):
            raise ConfigError(f"data_dir must be a path, not {data_dir!r}")
        if isinstance(exports, type):
            raise ConfigError(f"exports must be a list of classes: use exports=[{exports.__name__}]")
        if not 0 <= weight <= WEIGHT_LIMIT:
            raise ConfigError(f"weight must be from 0 to {int(WEIGHT_LIMIT)}, not {weight:g}")
        if snapshot_after_bytes < 1:
            raise ConfigError(f"snapshot_after_bytes must be 1 or more, not {snapshot_after_bytes}")
        has_directory = data_dir is not None or (runtime is not None and runtime.disk is not None)
        setup = store_setup(
            name,
            store=store,
            role=role,
            voters=voters,
            cluster=cluster,
            has_directory=has_directory,
            discovers=discovery is not None,
            join_only=join_only,
        )
        try:
            times = times_of(Preset(preset))
        except ValueError:
            raise ConfigError(f"unknown preset {preset!r}: use local, lan or wan") from None
        if watchdog:
            require_watchable(setup, runtime, secured)
        timing, policy = timing or times.timing, Topology.of(topology)
        return cls(
            cookie=keys,
            tls=secured,
            in_clear=secured is None and runtime is None,
            has_directory=has_directory,
            setup=setup,
            counts_voters=isinstance(voters, int),
            on_voters=_on_voters(states, setup),
            seeds=(*setup.addresses, *listed_nodes("seeds", seeds)),
            discovery=discovery,
            weight=weight if policy.listed else 0.0,
            labels=labels,
            topology=policy,
            timing=timing,
            links=_links(links or times.links, listen_host, setup),
            features=features_of(setup, timing),
            watchdog=watchdog,
            snapshot_after_bytes=snapshot_after_bytes,
        )


def _keys(cookie: Cookie | None, file: str | Path | None) -> Keys:
    if cookie is None:
        cookie = resolve_cookie(cookie_file=file, env=os.environ, entropy=RealEntropy())
    elif file is not None:
        raise CookieError("give either cookie or cookie_file, not both")
    return keys_of(cookie)


def _links(links: LinkConfig, listen_host: str | None, setup: StoreSetup) -> LinkConfig:
    if setup.shared and links.control_frame_limit_bytes < MESSAGE_LIMIT_BYTES:
        raise ConfigError(
            f"control_frame_limit_bytes is {links.control_frame_limit_bytes}, but the nodes exchange "
            f"messages of up to {MESSAGE_LIMIT_BYTES} bytes: set it to {MESSAGE_LIMIT_BYTES} or more"
        )
    return links if listen_host is None else replace(links, listen_host=listen_host)


def _on_voters(states: object, setup: StoreSetup) -> bool:
    if not isinstance(states, str | StateStore | None):
        raise ConfigError(f"states must be an address or a StateStore, not a {type(states).__name__}")
    if states == "voters" and not (setup.engine in REPLICATED and setup.shared):
        raise ConfigError(
            'states="voters" needs the store raft or pysyncobj, and a data directory or a cluster to join'
        )
    return states == "voters"
