"""Users' values as bytes. `codec.py` is the entrance, and `extensions.py` has the layout of each type."""

from .codec import Codec
from .extensions import Code
from .limits import DEPTH_LIMIT, ELEMENTS_LIMIT, REASON_LIMIT_BYTES, SIZE_LIMIT_BYTES

__all__ = ["DEPTH_LIMIT", "ELEMENTS_LIMIT", "REASON_LIMIT_BYTES", "SIZE_LIMIT_BYTES", "Code", "Codec"]
