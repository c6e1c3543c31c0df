"""The gRPC channels to the members of etcd, and the certificates with which they were made.

A channel keeps its certificates for good, but their files are renewed while a node runs. So a connection replaces its channels.
"""

import asyncio
import ssl
from typing import Any, Final, NamedTuple
from weakref import WeakSet

import grpc

from quorate.core import ConfigError

from .address import EtcdAddress

_OPTIONS: Final = [
    # etcd closes connections that ask more often than every 5 s, or while there are no calls.
    ("grpc.keepalive_time_ms", 6000),
    ("grpc.keepalive_timeout_ms", 5000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.http2.bdp_probe", 0),  # its pings count, too
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.max_receive_message_length", -1),
    ("grpc.use_local_subchannel_pool", 1),  # two nodes in a process share nothing
]


class Certificates(NamedTuple):
    """The contents of the files in an address."""

    ca: bytes | None
    key: bytes | None
    cert: bytes | None


class Channels:
    """One channel to each member, by its number. Raises `ConfigError` if the certificates cannot be read."""

    def __init__(self, address: EtcdAddress) -> None:
        self._address = address
        self._certificates = _read(address)
        self._credentials = grpc.ssl_channel_credentials(*self._certificates) if address.tls else None
        self._plain = [
            grpc.aio.insecure_channel(member, options=_OPTIONS)
            if self._credentials is None
            else grpc.aio.secure_channel(member, self._credentials, options=_OPTIONS)
            for member in address.members
        ]
        self._threaded: dict[int, grpc.Channel] = {}  # once the loop has been busy
        self.calls: WeakSet[Any] = WeakSet()
        """Those of `grpc.aio`. To close their channel would look to their callers as if they were cancelled themselves."""

    def plain(self, number: int) -> grpc.aio.Channel:
        return self._plain[number]

    def threaded(self, number: int) -> grpc.Channel:
        """See `threaded.py`."""
        if number not in self._threaded:
            member = self._address.members[number]
            self._threaded[number] = (
                grpc.insecure_channel(member, _OPTIONS)
                if self._credentials is None
                else grpc.secure_channel(member, self._credentials, _OPTIONS)
            )
        return self._threaded[number]

    def are_outdated(self) -> bool:
        """Whether the files have other certificates now. Raises `ConfigError` if those are unusable, as in the middle of a renewal."""
        address = self._address
        if _read(address) == self._certificates:
            return False
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        try:
            if address.ca:
                context.load_verify_locations(address.ca)
            if address.cert:
                context.load_cert_chain(address.cert, address.key, password=b"")
        except OSError as error:
            raise ConfigError(f"the new certificates for etcd are unusable: {error}") from error
        return True

    def are_idle(self) -> bool:
        return all(call.done() for call in self.calls)

    async def close(self) -> None:
        while self._threaded:
            self._threaded.popitem()[1].close()
        await asyncio.gather(*(channel.close() for channel in self._plain))


def _read(address: EtcdAddress) -> Certificates:
    try:
        return Certificates(
            *(path.read_bytes() if path else None for path in (address.ca, address.key, address.cert))
        )
    except OSError as error:
        raise ConfigError(f"cannot read the certificates for etcd: {error}") from error
