"""Versions of a state. A class with a `state_version` stores it with each state, and upgrades states of earlier versions."""

from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from inspect import isawaitable
from math import inf
from typing import Any, Generic, TypeVar

from quorate.core import DecodeError

State = TypeVar("State")


@dataclass(frozen=True, slots=True)
class Versioned(Generic[State]):
    """A state, and the `state_version` of the class that has written it: the argument of `upgrade`."""

    state: State
    version: int


def require_readable(kind: Any, version: int) -> None:
    """Raise `DecodeError` for the version of a later class. This one would misread the state, and then overwrite it."""
    own = kind.state_version
    if version > own:
        raise DecodeError(
            f"the state has version {version}, but {kind.__qualname__}.state_version is {own} on this node; deploy the later version"
        )


def rollback_time(kind: Any) -> float:
    """The `roll_back_before` of a `Durable` class, in seconds since the epoch. Raises `TypeError` if it is invalid."""
    text = kind.roll_back_before
    if text is None:
        return -inf
    with suppress(TypeError, ValueError):
        time = datetime.fromisoformat(text)
        if time.tzinfo is not None:
            return time.timestamp()
    raise TypeError(
        f'{kind.__qualname__}.roll_back_before must be a string with a time and a zone, such as "2026-01-31T14:00:00Z", not {text!r:.100}'
    )


def version_of(stored: object) -> int:
    return stored.version if type(stored) is Versioned else 0


def marked(server: Any, state: object) -> object:
    """The state as it is stored."""
    version = server._quorate_description.checkpoint_version
    return Versioned(state, version) if version and state is not None else state


def unmarked(stored: object) -> object:
    return stored.state if type(stored) is Versioned else stored


async def upgraded(server: Any, stored: object) -> Any:
    """The state for this version of the class. Raises `DecodeError`, and what `upgrade` raises."""
    version = version_of(stored)
    require_readable(type(server), version)
    state = unmarked(stored)
    if (
        state is None
        or version >= server._quorate_description.checkpoint_version
        or not hasattr(server, "upgrade")
    ):
        return state
    result = server.upgrade(Versioned(state, version))
    return await result if isawaitable(result) else result
