"""The settings of a node's links, with presets for one machine, one data centre and several regions."""

from dataclasses import dataclass
from typing import Self

from quorate.core.errors import ConfigError
from quorate.core.lanes.rate import Rate

KIB = 1024
MIB = 1024 * KIB


@dataclass(frozen=True, slots=True)
class LinkConfig:
    """Timeouts, limits and buffer sizes of links. Use a preset unless you have measured.

    All nodes of a cluster should use the same preset. If a peer sends heartbeats less often than this node's timeout,
    its link is closed. Raises `ConfigError` for values that cannot work.

    A large message travels in fragments, and delays only later signals from the same sender to the same receiver. If it is
    sent to a name, it delays all signals of its sender. All plain asyncio code of a node is one sender. Large `bytes` are
    sent without a copy as an argument, a field, or one of the first 16 members of a list or dict. Beside other traffic,
    about 128 KiB are in flight, so a long round trip limits the throughput. A link closes if 128 MiB of replies wait for
    it.

    For the meaning of each setting, see `docs/reference.md#linkconfig`.
    """

    heartbeat_s: float = 0.5  # between heartbeats on each lane
    heartbeat_timeout_s: float = 2.5  # without any data from a peer, before its link is closed
    probe_s: float = 1.0  # for a linked peer to answer a probe, when another node claims its name
    handshake_s: float = 5.0  # for a complete dial, or the handshake of an accepted connection
    stall_s: float = 10.0  # during which a peer reads nothing of what waits for it, before its link is closed
    close_s: float = 1.0  # for queued data to be sent when a connection is closed
    backoff_first_s: float = 0.1  # before the first redial; doubles each time
    backoff_max_s: float = 1.0  # shorter than a session in the store, so that a peer is linked again in time
    discovery_s: float = 10.0  # between queries to the discovery, and between announcements of linked nodes
    idle_s: float = 60.0  # without a signal, before a link is closed that was made on demand
    forget_s: float = 3600.0  # before an absent peer that only other nodes have named is not dialled any more
    client_idle_s: float = 60.0  # without a request, before a command-line client is disconnected
    skew_limit_s: float = 1.0  # by which the wall clock of a peer may differ, before a warning is logged
    control_frame_limit_bytes: int = 4 * MIB  # voters need more than 3 MiB
    message_limit_bytes: int = 1025 * MIB  # 1 GiB and its envelope; the lower one of two nodes counts
    control_buffer_bytes: int = 16 * MIB  # send queue of the control lane; if it is full, frames are dropped
    high_water_bytes: int = 4 * MIB  # in the send queue of the signal lane, from which on senders wait ...
    low_water_bytes: int | None = None  # ... until it is down to this; None: to a quarter
    signal_rate: Rate | None = None  # to each peer; signals beyond it wait in the send queue
    control_rate: Rate | None = None  # to each peer; large frames beyond it are dropped, and sent again later
    handshakes_limit: int = 128  # accepted connections in their handshake; one more replaces the oldest
    clients_limit: int = 64  # command-line clients connected at the same time
    listen_host: str | None = None  # address to listen on, if not the host of the node's name: "0.0.0.0"
    relay: bool = True  # False: this node neither relays links of others, nor has relayed links

    def __post_init__(self) -> None:
        if not 0 < self.heartbeat_s < self.heartbeat_timeout_s:
            raise ConfigError(
                f"heartbeat_s ({self.heartbeat_s}) must be over 0 and under heartbeat_timeout_s "
                f"({self.heartbeat_timeout_s})"
            )
        if not 0 < self.backoff_first_s <= self.backoff_max_s:
            raise ConfigError(
                f"backoff_first_s ({self.backoff_first_s}) must be over 0 and at most backoff_max_s "
                f"({self.backoff_max_s})"
            )
        for name in (
            "probe_s",
            "handshake_s",
            "stall_s",
            "close_s",
            "discovery_s",
            "idle_s",
            "forget_s",
            "client_idle_s",
            "skew_limit_s",
        ):
            if getattr(self, name) <= 0:
                raise ConfigError(f"{name} must be over 0, not {getattr(self, name)}")
        for name in ("control_frame_limit_bytes", "message_limit_bytes"):
            if not KIB <= getattr(self, name) < 2**31:
                raise ConfigError(f"{name} must be from 1024 to 2^31 - 1, not {getattr(self, name)}")
        for name in ("control_buffer_bytes", "high_water_bytes", "handshakes_limit", "clients_limit"):
            if getattr(self, name) < 1:
                raise ConfigError(f"{name} must be 1 or more, not {getattr(self, name)}")
        if not 0 <= (self.low_water_bytes or 0) < self.high_water_bytes:
            raise ConfigError(
                f"low_water_bytes ({self.low_water_bytes}) must be 0 or more, and under high_water_bytes ({self.high_water_bytes})"
            )
        for name in ("signal_rate", "control_rate"):
            if not isinstance(getattr(self, name), Rate | None):
                raise ConfigError(
                    f"{name} must be a Rate, such as Rate(bytes_per_s=1e6), not {getattr(self, name)!r:.100}"
                )

    @classmethod
    def local(cls) -> Self:
        """For nodes on one machine or in one rack, and for tests."""
        return cls(
            heartbeat_s=0.1,
            heartbeat_timeout_s=0.6,
            probe_s=0.3,
            handshake_s=2.0,
            stall_s=3.0,
            close_s=0.5,
            backoff_first_s=0.02,
            backoff_max_s=0.25,
            discovery_s=2.0,
            idle_s=10.0,
        )

    @classmethod
    def lan(cls) -> Self:
        """For nodes in one data centre. The default."""
        return cls()

    @classmethod
    def wan(cls) -> Self:
        """For nodes in several regions."""
        return cls(
            heartbeat_s=2.0,
            heartbeat_timeout_s=10.0,
            probe_s=4.0,
            handshake_s=15.0,
            stall_s=40.0,
            close_s=4.0,
            backoff_first_s=0.5,
            backoff_max_s=5.0,
            discovery_s=30.0,
        )
