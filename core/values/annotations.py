"""Finds the types that a class or a function declares: in annotations, in `@raises`, and in `Durable[Model]`.

A type declares the types of its fields, and the program's subclasses of it. An annotation that names nothing that can be sent
is passed over, and is never an error.
"""

import ast
import inspect
import sys
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from enum import Enum
from importlib import import_module
from os import PathLike
from pathlib import Path, PurePath
from typing import Annotated, Any, ForwardRef, Literal, NewType, TypeVar, get_args, get_origin

from quorate.core.errors import CallError
from quorate.core.runtime.safe_logger import SafeLogger
from quorate.core.runtime.signatures import annotations_of

from .annotation_scope import Scope, parsed
from .frozendicts import needs_restoring
from .message_types import IP_TYPES, field_names_of, has_schema, is_converted, is_model, why_not_whole
from .text import exception_summary

log = SafeLogger("quorate.process")

_OWN = ("quorate.core.", "quorate.consensus.", "quorate.registry.", "quorate.durable.", "quorate.pools.")
_FRAMEWORKS = sys.stdlib_module_names | {"pydantic", "msgspec", "typing_extensions"}
_NO_SCOPE = Scope({}, {})


class TypeSearch:
    """A search that can go on later, with more code, or when more names and subclasses are defined."""

    def __init__(self) -> None:
        self.converted: dict[type, list[Any]] = {}  # with the annotations that say how
        self._waiting: deque[tuple[Any, Scope]] = deque()
        self._seen: dict[int, object] = {}  # classes, aliases and type variables, by `id`
        self._bases: list[type] = []  # whose subclasses count
        self._unresolved: dict[tuple[str, int], Scope] = {}  # by text, and `id` of the scope
        self._imported: set[str] = set()

    def add(self, code: object) -> list[type]:
        """Return the types that a class or a function declares, and that were not found before."""
        with suppress(Exception):  # as in `_run`
            if not isinstance(code, type):
                self._function(code, None)
            elif hasattr(code, "_quorate_runs_as"):
                self._server(code)
            elif not is_given(code):
                self._fields(code)
        return self._run()

    def add_hint(self, hint: object) -> list[type]:
        """Like `add`, for one annotation."""
        self._add([hint])
        return self._run()

    def add_errors(self, method: object) -> list[type]:
        """Like `add`, for the `@raises` of a method alone."""
        self._add(getattr(method, "_quorate_raises", ()))
        return self._run()

    def again(self) -> list[type]:
        """Return the types that were defined or imported in the meantime."""
        unresolved, self._unresolved = self._unresolved, {}
        self._waiting.extend((text, scope) for (text, _), scope in unresolved.items())
        for base in filter(type.__subclasses__, self._bases):
            self._add(_subclasses(base))
        return self._run()

    def _run(self) -> list[type]:
        found: list[type] = []
        visited: dict[object, object] = {}  # an alias may refer to itself
        while self._waiting:
            hint, scope = self._waiting.popleft()
            key = hint if type(hint) is str else id(hint), id(scope)
            if key not in visited and id(hint) not in self._seen:
                visited[key] = hint, scope  # so that their ids are not reused
                with suppress(Exception):  # an annotation may be any object, with any attributes
                    found += self._visit(hint, scope)
        return found

    def import_next(self, package: str | None) -> bool:
        """Import a module that an annotation lacks, if there is one. With a `package`, only one of that."""
        for name in (name for scope in self._unresolved.values() for name in scope.missing):
            if name not in self._imported and package in (None, name.partition(".")[0]):
                self._imported.add(name)
                try:
                    import_module(name)
                except (Exception, SystemExit) as error:  # noqa: BLE001 -- a module may raise anything
                    log.warning(
                        "the types of %s, which is imported lazily or under TYPE_CHECKING, cannot be received: %s",
                        name,
                        exception_summary(error),
                    )
                return True
        return False

    def _add(self, hints: Iterable[object], scope: Scope = _NO_SCOPE) -> None:
        self._waiting.extend((hint, scope) for hint in hints)

    def _server(self, kind: type) -> None:
        for base in _written(kind):
            self._add(vars(base).get("__orig_bases__", ()), Scope.of(base))
            for name, member in vars(base).items():
                if inspect.isfunction(member) and (name == "__init__" or not name.startswith("_")):
                    self._function(member, base)

    def _function(self, function: Any, owner: type | None) -> None:
        self._add(getattr(function, "_quorate_raises", ()))
        function = inspect.unwrap(function)
        if not str(function.__module__).startswith(_OWN) and (hints := annotations_of(function)):
            scope = Scope.of(function, owner)
            self._add(hints.values(), scope)
            _advise_of_frozendicts(function.__qualname__, hints, scope)

    def _fields(self, kind: Any) -> None:
        names = field_names_of(kind)
        if is_model(kind):
            self._add([field.rebuild_annotation() for field in kind.model_fields.values()], Scope.of(kind))
        for base in _written(kind):
            hints = {
                name: hint for name, hint in annotations_of(base).items() if names is None or name in names
            }
            self._add(hints.values(), scope := Scope.of(base))
            for generic in vars(base).get("__orig_bases__", ()):
                self._add(get_args(generic), scope)
            if issubclass(kind, Exception) and inspect.isfunction(init := vars(base).get("__init__")):
                self._function(init, base)

    def _visit(self, hint: Any, scope: Scope) -> Iterator[type]:
        origin, arguments = get_origin(hint), get_args(hint)
        if isinstance(hint, str):
            self._text(hint, scope)
        elif isinstance(hint, ForwardRef):
            self._add([hint.__forward_arg__], scope)
        elif origin is Literal:
            self._add(map(type, arguments))
        elif origin is Annotated:
            self._add(arguments[:1], scope)
            kind, parts = arguments[0], [*filter(has_schema, arguments[1:])]
            if parts and _is_opaque(kind) and not is_given(kind) and not is_converted(kind):
                self.converted.setdefault(kind, []).append(Annotated[kind, *parts])
                yield kind
        elif origin is not None:
            self._add((origin, *arguments), scope)
        elif isinstance(hint, type):
            yield from self._class(hint)
        elif isinstance(hint, NewType):
            self._add([hint.__supertype__], scope)
        elif isinstance(hint, TypeVar):
            self._seen[id(hint)] = hint
            self._add([hint.__bound__, *hint.__constraints__], Scope.of(hint))
        elif type(hint).__name__ == "TypeAliasType":
            self._seen[id(hint)] = hint
            self._add([hint.__value__], Scope.of(hint))

    def _class(self, kind: type) -> Iterator[type]:
        if kind in (Path, PurePath, PathLike):
            self._add(one for base in (PurePath, Path) for one in _subclasses(base) if is_given(one))
        elif is_given(kind) and kind.__name__.startswith("IPvAny"):
            self._add(one for one in IP_TYPES if one.__name__.endswith(kind.__name__.removeprefix("IPvAny")))
        elif is_converted(kind) and _is_opaque(kind):
            self.converted[kind] = [kind]
            self._add(_subclasses(kind) if has_schema(kind) else ())
            yield kind
        if is_given(kind) and issubclass(kind, Exception) and not kind.__module__.startswith(_OWN):
            yield kind  # without its subclasses, which any library may have
        if is_given(kind) or hasattr(kind, "_quorate_runs_as") or issubclass(kind, CallError):
            return
        self._seen[id(kind)] = kind
        names = field_names_of(kind)
        if hasattr(kind, "__required_keys__"):  # a TypedDict, whose values are dicts
            self._fields(kind)
        elif names is not None or issubclass(kind, Enum | Exception):
            if names is None or issubclass(kind, Enum | Exception) or why_not_whole(kind, names) is None:
                yield kind
                if generic := getattr(kind, "__pydantic_generic_metadata__", {}).get("origin"):
                    yield generic  # for type checkers, `Page(items=[item])` is a `Page[Item]`
            self._bases.append(kind)
            self._add(_subclasses(kind))
            self._fields(kind)

    def _text(self, text: str, scope: Scope) -> None:
        """Resolve a string annotation. If that fails, its parts may still name types."""
        try:
            self._add([scope.resolve(parsed(text))], scope)
        except Exception as error:  # noqa: BLE001 -- as in `_run`
            if isinstance(error, NameError | AttributeError):
                self._unresolved[text, id(scope)] = scope
            self._add(_parts(text), scope)


def _advise_of_frozendicts(function: str, hints: dict[str, Any], scope: Scope) -> None:
    """A receiver restores only those in the fields of a message, not those in arguments and results."""
    for name, hint in hints.items():
        if needs_restoring(scope.evaluated(hint)):
            log.warning(
                "%s declares a frozendict for `%s`, but that becomes a dict when it is sent to another node, or stored. "
                "Make the frozendict a field of a dataclass, or declare a Mapping [advice]",
                function,
                name,
            )


def _parts(text: str) -> list[str]:
    with suppress(SyntaxError, ValueError):
        match parsed(text):
            case ast.BinOp(left, _, right):
                return [ast.unparse(left), ast.unparse(right)]
            case ast.Subscript(generic, inside):
                name = ast.unparse(generic)
                parts = inside.elts if isinstance(inside, ast.Tuple) else [inside]
                if name.endswith("Literal"):
                    parts = [one.value for one in parts if isinstance(one, ast.Attribute)]
                return [name, *map(ast.unparse, parts[:1] if name.endswith("Annotated") else parts)]
    return []


def is_given(kind: type) -> bool:
    """Whether a class is Quorate's own, or a general one such as `ValueError`, `Enum` or `BaseModel`."""
    is_general = kind.__module__.partition(".")[0] in _FRAMEWORKS
    has_members = is_general and (getattr(kind, "__members__", None) or field_names_of(kind))
    return kind.__module__.startswith(_OWN) or (is_general and not has_members)


def _is_opaque(kind: Any) -> bool:
    """Whether this is a class for which the codec has no form but a conversion."""
    if not isinstance(kind, type) or issubclass(kind, Enum | Exception) or hasattr(kind, "__required_keys__"):
        return False
    return field_names_of(kind) is None and not kind.__module__.startswith(_OWN)


def _written(kind: type) -> list[type]:
    """A class and its bases, as far as the program has defined them."""
    return [base for base in kind.__mro__ if not is_given(base)]


def _subclasses(kind: type) -> Iterable[type]:
    """The latest subclass of each name: `dataclass(slots=True)` leaves an earlier one behind."""
    found: list[type] = type.__subclasses__(kind)
    return {(one.__module__, one.__qualname__): one for one in found}.values()
