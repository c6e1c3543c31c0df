"""Refuses a Redis that may lose a write which it has confirmed.

As it comes, Redis keeps only periodic snapshots, so a crash undoes acknowledged changes. Many hosted servers forbid `CONFIG`, and
so hide whether they sync. Such a server needs the user's promise in the URL. No promise overrides what a server shows.
"""

from contextlib import suppress
from typing import Any

from redis.exceptions import ResponseError

from quorate.registry.errors import StateUnavailable


async def require_durable(client: Any, *, promised: bool) -> None:
    """Raises `StateUnavailable` with the cure, and what the client raises."""
    shown = await _settings(client)
    policy = shown.get("maxmemory_policy")
    # The values are None where the server hides the setting. A volatile policy evicts only keys that expire, and no state does.
    has = {
        "appendonly yes": shown.get("aof_enabled"),
        "appendfsync always": shown["appendfsync"] == "always" if "appendfsync" in shown else None,
        "maxmemory-policy noeviction": None if policy is None else not policy.startswith("allkeys"),
    }
    # Callers get only the first 180 characters of the reason for a failed start.
    if lacking := [setting for setting, is_set in has.items() if is_set is not None and not is_set]:
        # The cure is not the file alone: a server that restarts with a new `appendonly yes` ignores its snapshot.
        raise StateUnavailable(
            f"Redis may lose states. Run `CONFIG SET {' '.join(lacking)}`, and then `CONFIG REWRITE`"
        )
    if (hidden := [setting for setting, is_set in has.items() if is_set is None]) and not promised:
        raise StateUnavailable(
            f"Redis does not show whether it has `{'`, `'.join(hidden)}`. If it does, add durable=true to its URL"
        )


async def _settings(client: Any) -> dict[str, Any]:
    """Those that the user may read."""
    shown: dict[str, Any] = {}
    with suppress(ResponseError):
        await client.ping()  # raises while the server loads its log, and so reports that it has none
    with suppress(ResponseError):
        shown |= await client.info()
    with suppress(ResponseError):
        shown |= await client.config_get("appendfsync")
    return shown
