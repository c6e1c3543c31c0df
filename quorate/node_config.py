"""Names that have moved, for the modules that still import them from here."""

from .configuration.config import STORE_VARIABLE, UNNAMED, NodeConfig

__all__ = ["STORE_VARIABLE", "UNNAMED", "NodeConfig"]
