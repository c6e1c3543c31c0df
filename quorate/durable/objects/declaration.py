"""Refuses a `Durable` that declares no model, and shows the model that its source suggests."""

import ast
from collections.abc import Iterator
from inspect import getsource
from keyword import iskeyword
from textwrap import dedent
from typing import Any

from quorate.core import ConfigError
from quorate.durable.models.schema import Schema
from quorate.registry.description import description_of

TABLE, UNKNOWN = "quorate.Table[Any, Any]", "Any = None"


def schema_of(kind: type[Any]) -> Schema:
    """Raises `ConfigError`. Ask only when the class is used, because a base class may leave the model to its subclasses."""
    schema: Schema | None = description_of(kind).schema
    if schema is not None:
        return schema
    if kind._quorate_model is not None:
        raise ConfigError(
            f"the model of {kind.__qualname__} is still {kind._quorate_model}; name one, as in "
            f"`class Mine({kind.__qualname__}[Model])`"
        )
    raise ConfigError(_advice(kind))


def _advice(kind: type[Any]) -> str:
    found, model = _declarations(kind), f"{kind.__name__}State"
    unfit = [name for name in found if not name.isidentifier() or iskeyword(name) or name.startswith("_")]
    fields = [f"{name}: {declared}" for name, declared in found.items() if name not in unfit]
    bases = [base.__name__ for base in kind.__bases__ if not base.__module__.startswith("quorate.")]
    name = f", name={given!r}" if (given := vars(kind).get("_quorate_name")) else ""
    lines = [
        f"{kind.__qualname__} is a Durable without a model. Declare one, and use self.state.field:",
        "",
        "    @dataclasses.dataclass(kw_only=True)",
        f"    class {model}:",
        *(
            f"        {field}"
            for field in fields or ["...  # a field for each stored name, such as `count: int = 0`"]
        ),
        "",
        f"    class {kind.__name__}({', '.join([*bases, f'quorate.Durable[{model}]'])}{name}): ...",
        "",
        (
            "This list may be incomplete: add each other name that the class has stored. Give each field a type that fits "
            "all its stored values. The class then finds what it has stored under these names"
        ),
    ]
    if unfit:
        lines[-1] += (
            f". Raise state_version, and in upgrade rename {', '.join(map(repr, unfit))} in old.state"
        )
    return "\n".join(lines)


def _declarations(kind: type[Any]) -> dict[str, str]:
    """The names of the state that the class uses, each with its default. A default does not tell the stored type."""
    found: dict[str, str] = {}
    for node in _source(kind):
        if (name := _name_in(node)) is not None and found.get(name, UNKNOWN) == UNKNOWN:
            found[name] = _by_default(node)
        match node:
            case ast.Subscript(rows, ctx=ast.Store()) if (table := _name_in(rows)) is not None:
                found[table] = TABLE
    return found


def _source(kind: type[Any]) -> Iterator[ast.AST]:
    for base in reversed(kind.__mro__):
        if not base.__module__.startswith("quorate."):
            try:
                yield from ast.walk(ast.parse(dedent(getsource(base))))
            except OSError, TypeError, SyntaxError:  # it has no source
                continue


def _name_in(node: ast.AST) -> str | None:
    """That of `self.state["name"]` or `self.state.get("name")`."""
    match node:
        case ast.Subscript(state, ast.Constant(str(name))) | ast.Call(
            ast.Attribute(state, "get" | "setdefault" | "pop"), [ast.Constant(str(name)), *_]
        ) if ast.unparse(state) == "self.state":
            return name
        case _:
            return None


def _by_default(node: ast.AST) -> str:
    match node:
        case ast.Call(args=[_, ast.Constant(default)]) if default is not None:
            return f"Any = {default!r}"
        case ast.Call(args=[_, ast.List([])]):
            return "Any = dataclasses.field(default_factory=list)"
        case _:
            return UNKNOWN
