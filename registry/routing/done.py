"""The result of a method for which `await` is optional."""

from collections.abc import Coroutine, Generator
from typing import Any, NoReturn


class Done(Coroutine[Any, Any, None]):
    """A coroutine whose work is done already, so nobody has to await it."""

    __slots__ = ()

    def __await__(self) -> Generator[Any, Any, None]:
        yield from ()

    def send(self, value: Any, /) -> NoReturn:
        raise StopIteration

    def throw(self, error: Any, value: Any = None, traceback: Any = None, /) -> NoReturn:
        raise error

    def close(self) -> None:
        return
