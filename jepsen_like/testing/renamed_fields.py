"""Finds the fields of stored states that the new version of an application seems to have renamed, which loses their values.

A field may be added, and one may be removed. Only both together count, and only if the old field holds more than its default.
"""

from collections.abc import Collection, Mapping
from dataclasses import MISSING
from typing import Any

from quorate.core import Exports
from quorate.core.values.message_types import field_names_of, is_model
from quorate.registry.description import description_of

from .type_names import types_of


class RenamedFields:
    """`note` is the `on_unknown_fields` of the new version's codecs. `problems` are by class and old field."""

    def __init__(self, old: Exports) -> None:
        self.problems: dict[tuple[type, str], str] = {}
        kinds = list(types_of(old).values())
        for server in old.servers().values():
            if (schema := description_of(server).schema) is not None:
                kinds += schema.types.records
        self._old_fields = {kind: field_names_of(kind) or () for kind in kinds}

    def note(self, kind: type, unknown: Mapping[str, object], missing: Collection[str]) -> None:
        """A stored value was read as a `kind`, which lacks some of its fields, and has others."""
        formers = [one for one, names in self._old_fields.items() if set(unknown) <= set(names)]
        if not formers:
            return
        former = next((one for one in formers if one.__qualname__ == kind.__qualname__), formers[0])
        added = ", ".join(repr(name) for name in missing if name not in self._old_fields[former])
        for name, value in unknown.items():
            if added and value != _default(former, name):
                self.problems[kind, name] = (
                    f"{kind.__qualname__} on version 2 ignores the field {name!r} that version 1 has stored, and uses the "
                    f"default of {added}. If you have renamed the field, keep its old name, or give it an alias "
                    "(see `quorate docs data#changing-a-model`). Otherwise, add and remove fields in separate releases"
                )


def _default(kind: Any, name: str) -> object:
    if is_model(kind):
        field = kind.model_fields[name]
    elif hasattr(kind, "__dataclass_fields__"):
        field = kind.__dataclass_fields__[name]
    elif hasattr(kind, "__struct_fields__"):
        from msgspec.structs import fields

        field = next(one for one in fields(kind) if one.name == name)
    else:
        return kind._field_defaults.get(name, MISSING)
    factory = field.default_factory
    if (
        factory is MISSING
        or not callable(factory)
        or getattr(field, "default_factory_takes_validated_data", False)
    ):
        return field.default
    return factory()
