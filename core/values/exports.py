"""The exports of a node: the classes and functions that other nodes can start here, and the types that they can send.

An `Exports` maps names to these objects, for one node or several. A name from another node is only looked up here; it
is never imported.
"""

import dataclasses
import inspect
import sys
from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from pathlib import PurePath
from types import ModuleType
from typing import Any, Literal, TypeVar

from quorate.core.errors import ConfigError

T = TypeVar("T")
Code = Literal["server", "event handler"]


def runs_as(thing: object) -> Code | None:
    """How instances of a class run in a process, from its attribute `_quorate_runs_as`. None if they do not."""
    return getattr(thing, "_quorate_runs_as", None) if isinstance(thing, type) else None


@dataclasses.dataclass(frozen=True, slots=True, eq=False)
class Factory:
    """A class to export, under `name` if that is given, with the arguments for the instances that the cluster starts."""

    kind: type
    args: tuple[Any, ...] = dataclasses.field(repr=False)  # they may hold secrets
    kwargs: Mapping[str, Any] = dataclasses.field(repr=False)
    name: str | None = None


class Exports:
    """Exported servers, event handlers, bodies, message types and exceptions. `@exports.export` is a decorator."""

    def __init__(self) -> None:
        self._things: dict[str, Any] = {}
        self._names: dict[Any, str] = {}
        self._factories: dict[type, Factory] = {}

    def export(self, thing: T, name: str | None = None, *, formerly: Iterable[str] = ()) -> T:
        """Export an object under a name, and return it.

        It can be a `GenServer` or `EventHandler` class, an `async def` body, a frozen dataclass, an enum or an
        exception type, or a `Factory`. Exporting the same object twice has no effect.

        `name` must be the same on all nodes that exchange the object. By default it is the module and the qualified
        name (see `default_name`). `formerly` lists previous names, for nodes that still use them and for singletons
        that were created under them. Nodes may have different versions of a dataclass: the receiver ignores unknown
        fields, and uses the defaults of missing ones.

        Raises `ConfigError` if the object cannot be exported, or if another one has the name.
        """
        if isinstance(thing, Factory):
            if self._factories.get(thing.kind, thing) is not thing:
                raise ConfigError(f"{thing.kind!r:.200} is already exported with another factory")
            self.export(thing.kind, name or thing.name, formerly=formerly)
            self._factories[thing.kind] = thing
            return thing
        problem = self._problem(thing)
        if problem is not None:
            raise ConfigError(f"{thing!r:.200} cannot be exported: {problem}")
        known = self._names.get(thing)
        name = name or known or default_name(thing)
        if known is not None and known != name:
            raise ConfigError(f"{thing!r:.200} is already exported as {known!r}")
        for one in (name, *formerly):
            if self._things.get(one, thing) is not thing:
                raise ConfigError(f"the name {one!r} is already used for {self._things[one]!r:.200}")
        self._things.update(dict.fromkeys((name, *formerly), thing))
        self._names[thing] = name
        return thing

    def factory_of(self, kind: type) -> Factory | None:
        """The factory with which a class was exported, if any."""
        return self._factories.get(kind)

    def name_of(self, thing: object) -> str:
        """The name under which an object is exported. Raises `ConfigError` if it is not."""
        name = self._names.get(thing)
        if name is None:
            raise ConfigError(f"{thing!r:.200} is not exported; export it with node.export() on both nodes")
        return name

    def known_as(self, thing: object) -> str:
        """The name under which an object is exported here, or its default name."""
        return self._names.get(thing) or default_name(thing)

    def startable(self, name: str) -> Callable[..., Any] | None:
        """The server class or body that is exported under a name, or None."""
        thing = self._things.get(name)
        return thing if runs_as(thing) == "server" or inspect.iscoroutinefunction(thing) else None

    def servers(self) -> dict[str, type[Any]]:
        """The exported server classes by name."""
        return {name: thing for name, thing in self._things.items() if runs_as(thing) == "server"}

    def message_name(self, kind: type) -> str | None:
        """See `MessageTypes`."""
        return self._names.get(kind)

    def message_type(self, name: str) -> type | None:
        thing = self._things.get(name)
        return thing if isinstance(thing, type) and runs_as(thing) is None else None

    def class_named(self, name: str) -> type | None:
        """See `MessageTypes`."""
        thing = self._things.get(name)
        return thing if isinstance(thing, type) else None

    def _problem(self, thing: object) -> str | None:
        if inspect.iscoroutinefunction(thing):
            return None
        if isinstance(thing, type):
            if runs_as(thing) is not None or issubclass(thing, Enum | Exception):
                return None
            if dataclasses.is_dataclass(thing):
                frozen: bool = thing.__dataclass_params__.frozen  # type: ignore[attr-defined]  # not in typeshed
                if not frozen:
                    return "the sender and the receiver share a message, so its dataclass needs frozen=True"
                return _cannot_be_made_again(thing)
        return (
            "only GenServer and EventHandler classes, async def bodies, frozen dataclasses, enums and exception types "
            "can be exported"
        )


def _cannot_be_made_again(message: type) -> str | None:
    """Why a receiver could not create a message by calling its class with the values of all fields, or None."""
    fields = [field.name for field in dataclasses.fields(message)]
    try:
        inspect.signature(message).bind(**dict.fromkeys(fields))
    except TypeError as error:
        return f"it cannot be created from its fields ({error}); do not use field(init=False) or InitVar"
    return None


def default_name(thing: object) -> str:
    """The name that a class has declared, or else the module and the qualified name of an object.

    They do not depend on whether the module is imported or run.
    """
    if isinstance(thing, type) and "_quorate_name" in vars(thing):
        return str(vars(thing)["_quorate_name"])
    module = getattr(thing, "__module__", "")
    if module == "__main__":
        module = _name_of_main(sys.modules.get("__main__"))
    return f"{module}.{getattr(thing, '__qualname__', '')}"


def _name_of_main(main: ModuleType | None) -> str:
    """The name under which the main module would be imported, or `__main__` if it is unknown."""
    spec = getattr(main, "__spec__", None)
    if spec is not None:  # python -m shop.ledger
        return str(spec.name)
    file = PurePath(getattr(main, "__file__", None) or "")
    return file.stem if file.suffix == ".py" else "__main__"  # python ledger.py
