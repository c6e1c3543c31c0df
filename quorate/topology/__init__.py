"""Who links with whom: the policy (`policy.py`), and the part of a node that applies it (`keeper.py`)."""

from .policy import NodeInfo, Topology

__all__ = ["NodeInfo", "Topology"]
