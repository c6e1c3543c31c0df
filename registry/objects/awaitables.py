"""What `set_reminder` and `cancel_reminder` return. In a `Durable`, `await` is optional; elsewhere, it must not be forgotten."""

import inspect
from collections.abc import Awaitable, Callable
from typing import Any, ClassVar, Protocol, TypeVar

from quorate.registry.routing.done import Done

__all__ = ["Done", "WithModel", "coroutine_function"]

F = TypeVar("F", bound=Callable[..., Awaitable[None]])


def coroutine_function(method: F) -> F:
    """Mark a `def` that returns a coroutine, so that `unittest.mock` replaces it with a mock that can be awaited."""
    inspect.markcoroutinefunction(method)
    return method


class _Dataclass(Protocol):
    __dataclass_fields__: ClassVar[dict[str, Any]]


class _PydanticModel(Protocol):
    @property
    def model_fields_set(self) -> set[str]: ...


class WithModel(Protocol):
    """How type checkers recognise a `Durable[Model]`."""

    @property
    def state(self) -> _Dataclass | _PydanticModel: ...

    once_limit: ClassVar[int]
