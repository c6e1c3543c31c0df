"""The names and groups of one application, apart from those of others in the same cluster.

A namespace is a prefix: "ledger" in the namespace "billing" is "billing::ledger" for the command line, and for code that uses no
namespace. It prevents collisions, and is no protection against a program that wants to look.
"""

import re
from dataclasses import replace
from typing import Any, TypeVar

from quorate.core import ConfigError, Ref

from .names.registration import Name
from .names.registry import Registry
from .objects.singleton import Singleton
from .records.keys import qualified
from .singletons.service import Singletons

S = TypeVar("S", bound=Singleton[Any])


class Namespace:
    """Has `registry`, `groups`, `named` and `singleton` as a `Node` does, for the names of one application.

    `name` has up to 64 letters, digits, "_", "." and "-". Raises `ConfigError`.
    """

    def __init__(self, name: str, registry: Registry, singletons: Singletons) -> None:
        if not isinstance(name, str) or not re.fullmatch(r"[\w.-]{1,64}", name):
            raise ConfigError(
                f'a namespace must have 1 to 64 letters, digits, "_", "." or "-", not {name!r:.100}'
            )
        self.name = name
        self.registry = registry.lowlevel.in_namespace(name)
        self.groups = registry.lowlevel.groups.in_namespace(name)
        self.named = self.registry.named
        self._singletons = singletons

    async def singleton(self, name: Name[S], *, timeout_s: float | None = None) -> Ref[S]:
        """See `Node.singleton`. The singleton's own `name` is the full one."""
        return await self._singletons.get(self.full_name(name), timeout_s=timeout_s)

    def full_name(self, name: Name[S]) -> Name[S]:
        """The name outside of the namespace, for the methods of `node.singletons`."""
        return replace(name, key=qualified(self.name, name.key))
