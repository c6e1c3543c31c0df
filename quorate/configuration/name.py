"""The name of a node that was given none, or that opens no port.

It is made when the node opens, so the workers that a server forks get different ones.
"""

import logging
import os
from dataclasses import replace

from quorate.consensus.engines.sql.port import DatabaseProblem
from quorate.core import NodeName, Runtime, timeout
from quorate.core.values.address import is_loopback

from .config import NodeConfig

log = logging.getLogger("quorate.node")

LOOK_UP_S = 5.0  # for the address of this machine
_RANDOM_BYTES = 6
_APP_LIMIT = 50  # characters of a given name that leave room for a suffix
# Set by Kubernetes, Cloud Run, App Engine, ECS, Heroku and Fly.io, where each instance has a loopback address of its own.
_PLATFORMS = (
    "KUBERNETES_SERVICE_HOST",
    "K_SERVICE",
    "GAE_SERVICE",
    "ECS_CONTAINER_METADATA_URI_V4",
    "DYNO",
    "FLY_APP_NAME",
)


async def own_name(settings: NodeConfig, runtime: Runtime) -> tuple[str, bool]:
    """Return the name with which a node opens, and whether it listens. If it does, port 0 stands for a free one."""
    name = NodeName.parse(settings.name, own=True)
    if settings.named and settings.topology.listens:
        return str(name), True
    suffix = name.port or runtime.entropy.token(_RANDOM_BYTES).hex()
    name = NodeName(f"{name.app[:_APP_LIMIT]}-{suffix}", name.host, 0)
    host = await _own_host(settings, runtime, name) if settings.topology.listens else None
    return str(replace(name, host=host or name.host)), host is not None


async def _own_host(settings: NodeConfig, runtime: Runtime, name: NodeName) -> str | None:
    database, listen_host = settings.setup.database, settings.links.listen_host
    if listen_host and listen_host not in ("0.0.0.0", "::"):
        return listen_host
    if database is None:
        return name.host
    try:
        async with timeout(runtime.clock, LOOK_UP_S):
            host = await database.own_host()
    except (DatabaseProblem, TimeoutError) as error:
        log.warning(
            "%s cannot find its own address on the way to %s (%s), so it opens no port. It runs singletons, but calls to and "
            "from other nodes fail until it restarts. To avoid this, set listen_host to the address of this machine",
            name,
            database.where,
            str(error) or f"no answer within {LOOK_UP_S:g} s",
        )
        return None
    if database.engine == "postgresql" and is_loopback(host) and any(map(os.environ.get, _PLATFORMS)):
        log.warning(
            "%s reaches %s within its own container or pod, probably through a proxy, so it announces the address %s. Calls "
            "from other instances will fail. Set listen_host to the address of this instance, or to %s if there is no other",
            *(name.app, database.where, host, host),
        )
    return host
