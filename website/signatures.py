"""An extension of Griffe, which reads the source for the API reference. It makes each signature readable by itself.

Type aliases, constants and the `TypedDict`s of options have no entries, so a signature shows what they stand for.
"""

import dataclasses
from contextlib import suppress
from typing import Any

import griffe  # type: ignore[import-not-found, unused-ignore]  # only `make docs` installs it

# A constant or a type. A call, as of `TypeVar`, says less than its name.
EXPANDED = (str, griffe.ExprBinOp, griffe.ExprSubscript)


def definition(expression: Any, package: Any) -> Any:
    """The attribute or the class of the package that an expression names, or None."""
    if isinstance(expression, griffe.ExprName):
        with suppress(KeyError, griffe.AliasResolutionError):
            found = package.modules_collection[expression.canonical_path]
            return found.final_target if found.is_alias else found
    return None


def expanded(expression: Any, package: Any, within: tuple[str, ...] = ()) -> Any:
    """The expression with the values of its aliases and constants. `within` has those that are being expanded."""
    if isinstance(expression, list | tuple):
        return [expanded(one, package, within) for one in expression]
    if isinstance(expression, griffe.ExprAttribute):
        is_of_param_spec = expression.last.name in ("args", "kwargs")
        return str(expression) if is_of_param_spec else expression  # or it would be shortened to `args`
    if isinstance(expression, griffe.ExprName):
        found = definition(expression, package)
        if found is None or not found.is_attribute or found.path in within:
            return expression
        has_value = found.parent.is_module and isinstance(found.value, EXPANDED)
        return expanded(found.value, package, (*within, found.path)) if has_value else expression
    if isinstance(expression, griffe.ExprSubscript):  # a generic alias keeps its name
        return dataclasses.replace(expression, slice=expanded(expression.slice, package, within))
    if isinstance(expression, griffe.ExprBinOp):
        left, right = expanded([expression.left, expression.right], package, within)
        return dataclasses.replace(expression, left=left, right=right)
    if isinstance(expression, griffe.ExprTuple | griffe.ExprList):
        return dataclasses.replace(expression, elements=expanded(expression.elements, package, within))
    return expression


def is_subscript_of(name: str, annotation: Any) -> bool:
    return isinstance(annotation, griffe.ExprSubscript) and str(annotation.left) == name


def keyword(field: Any) -> Any:
    """A field of a `TypedDict` as a parameter. The options of `Node` are `Annotated[type, Option(default, ...)]`."""
    annotation, default = field.annotation, "..."
    if is_subscript_of("Annotated", annotation):
        annotation, option = annotation.slice.elements
        default = option.arguments[0]
    kind = griffe.ParameterKind.keyword_only
    return griffe.Parameter(field.name, annotation=annotation, kind=kind, default=default)


def unpacked(parameters: Any, package: Any) -> list[Any]:
    """The parameters, with a keyword for each field of `**options: Unpack[Fields]`."""
    result: dict[str, Any] = {}
    for one in parameters:
        is_unpack = is_subscript_of("Unpack", one.annotation)
        if is_unpack and (fields := definition(one.annotation.slice, package)) is not None:
            for field in fields.all_members.values():
                result.setdefault(field.name, keyword(field))
        else:
            result[one.name] = one
    return list(result.values())


def expand_function(function: Any, package: Any) -> None:
    for one in [function, *(function.overloads or ())]:
        one.parameters = griffe.Parameters(*unpacked(one.parameters, package))
        one.returns = expanded(one.returns, package)
        for parameter in one.parameters:
            parameter.function = one
            parameter.annotation = expanded(parameter.annotation, package)
            parameter.default = expanded(parameter.default, package)


def complete_members(kind: Any) -> None:
    """Give an attribute the type of the argument that it stores, and an overriding member the text of its base."""
    constructor = kind.members.get("__init__")
    arguments: Any = constructor.parameters if constructor is not None and constructor.is_function else ()
    for name, member in kind.members.items():
        if member.is_alias or name.startswith("_"):
            continue
        if member.is_attribute and member.annotation is None and name in arguments:
            member.annotation = arguments[name].annotation
        if member.docstring is None:
            overridden = [base.members[name] for base in kind.mro() if name in base.members]
            member.docstring = next((one.docstring for one in overridden if one.docstring), None)


def expand_members(parent: Any, package: Any) -> None:
    if parent.is_class:
        complete_members(parent)
    for member in parent.members.values():
        if member.is_alias:
            continue
        if member.is_function:
            expand_function(member, package)
        elif not member.is_attribute:
            expand_members(member, package)
        elif parent.is_class:
            member.annotation = expanded(member.annotation, package)
            member.value = expanded(member.value, package)


class Signatures(griffe.Extension):  # type: ignore[misc, unused-ignore]  # the base is unknown without Griffe
    def on_package(self, *, pkg: Any, **_: Any) -> None:
        expand_members(pkg, pkg)
