"""An etcd with one member, on a machine of its own, for a cluster whose nodes keep their names there."""

import shutil

from quorate.core import Address, ConfigError
from quorate.jepsen_like.real.errors import HarnessError
from quorate.jepsen_like.real.networks.backend import Backend

from .processes import ProcessGroup
from .workspace import Workspace

ETCD = "etcd"
"""The name of the store, of the program, and of its machine on the network."""


def require_etcd() -> None:
    """Raise `ConfigError` if the program is missing."""
    if shutil.which(ETCD) is None:
        raise ConfigError("etcd is not installed: on Debian, apt-get install etcd-server")


async def run_etcd(workspace: Workspace, network: Backend) -> None:
    """Run etcd at the first port of its machine, until this is cancelled. Raises `HarnessError` if it exits."""
    client, peer = (
        f"http://{Address(network.listen_host(ETCD), network.address(ETCD, n).port)}" for n in (0, 1)
    )
    argv = [
        ETCD,
        f"--data-dir={workspace.path / ETCD}",
        f"--listen-client-urls={client}",
        f"--advertise-client-urls={client}",
        f"--listen-peer-urls={peer}",
        f"--initial-advertise-peer-urls={peer}",
        f"--initial-cluster=default={peer}",
    ]
    log = workspace.path / "etcd.log"
    process = await ProcessGroup.start(workspace, network.command(ETCD, argv), env={}, log=log)
    try:
        network.started(ETCD, process.pid)
        code = await process.wait()
    finally:
        await process.kill()
    last_line = log.read_text(errors="replace").rstrip().rpartition("\n")[2]
    raise HarnessError(f"etcd exited with code {code}: {last_line}")
