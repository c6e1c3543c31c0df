"""Elastic pools: run a function on a node that is started for it.

    video = quorate.Pool("video", quorate.pools.Subprocess("app:node"), max=10)
    node = quorate.Node(..., exports=[video, make_thumbnail])
    thumbnail = await node.pool(video).run(make_thumbnail, path)

A caller (`handle.py`) asks the pool's manager (`manager.py`), a singleton, for a slot, and then calls the runner (`runner.py`)
directly. The manager starts and stops runners through a back end (`backend.py`). The model is Elixir's FLAME.
"""

from typing import TYPE_CHECKING

from quorate import lazy as _lazy

from .orders import Orders
from .status import PoolStatus, RunnerStatus

if TYPE_CHECKING:
    from .backend import Backend, Launch
    from .command import Command
    from .errors import BootFailed, PoolError, PoolFull, PoolTimeout, RunnerLost
    from .handle import PoolRef
    from .pool import Pool
    from .subprocess import Subprocess
else:
    __getattr__, __dir__ = _lazy.exports(
        __name__,
        {
            ".backend": "Backend Launch",
            ".command": "Command",
            ".errors": "BootFailed PoolError PoolFull PoolTimeout RunnerLost",
            ".handle": "PoolRef",
            ".pool": "Pool",
            ".subprocess": "Subprocess",
        },
    )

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
