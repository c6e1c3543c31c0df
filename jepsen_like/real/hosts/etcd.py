"""An etcd with one member, on a machine of its own, for a cluster whose nodes keep their names there."""

import shutil

from quorate.core import Address, ConfigError

from .store import Server, Site, StoreHost

ETCD = "etcd"
"""The name of the store, of the program, and of its machine on the network."""


class EtcdHost(StoreHost):
    """Runs etcd at the first port of its machine."""

    machines = (ETCD,)
    where = "an etcd that was started for this run"
    proves_deaths = False

    def __init__(self) -> None:
        super().__init__(ETCD)
        if shutil.which(ETCD) is None:
            raise ConfigError("etcd is not installed: on Debian, apt-get install etcd-server")

    async def open(self, site: Site) -> None:
        network = self._network = site.network
        client, peer = (
            f"http://{Address(network.listen_host(ETCD), network.address(ETCD, n).port)}" for n in (0, 1)
        )
        argv = [
            ETCD,
            f"--data-dir={site.workspace.path / ETCD}",
            f"--listen-client-urls={client}",
            f"--advertise-client-urls={client}",
            f"--listen-peer-urls={peer}",
            f"--initial-advertise-peer-urls={peer}",
            f"--initial-cluster=default={peer}",
        ]
        await Server(site, ETCD, ETCD).start(argv, {})

    def address(self, node: str) -> str:
        return f"etcd://{self._network.address(ETCD)}/jepsen"
