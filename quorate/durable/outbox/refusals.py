"""`@on_refused`: how a sender learns that a message of its outbox has ended with a declared error."""

from collections.abc import Callable
from dataclasses import dataclass
from inspect import getattr_static, isasyncgenfunction, isfunction, isgeneratorfunction
from typing import Any, TypeVar

from quorate.core import ConfigError, Ref
from quorate.core.distribution.call_results import needs_no_export
from quorate.core.runtime.signatures import signature
from quorate.core.values.annotations import TypeSearch
from quorate.core.values.exports import Exports


@dataclass(frozen=True, slots=True)
class Refused:
    """A message of `Ref.after_save` whose method has raised the declared `error`. `key` is its `delivery_key`."""

    to: Ref[Any]
    method: str
    args: tuple[Any, ...]
    kwargs: dict[str, Any]
    error: Exception
    key: str


Hook = Callable[[Any, Refused], object]
F = TypeVar("F", bound=Hook)


def on_refused(method: F) -> F:
    """Mark the method of a `Durable` that is called when a receiver refuses one of its messages with a declared error.

        @quorate.on_refused
        def refund(self, refused: quorate.Refused) -> None:
            self.state.cents += refused.args[0]

    It is one transaction with the removal of that message, so it has its effect once. If it raises, it is repeated, and later
    messages to that receiver wait. An entity that has retired starts anew for it. The sender's node has to export the types of
    the arguments and of the error, or the receiver's class; otherwise `after_save` raises.

    Without such a method, or if the sender is a retired singleton or a deleted entity, the refusal is logged, and the message
    stays in the outbox until an operator retries or drops it.
    """
    if not isfunction(method) or isasyncgenfunction(method) or isgeneratorfunction(method):
        raise TypeError(f"@on_refused is for a `def` or `async def` method, not {method!r:.100}")
    try:
        signature(method).bind(None, None)
    except TypeError:
        raise TypeError(f"{method.__qualname__} must take (self, refused: quorate.Refused)") from None
    method.__dict__["_quorate_on_refused"] = True
    return method  # pyright: ignore[reportReturnType]  # the check has narrowed it


def require_readable_errors(exports: Exports, method: Any) -> None:
    """Raise `ConfigError` if, after a restart, a hook would get a `RemoteError` instead of an error that `method` declares."""
    declared = TypeSearch().add_errors(method)
    if names := [
        one.__qualname__ for one in declared if exports.is_transient(one) and not needs_no_export(one)
    ]:
        raise ConfigError(
            f"after a restart, @on_refused could not read the errors of {method.__qualname__}, so nothing was sent. "
            f"Add {', '.join(names)} to the exports of the sender's nodes"
        )


def hook_of(kind: type) -> Hook | None:
    """The hook of a class. A method that overrides it need not be marked again."""
    members = [one for base in kind.__mro__ for one in vars(base).items() if isfunction(one[1])]
    marked = {name for name, member in members if hasattr(member, "_quorate_on_refused")}
    names = sorted(name for name in marked if isfunction(getattr_static(kind, name)))
    if len(names) > 1:
        raise TypeError(
            f"{kind.__qualname__} has @on_refused on {' and '.join(names)}; keep one, and look at refused.method in it"
        )
    return getattr(kind, names[0]) if names else None
