"""The users' types that can be sent once they are exported: those with named fields, and registered ones.

Dataclasses, named tuples, msgspec structs and pydantic models are all sent as a name and their fields, so a later version
of a class may be of another of these kinds. Structs and models are recognised by their attributes, without importing
their libraries.
"""

import dataclasses
from collections.abc import Callable
from functools import lru_cache
from typing import Any, Generic, Protocol, TypeVar, get_type_hints

from quorate.core.runtime.signatures import signature

from .record import field_names

T = TypeVar("T")


@dataclasses.dataclass(frozen=True, slots=True)
class RegisteredType(Generic[T]):
    """A class to export, with the functions that convert its instances. See `register_type`."""

    kind: type[T]
    pack: Callable[[T], object]
    unpack: Callable[[Any], T]
    name: str | None = None


def register_type(
    kind: type[T], /, pack: Callable[[T], object], unpack: Callable[[Any], T], *, name: str | None = None
) -> RegisteredType[T]:
    """Describe how instances of any class are sent. The result has an effect only on nodes that export it:

        Node(..., exports=[quorate.register_type(Fraction, Fraction.as_integer_ratio, lambda pair: Fraction(*pair))])

    `pack` returns a value that can be sent, and `unpack` creates an instance from it. Both run on the event loop, and
    `unpack` gets whatever a peer has sent. They apply to this class only, not to its subclasses. `name` is that of
    `Node.export`.

    Pydantic's own field types, such as `HttpUrl`, and models with private attributes need this function, as do subclasses
    of built-in types. A parametrized model needs only its own export. A dataclass runs its `__post_init__` again on the
    receiver. `bytearray` and `memoryview` arrive as `bytes`.
    """
    return RegisteredType(kind, pack, unpack, name)


class MessageTypes(Protocol):
    """The exported types and their names. `Exports` implements it."""

    def message_name(self, kind: type) -> str | None: ...

    def message_type(self, name: str) -> type | None: ...

    def is_guess(self, name: str) -> bool: ...

    def is_renamed(self, name: str) -> bool:
        """Whether the cluster has recorded that this is another name of its `message_type`."""
        ...

    def is_inferred(self, kind: type) -> bool:
        """Whether only annotations export a type. An explicit export may still change its name."""
        ...

    def is_transient(self, kind: type) -> bool:
        """Whether a type is inferred only from code that the node has called or started, so that a restart forgets it."""
        ...

    def raised_as(self, kind: type[Exception]) -> type[Exception]:
        """The class that a received exception of this type gets. See `declared_errors.py`."""
        ...

    def class_named(self, name: str) -> type | None: ...

    def registration(self, kind: type) -> RegisteredType[Any] | None: ...


class NoMessages:
    """A `MessageTypes` without any exports."""

    def message_name(self, kind: type) -> str | None:
        return None

    def message_type(self, name: str) -> type | None:
        return None

    def is_guess(self, name: str) -> bool:
        return False

    def is_renamed(self, name: str) -> bool:
        return False

    def is_inferred(self, kind: type) -> bool:
        return False

    def is_transient(self, kind: type) -> bool:
        return False

    def raised_as(self, kind: type[Exception]) -> type[Exception]:
        return kind

    def class_named(self, name: str) -> type | None:
        return None

    def registration(self, kind: type) -> RegisteredType[Any] | None:
        return None


def is_model(kind: type) -> bool:
    """Whether a class is a model of pydantic 2."""
    return hasattr(kind, "__pydantic_validator__") and hasattr(kind, "model_construct")


def field_names_of(kind: Any) -> tuple[str, ...] | None:
    """The fields of a dataclass, a named tuple, a struct or a model. None for other classes."""
    if hasattr(kind, "__dataclass_fields__"):
        return field_names(kind)
    if is_model(kind):
        return tuple(kind.model_fields)
    return getattr(kind, "_fields" if issubclass(kind, tuple) else "__struct_fields__", None)


def field_types(kind: Any, names: tuple[str, ...]) -> list[Any]:
    """The annotations of these fields of a class, as far as they can be resolved."""
    if is_model(kind):
        return [field.annotation for field in kind.model_fields.values()]
    try:
        return [hint for name, hint in get_type_hints(kind).items() if name in names]
    except NameError:  # a name that is local to a function cannot be looked up
        return []


def why_not_whole(kind: Any, names: tuple[str, ...]) -> str | None:
    """Why the instances of a class with these fields cannot be messages, or None."""
    if is_model(kind):
        lost = "its private attributes would be lost; make them fields, or export quorate.register_type(...) for it"
        return lost if kind.__private_attributes__ else None
    return _why_not_created(kind, names)


@lru_cache(maxsize=1000)  # each node exports the library's messages, and `signature` is slow
def _why_not_created(kind: Any, names: tuple[str, ...]) -> str | None:
    try:
        signature(kind).bind(**dict.fromkeys(names))
    except TypeError as error:
        return f"it cannot be created from its fields ({error}); do not use field(init=False) or InitVar"
    return None


def create_model(kind: Any, fields: dict[str, Any], unset: object) -> object:
    """Create a model without its validators. They ran at the sender, and may refuse or change their own results."""
    if missing := [name for name in _required(kind) if name not in fields]:
        raise TypeError(f"the required fields {missing} are missing")
    names = [name for name in unset if type(name) is str] if type(unset) is list else []
    model = kind.model_construct(_fields_set=fields.keys() - names, **fields)
    model.model_fields_set.difference_update(names)  # an overridden `model_construct` may have added them
    return model


@lru_cache(maxsize=1000)
def _required(model: Any) -> tuple[str, ...]:
    return tuple(name for name, field in model.model_fields.items() if field.is_required())
