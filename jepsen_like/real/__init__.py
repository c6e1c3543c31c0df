"""Runs on real processes, sockets and disks."""

import os

from quorate.core import ConfigError


def require_posix() -> None:
    """Call this before importing the other modules here. Raises `ConfigError`."""
    if os.name != "posix":
        raise ConfigError(
            "pausing and killing real nodes needs a POSIX system. Use WSL, or simulate the faults with `quorate jepsen sim`"
        )
