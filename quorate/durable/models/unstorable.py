"""The errors for a value that cannot be stored in a model."""

from collections.abc import Generator
from contextlib import contextmanager

from quorate.core import EncodeError, TooLarge
from quorate.core.values.text import without_keys

NOT_SAVED = "cannot be stored, so it was not saved"


class StateEncodeError(EncodeError):
    """A method has put an invalid value into its state. `RemoteError` knows by this module's name that no write is in doubt."""


class StateTooLarge(TooLarge):
    """Like `StateEncodeError`, for a value over the size limit."""


class Unstorable(Exception):
    """Says why a part of a value cannot be stored. Each container around the part adds its step to `path`."""

    def __init__(self, why: str, path: str = "") -> None:
        super().__init__(why)
        self.path = path
        self._shown = without_keys(path)

    def within(self, step: str) -> None:
        self.path, self._shown = step + self.path, without_keys(step) + self._shown

    @classmethod
    @contextmanager
    def below(cls, step: str) -> Generator[None]:
        try:
            yield
        except Unstorable as error:
            error.within(step)
            raise

    def at(self, place: str) -> EncodeError:
        shown = without_keys(place) + self._shown
        return StateEncodeError(f"{shown:.300} {NOT_SAVED}: {self}", place + self.path)
