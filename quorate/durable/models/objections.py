"""Decides when a check of the model is overruled: it may reject a new value, but never one that is stored.

A check such as "must be in the future" changes its verdict. If that failed the load, no method could remove the value.
"""

from collections.abc import Callable

from .flattener import flatten
from .unknown import UnknownFields
from .unstorable import Unstorable


class Objections:
    """Those of one message, against the stored values of one state."""

    __slots__ = ("_unknown", "known")

    def __init__(self, unknown: UnknownFields) -> None:
        self.known: set[tuple[int, str]] = set()
        self._unknown = unknown

    def to_stored(self, check: object, value: object, error: Exception) -> bool:
        """The `Overrule` of a load."""
        if (key := self._key(check, value)) is not None:
            self.known.add(key)
        name = getattr(check, "__qualname__", "a validator")
        self._unknown.warn_once(
            name,
            f"has a stored value that {name} now rejects: {error!r:.200}. The value is kept, so that a method can correct or "
            "remove it. If the rule depends on the time, check it in the method instead",
        )
        return True

    def is_known(self, check: object, value: object, validate_stored: Callable[[], None]) -> bool:
        """Whether the check also rejects an equal value that is stored. `validate_stored` reports to `to_stored`."""
        if (key := self._key(check, value)) is not None and key not in self.known:
            validate_stored()
        return key in self.known

    def _key(self, check: object, value: object) -> tuple[int, str] | None:
        """None if the check has seen a table, whose changed rows may be the cause."""
        try:
            return id(getattr(check, "__func__", check)), repr(flatten(value, self._unknown)[0])
        except Unstorable:
            return None
