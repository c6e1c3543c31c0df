"""One way to read and assign the attributes of records, which are dataclasses and pydantic models."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import Enum
from functools import cached_property, lru_cache
from operator import attrgetter
from typing import Any

from quorate.core.values.codec.extensions import LAYOUTS
from quorate.core.values.message_types import field_names_of, is_model

from .unstorable import Unstorable

ATOMS = frozenset({type(None), bool, int, float, str, bytes, *LAYOUTS})
"""The immutable types that the codec stores as they are."""

given_in = attrgetter("__pydantic_fields_set__")

UNKNOWN = "_quorate_unknown"  # see `UnknownFields`

_SDKS = ("openai.", "anthropic.", "pydantic_ai.")
_SDK_NOTES = ("_request_id", "_workspace_id", "otel_metadata")  # their own transcripts leave these out too


@dataclass(frozen=True, slots=True)
class Shape:
    """What all instances of a record class have in common."""

    names: tuple[str, ...]
    ignored: frozenset[str]  # attributes that are no data, such as cached properties
    frozen: bool
    is_model: bool
    is_open: bool  # `extra="allow"`
    is_wrapper: bool  # a `RootModel`
    in_dict: bool  # `vars` has all of its data
    derives: bool  # a load may set attributes that are not fields


# mypy takes a class for unhashable if its instances are.
_remembered: Callable[..., Callable[[Any], Shape | None]] = lru_cache(maxsize=4096)  # pyright: ignore[reportAssignmentType]  # it is a decorator


@_remembered
def shape_of(kind: Any) -> Shape | None:
    """None if the class is not a record."""
    model = is_model(kind)
    if kind in ATOMS or issubclass(kind, Enum) or not (model or hasattr(kind, "__dataclass_fields__")):
        return None
    names = field_names_of(kind) or ()
    members = [pair for base in kind.__mro__ for pair in vars(base).items()]
    cached = [name for name, member in members if isinstance(member, cached_property)]
    notes = _SDK_NOTES if any(map(is_of_sdk, kind.__mro__)) else ()
    is_open = model and kind.model_config.get("extra") == "allow"
    has_slots = not kind.__dictoffset__ or any(name == "__slots__" and member for name, member in members)
    return Shape(
        names=names,
        ignored=frozenset({UNKNOWN, "__orig_class__", *cached, *notes}),
        frozen=bool(kind.model_config.get("frozen") if model else kind.__dataclass_params__.frozen),
        is_model=model,
        is_open=is_open,
        is_wrapper=model and kind.__pydantic_root_model__,
        in_dict=not is_open if model else not has_slots,
        derives=not model and (hasattr(kind, "__post_init__") or is_of_sdk(kind)),
    )


def is_of_sdk(kind: type) -> bool:
    """Whether a class belongs to the transcripts of agents. Those hold more than they declare, and users cannot change them."""
    return kind.__module__.startswith(_SDKS)


def no_field(record: object, shape: Shape, name: str) -> Unstorable:
    cure = f"Declare it, or use one of: {', '.join(shape.names)}"
    return Unstorable(f"{type(record).__qualname__} has no such field. {cure}", f".{name}")


def attributes(record: Any, shape: Shape) -> dict[str, Any]:
    """A new dict of the fields that a record has, in their order, followed by its other attributes."""
    own = getattr(record, "__dict__", {})
    found = {
        name: own[name] if name in own else getattr(record, name)
        for name in shape.names
        if name in own or hasattr(record, name)
    }
    found.update(pair for pair in own.items() if pair[0] not in shape.ignored)
    if shape.is_open:
        found.update(record.__pydantic_extra__ or {})
    return found


def assign(record: Any, shape: Shape, name: str, value: object) -> None:
    """Set an attribute without running the class's code."""
    if shape.is_open and name not in shape.names:
        object.__setattr__(record, "__pydantic_extra__", {**(record.__pydantic_extra__ or {}), name: value})
    elif shape.is_model:
        vars(record)[name] = value
    else:
        object.__setattr__(record, name, value)


def set_given(model: Any, names: Iterable[str]) -> None:
    """Make these the fields of a pydantic model that count as set."""
    object.__setattr__(model, "__pydantic_fields_set__", set(names))


def reset(record: Any, shape: Shape, values: dict[str, Any]) -> None:
    """Give a record exactly these attributes."""
    own = getattr(record, "__dict__", {})
    for name in own.keys() - values.keys() - {UNKNOWN}:
        del own[name]
    if shape.is_open:
        object.__setattr__(record, "__pydantic_extra__", {})
    for name, value in values.items():
        assign(record, shape, name, value)
