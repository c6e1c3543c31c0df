"""What a model declares at any depth, read from pydantic's core schema, and the refusal of types that cannot be stored."""

from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Container, Iterator
from contextlib import suppress
from dataclasses import Field, dataclass, fields, is_dataclass
from enum import Enum
from typing import Annotated, Any, get_args, get_origin, get_type_hints

from quorate.core import Ref
from quorate.core.runtime.signatures import annotations_of
from quorate.core.values.message_types import Conversion, adapter_of_list, conversion_of, is_secret

from .records import ATOMS
from .table import MARK, Table

Node = dict[str, Any]  # of a core schema

_EMPTY = (
    list,
    dict,
    frozendict,
    set,
    frozenset,
    tuple,
    deque,
    defaultdict,
    OrderedDict,
    Counter,
    str,
    int,
    float,
    Table,
)
INNER = (
    *(
        "schema",
        "lax_schema",
        "python_schema",
        "items_schema",
        "keys_schema",
        "values_schema",
        "extras_schema",
    ),
    *("arguments_schema", "choices", "steps", "fields"),
)
_NO_DATA = {
    "callable": "a function is not data. Store a name or an enum that selects it",
    "is-subclass": "a class is not data. Store a name or an enum that selects it",
    "generator": "an Iterable can be read only once. Declare a list",
    "json": "Json[...] accepts only text. Declare the type inside it",
}
_NO_KEYS = ("decimal", "time", "list", "dict", "set", "url")
_TRANSPARENT = ("default", "nullable", "list", "tuple", "deque", "dict")  # these validate each member alone
_KEYS = "Use str, int, UUID, date, an enum, a tuple or a NamedTuple"


@dataclass(frozen=True, slots=True)
class Declared:
    """One field of a record."""

    name: str
    node: Node
    paths: list[list[Any]]  # its aliases, then its name
    has_factory: bool  # so its default may be different each time
    required: bool
    names: list[str]  # under which it may be stored; no other field reads its aliases among them
    stored_name: (
        str  # of a new value. After a rename it is the oldest name, which every version of the code finds
    )

    def found_as(self, stored: Container[str]) -> str | None:
        """The stored name from which it is loaded."""
        return next((path[0] for path in self.paths if len(path) == 1 and path[0] in stored), None)


class Types:
    """The classes that occur in a model. Raises `TypeError` with the path of the first one that cannot be stored."""

    def __init__(self, model: type) -> None:
        self.records: dict[type, dict[str, Declared]] = {}
        self.renames: dict[type, dict[str, str]] = {}  # each `stored_name` that is not its field's name
        self.enums: list[type[Enum]] = []
        self.typed_keys: set[str] = set()  # of all typed dicts
        self.tables: dict[str, Node] = {}  # the schema of each as a dict
        self.reads_other_fields = False  # a validator may
        self.nodes: dict[type, Node] = {}  # of the records
        self.entangled: set[type] = set()  # records whose fields cannot be validated one by one
        self._annotated: dict[Any, list[Any]] = {}
        self._conversions: dict[type, list[Conversion]] = {}
        self.has_iterables = False  # in typed dicts, where they are loaded as lists
        node = _checked_adapter(model).core_schema
        self.definitions: list[Node] = node.get("definitions", [])
        self._by_ref = {one["ref"]: one for one in self.definitions}
        self._visited: set[tuple[str, bool]] = set()
        self.root = self.resolved(node.get("schema", node)["items_schema"])
        self.record = self._below(self.root, "model", "dataclass")
        node = self.root
        while node["type"] in ("function-after", "model", "dataclass") and not node.get("custom_init"):
            node = self.resolved(node["schema"])
        self.sees_unknown_fields = "fields" not in node  # a validator of the model does
        self._visit_record(
            self.record, model.__qualname__, is_root=True, entangled=self.root is not self.record
        )

    def serialized(self, value: object) -> Any:
        """The plain form of another library's type, by its own schema or by its annotation. Raises `TypeError`."""
        kind = type(value)
        if kind not in self._conversions:
            hints = [hint for base in kind.__mro__ for hint in self._annotated.get(base, ())]
            own = [kind] if is_secret(kind) or _is_known(kind) else []
            self._conversions[kind] = [conversion_of(kind, hint) for hint in own + hints]
        for conversion in self._conversions[kind]:
            with suppress(ValueError):
                return conversion.pack(value)
        raise TypeError(f"no serializer for {kind}")

    def members(self, nodes: list[Node], key: str) -> list[Node]:
        """The schemas for one key of a stored dict, which `nodes` describe or contain in lists. Empty for an unknown field."""
        found = list[Node]()
        for node in self.choices(nodes):
            if (kind := node.get("type")) in ("model", "dataclass"):
                declared = self.records[node["cls"]].values()
                found += [one.node for one in declared if any(path[0] == key for path in one.paths)]
            elif kind == "typed-dict":
                found += [node["fields"][key]] if key in node["fields"] else []
            elif kind == "any" or "values_schema" in node:
                found.append(node.get("values_schema", node))
        return list({id(one): one for one in found}.values())

    def choices(self, nodes: list[Node]) -> list[Node]:
        """The schemas of the records, dicts and simple values that `nodes` describe or contain in lists."""
        found, waiting, seen = list[Node](), list(nodes), set[int]()
        while waiting:
            node = waiting.pop()
            if id(node) in seen:
                continue
            seen.add(id(node))
            is_record = (kind := node.get("type")) in ("model", "dataclass") and node["cls"] in self.records
            if kind == "definition-ref":
                waiting.append(self.resolved(node))
            elif is_record or kind == "typed-dict" or "values_schema" in node or not any(_inner(node)):
                found.append(node)
            else:
                waiting += _inner(node)
        return found

    def resolved(self, node: Node) -> Node:
        return self._by_ref[node["schema_ref"]] if node["type"] == "definition-ref" else node

    def _below(self, node: Node, *kinds: str) -> Node:
        """Skip the defaults and validators around a schema."""
        while (node := self.resolved(node))["type"] not in kinds and not _is_table(node):
            if node["type"] not in ("default", "function-before", "function-after", "function-wrap"):
                break
            self.reads_other_fields |= node.get("function", {}).get("type") == "with-info"
            node = node["schema"]
        return node

    def _visit_record(self, node: Node, path: str, *, is_root: bool = False, entangled: bool = False) -> None:
        kind = node["cls"]
        entangled |= bool(node.get("post_init") or node.get("custom_init")) or "fields" not in node["schema"]
        if self.nodes.setdefault(kind, node) is not node or entangled:
            self.entangled.add(kind)
        _require_only_fields(kind, path)
        for hint in _hints(kind):
            self._note_annotations(hint)
        if node.get("root_model"):
            self._visit(node["schema"], path, entangled)
            return
        listed = self._below(node["schema"])["fields"]
        declared = self.records[kind] = {}
        listed = listed if isinstance(listed, dict) else {one["name"]: one for one in listed}
        readers = Counter(
            first for name, field in listed.items() for first in {name, *(one[0] for one in _aliases(field))}
        )
        for name, field in listed.items():
            inner, where = field["schema"], f"{path}.{name}"
            if field.get("init_only"):
                if inner["type"] != "default":
                    raise _refusal(where, "an InitVar is missing at each load. Make it a field")
                continue
            if field.get("init") is False and not node.get("post_init"):
                raise _refusal(where, "a field with init=False cannot be loaded. Remove init=False")
            factory = inner.get("default_factory", list)
            own = [
                first
                for first, *rest in _aliases(field)
                if not rest and (first == name or readers[first] == 1)
            ]
            if (stored_name := own[-1] if name in own else name) != name:
                self.renames.setdefault(kind, {})[name] = stored_name
            declared[name] = Declared(
                name,
                inner,
                [*_aliases(field), [name]],
                (get_origin(factory) or factory) not in _EMPTY,
                inner["type"] != "default" and field.get("init") is not False,
                list(dict.fromkeys([*own, name])),
                stored_name,
            )
            if is_root and _is_table(table := self._below(inner)):
                inner = self.tables[name] = table["schema"]
                if self._below(inner["keys_schema"])["type"] in _NO_KEYS:
                    raise _refusal(where, f"a Table cannot have keys of this type. {_KEYS}")
            self._visit(inner, where, entangled)

    def _visit(
        self, node: Node, path: str, entangled: bool, *, converted: bool = False, in_dict: bool = False
    ) -> None:
        """If the value is `converted`, a validator or a serializer may give any class a plain form.

        A part that is `in_dict` belongs to a typed dict. Libraries declare in those all that they accept, such as files.
        """
        kind, cls = node.get("type", ""), node.get("cls")
        self.reads_other_fields |= kind.startswith("function-") and node["function"]["type"] == "with-info"
        if kind == "definition-ref":
            if (visit := (node["schema_ref"], entangled)) not in self._visited:
                self._visited.add(visit)
                self._visit(self.resolved(node), path, entangled, in_dict=in_dict)
        elif cls in ATOMS:
            return
        elif kind in ("model", "dataclass"):
            self._visit_record(node, path, entangled=entangled)
        elif kind == "enum":
            self.enums.append(node["cls"])
        elif kind == "generator" and in_dict:
            self.has_iterables = True
            self._visit(node | {"type": "list"}, path, entangled, in_dict=True)
        elif (why := self._why_not(node, converted)) is not None:
            raise _refusal(path, why)
        else:
            if kind == "typed-dict":
                self.typed_keys.update(node["fields"])
                in_dict = True
            converted |= in_dict and kind == "union"
            converted |= (
                kind in ("function-before", "function-wrap", "json-or-python") or "serialization" in node
            )
            for inner in _inner(node):
                self._visit(
                    inner, path, entangled or kind not in _TRANSPARENT, converted=converted, in_dict=in_dict
                )

    def _why_not(self, node: Node, converted: bool) -> str | None:
        if _is_table(node):
            return "a Table must be a field of the state's model itself, and cannot be optional. Move it there, with a tuple as its key, or use a dict"
        if node.get("now_op") == "future":
            return "a time that must be in the future could not be loaded once it has passed. Declare a plain datetime or date"
        for one in node.get("expected", ()):
            if isinstance(one, Enum) and one != one.value:
                return f"Literal[{one}] does not accept the member's stored value. Make the enum a StrEnum or an IntEnum"
        if "keys_schema" in node:
            key = self._below(node["keys_schema"])
            if (
                key["type"] in ("model", "dataclass")
                and key["cls"] not in ATOMS
                and not key.get("root_model")
            ):
                return f"a key cannot be a dataclass or a model. {_KEYS}"
        if node.get("type") == "is-instance" and not converted:
            cls = node["cls"]
            if isinstance(cls, type) and not issubclass(cls, Ref) and cls.__module__ != "collections.abc":
                return (
                    f"a {cls.__qualname__} has no stored form. If it is not data, keep it in an attribute of the object. Otherwise "
                    "make it a dataclass, or annotate it with pydantic's PlainValidator and PlainSerializer"
                )
        return _NO_DATA.get(node.get("type", ""))

    def _note_annotations(self, hint: Any) -> None:
        arguments = get_args(hint)
        if get_origin(hint) is Annotated and isinstance(arguments[0], type):
            self._annotated.setdefault(arguments[0], []).append(hint)
        for argument in arguments:
            self._note_annotations(argument)


def _checked_adapter(hint: Any) -> Any:
    import pydantic  # only programs with a model load it

    try:
        return adapter_of_list(hint)
    except pydantic.PydanticUserError as error:
        raise _refusal(hint.__qualname__, error.message) from error
    except pydantic.PydanticUndefinedAnnotation as error:
        why = f"its annotations use {error.name}, which is not defined. Define or import that in the model's module, before the Durable class"
        raise _refusal(hint.__qualname__, why) from None


def _require_only_fields(kind: Any, path: str) -> None:
    """Refuses attributes that look like data, but whose changes would not be saved."""
    for name in getattr(kind, "__private_attributes__", ()):
        raise _refusal(
            f"{path}.{name}", "a private attribute would be lost. Make it a field, or a cached_property"
        )
    if not hasattr(kind, "__dataclass_fields__"):
        return
    for base in kind.__mro__:
        annotations = annotations_of(base)  # this may add to `vars(base)`
        for name, value in vars(base).items():
            is_declared = name in kind.__dataclass_fields__ or "ClassVar" in str(annotations.get(name))
            if isinstance(value, list | dict | set | deque | Table | Field) and not (
                is_declared or name.startswith("__")
            ):
                raise _refusal(
                    f"{path}.{name}",
                    f"it belongs to the class, and is not a field. Give it an annotation, and {base.__qualname__} the decorator "
                    "@dataclass. If it is a constant, annotate it as a ClassVar",
                )


def _is_known(kind: type) -> bool:
    return bool(
        adapter_of_list(kind).core_schema.get("items_schema", {}).get("type") not in ("is-instance", "any")
    )


def _hints(kind: Any) -> list[Any]:
    if not is_dataclass(kind):
        return [field.rebuild_annotation() for field in kind.model_fields.values()]
    try:
        return list(get_type_hints(kind, include_extras=True).values())
    except NameError:  # a class in a function that refers to itself
        return [field.type for field in fields(kind)]


def _aliases(field: Node) -> list[list[Any]]:
    alias = field.get("validation_alias")
    if not alias:
        return []
    return [[alias]] if isinstance(alias, str) else alias if isinstance(alias[0], list) else [alias]


def _inner(node: Node) -> Iterator[Node]:
    for name in INNER:
        found = node.get(name, ())
        if isinstance(found, dict):
            found = found.values() if name in ("choices", "fields") else [found]
        for one in found:
            if not isinstance(one, str):  # the `fields` of a dataclass are only names
                yield one[0] if isinstance(one, tuple) else one


def _is_table(node: Node) -> bool:
    return MARK in node.get("metadata", ())


def _refusal(path: str, why: str) -> TypeError:
    return TypeError(f"{path} cannot be stored: {why}")
