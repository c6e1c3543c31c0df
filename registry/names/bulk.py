"""Registers many names: in groups that need one transaction each, several groups at a time."""

import asyncio
from collections.abc import Iterator, Mapping
from typing import cast

from quorate.consensus import NoQuorum, OutcomeUnknown
from quorate.core import QuorateError, slices

from .claim import Claim
from .name_ref import Address, Names
from .registration import RegistrationRequest, Scope
from .strong import GROUP

UNDER_WAY = 16  # groups

Prepared = tuple[Address, RegistrationRequest] | QuorateError  # or why it cannot be registered
Result = Claim | QuorateError


class BulkRegistration:
    """One call of `Registry.register_many`."""

    def __init__(
        self,
        scopes: Mapping[Scope, Names],
        wanted: Iterator[Prepared],
        timeout_s: float | None,
        *,
        replace: bool,
    ) -> None:
        self._scopes = scopes
        self._replace = replace
        self._groups = slices(wanted, GROUP)
        self._taking = asyncio.Lock()
        self._timeout_s = timeout_s
        self._results: list[Result | None] = []
        self._outage: NoQuorum | None = None

    async def run(self) -> list[Result]:
        workers = [asyncio.ensure_future(self._work()) for _ in range(UNDER_WAY)]
        try:
            await asyncio.gather(*workers)
        finally:
            for worker in workers:
                worker.cancel()
        return cast("list[Result]", self._results)

    async def _work(self) -> None:
        while group := await self._next_group():
            by_scope: dict[Scope, dict[int, tuple[bytes, RegistrationRequest]]] = {}
            for index, one in enumerate(group, len(self._results)):
                if isinstance(one, QuorateError):
                    self._results.append(one)
                else:
                    self._results.append(None)
                    (scope, key), asked = one
                    by_scope.setdefault(scope, {})[index] = key, asked
            for scope, wanted in by_scope.items():
                await self._register(scope, wanted)

    async def _next_group(self) -> list[Prepared]:
        """The workers take turns, so that each turn of the loop prepares one group."""
        async with self._taking:
            return await anext(self._groups, [])

    async def _register(self, scope: Scope, wanted: dict[int, tuple[bytes, RegistrationRequest]]) -> None:
        names = self._scopes[scope]
        results: list[Result | None] = [self._outage] * len(wanted)
        if self._outage is None or scope == "available":
            try:
                register = names.replace_group if self._replace else names.register_free
                results = await register(list(wanted.values()), self._timeout_s)
            except QuorateError as error:
                results = [error] * len(wanted)
        rest = []
        for (index, (key, asked)), result in zip(wanted.items(), results, strict=True):
            if result is None:
                rest.append(self._register_one(names, index, key, asked))
            else:
                self._ended(index, result)
        await asyncio.gather(*rest)

    async def _register_one(self, names: Names, index: int, key: bytes, asked: RegistrationRequest) -> None:
        register = names.replace if self._replace else names.register
        try:
            self._ended(index, await register(key, asked, self._timeout_s))
        except QuorateError as error:
            self._ended(index, error)

    def _ended(self, index: int, result: Result) -> None:
        self._results[index] = result
        if self._outage is None and isinstance(result, NoQuorum | OutcomeUnknown):
            self._outage = NoQuorum(f"this name was not tried, because an earlier one has failed: {result}")
