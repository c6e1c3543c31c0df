"""TCP keepalives for the connections to a database.

A gateway forgets an idle connection without telling either side. Keepalives prevent that, and cost the database no statement. If the
connection is lost anyway, the kernel closes it, so the next request gets a new one.
"""

import socket
from typing import NamedTuple


class TcpKeepalive(NamedTuple):
    """The first probe leaves after `idle_s`. The connection is closed after `probes` without a reply."""

    idle_s: int = 15
    interval_s: int = 5
    probes: int = 3

    def options(self) -> dict[int, int]:
        """The socket options of the level `IPPROTO_TCP` that this system has."""
        idle = "TCP_KEEPIDLE" if hasattr(socket, "TCP_KEEPIDLE") else "TCP_KEEPALIVE"  # macOS
        named = {idle: self.idle_s, "TCP_KEEPINTVL": self.interval_s, "TCP_KEEPCNT": self.probes}
        return {getattr(socket, name): value for name, value in named.items() if hasattr(socket, name)}

    def apply(self, connection: socket.socket) -> None:
        if connection.family in (socket.AF_INET, socket.AF_INET6):
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for option, value in self.options().items():
                connection.setsockopt(socket.IPPROTO_TCP, option, value)


LARGEST = TcpKeepalive(32767, 32767, 127)  # that Linux accepts
