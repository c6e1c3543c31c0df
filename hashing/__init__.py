"""Consistent hashing: which node a key belongs to. Pure functions, without state, clock or randomness.

All placements have the same methods (`Placement`). The docstring of each states its balance, its moves and its costs.
"""

from typing import TYPE_CHECKING

from quorate import lazy as _lazy

from .encoding import Key, encode, hash64
from .placement import Move, Placement
from .ring import WEIGHT_LIMIT, Ring

if TYPE_CHECKING:
    from .bounded import BoundedLoad
    from .jump import Jump
    from .maglev import Maglev
    from .rendezvous import Rendezvous
else:
    __getattr__, __dir__ = _lazy.exports(
        __name__,
        {".bounded": "BoundedLoad", ".jump": "Jump", ".maglev": "Maglev", ".rendezvous": "Rendezvous"},
    )

__all__ = [
    "WEIGHT_LIMIT",
    "BoundedLoad",
    "Jump",
    "Key",
    "Maglev",
    "Move",
    "Placement",
    "Rendezvous",
    "Ring",
    "encode",
    "hash64",
]
