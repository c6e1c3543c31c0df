"""The names under which classes and functions are exported by default."""

import sys
from itertools import takewhile
from pathlib import PurePath
from types import ModuleType

from quorate.core.children.program import KNOWN_AS, SCRIPT
from quorate.formats.moved import released_name

LIBRARY = "quorate."  # begins the names of its own types


def default_name(thing: object) -> str:
    """The name that a class has declared, or else the module and the qualified name of an object.

    They do not depend on whether the module is imported or run.
    """
    if isinstance(thing, type) and "_quorate_name" in vars(thing):
        return str(vars(thing)["_quorate_name"])
    return python_path(thing)


def python_path(thing: object) -> str:
    """The module and the qualified name of an object."""
    return f"{name_of_module(getattr(thing, '__module__', ''))}.{getattr(thing, '__qualname__', '')}"


def class_part(name: str) -> str:
    """The default name of a user's class without its module: "Order.Line" of "shop.Order.Line". Empty for other names."""
    parts = [] if name.startswith(LIBRARY) else name.rsplit(".", 8)[1:]
    classes = takewhile(lambda part: part.lstrip("_")[:1].isupper(), reversed(parts))
    return ".".join(reversed(list(classes)))


def name_of_module(module: str) -> str:
    """The first part of a default name. The child process of a blocking function uses the same one as its parent."""
    if module == SCRIPT:
        return getattr(sys.modules.get(module), KNOWN_AS, module)
    return name_of_main(sys.modules.get(module)) if module == "__main__" else released_name(module)


def name_of_main(main: ModuleType | None) -> str:
    """The name under which the main module would be imported, or `__main__` if it is unknown."""
    if (known := getattr(main, KNOWN_AS, None)) is not None:  # in the child of a blocking function
        return str(known)
    spec = getattr(main, "__spec__", None)
    if spec is not None:  # python -m shop.ledger
        return str(spec.name)
    file = PurePath(getattr(main, "__file__", None) or "")
    return file.stem if file.suffix == ".py" else "__main__"  # python ledger.py
