"""Validates plain data against a part of a model, and words pydantic's errors."""

from collections.abc import Callable
from typing import Any

from quorate.core import DecodeError

from .declared import Node, Types
from .lenient import OVERRULE, Overrule, lenient, with_lists
from .unstorable import Unstorable


def unreadable(path: str, why: object) -> DecodeError:
    return DecodeError(
        f"the stored {path} does not fit the model, and is left as it is: {why}. Change the model so that it accepts the "
        "stored data, or raise state_version and convert the data in upgrade()"
    )


class Validator:
    """Fields are found by name or by alias. Strictness and `extra="forbid"` are meant for input, so they do not apply."""

    __slots__ = ("_config", "_definitions", "_has_iterables", "_lenient", "_node", "_validate", "finish")

    def __init__(self, types: Types, node: Node, record: Node | None = None) -> None:
        """The configuration is that of `record`, or else of the model."""
        self._node, self._definitions = node, types.definitions
        self._config = (record or types.record).get("config")
        self._has_iterables = types.has_iterables
        self._validate = self._compiled(node, types.definitions)
        self._lenient: Any = None  # built at the first failure
        self.finish: Callable[[Any], None] | None = None  # may change each result in place

    def __call__(self, plain: object, overrule: Overrule | None = None) -> Any:
        """Raises `Unstorable`. If one of the program's own checks raises, `overrule` decides whether that counts."""
        try:
            loaded = self._run(self._validate, plain)
        except Unstorable as error:
            if overrule is None:
                raise
            loaded = self._overruled(plain, overrule, error)
        if self.finish is not None:
            self.finish(loaded)
        return loaded

    def _overruled(self, plain: object, overrule: Overrule, failure: Unstorable) -> Any:
        """`failure` stands unless a check is overruled, because a failed conversion may have removed a part of `plain`."""
        verdicts = []

        def decide(check: object, value: object, error: Exception) -> bool:
            verdicts.append(verdict := overrule(check, value, error))
            return verdict

        if self._lenient is None:
            self._lenient = self._compiled(
                lenient(self._node), [*self._definitions, *map(lenient, self._definitions)]
            )
        token = OVERRULE.set(decide)
        try:
            loaded = self._run(self._lenient, plain)
            if any(verdicts):
                return loaded
        except Unstorable:
            if any(verdicts):
                raise
        finally:
            OVERRULE.reset(token)
        raise failure

    def _compiled(self, node: Node, definitions: list[Node]) -> Any:
        from pydantic_core import SchemaValidator  # only programs with a model load pydantic

        if self._has_iterables:
            node, definitions = with_lists(node), list(map(with_lists, definitions))
        whole: Any = {"type": "definitions", "schema": node, "definitions": definitions}
        return SchemaValidator(whole, self._config).validate_python

    def _run(self, validate: Any, plain: object, extra: str | None = None) -> Any:
        try:
            return validate(plain, strict=False, by_alias=True, by_name=True, extra=extra)
        except Exception as error:  # users' validators may raise anything
            from pydantic_core import ValidationError

            if not isinstance(error, ValidationError):
                raise Unstorable(f"its validation raised {error!r:.300}") from error
            problems = error.errors(include_url=False)
        if extra is None and any(
            one["type"] in ("extra_forbidden", "unexpected_keyword_argument") for one in problems
        ):
            return self._run(validate, plain, "ignore")
        path, first = max(((_path(plain, one), one) for one in problems), key=lambda pair: len(pair[0]))
        found = (
            f" (found {type(first['input']).__name__})"
            if first["type"].endswith(("_type", "_parsing"))
            else ""
        )
        raise Unstorable(first["msg"] + found, path)


def _path(plain: Any, problem: Any) -> str:
    """A location without the names that pydantic gives to the choices of a union."""
    path = ""
    for index, step in enumerate(problem["loc"], 1):
        if (isinstance(plain, dict) and step in plain) or (
            isinstance(plain, list | tuple) and step in range(len(plain))
        ):
            plain = plain[step]
        elif problem["type"] != "missing" or index < len(problem["loc"]):
            continue
        path += f".{step}" if isinstance(step, str) and step.isidentifier() else f"[{step!r:.100}]"
    return path
