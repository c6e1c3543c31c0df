"""Hides the secrets in encoded values, as the `repr` of the decoded values would: a `SecretStr`, and a field with `repr=False`."""

from dataclasses import dataclass
from functools import reduce
from typing import Any

from quorate.core.values.message_types import MessageTypes, is_secret
from quorate.durable.models.declared import Node, Types
from quorate.durable.models.mentions import without_repr

STARS = "**********"


@dataclass(frozen=True, slots=True)
class Mask:
    """A message names its `types`. The content of one that this node does not know is hidden, because it may be a secret.

    A state with a `model` names none, so its secret fields are known by their `names`. A stored field that the model lacks is
    hidden too, because another version of the model may declare it as a secret.
    """

    types: MessageTypes
    names: frozenset[str] = frozenset()
    model: Types | None = None

    def hides(self, *path: str) -> bool:
        """Whether to hide a whole field of the state, or one of its rows."""
        return not self.names.isdisjoint(path) or self._declared(path) == []

    def decode(self, data: bytes, *path: str) -> Any:
        """Like `plain_value`. A part of a state has a `path`, as in `hides`."""
        from .contents import plain_value

        return self._hide(plain_value(data), self._declared(path))

    def _declared(self, path: tuple[str, ...]) -> list[Node] | None:
        """The schemas of a part, or None if no model applies."""
        return reduce(self.model.members, path, [self.model.root]) if self.model and path else None

    def _hide(self, value: Any, nodes: list[Node] | None) -> Any:
        if nodes == []:
            return STARS
        if isinstance(value, list):
            return [self._hide(one, nodes) for one in value]
        if not isinstance(value, dict):
            return value
        hidden = self.names
        if isinstance(name := value.get("$type"), str) and not name.startswith("extension "):
            kind = self.types.class_named(name)
            hidden = without_repr(kind)
            if kind is None or is_secret(kind) or (hidden and self.types.registration(kind)):
                hidden = frozenset(value) - {"$type"}
        model = None if "$type" in value or "$bytes" in value else self.model
        return {
            key: STARS
            if key in hidden
            else self._hide(part, model.members(nodes, key) if model and nodes else None)
            for key, part in value.items()
        }
