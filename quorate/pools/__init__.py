"""Elastic pools: run a function on a node that is started for it.

    video = quorate.Pool("video", quorate.pools.Subprocess("app:node"), max=10)
    node = quorate.Node(..., exports=[video, make_thumbnail])
    thumbnail = await node.pool(video).run(make_thumbnail, path)

A caller (`handle.py`) asks the pool's manager (`manager.py`), a singleton, for a slot, and then calls the runner (`runner.py`)
directly. The manager starts and stops runners through a back end (`backend.py`). The model is Elixir's FLAME.
"""

from .orders import Orders
from .status import PoolStatus, RunnerStatus
lazy from .backend import Backend, Launch
lazy from .command import Command
lazy from .errors import BootFailed, PoolError, PoolFull, PoolTimeout, RunnerLost
lazy from .handle import PoolRef
lazy from .pool import Pool
lazy from .subprocess import Subprocess

__all__ = [
    "Backend",
    "BootFailed",
    "Command",
    "Launch",
    "Orders",
    "Pool",
    "PoolError",
    "PoolFull",
    "PoolRef",
    "PoolStatus",
    "PoolTimeout",
    "RunnerLost",
    "RunnerStatus",
    "Subprocess",
]
