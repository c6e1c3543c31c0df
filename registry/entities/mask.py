"""Hides the secrets in encoded values, as the `repr` of the decoded values would: a `SecretStr`, and a field with `repr=False`."""

from dataclasses import dataclass
from typing import Any

from quorate.core.values.message_types import MessageTypes
from quorate.registry.models.mentions import is_secret, without_repr

STARS = "**********"


@dataclass(frozen=True, slots=True)
class Mask:
    """A message names its `types`. The content of one that this node does not know is hidden, because it may be a secret.

    A state with a model names none, so its secret fields are known by their `names`.
    """

    types: MessageTypes
    names: frozenset[str] = frozenset()

    def decode(self, data: bytes) -> Any:
        """Like `plain_value`."""
        from .contents import plain_value

        return self._hide(plain_value(data))

    def _hide(self, value: Any) -> Any:
        if isinstance(value, list):
            return list(map(self._hide, value))
        if not isinstance(value, dict):
            return value
        hidden = self.names
        if isinstance(name := value.get("$type"), str) and not name.startswith("extension "):
            kind = self.types.class_named(name)
            hidden = frozenset(without_repr(kind))
            if kind is None or is_secret(kind) or (hidden and self.types.registration(kind)):
                hidden = frozenset(value) - {"$type"}
        return {key: STARS if key in hidden else self._hide(part) for key, part in value.items()}
