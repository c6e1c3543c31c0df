"""Declared errors that are also a `RemoteError`.

Up to version 0.3, an error of `@raises` that was not exported reached its caller as a `RemoteError`, and programs catch it as
one. So it arrives as an instance of both. If it is exported explicitly, or by a class with a model, it has only its own type.
"""

from functools import lru_cache
from typing import Any, cast

from quorate.core.errors import RemoteError


class AlsoRemote(RemoteError):
    """The second base of such an error. Its own type comes first, so that its attributes and its text win."""

    def __init__(self, *args: object) -> None:
        self.args = args

    def __getattr__(self, name: str) -> Any:
        if name not in ("type_name", "text", "traceback_text"):
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")
        kind, cause = type(self), self.__cause__
        type_name = f"{kind.__module__}.{kind.__qualname__}"
        is_own = type(cause) is RemoteError and cause.type_name.endswith(kind.__qualname__)
        return getattr(cause if is_own else RemoteError(type_name, str(self)), name)

    def __reduce_ex__(self, protocol: object) -> tuple[Any, ...]:
        return rebuilt, (own_type(self), self.args, vars(self))


@lru_cache(maxsize=1000)
def also_remote(kind: type[Exception]) -> type[Exception]:
    """A subclass of `kind` and `RemoteError` with the name of `kind`. If it allows none, `kind` itself."""
    members = {"__module__": kind.__module__, "__qualname__": kind.__qualname__, "__doc__": kind.__doc__}
    bases: tuple[Any, ...] = cast(Any, kind), AlsoRemote
    try:
        return type(kind.__name__, bases, members)
    except Exception:  # noqa: BLE001 -- the user's __init_subclass__ may raise anything
        return kind


def own_type(error: BaseException) -> type:
    """The type of an error as it was raised."""
    return type(error).__bases__[0] if isinstance(error, AlsoRemote) else type(error)


def rebuilt(kind: type[Exception], args: Any, attributes: dict[str, Any]) -> Exception:
    """Create an exception without calling its `__init__`, which may take other arguments than it passes on."""
    error = kind.__new__(kind, *args)
    error.args = tuple(args)
    vars(error).update(attributes)
    return error
