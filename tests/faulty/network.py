"""Network faults at the `Network` port. They cut off a real node without root access, firewalls or proxies.

    network = FaultyNetwork(RealNetwork())
    node = Node(..., runtime=Runtime(network=network, ...))
    network.isolate()      # nothing leaves, nothing arrives; connections stay established
    network.heal()         # what was held is delivered, in order
    assert network.evidence.bytes_held_out > 0, "the fault had no effect"

A cut behaves like dropped packets, not like a closed port: neither side is notified. New connections hang until their
caller gives up, in both directions. Data held on a connection is delivered at the heal, as if TCP had retransmitted it.
If the owner has closed the connection meanwhile, the data is lost, and the peer sees the connection close at the heal.
Faults only affect connections through this object, so wrap the network of the node that is to be cut off.

The tap of a connection owns its real transport. Bytes keep their order, and none cross a cut. `evidence` counts the
effects of the faults; a fault without evidence proves nothing.
"""

import asyncio
import ssl
from collections.abc import Callable

from quorate.core import Clock, ConfigError, Network, Server
from quorate.core.runtime.ports import ServerTLS

from .taps import Evidence, Faults, Gate, Host, Tap


class FaultyNetwork:
    """A `Network` that wraps another one and adds faults. Only `delay` needs `clock`. Use it on one event loop."""

    def __init__(self, inner: Network, clock: Clock | None = None) -> None:
        self._inner = inner
        self._faults = Faults(clock)
        self._blocked: list[asyncio.Future[None]] = []

    @property
    def evidence(self) -> Evidence:
        """The effects of the faults so far."""
        return self._faults.evidence

    # -- the port ------------------------------------------------------------------------------------------

    async def create_server(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        *,
        tls: ServerTLS | None = None,
    ) -> Server:
        """Listen. The server does not see connections that arrive while isolated until the heal."""
        gate = Gate()
        inner = await self._inner.create_server(
            lambda: Tap(self._faults, factory, None, gate), host, port, tls=tls
        )
        return _FaultyServer(inner, gate)

    async def create_connection(
        self,
        factory: Callable[[], asyncio.Protocol],
        host: str,
        port: int,
        *,
        ssl_context: ssl.SSLContext | None = None,
    ) -> asyncio.Transport:
        """Connect. While the address is cut, this waits, so set a timeout."""
        await self._passable((host, port))
        tap = Tap(self._faults, factory, (host, port), Gate())
        try:
            await self._inner.create_connection(lambda: tap, host, port, ssl_context=ssl_context)
        except BaseException:
            tap.not_made()
            raise
        try:
            return await tap.established()
        except BaseException:
            tap.abandon()
            raise

    # -- faults --------------------------------------------------------------------------------------------

    def isolate(self) -> None:
        """Cut all connections: no bytes leave or arrive, but the connections stay established."""
        self._faults.isolated = True

    def cut(self, host: str, port: int) -> None:
        """Cut the connections dialled from here to this address, including new ones.

        Accepted connections are not cut, because their remote port does not identify the peer. Cut the other node too.
        """
        self._faults.cuts.add((host, port))

    def mend(self, host: str, port: int) -> None:
        """Undo one `cut`."""
        self._faults.cuts.discard((host, port))
        self._changed()

    def heal(self) -> None:
        """Undo `isolate` and every `cut`, and deliver what was held. `delay` stays.

        Call it also before the event loop ends: it closes the connections that their owners closed during a cut.
        """
        self._faults.isolated = False
        self._faults.cuts.clear()
        self._changed()

    def delay(self, seconds: float) -> None:
        """Deliver all further bytes `seconds` later, in each direction; 0 ends the delay.

        Raises `ConfigError` without a clock.
        """
        if self._faults.clock is None:
            raise ConfigError("delay() needs a clock: FaultyNetwork(inner, clock)")
        if seconds < 0:
            raise ConfigError(f"a delay cannot be negative: {seconds}")
        self._faults.delay_s = seconds

    def reset_all(self) -> int:
        """Reset every connection, like a firewall that loses its state. Returns how many.

        The owner here gets `ConnectionResetError`. The peer sees the connection close, unless it is cut off.
        """
        taps = [tap for tap in list(self._faults.taps) if tap.reset()]
        self._faults.evidence.resets += len(taps)
        return len(taps)

    @property
    def isolated(self) -> bool:
        return self._faults.isolated

    # -- inside --------------------------------------------------------------------------------------------

    async def _passable(self, address: Host) -> None:
        if not self._faults.passes(address):
            self._faults.evidence.connects_blocked += 1
        while not self._faults.passes(address):
            healed: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self._blocked.append(healed)
            await healed

    def _changed(self) -> None:
        blocked, self._blocked = self._blocked, []
        for healed in blocked:
            if not healed.done():
                healed.set_result(None)
        for tap in list(self._faults.taps):
            tap.pump()


class _FaultyServer:
    def __init__(self, inner: Server, gate: Gate) -> None:
        self._inner = inner
        self._gate = gate

    def port(self) -> int:
        return self._inner.port()

    def close(self) -> None:
        self._gate.closed = True
        self._inner.close()

    async def wait_closed(self) -> None:
        await self._inner.wait_closed()
