"""Names that have moved, for the modules that still import them from here."""

from .configuration.runner import HOST_VARIABLE
from .node import runner_node

__all__ = ["HOST_VARIABLE", "runner_node"]
