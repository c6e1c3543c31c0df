"""Names that have moved, for the modules that still import them from here."""

from .configuration.options import MAKES_NODE, NodeOptions, require_seconds
from .node import checked_options, warn_if_alone

__all__ = ["MAKES_NODE", "NodeOptions", "checked_options", "require_seconds", "warn_if_alone"]
