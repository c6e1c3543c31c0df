"""Recognizes a typed name whose class is certainly not that of the singleton.

A base class and a subclass pass. So does a class that may be the successor of the recorded one, or that this node cannot compare with it.
"""

from collections.abc import Iterator

from quorate.core import Exports, GenServer
from quorate.registry.errors import SingletonConflict
from quorate.registry.records.declarations import given_name
from quorate.registry.records.directory import Directory
from quorate.registry.records.singleton_records import SingletonSpec

CURE = "If you mean that singleton, pass its name with its own class, or without a class"


def check_class(exports: Exports, directory: Directory, want: SingletonSpec, kind: type) -> None:
    """Raises `SingletonConflict`."""
    if is_unrelated(exports, directory, want, kind):
        raise SingletonConflict(
            f"the singleton {want.key!r} is a {want.kind}, not a {exports.known_as(kind)}; nothing happened. {CURE}"
        )


def is_unrelated(exports: Exports, directory: Directory, want: SingletonSpec, kind: type) -> bool:
    if not (isinstance(kind, type) and issubclass(kind, GenServer)):
        return False
    asked = exports.known_as(kind)
    # The record of a loop may name an earlier function.
    if asked == want.kind or given_name(kind) == want.key:
        return False
    if isinstance(exported := exports.startable(want.kind), type):
        recorded = [exported]
    elif any(want.kind in one.exports and asked in one.exports for one in directory.members.values()):
        recorded = [one for one in _subclasses(GenServer) if exports.known_as(one) == want.kind]
    else:
        return False
    return bool(recorded) and not any(one in kind.__mro__ or kind in one.__mro__ for one in recorded)


def _subclasses(kind: type[object]) -> Iterator[type]:
    for one in kind.__subclasses__():
        yield one
        yield from _subclasses(one)
