"""Whole clusters in one process, on simulated time, from one seed: see `simulation.py`.

`loop.py` is the event loop. `network.py`, `links.py` and `stream.py` are the network, `disk.py` the disks and
`clock.py` the clocks. `database.py` and `tables.py` are the database of the store "sql". `runners.py` is the back end of pools.
`tape.py` makes every random choice. `trace.py` computes a hash of a run, to compare it with others.

Users' code needs no ports: `guard.py` leads its calls of the standard library to `program.py`, and refuses the rest.
`threads.py` runs its blocking functions, and `children.py` those that have a process of their own.
"""

from .clock import SimClock, WorldClock
from .errors import Hang, NodeDied, NodeIsDown, NotSimulated, SimulationError
from .hosts import Host, SimEvent, SimStats
from .links import LinkState
from .simulation import Simulation, simulate
from .tape import Draw, Stream, Tape

__all__ = [
    "Draw",
    "Hang",
    "Host",
    "LinkState",
    "NodeDied",
    "NodeIsDown",
    "NotSimulated",
    "SimClock",
    "SimEvent",
    "SimStats",
    "Simulation",
    "SimulationError",
    "Stream",
    "Tape",
    "WorldClock",
    "simulate",
]
