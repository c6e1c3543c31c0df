"""What `set_reminder` and `cancel_reminder` return. With a model, `await` is optional; without one, it must not be forgotten."""

from collections.abc import Awaitable, Callable, Coroutine, Generator
from typing import Any, ClassVar, NoReturn, Protocol


class _Dataclass(Protocol):
    __dataclass_fields__: ClassVar[dict[str, Any]]


class _PydanticModel(Protocol):
    @property
    def model_fields_set(self) -> set[str]: ...


class WithModel(Protocol):
    """How type checkers recognise a `Durable[Model]`."""

    @property
    def state(self) -> _Dataclass | _PydanticModel: ...

    def _quorate_loaded(self) -> object: ...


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


class Awaited:
    """Work that begins when `run()` is awaited. If that is dropped instead, `forgotten` is called."""

    __slots__ = ("_begun", "_forgotten", "_work")

    def __init__(self, work: Callable[[], Awaitable[None]], forgotten: Callable[[], None]) -> None:
        self._work = work
        self._forgotten = forgotten
        self._begun = False

    async def run(self) -> None:
        self._begun = True
        await self._work()

    def __del__(self) -> None:
        if not self._begun:
            self._forgotten()
