"""Consistent hashing: which node a key belongs to. Pure functions, without state, clock or randomness.

All placements have the same methods (`Placement`). The docstring of each states its balance, its moves and its costs.
"""

from .encoding import Key, encode, hash64
from .placement import Move, Placement
from .ring import WEIGHT_LIMIT, Ring
lazy from .bounded import BoundedLoad
lazy from .jump import Jump
lazy from .maglev import Maglev
lazy from .rendezvous import Rendezvous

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
