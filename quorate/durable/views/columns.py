"""What the views show of a model: its fields without the secrets, their types in PostgreSQL, and their defaults."""

from typing import Any

from quorate.core import Codec, EncodeError
from quorate.durable.models.declared import Declared, Node, Types
from quorate.durable.models.flattener import flatten
from quorate.durable.models.mentions import secret_fields, secret_names
from quorate.durable.models.unknown import UnknownFields
from quorate.durable.models.unstorable import Unstorable

_AROUND = ("default", "nullable", "function-before", "function-after", "function-wrap")
_TYPES = {
    "int": "numeric",
    "decimal": "numeric",
    "float": "float8",
    "bool": "boolean",
    "bytes": "bytea",
    "datetime": "timestamptz",
    "date": "date",
    "time": "time",
    "timedelta": "interval",
    "str": "text",
    "url": "text",
    "uuid": "uuid",
}
_ANY: Node = {"type": "any"}


class Columns:
    def __init__(self, types: Types) -> None:
        self._types, self._secrets = types, secret_fields(types)

    def fields(self, node: Node) -> list[Declared] | None:
        """The fields of a record that are no secrets. None for another type."""
        if (kind := self._bare(node).get("cls")) not in self._types.records:
            return None
        return [one for name, one in self._types.records[kind].items() if (kind, name) not in self._secrets]

    def type_of(self, node: Node) -> str:
        node = self._bare(node)
        if node["type"] == "union":
            found = {self.type_of(one[0] if isinstance(one, tuple) else one) for one in node["choices"]}
            return "numeric" if found <= {"numeric", "float8"} else "jsonb"
        values = [getattr(one, "value", one) for one in node.get("members") or node.get("expected", ())]
        kinds = {type(one).__name__.lower() for one in values if one is not None} or {node["type"]}
        if node.get("tz_constraint") == "naive" and kinds == {"datetime"}:
            return "timestamp"
        return _TYPES.get(kinds.pop(), "jsonb") if len(kinds) == 1 else "jsonb"

    def default(self, field: Declared) -> bytes:
        """Encoded, or empty if it is not always the same. Each role can read it in the view's definition."""
        if field.has_factory or (node := field.node)["type"] != "default":
            return b""
        value = node["default"] if "default" in node else node["default_factory"]()
        try:
            plain = flatten(value, UnknownFields(self._types, Codec(), lambda _: None))[0]
            return Codec().encode(_without(secret_names(self._types), plain))
        except Unstorable, EncodeError:
            return b""

    def shapes(self, node: Node) -> list[dict[str, Any]]:
        """For `quorate_unpack`: what to show of a value, and of the values in it. A list has the shape of its members.

        `fields` maps a stored name to the number of its shape and its present name, or to None for a secret. A further name is
        shown only if there is a shape for `others`, because another version of the model may declare it as a secret.
        """
        shapes, numbers = list[dict[str, Any]](), dict[frozenset[int], int]()

        def number_of(nodes: list[Node]) -> int:
            if (identity := frozenset(map(id, nodes))) in numbers:
                return numbers[identity]
            numbers[identity] = len(shapes)
            shapes.append(shape := dict[str, Any]())
            choices, names, others = self._types.choices(nodes), dict[str, str | None](), list[Node]()
            for one in choices:
                for name, field in self._types.records.get(one.get("cls", object), {}).items():
                    for stored in field.names:
                        hidden = (one["cls"], name) in self._secrets
                        names[stored] = None if hidden else names.get(stored, name)
                names = {name: name for name in one.get("fields", ())} | names
                is_open = one.get("config", {}).get("extra_fields_behavior") == "allow"
                if is_open or one["type"] in ("any", "function-plain") or "values_schema" in one:
                    others.append(one.get("values_schema", _ANY))
                for member in one.get("members", ()):  # a class without a model has stored the name
                    if type(member.value) in (str, int):
                        shape.setdefault("members", {})[member.name] = member.value
            for stored, present in names.items():
                entry = present and [number_of(self._types.members(nodes, stored)), present]
                shape.setdefault("fields", {})[stored] = entry
            if others:
                shape["others"] = [number_of(others)]
            if len(choices) == 1 and (fields := self.fields(choices[0])):
                shape["defaults"] = [[one.name, data.hex()] for one in fields if (data := self.default(one))]
            return numbers[identity]

        number_of([node])
        return shapes

    def _bare(self, node: Node) -> Node:
        while (node := self._types.resolved(node))["type"] in _AROUND or node.get("root_model"):
            node = node["schema"]
        return node


def _without(names: frozenset[str], plain: Any) -> Any:
    if isinstance(plain, dict):
        return {key: _without(names, one) for key, one in plain.items() if key not in names}
    return [_without(names, one) for one in plain] if isinstance(plain, list | tuple) else plain
