"""The port through which an object reports what it does, while somebody watches it. `quorate/operations/stories/` implements it."""

from collections.abc import Callable
from typing import Any, Protocol

Ended = Callable[[BaseException | None], None]  # gets the error of a write, if any


class ObjectListener(Protocol):
    """No method raises, waits, or keeps an argument."""

    def loaded(self, parts: Any) -> None: ...

    def saves(self, changes: dict[bytes, bytes | None]) -> Ended: ...

    def checkpoints(self, state: object) -> Ended: ...

    def recognises_repeat(self) -> None:
        """The message in progress has run before, so it only gets the same answer."""

    def hands_over(self, state: object) -> None: ...

    def interrupted(self) -> None:
        """Its lease is lost."""

    def sets_reminder(self, method: str, arguments: bytes, when: str) -> None: ...

    def cancels_reminder(self, name: str) -> None: ...

    def posts(self, key: str, method: str, arguments: bytes, to: tuple[bytes, bytes]) -> None:
        """It adds a message to its outbox."""

    def answered(self, key: str, method: str, to: tuple[bytes, bytes], kind: int, body: bytes) -> None:
        """A message of its outbox has got an answer."""

    def undelivered(
        self, key: str, method: str, to: tuple[bytes, bytes], error_type: str, error: str
    ) -> None: ...
