"""Reports the state of the process to systemd, for services of `Type=notify`, and feeds its watchdog."""

import os
import socket
from collections.abc import Mapping
from contextlib import suppress


class ServiceManager:
    """Sends nothing unless a service manager has asked for reports in the environment.

    If `watchdog_s` is not 0, the process is restarted unless it sends "WATCHDOG=1" at least that often.
    """

    def __init__(self, environ: Mapping[str, str] = os.environ) -> None:
        self._address = environ.get("NOTIFY_SOCKET", "")
        limit, pid = environ.get("WATCHDOG_USEC", ""), environ.get("WATCHDOG_PID", "")
        mine = pid in ("", str(os.getpid()))
        self.watchdog_s = int(limit) / 1e6 if self._address and limit.isdecimal() and mine else 0.0

    def tell(self, *facts: str) -> None:
        """Send facts such as "READY=1". See `man sd_notify`. Errors are ignored, because the node can do without."""
        if not self._address:
            return
        address = "\0" + self._address[1:] if self._address.startswith("@") else self._address
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.setblocking(False)
            sender.sendto("\n".join(facts).encode(), address)
