"""Peers from DNS, for example a headless service of Kubernetes, or Consul. Requires dnspython."""

import asyncio
from typing import TYPE_CHECKING

from quorate.core.errors import ConfigError
from quorate.core.values.address import Address

from .discovery import Discovery

if TYPE_CHECKING:
    from dns.asyncresolver import Resolver
    from dns.resolver import Answer

OTHER_FAMILY_S = 1.0  # how long the addresses of one family wait for those of the other


class _Records(Discovery):
    """Queries the records of `name`. `resolver` is one of dnspython, for other settings than those of the system."""

    def __init__(self, name: str, resolver: "Resolver | None") -> None:
        try:
            import dns.asyncresolver  # noqa: F401
        except ImportError:
            raise ConfigError("discovery by DNS needs dnspython: pip install dnspython") from None
        self._name = name
        self._resolver = resolver

    async def _resolve(self, kind: str) -> "Answer | tuple[()]":
        """Return the records of this type. Raises `OSError` if no server answers."""
        from dns.asyncresolver import Resolver
        from dns.exception import DNSException
        from dns.resolver import NXDOMAIN, NoAnswer

        resolver = self._resolver or Resolver()  # reads the settings of the system, which may have changed
        try:
            return await resolver.resolve(self._name, kind, search=True)
        except NXDOMAIN, NoAnswer:
            return ()
        except DNSException as error:
            raise OSError(f"DNS has no answer for {self._name}: {error}") from error


class Dns(_Records):
    """All addresses of a host name (A and AAAA records), each with the same port.

    Some servers fail or ignore the queries of one type. That is an error only if the other type has no records.
    """

    def __init__(self, name: str, port: int, *, resolver: "Resolver | None" = None) -> None:
        super().__init__(name, resolver)
        self._port = port

    async def peers(self) -> set[str]:
        queries = [asyncio.create_task(self._addresses(kind)) for kind in ("A", "AAAA")]
        try:
            await asyncio.wait(queries, return_when=asyncio.FIRST_COMPLETED)
            await asyncio.wait(queries, timeout=OTHER_FAMILY_S if _found(queries) else None)
            return _found(queries) or {peer for query in queries for peer in query.result()}
        finally:
            for query in queries:
                query.cancel()
            await asyncio.gather(*queries, return_exceptions=True)

    async def _addresses(self, kind: str) -> set[str]:
        return {str(Address(record.address, self._port)) for record in await self._resolve(kind)}


def _found(queries: list[asyncio.Task[set[str]]]) -> set[str]:
    """The peers from the queries that have succeeded so far."""
    return {peer for query in queries if query.done() and not query.exception() for peer in query.result()}


class DnsService(_Records):
    """The hosts and ports of a service (SRV records), for example `_quorate._tcp.example.com`."""

    def __init__(self, name: str, *, resolver: "Resolver | None" = None) -> None:
        super().__init__(name, resolver)

    async def peers(self) -> set[str]:
        records = await self._resolve("SRV")
        return {str(Address(str(record.target).rstrip("."), record.port)) for record in records}
