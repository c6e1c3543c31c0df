"""Resolves `lazy import`s. A module's namespace has only a placeholder for one, until code reads the name."""

from types import LazyImportType
from typing import Any


def resolved(value: Any) -> Any:
    """What a value from a module's namespace stands for. Raises what its import raises."""
    return value.resolve() if type(value) is LazyImportType else value
