"""`quorate demo`: runs three nodes on this machine, makes them fail, and checks the guarantees.

It is a script on the harness's `RealCluster`: `steps.py` is the story, and `workload.py` what runs on the nodes.
"""

from .main import demo

__all__ = ["demo"]
