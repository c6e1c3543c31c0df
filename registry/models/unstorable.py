"""The error for a value that does not fit its model, which collects the value's path."""

from collections.abc import Generator
from contextlib import contextmanager

from quorate.core import EncodeError


class Unstorable(Exception):
    """Says why a part of a value cannot be stored. Each container around the part adds its step to `path`."""

    def __init__(self, why: str, path: str = "") -> None:
        super().__init__(why)
        self.path = path

    def within(self, step: str) -> None:
        self.path = step + self.path

    @classmethod
    @contextmanager
    def below(cls, step: str) -> Generator[None]:
        try:
            yield
        except Unstorable as error:
            error.within(step)
            raise

    def at(self, place: str) -> EncodeError:
        path = place + self.path
        return EncodeError(f"{path:.300} cannot be stored, so nothing was changed: {self}", path)
