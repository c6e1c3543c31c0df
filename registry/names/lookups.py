"""Finding out who owns a name, in either scope."""

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, TypeVar, overload

from quorate.consensus import Cached
from quorate.core import ConfigError, GenServer, ProcessNode, Ref, timeout
from quorate.registry.groups.changes import Changes
from quorate.registry.records.keys import NAMES, encode_prefix, qualified, unqualified

from .available import AvailableNames
from .name_ref import Address, NameRef, NameRouter, Names
from .registration import Entry, Name, Scope, key_of, scope_of, term_of
from .strong import StrongNames

S = TypeVar("S", bound=GenServer)

SLICE = 500  # records decoded in one turn of the loop: a few milliseconds
PAGE_LIMIT = 1000


@dataclass(frozen=True, slots=True)
class Page:
    """Some names, in the order of their bytes. Pass `after` to get the next page; if it is None, there is none."""

    entries: list[Entry]
    after: bytes | None


class Lookups:
    """The read-only part of `Registry`."""

    def __init__(
        self, node: ProcessNode, strong: StrongNames, available: AvailableNames, router: NameRouter
    ) -> None:
        self._node = node
        self._kernel = node.kernel
        self._strong = strong
        self._available = available
        self._scopes: Mapping[Scope, Names] = router.scopes
        self._router = router
        self._namespace = ""

    @overload
    async def whereis(self, name: Name[S], *, timeout_s: float | None = None) -> Ref[S] | None: ...
    @overload
    async def whereis(
        self, name: object, *, scope: Scope | None = None, timeout_s: float | None = None
    ) -> Ref[Any] | None: ...
    async def whereis(
        self, name: object, *, scope: Scope | None = None, timeout_s: float | None = None
    ) -> Ref[Any] | None:
        """Return the process that has the name, or None. Never returns a process known to be dead.

        For a strong name this is linearizable, and raises `NoQuorum`. If this node knows no owner of an available name, it asks
        the nodes that it can reach, and waits up to half a second for them.
        """
        entry = await self.lookup(name, scope=scope, timeout_s=timeout_s)
        return None if entry is None else Ref(self._kernel, entry.pid)

    async def lookup(
        self, name: object, *, scope: Scope | None = None, timeout_s: float | None = None
    ) -> Entry | None:
        """Like `whereis`, but with the fence and the metadata."""
        scope, key = self._address(name, scope)
        return self._unqualified(await self._scopes[scope].lookup(key, timeout_s))

    @overload
    def peek(self, name: Name[S]) -> Cached[Ref[S] | None]: ...
    @overload
    def peek(self, name: object, *, scope: Scope | None = None) -> Cached[Ref[Any] | None]: ...
    def peek(self, name: object, *, scope: Scope | None = None) -> Cached[Ref[Any] | None]:
        """Return the owner according to this node's copy, and the maximum age of that copy in seconds (available scope: inf)."""
        strong = self._strong
        text = (
            name if type(name) is str and scope is None and not self._namespace else self._text(name, scope)
        )
        known = strong.refs.get(text)
        if known is not None and not self._kernel.has_ended(known.pid):
            return _cached((known, strong.age_s()))
        scope, key = self._address(name, scope)
        names = self._scopes[scope]
        owner = names.peek_owner(key)
        ref: Ref[Any] | None = None if owner is None else Ref(self._kernel, owner)
        if text is not None and ref is not None:
            strong.refs[text] = ref
        return Cached(ref, names.age_s())

    @overload
    async def wait_for(self, name: Name[S], *, timeout_s: float | None = None) -> Ref[S]: ...
    @overload
    async def wait_for(
        self, name: object, *, scope: Scope | None = None, timeout_s: float | None = None
    ) -> Ref[Any]: ...
    async def wait_for(
        self, name: object, *, scope: Scope | None = None, timeout_s: float | None = None
    ) -> Ref[Any]:
        """Wait until the name has an owner, also through a time without a majority.

        Raises `TimeoutError` after `timeout_s` seconds (default: never), and `StoreStopped` if the node closes.
        """
        address = self._address(name, scope)
        try:
            async with timeout(self._kernel.clock, timeout_s):
                return Ref(self._kernel, (await self._router.wait_for(address)).pid)
        except TimeoutError:
            raise TimeoutError(
                f"no owner of the name {term_of(name)!r} was found within {timeout_s:g} s"
            ) from None

    @overload
    def named(self, name: Name[S]) -> NameRef[S]: ...
    @overload
    def named(self, name: object, *, scope: Scope | None = None) -> NameRef[Any]: ...
    def named(self, name: object, *, scope: Scope | None = None) -> NameRef[Any]:
        """Return a reference that follows the owner of a name. The name need not have one yet.

        A message is delivered only to a process whose claim is valid at that moment. While there is none, a call waits, and
        raises `NoProcess` or `NotConnected` at its timeout; nothing has happened then. If the owner exits, cannot be reached
        or does not reply during the call, it raises an `OutcomeUnknown`. Only `@idempotent` methods are called again then.

        A cast is delivered at most once. It waits for an owner as long as a call does by default, and is then dropped and logged.
        """
        if isinstance(name, Name) and hasattr(name.kind, "take_over"):
            raise ConfigError(
                f"{name.kind.__name__} is a singleton: get its reference with `await node.singleton(name)`"
            )
        return self._router.ref(self._address(name, scope))

    async def names(
        self, prefix: str = "", *, scope: Scope = "strong", timeout_s: float | None = None
    ) -> list[Entry]:
        """All text names that begin with `prefix`; for "", all names of any type. Strong ones: linearizable, and sorted."""
        names: Any = self._scopes[scope_of(None, scope)]
        items, _ = await names.snapshot(self._prefix(prefix), timeout_s)
        entries: list[Entry] = []
        for count, (_, item) in enumerate(items, 1):
            if (entry := self._unqualified(names.living(item))) is not None:
                entries.append(entry)
            if count % SLICE == 0:
                await asyncio.sleep(0)
        return entries

    def peek_names(self, prefix: str = "", *, scope: Scope = "strong") -> Cached[list[Entry]]:
        """Like `names`, from this node's copy."""
        names = self._scopes[scope_of(None, scope)]
        return Cached(
            [self._unqualified(entry) for entry in names.peek_all(self._prefix(prefix))], names.age_s()
        )

    async def page(
        self,
        prefix: str = "",
        *,
        after: bytes | None = None,
        limit: int = 100,
        scope: Scope = "strong",
        timeout_s: float | None = None,
    ) -> Page:
        """Like `names`, but at most `limit` (up to 1,000) names: the first ones, or those after an earlier page.

        A name that exists during the whole listing is on exactly one page. A page may be short although there is another.
        """
        if not 1 <= limit <= PAGE_LIMIT:
            raise ConfigError(f"limit must be from 1 to {PAGE_LIMIT}, not {limit}")
        names: Any = self._scopes[scope_of(None, scope)]
        items = await names.page(self._prefix(prefix), after or b"", limit + 1, timeout_s)
        entries = [
            self._unqualified(entry) for _, item in items[:limit] if (entry := names.living(item)) is not None
        ]
        return Page(entries, items[limit - 1][0] if len(items) > limit else None)

    def watch(self, prefix: str = "", *, scope: Scope = "strong") -> Changes[Entry]:
        """The names that begin with `prefix`, and then each registration, change of metadata and removal. See `Changes`.

        For each name, the `before` of a change is the `now` of the one before it. If the reader is over 10,000 changes behind,
        or the node was cut off, several changes of a name may be reported as one. Entering may raise `NoQuorum`.
        """
        names: Any = self._scopes[scope_of(None, scope)]
        head = self._prefix(prefix)
        return Changes(
            names.watchers,
            head,
            partial(names.snapshot, head),
            lambda item: self._unqualified(names.entry(item)),
        )

    def _address(self, name: object, scope: Scope | None) -> Address:
        return scope_of(name, scope), key_of(name, self._namespace)

    def _text(self, name: object, scope: Scope | None) -> str | None:
        """The full text of a strong name, if it has one."""
        term = qualified(self._namespace, term_of(name)) if scope_of(name, scope) == "strong" else None
        return term if type(term) is str else None

    def _prefix(self, prefix: str) -> bytes:
        return NAMES + encode_prefix(prefix, self._namespace)

    @overload
    def _unqualified(self, entry: Entry) -> Entry: ...
    @overload
    def _unqualified(self, entry: Entry | None) -> Entry | None: ...
    def _unqualified(self, entry: Entry | None) -> Entry | None:
        """With the name that it has in this namespace."""
        if entry is None or not self._namespace:
            return entry
        return replace(entry, name=unqualified(self._namespace, entry.name))


_cached = partial(tuple.__new__, Cached)  # twice as fast as the constructor of a named tuple
