"""The arguments of the node of a pool's runner, from the node of the application, which is never opened.

The runner has the application's code, credentials and store, and nothing that only one process can have: no data directory, fixed
port, applications or watchdog. Nor has it the discovery, which may announce the application's address.
"""

from typing import cast

from quorate.consensus.engines.etcd.address import EtcdAddress
from quorate.consensus.engines.sql.port import DatabaseProblem
from quorate.core import ConfigError, Exports, LinkError, NodeName
from quorate.core.host.routes import source_towards
from quorate.core.values.address import parse_seed
from quorate.pools import Orders

from .config import NodeConfig
from .options import NodeOptions, derived

HOST_VARIABLE = "QUORATE_RUNNER_HOST"
_EVERYWHERE = ("0.0.0.0", "::")


async def runner_options(
    settings: NodeConfig, exports: Exports, orders: Orders, host: str | None
) -> NodeOptions:
    """`settings` and `exports` are the application's. Raises `ConfigError` and `LinkError`."""
    setup, topology, ordered = settings.setup, settings.topology, orders.node_options()
    if not setup.shared:
        raise ConfigError(
            "the application's node keeps its store in memory, so no runner can join it. Give it a database, such as "
            'store="sqlite:///var/lib/app/quorate.db", or a data directory'
        )
    voter = [settings.name] if setup.keeps_log else []
    cluster = [] if setup.external else [*dict.fromkeys([*orders.cluster, *settings.contacts, *voter])]
    host = (host or await _own_host(settings, cluster)).strip("[]")
    listen_host = settings.links.listen_host
    own: NodeOptions = {
        **cast(NodeOptions, ordered),
        "name": _name(settings, orders.id, host),
        "cookie": settings.cookie,
        "store": settings.store,
        "cluster": cluster,
        "exports": [exports],
        "tags": {**dict(settings.labels.tags), **ordered["tags"]},
        "topology": topology if topology.listed and topology.listens else "on-demand",
        "listen_host": listen_host if listen_host in _EVERYWHERE else host,
        "join_only": True,
        "grace_s": 0,  # its work ends with its lease
        "dev": False,  # also with the variable, because a runner has no terminal
    }
    return derived(settings.given, lambda option: option.runner, own)


async def _own_host(settings: NodeConfig, cluster: list[str]) -> str:
    setup, listen_host = settings.setup, settings.links.listen_host
    if not settings.named and listen_host and listen_host not in _EVERYWHERE:
        return listen_host  # as for any node without a name
    cure = f"If the cluster can reach this machine, give its address with --host or {HOST_VARIABLE}"
    if setup.database is not None:
        try:
            return await setup.database.own_host()
        except DatabaseProblem as error:
            raise LinkError(f"the runner cannot find its own address: {error}. {cure}") from error
    targets = setup.engine.members if isinstance(setup.engine, EtcdAddress) else cluster
    for target in targets:
        if found := await source_towards(parse_seed(target)[0].host):
            return found
    raise LinkError(f"the runner has no route to {', '.join(targets) or 'its cluster'}. {cure}")


def _name(settings: NodeConfig, id: str, host: str) -> str:
    """The runner's id, unless the certificate allows only the application's name. Then the port tells them apart."""
    app = NodeName.parse(settings.name, own=True).app
    names = [str(NodeName(one, host, 0)) for one in (id, app if settings.named else f"{app}-{id[-40:]}")]
    for name in names:
        try:
            if settings.tls is not None:
                settings.tls.use_for(name)
        except ConfigError:
            continue
        return name
    raise ConfigError(
        f"the certificate allows neither {names[0].removesuffix(':0')} nor {names[1].removesuffix(':0')} on a free port. "
        f"Give runners one with the URI quorate://{id.rpartition('-')[0]}-*@* among its subject alternative names"
    )
