"""`PartlySet`: the plain data of a pydantic model in which some fields were not set explicitly."""

from collections.abc import Iterable
from typing import Any


class PartlySet(dict[str, Any]):
    """All fields, by name. It is encoded as a message without a name, whose third member has the positions of the unset fields."""

    __slots__ = ("_defaults",)
    _defaults: dict[str, Any]

    @classmethod
    def of(cls, fields: dict[Any, Any], unset: Iterable[str]) -> dict[str, Any]:
        """Returns `fields` itself if all of them are set."""
        if not (defaults := {name: fields[name] for name in unset if name in fields}):
            return fields
        new = cls(fields)
        new._defaults = defaults
        return new

    @classmethod
    def from_body(cls, body: list[Any]) -> dict[str, Any]:
        """Also reads the message of an exported model, which has names instead of positions."""
        fields, listed = body[1], set(body[2] if len(body) > 2 else ())
        return cls.of(fields, [name for at, name in enumerate(fields) if at in listed or name in listed])

    def body(self) -> list[Any]:
        unset = set(unset_in(self))
        return ["", dict(self), [at for at, name in enumerate(self) if name in unset]]


def unset_in(fields: dict[str, Any]) -> list[str]:
    """A field counts as set once it has got another value, as from `upgrade`."""
    defaults = getattr(fields, "_defaults", {})
    return [name for name, one in defaults.items() if name in fields and fields[name] in (one,)]
