"""`Schema`: what all states of one model share. It refuses a model that cannot be stored."""

import logging
import sys
from collections import defaultdict
from functools import partial
from typing import Any, get_origin

from quorate.core import Codec, EncodeError
from quorate.core.host.internals import CURE, lacking

from .declared import Types
from .flattener import checked_fields, flatten
from .mentions import fields_with
from .records import Shape, shape_of
from .round_trip import RoundTrip, same_default
from .table import Table
from .unknown import UnknownFields
from .unstorable import Unstorable
from .validator import Validator

log = logging.getLogger("quorate.registry")


class Schema:
    """Raises `TypeError` with the path of what cannot be stored, and the cure. It creates one instance from the defaults."""

    def __init__(self, model: Any) -> None:
        if why := lacking(sys, "getrefcount"):
            raise TypeError(f"{why}, so the changes of a model cannot be followed. {CURE}")
        self.model: type = get_origin(model) or model
        self.shape = _shape(self.model)
        self.types = types = Types(model)
        self.fields = types.records[self.model]
        self.whole = Validator(types, types.root)
        self.keys = {name: Validator(types, node["keys_schema"]) for name, node in types.tables.items()}
        self.rows = {name: Validator(types, node["values_schema"]) for name, node in types.tables.items()}
        self.values = {
            name: Validator(types, one.node) for name, one in self.fields.items() if name not in self.rows
        }
        self.independent = not (
            types.reads_other_fields
            or self.model in types.entangled
            or any(not _is_bare(self.fields[name].node, node) for name, node in types.tables.items())
        )
        """Whether each field and row can be validated without the others."""
        self.attributes = {
            kind: {name: Validator(types, one.node, types.nodes[kind]) for name, one in fields.items()}
            for kind, fields in types.records.items()
            if self.independent and kind not in types.entangled
        }
        """The validators of the attributes that need no look at anything around them."""
        self._require_defaults()
        _warn_of_base64(types)
        try:
            self.defaults = self._checked_defaults()
        except (Unstorable, EncodeError) as error:
            raise TypeError(
                f"the default of {self.model.__qualname__}{error.path} cannot be stored: {error}"
            ) from error

    def require_tables(self, loaded: object, tables: dict[str, Any]) -> None:
        """Raises `Unstorable` unless validation has left these tables in their fields."""
        for name, table in tables.items():
            if getattr(loaded, name, None) is not table:
                raise Unstorable(
                    "a validator or __post_init__ replaces this Table, so each load would delete its rows. Leave it in place",
                    f".{name}",
                )

    def _require_defaults(self) -> None:
        for name, field in self.fields.items():
            where, node = f"{self.model.__qualname__}.{name}", field.node
            if name in self.rows:
                if node.get("default") or (field.has_factory and node["default_factory"]()):
                    raise TypeError(
                        f"{where} is a Table, which starts empty. Add its first rows in take_over"
                    )
            elif field.required:
                raise TypeError(
                    f"{where} needs a default, because a new object starts with an empty state. Give it one, "
                    f"as in `{name}: ... | None = None`"
                )

    def _checked_defaults(self) -> dict[str, Any]:
        """The defaults as plain data. Pydantic does not validate a default until it has been stored."""
        unknown = UnknownFields(self.types, Codec(), lambda _: None)
        tables: dict[str, Any] = {name: Table() for name in self.rows}
        self.require_tables(new := self.whole(dict(tables)), tables)
        values = checked_fields(new, self.shape)
        warn = partial(log.warning, "%s %s", self.model.__qualname__)
        trip, defaults = RoundTrip([], lambda one: flatten(one, unknown)[0], warn), {}
        for name in self.values:
            with Unstorable.below(f".{name}"):
                defaults[name] = flatten(values[name], unknown)[0]
        loaded = self.whole(flatten(defaults, unknown)[0] | tables)
        for name, validator in self.values.items():
            mine, theirs = values[name], getattr(loaded, name)
            if type(mine) is type(theirs) is defaultdict and not same_default(mine, theirs):
                validator.finish, self.whole.finish = (
                    partial(_set_factory, mine.default_factory),
                    self._finish,
                )
                validator.finish(theirs)
            with Unstorable.below(f".{name}"):
                trip.settled(mine, theirs)
        return defaults

    def _finish(self, loaded: object) -> None:
        for name, validator in self.values.items():
            if validator.finish is not None:
                validator.finish(getattr(loaded, name, None))


def _warn_of_base64(types: Types) -> None:
    """It is no error, because a program that leaves such a field empty works."""
    from pydantic import EncodedBytes, EncodedStr  # only programs with a model load pydantic

    for kind, name in fields_with(types, lambda part: isinstance(part, EncodedBytes | EncodedStr)):
        log.warning(
            "%s.%s can store only an empty value, because each load would decode it again. Instead of a type such as Base64Str "
            "or Base64Bytes, declare str or bytes, which is stored as it is [advice]",
            *(kind.__qualname__, name),
        )


def _set_factory(factory: Any, loaded: object) -> None:
    """A field keeps the function of its default `defaultdict`. Pydantic would infer one from the type of the values."""
    if isinstance(loaded, defaultdict):
        loaded.default_factory = factory


def _shape(model: Any) -> Shape:
    shape = shape_of(model) if isinstance(model, type) else None
    if shape is None or shape.is_wrapper:
        raise TypeError(
            f"the state of a Durable must be a dataclass or a pydantic model with named fields, not {model!r:.100}. "
            "Add @dataclass to the class, or make the type a field of a dataclass"
        )
    if shape.is_open:
        raise TypeError(
            f'{model.__qualname__} cannot be a state with extra="allow". Remove that, and declare a dict field for '
            "other names. Stored fields that the model lacks are kept in any case"
        )
    return shape


def _is_bare(field: dict[str, Any], table: dict[str, Any]) -> bool:
    """Whether a table's field has no validator of its own."""
    while field["type"] == "default":
        field = field["schema"]
    return field.get("schema") is table
