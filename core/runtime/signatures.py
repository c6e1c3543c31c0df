"""Reads signatures and annotations, also those with a name that only a type checker knows.

Such a name needs no quotes, and `inspect` raises `NameError` for it. So the library reads a
program's functions and classes only through this module.
"""

import inspect
from annotationlib import Format
from collections.abc import Callable
from typing import Any


def signature(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Like `inspect.signature`. An unknown name becomes a `ForwardRef`."""
    return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)


def annotations_of(thing: Any) -> dict[str, Any]:
    """Like `inspect.get_annotations`. If one cannot be evaluated, all are strings."""
    try:
        return inspect.get_annotations(thing)
    except (
        NameError,
        AttributeError,
        TypeError,
    ):  # also a submodule, or a class that is generic only in its stub
        return inspect.get_annotations(thing, format=Format.STRING)
