"""Finds the singleton or the entity that an operator has named."""

from collections.abc import Awaitable, Callable

from quorate.registry import NotASingleton, Singletons
from quorate.registry.records.addresses import Address
from quorate.registry.records.directory import Directory
from quorate.registry.records.keys import encode_name, entities_partition
from quorate.registry.records.literals import key_in

from .typed_names import name_meant

Target = tuple[str | None, bytes]
"""The identity of a class and the encoded key of an entity, or None and the encoded name of a singleton."""


async def target_meant(
    singletons: Singletons, identity: Callable[[object], Awaitable[str]], kind: str | None, text: str
) -> Target:
    """The object for what was typed. `identity` finds the class. Raises `NotASingleton`."""
    if kind is not None:
        return await identity(kind), key_in(text)

    async def exists(name: object) -> bool:
        return singletons.status_of(name) is not None

    name = encode_name(await name_meant(text, exists))
    if singletons.lowlevel.survey.directory.spec(name) is None:
        raise NotASingleton(f"there is no singleton {text}. For an entity, give its class and its key")
    return None, name


def address_of(directory: Directory, target: Target) -> Address:
    kind, name = target
    if kind is not None:
        return entities_partition(kind, name), name
    partition = None if (spec := directory.spec(name)) is None else spec.partition(name)
    return (name, b"") if partition is None else (partition, name)
