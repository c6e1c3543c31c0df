"""Ends the claims of a node under a prefix at a given rate, so that its devices reconnect one by one. See `Registry.drain`."""

import math
from collections.abc import Mapping
from typing import Protocol

from quorate.core import Clock, sleep, slices

from .claim import Claim
from .registration import Scope

SLICE = 1000  # claims examined in one turn of the loop
BURST = 100  # claims ended in one turn of the loop, whatever the rate


class Drainable(Protocol):
    """A scope."""

    def occupied(self) -> list[Claim]:
        """The claims of this node, the oldest first, and those that wait to be regained."""
        ...

    async def count(self, prefix: bytes, timeout_s: float | None = None) -> int: ...

    def evict(self, claim: Claim) -> bool:
        """End a claim, and tell its process. Returns False if it had ended before."""
        ...


class Drain:
    """One call. It works in passes, because the names change meanwhile."""

    def __init__(self, scopes: Mapping[Scope, Drainable], clock: Clock, prefix: bytes, per_s: float) -> None:
        self._scopes = scopes
        self._clock = clock
        self._prefix = prefix
        self._pause_s = 1 / per_s
        self._due = clock.monotonic()
        self.ended = 0

    async def run(self, among: int | None) -> int:
        """Return how many claims it has ended. A pass that has not helped is the last one, because the devices come back."""
        before, share = math.inf, 0
        while True:
            claims = await self.claims()
            if among is not None:  # the count lacks the devices that are on their way
                share = max(share, math.ceil(await self.total(claims) / among))
            excess = len(claims) - share
            if not 0 < excess < before:
                return self.ended
            before = excess
            await self.evict(claims, excess)

    async def claims(self) -> list[Claim]:
        found: list[Claim] = []
        for names in self._scopes.values():
            async for some in slices(names.occupied(), SLICE):
                found += [
                    claim for claim in some if claim.key.startswith(self._prefix) and not claim.of_block
                ]
        return found

    async def total(self, claims: list[Claim]) -> int:
        """The names in the whole cluster, in the scopes of these `claims`. Raises `NoQuorum`."""
        scopes = sorted({claims[0].scope, claims[-1].scope}) if claims else []
        return sum([await self._scopes[scope].count(self._prefix) for scope in scopes])

    async def evict(self, claims: list[Claim], excess: int) -> None:
        goal = self.ended + excess
        async for some in slices(claims, BURST):
            for claim in some:
                await self._wait_for_turn()
                if self._scopes[claim.scope].evict(claim):
                    self.ended += 1
                    self._due += self._pause_s
                    if self.ended == goal:
                        return

    async def _wait_for_turn(self) -> None:
        """After a stall of the loop, it catches up by one burst at most."""
        now = self._clock.monotonic()
        self._due = max(self._due, now - min(BURST * self._pause_s, 0.1))
        if self._due > now:
            await sleep(self._clock, self._due - now)
