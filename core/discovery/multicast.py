"""Peers on a developer's network, by UDP multicast. No addresses have to be configured.

Each node announces its name to the group whenever it looks for peers. Announcements are signed with the secret of the
cluster, so other clusters on the network are ignored. An old announcement that someone repeats does no harm: peers prove
who they are when they connect. But whoever listens can try to guess a weak secret.
"""

import asyncio
import hashlib
import hmac
import socket
from collections.abc import Sequence

from quorate.core.errors import ConfigError
from quorate.core.host.real import RealClock
from quorate.core.runtime.ports import Clock
from quorate.core.values.address import NodeName

from .discovery import Discovery

GROUP = "239.255.71.91"  # in the range for private use
PORT = 7191
FORGET_S = 120.0  # after the last announcement
_DIGEST_BYTES = 32
_PEERS_LIMIT = 1_000


class Multicast(Discovery, asyncio.DatagramProtocol):
    """Announces the node `name`, and collects the announcements of the others.

    If the name has no port, the node is announced with the one on which it listens.
    `secret` is one secret, or a list of two while it is rotated.
    `interface` is the address of the network interface to use. By default, the system chooses.
    """

    def __init__(
        self,
        name: str,
        secret: str | bytes | Sequence[bytes],
        *,
        group: str = GROUP,
        port: int = PORT,
        interface: str = "0.0.0.0",
        clock: Clock | None = None,
    ) -> None:
        NodeName.parse(name, own=True)
        if not secret:
            raise ConfigError("multicast needs a secret, the same on all nodes of the cluster")
        self._name = name
        secret = secret.encode() if isinstance(secret, str) else secret
        self._keys = [secret] if isinstance(secret, bytes) else list(secret)
        self._where = group, port
        self._interface = interface
        self._clock = clock or RealClock()
        self._heard: dict[str, float] = {}  # when each peer was last announced
        self._transport: asyncio.DatagramTransport | None = None
        self._problem: Exception | None = None  # of the last announcement

    def announce(self, name: str) -> None:
        self._name = name

    async def peers(self) -> set[str]:
        problem, self._problem = self._problem, None
        if problem is not None:
            raise problem
        if self._transport is None or self._transport.is_closing():
            loop = asyncio.get_running_loop()
            self._transport, _ = await loop.create_datagram_endpoint(lambda: self, sock=self._socket())
        name = self._name.encode()
        for digest in self._sign(name):
            self._transport.sendto(digest + name, self._where)
        since = self._clock.monotonic() - FORGET_S
        self._heard = {peer: at for peer, at in self._heard.items() if at >= since}
        return set(self._heard)

    def close(self) -> None:
        if self._transport is not None:
            self._transport.close()

    def error_received(self, exc: Exception) -> None:
        self._problem = exc

    def datagram_received(self, data: bytes, addr: object) -> None:
        digest, name = data[:_DIGEST_BYTES], data[_DIGEST_BYTES:]
        if (
            not any(hmac.compare_digest(digest, own) for own in self._sign(name))
            or name == self._name.encode()
        ):
            return
        peer = name.decode(errors="replace")
        if peer in self._heard or len(self._heard) < _PEERS_LIMIT:
            self._heard[peer] = self._clock.monotonic()

    def _sign(self, name: bytes) -> list[bytes]:
        return [hmac.digest(key, b"quorate multicast " + name, hashlib.sha256) for key in self._keys]

    def _socket(self) -> socket.socket:
        """A socket that several nodes on this host can share."""
        group, port = self._where
        interface = socket.inet_aton(self._interface)
        own = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        try:
            own.setblocking(False)
            own.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if hasattr(socket, "SO_REUSEPORT"):
                own.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
            own.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_TTL, 1)
            own.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, interface)
            own.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, socket.inet_aton(group) + interface)
            own.bind((group, port))
        except OSError:
            own.close()
            raise
        return own
