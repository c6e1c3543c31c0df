"""The networks between real nodes, and their faults. `backend.py` has the interface."""

from quorate.core import ConfigError

from .backend import Backend
from .netns import NamespaceNetwork
from .proxy import ProxyNetwork


def find_network(name: str) -> type[Backend]:
    """Return the network "netns" or "proxy". "auto" is the first of these that this machine can have.

    Raises `ConfigError` if the name is unknown or the network is not available.
    """
    problems = []
    for network in (NamespaceNetwork, ProxyNetwork):
        if name in ("auto", network.name):
            if (problem := network.unavailable()) is None:
                return network
            problems.append(f"The {network.name} network is not available. {problem}")
    raise ConfigError(" ".join(problems) or f"Unknown network {name!r}. Choose auto, proxy or netns.")
