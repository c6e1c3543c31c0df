"""One outgoing connection, from its start until the end of its handshake. It leads to its peer directly, or through a relay."""

import asyncio
from dataclasses import replace

from quorate.core.authentication.explanations import handshake_error
from quorate.core.authentication.handshake import (
    DialerHandshake,
    Event,
    Failed,
    Identified,
    Opened,
    Refusal,
    Role,
    State,
)
from quorate.core.authentication.ident import Ident
from quorate.core.errors import ConfigError, HandshakeFailed, LinkError, TLSMismatch
from quorate.core.host.real import start_tls
from quorate.core.values.address import Address, NodeName
from quorate.core.values.frames import Lane

from .connection import Connection
from .endpoint import Endpoint


class Abandoned(Exception):
    """The dial is not needed, because another attempt with the same peer takes precedence."""


class LaneDial:
    """One outgoing connection during its handshake, with a coroutine for each step."""

    via = ""  # the node that relays it

    def __init__(self, endpoint: Endpoint, address: Address, lane: Lane, role: Role = Role.NODE) -> None:
        loop = asyncio.get_running_loop()
        self._endpoint = endpoint
        self._address = address
        self._identified: asyncio.Future[Ident] = loop.create_future()
        self._opened: asyncio.Future[None] = loop.create_future()
        self.connection = endpoint.dialled(self, lane, role)

    async def identified(self) -> Ident:
        """Connect, and return the identity of the peer. Raises `LinkError`, `OSError`."""
        try:
            await self._connect()
        except BaseException:
            self.connection.not_made("the dial failed or was cancelled")
            raise
        return await self._identified

    async def _connect(self) -> None:
        await self._endpoint.runtime.network.create_connection(
            lambda: self.connection,
            self._address.host,
            self._address.port,
            ssl_context=self._endpoint.dial_context(),
        )

    async def opened(self, ident: Ident) -> None:
        """Send this node's identity, and return when the peer has accepted. Raises `LinkError`."""
        handshake = self.connection.handshake
        assert isinstance(handshake, DialerHandshake)
        if handshake.state is State.DECIDING:  # otherwise it has failed since the peer identified itself
            handshake.identify(ident)
            self.connection.advance()
        await self._opened

    def abandon(self, reason: str) -> None:
        """Close the connection, because another attempt with this peer takes precedence."""
        self._fail(Abandoned(reason))
        self.connection.abort(reason)

    def forget(self) -> None:
        """Clean up after the handshake, whether it succeeded or failed."""
        self._endpoint.forget_dial(self.connection)
        for future in (self._identified, self._opened):
            if future.done() and not future.cancelled():
                future.exception()
            future.cancel()

    def connection_opened(self, connection: Connection) -> None:
        self._endpoint.opened(connection)

    def connection_closed(self, connection: Connection, reason: str) -> None:
        self._fail(HandshakeFailed(f"the handshake with {self._address} failed: {reason}"))
        self._endpoint.closed(connection)

    def handshake_event(self, connection: Connection, event: Event) -> None:
        match event:
            case Identified(ident=ident):
                if error := self._name_error(connection, ident):
                    self._fail(error)
                    connection.abort("the peer may not have the name that it claims")
                elif not self._identified.done():
                    self._identified.set_result(ident)
            case Opened():
                if not self._opened.done():
                    self._opened.set_result(None)
            case Failed():
                if event.refusal is Refusal.DUPLICATE:
                    self._fail(Abandoned(event.detail))
                elif self._endpoint.came_back(connection):
                    self._fail(Abandoned(f"{self._address} leads back to this node"))
                else:
                    after_tls = self._endpoint.tls is not None and connection.handshake.peer_hello is None
                    self._fail(handshake_error(self._address, event, after_tls=after_tls))
                connection.close(event.detail)

    def _name_error(self, connection: Connection, ident: Ident) -> LinkError | None:
        try:
            NodeName.parse(ident.name)  # first, because only a valid name is safe to log
        except ConfigError as error:
            return HandshakeFailed(f"{self._address} sent an invalid node name: {error}")
        if why := self._endpoint.misnamed(connection, ident):
            return TLSMismatch(f"the certificate of {self._address} {why}: that node needs one with its name")
        return None

    def _fail(self, error: Exception) -> None:
        for future in (self._identified, self._opened):
            if not future.done():
                future.set_exception(error)


class RelayedDial(LaneDial):
    """A connection to the node `to`, whose bytes the node `via` carries. TLS and the handshake are between the two ends."""

    def __init__(self, endpoint: Endpoint, to: str, lane: Lane, via: str) -> None:
        super().__init__(endpoint, NodeName.parse(to).address, lane)
        self._to, self.via = to, via

    async def _connect(self) -> None:
        transport = await self._ask_relay()
        transport.set_protocol(self.connection)
        if (context := self._endpoint.dial_context()) is not None:
            transport = await start_tls(transport, self.connection, context, self._address.host)
        self.connection.connection_made(transport)

    async def _ask_relay(self) -> asyncio.Transport:
        hop = LaneDial(self._endpoint, NodeName.parse(self.via).address, Lane.SIGNALS)
        try:
            ident = await hop.identified()
            if ident.name != self.via or not ident.relays:
                raise HandshakeFailed(f"{self.via} does not relay")
            await hop.opened(replace(self._endpoint.ident(), onward=self._to))
            if not hop.connection.is_open:
                raise HandshakeFailed(f"{self.via} has closed the connection")
            return hop.connection.release()[0]
        finally:
            hop.connection.abort("the relay has not taken the connection")
            hop.forget()
