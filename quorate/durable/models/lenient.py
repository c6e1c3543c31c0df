"""Copies of a core schema: one in which the program's own checks can be overruled, and one that loads iterables as lists.

A check is an "after" validator, `__post_init__` or `model_post_init`. Its input has the declared type already, so it can be used
even if the check raises. Types, constraints and validators that convert raw data always apply.
"""

from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any

from .declared import INNER, Node
from .records import is_of_sdk
from .table import Table

Overrule = Callable[[object, object, Exception], bool]  # gets the check, what it has looked at, and its error
OVERRULE: ContextVar[Overrule] = ContextVar("quorate_overrule", default=lambda *_: False)

_MODEL_SLOTS = ("__dict__", "__pydantic_fields_set__", "__pydantic_extra__", "__pydantic_private__")


class _Fields:
    """Stands in for a record's class, for which pydantic would use the validator that it has built before."""

    __slots__ = (*_MODEL_SLOTS, "_quorate_init_vars")

    def __post_init__(self, *init_vars: object) -> None:
        self._quorate_init_vars = init_vars


def lenient(node: Node) -> Node:
    """It refers to both the original definitions and their lenient copies. Set `OVERRULE` while it validates."""
    kind = node.get("type")
    new = node | {name: _inner(lenient, name, node[name]) for name in INNER if name in node}
    new.pop("ref", None)
    if kind == "definition-ref":
        new["schema_ref"] += ":lenient"
    elif kind == "function-after" and not _is_pydantics(check := node["function"]["function"]):
        new["function"] = node["function"] | {"function": partial(_checked, check)}
    elif kind == "union":  # a check may be what tells the choices apart
        new = {"type": "union", "mode": "left_to_right", "choices": [node, new]}
    elif kind in ("model", "dataclass") and not node.get("custom_init"):
        new = _rebuilt(node, new)
    return new | {"ref": node["ref"] + ":lenient"} if "ref" in node else new


def with_lists(node: Node) -> Node:
    """Pydantic would load an `Iterable` as an iterator, which can be read only once."""
    new = node | {name: _inner(with_lists, name, node[name]) for name in INNER if name in node}
    if (kind := node.get("type")) == "generator":
        new["type"] = "list"
    elif kind == "typed-dict" and is_of_sdk(node.get("cls", dict)):
        new["extra_behavior"] = "allow"  # an answer has more keys than a request declares
    elif (
        kind in ("model", "dataclass")
        and hasattr(node["cls"], "__pydantic_validator__")
        and not node.get("custom_init")
    ):
        new = ({"ref": new.pop("ref")} if "ref" in new else {}) | _rebuilt(node, new)
    return new


def _rebuilt(node: Node, new: Node) -> Node:
    """A schema for the record of `node`, whose fields `new` validates."""
    new |= {"cls": _Fields, "slots": False}
    if node["type"] == "model":
        new.pop("post_init", None)
    build = {"type": "no-info", "function": partial(_record, node)}
    new = {"type": "function-after", "function": build, "schema": new}
    ready = {"type": "is-instance", "cls": node["cls"]}  # a `Pid`, or the result of a conversion
    return {"type": "union", "mode": "left_to_right", "choices": [new, ready]}


def _inner(copy: Callable[[Node], Node], name: str, found: Any) -> Any:
    if isinstance(found, list | tuple):
        return type(found)(_inner(copy, "", one) for one in found)
    if name in ("choices", "fields"):
        return {key: _inner(copy, "", one) for key, one in found.items()}
    return copy(found) if isinstance(found, dict) else found


def _is_pydantics(function: Any) -> bool:
    """Pydantic implements some types and constraints with its own functions, or by calling a class."""
    function = getattr(function, "func", function)
    return isinstance(function, type) or str(getattr(function, "__module__", "")).startswith("pydantic")


def _checked(check: Callable[..., Any], value: object, *info: Any) -> Any:
    try:
        return check(value, *info)
    except Exception as error:
        tables = [one for each in info for one in (each.data or {}).values() if isinstance(one, Table)]
        if not OVERRULE.get()(check, (value, *tables), error):
            raise
        return value


def _record(node: Node, fields: _Fields) -> object:
    kind, is_model = node["cls"], node["type"] == "model"
    record = object.__new__(kind)
    for name in _MODEL_SLOTS if is_model else vars(fields):
        if hasattr(fields, name):
            object.__setattr__(record, name, getattr(fields, name))
    if node.get("post_init"):
        check = kind.model_post_init if is_model else kind.__post_init__
        try:
            check(record, *getattr(fields, "_quorate_init_vars", [None]))  # a model's gets a context
        except Exception as error:
            if not OVERRULE.get()(check, record, error):
                raise
    return record
