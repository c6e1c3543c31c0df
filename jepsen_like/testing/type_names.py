"""Refuses two versions of an application that know one type under two names, because each version has its own module.

A real deploy usually keeps the module, and with it the name. But it may also move the type, so only the user can tell which it is.
"""

from quorate.core import ConfigError, Exports
from quorate.core.values.exports import runs_as
from quorate.registry.objects.singleton import Singleton, state_types


def require_same_names(old: Exports, new: Exports) -> None:
    """Raise `ConfigError` if the versions have types with the same name in Python, and no name in common in the cluster."""
    old_types, new_types = types_of(old), types_of(new)
    gone = {name: kind for name, kind in old_types.items() if not _shares_a_name(kind, old_types, new_types)}
    added = dict.fromkeys(
        kind for kind in new_types.values() if not _shares_a_name(kind, new_types, old_types)
    )
    lines = [
        f"    NEXT.export({kind.__module__}.{kind.__qualname__}, name={name!r})"
        for kind in added
        for name, former in gone.items()
        if former.__qualname__ == kind.__qualname__ and name == old.known_as(former)
    ]
    if lines:
        raise ConfigError(
            "upgrade_to: some types have another name than in exports, because their module differs. A real deploy keeps "
            "the name. Give each its old name, and add NEXT to upgrade_to:\n"
            "    NEXT = quorate.Exports()\n" + "\n".join(lines) + "\n"
            "If your deploy does move or replace a type, write formerly=[...] in place of name=..."
        )


def _shares_a_name(kind: type, own: dict[str, type], other: dict[str, type]) -> bool:
    return any(name in other for name, one in own.items() if one is kind)


def types_of(exports: Exports) -> dict[str, type]:
    """Return the types of states and messages, by each of their names."""
    kinds: list[object] = [*exports.exported, *exports.declared_types().values()]
    for server in exports.servers().values():
        if issubclass(server, Singleton):
            kinds += state_types(server)
    found: dict[str, type] = {}
    for kind in kinds:
        if not isinstance(kind, type) or runs_as(kind):
            continue
        if exports.registration(kind) is None and exports.conversion(kind) is None:  # those have no fields
            names = exports.names_of(kind) if exports.is_explicit(kind) else [exports.known_as(kind)]
            found |= dict.fromkeys(names, kind)
    return found
