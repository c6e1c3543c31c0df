"""How the page shows the names of singletons, jobs, entities and processes, and identifies them."""

from hashlib import blake2b
from typing import Any

HIDDEN = "(hidden)"
KNOWN_LIMIT = 10_000  # hidden ids that can be looked up


class Names:
    """With a `secret`, each name is replaced by an alias from which it cannot be guessed, and texts that may quote one are hidden."""

    def __init__(self, secret: bytes | None = None) -> None:
        self.hidden = secret is not None
        self._secret = secret or b""
        self._known: dict[str, bytes] = {}

    def shown(self, name: str | None) -> str | None:
        """The alias, or else the name in a form that can be typed."""
        if name is None:
            return None
        if self.hidden:
            return f"#{self._digest(name.encode())[:8]}"
        return name if name.isprintable() else repr(name)[1:-1]

    def text(self, text: Any) -> Any:
        return HIDDEN if self.hidden and text else text

    def id_of(self, encoded: bytes) -> str:
        if not self.hidden:
            return encoded.hex()
        self._known.pop(alias := self._digest(encoded), None)
        self._known[alias] = encoded
        if len(self._known) > KNOWN_LIMIT:
            del self._known[next(iter(self._known))]
        return alias

    def encoded(self, id: str) -> bytes | None:
        """The inverse of `id_of`, or None."""
        if self.hidden:
            return self._known.get(id)
        try:
            return bytes.fromhex(id) or None
        except ValueError:
            return None

    def _digest(self, data: bytes) -> str:
        return blake2b(data, key=self._secret, digest_size=12).hexdigest()
