"""Looks up the names in string annotations, also those that their module imports lazily, or only under `if TYPE_CHECKING:`.

A lookup never imports a module: its author may have had a reason not to. `Scope.missing` has the modules that it would need.
"""

import ast
import builtins
import inspect
import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from importlib.util import resolve_name
from types import LazyImportType, ModuleType
from typing import Any, ForwardRef, NamedTuple

from .default_names import name_of_module


class _Import(NamedTuple):
    needs: str  # the module that the statement loads
    module: str
    attribute: str = ""  # empty: the name stands for the module


class Scope:
    """The names that an annotation can use: the `local` ones, then those of its module."""

    def __init__(self, names: Mapping[str, Any], local: Mapping[str, Any]) -> None:
        self._local = local
        self._names = names
        self.missing: dict[str, None] = {}

    @classmethod
    def of(cls, thing: object, owner: type | None = None) -> "Scope":
        """The scope of a class, an alias or a function. `owner` is the class of a method."""
        names = getattr(sys.modules.get(thing.__module__), "__dict__", {})
        owner = thing if isinstance(thing, type) else owner
        local: dict[str, Any] = {}
        if inspect.isfunction(thing):
            names = thing.__globals__
            for name, cell in zip(thing.__code__.co_freevars, thing.__closure__ or (), strict=True):
                with suppress(ValueError):  # it is not assigned yet
                    local[name] = cell.cell_contents
        if owner is not None:
            local |= {owner.__name__: owner, **vars(owner)}
        local = {
            name: one
            for name, one in local.items()
            if issubclass(type(one), type) or hasattr(type(one), "__args__")  # `isinstance` would ask a proxy
        }
        for generic in (owner, thing):
            local |= {one.__name__: one for one in getattr(generic, "__type_params__", ())}
        return cls(names, local)

    def resolve(self, expression: ast.expr) -> Any:
        """The type that an annotation stands for. Raises `NameError`, and other errors for what is not a type."""
        match expression:
            case ast.Name(name):
                return self._named(name)
            case ast.Attribute(owner, name):
                return getattr(self.resolve(owner), name)
            case ast.Subscript(generic, arguments):
                return self.resolve(generic)[self.resolve(arguments)]
            case ast.Tuple(parts):
                return tuple(map(self.resolve, parts))
            case ast.BinOp(left, ast.BitOr(), right):
                return self.resolve(left) | self.resolve(right)
        return ast.literal_eval(expression)

    def evaluated(self, hint: Any) -> Any:
        """An annotation that may be a string, as a type. `Any` if it cannot be resolved."""
        try:
            return self.resolve(parsed(hint)) if isinstance(hint, str) else hint
        except Exception:  # noqa: BLE001 -- an annotation may be any expression
            return Any

    def _named(self, name: str) -> object:
        for names in (self._local, self._names, vars(builtins)):
            if name in names:
                if type(names[name]) is LazyImportType:
                    break
                return names[name]
        module = sys.modules.get(self._names.get("__name__", ""))
        found = [self._value(one) for one in (_deferred(module).get(name, ()) if module else ())]
        for one in found:
            if one is not None:
                return one
        raise NameError(name)

    def _value(self, binding: _Import | str) -> object:
        if isinstance(binding, str):
            return ForwardRef(binding)
        if _loaded(binding.needs) is None:
            self.missing[binding.needs] = None
            return None
        module = _loaded(binding.module)
        if binding.attribute and not hasattr(module, binding.attribute):  # perhaps a module of this package
            self.missing[f"{binding.module}.{binding.attribute}"] = None
        return getattr(module, binding.attribute, None) if binding.attribute else module


def parsed(text: str) -> ast.expr:
    return ast.parse(text.strip(), mode="eval").body


def _loaded(name: str) -> ModuleType | None:
    """The main module counts under its own name too, because importing it would run the program again."""
    return sys.modules.get(name) or (sys.modules["__main__"] if name == name_of_module("__main__") else None)


@lru_cache(maxsize=1000)
def _deferred(module: ModuleType) -> dict[str, list[_Import | str]]:
    """What each name stands for that the module may not have loaded: imports, or the text of an alias."""
    found: dict[str, list[_Import | str]] = {}
    with suppress(OSError, TypeError, SyntaxError, ImportError):  # there is no source, or it has changed
        for block in ast.parse(inspect.getsource(module)).body:
            for statement in _deferred_in(block):
                for name, binding in _bindings(statement, module.__package__):
                    found.setdefault(name, []).append(binding)
    return found


def _deferred_in(block: ast.stmt) -> Iterable[ast.AST]:
    if isinstance(block, ast.Import | ast.ImportFrom):  # `__lazy_modules__` can make any of these lazy
        return [block]
    if not isinstance(block, ast.If):
        return []
    if "TYPE_CHECKING" in ast.unparse(block.test):
        return ast.walk(block)
    return [one for one in ast.walk(block) if getattr(one, "is_lazy", False)]


def _bindings(statement: ast.AST, package: str | None) -> Iterator[tuple[str, _Import | str]]:
    match statement:
        case ast.Import(names):
            for one in names:
                root = one.name.partition(".")[0]
                yield one.asname or root, _Import(one.name, one.name if one.asname else root)
        case ast.ImportFrom(module, names, level):
            source = resolve_name("." * level + (module or ""), package)
            for one in names:
                yield one.asname or one.name, _Import(source, source, one.name)
        case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, ast.expr() as value):
            yield name, ast.unparse(value)
