"""Decides how many claims each node ends in each second of `quorate shed`.

A device whose claim has ended dials any gateway, possibly the same one. So the work has rounds: end the excess, wait for the
devices, and count again.
"""

import asyncio
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from quorate.core import Clock, ConfigError, QuorateError, RemoteError, sleep
from quorate.operations.local_client import Client

STEP_S = 1.0
REQUEST_S = 15.0  # for a step, or a count that waits for the store
RETURN_S = 2.0, 30.0  # the shortest and the longest wait for the devices
TOLERANCE = 1.1  # times the share; the last few devices would cost the most reconnects
LUCK = 16  # devices that should have reached the emptiest node by chance, before the rounds are judged


@dataclass(slots=True)
class Gateway:
    """A node and its claims. It has a `client` unless it has a `problem`. None means that a number is not known."""

    node: str
    client: Client | None = None
    problem: QuorateError | None = None
    had: int | None = None
    ended: int = 0
    left: int | None = None
    total: int = 0  # in the cluster


class Shedding:
    """One run of the command. A node that fails is left out from then on."""

    def __init__(
        self, clock: Clock, gateways: Sequence[Gateway], prefix: str, per_s: int, among: int | None
    ) -> None:
        self._clock = clock
        self._gateways = gateways
        self._prefix = prefix
        self._per_s = per_s
        self._among = among
        self._share = 0

    @property
    def goal(self) -> int:
        """How many claims a node may have in the end."""
        return int(self._share * TOLERANCE)

    def over_goal(self) -> list[Gateway]:
        return [one for one in self._gateways if (one.left or 0) > self.goal]

    async def run(self) -> None:
        """Return when no node is over the goal, or too few of the devices go elsewhere."""
        await self._count()
        among = self._among or 1
        enough = LUCK * among if self._among else 1
        before, ended = sum(self._excess().values()), 0
        while self.over_goal():
            total = self._total()
            ended += (lately := await self._end(self._excess()))
            await self._wait_for_devices(total - lately // 20)
            if ended >= enough or not lately:
                now = sum(self._excess().values())
                if before - now <= ended / among / 4:  # by chance, one in `among` reaches the emptiest node
                    return
                before, ended = now, 0

    def _excess(self) -> dict[str, int]:
        return {one.node: max(0, (one.left or 0) - self._share) for one in self._gateways}

    def _total(self) -> int:
        return max((one.total for one in self._gateways if one.problem is None), default=0)

    def _ended(self) -> int:
        return sum(one.ended for one in self._gateways)

    async def _end(self, wanted: dict[str, int]) -> int:
        """Return how many claims have ended. Nodes with nothing to end are asked too, or their connections would be idle."""
        before = self._ended()
        while any(wanted.values()):
            limits, due = _split(self._per_s, wanted), self._clock.monotonic() + STEP_S
            await asyncio.gather(*(self._step(one, limits[one.node]) for one in self._gateways))
            excess = self._excess()
            wanted = {node: min(count - limits[node], excess[node]) for node, count in wanted.items()}
            await sleep(self._clock, max(0.0, due - self._clock.monotonic()))
        return self._ended() - before

    async def _wait_for_devices(self, total: int) -> None:
        """Until the cluster has `total` names again."""
        shortest_s, longest_s = RETURN_S
        until = self._clock.monotonic() + longest_s
        await sleep(self._clock, shortest_s)
        await self._count()
        while 0 < self._total() < total and self._clock.monotonic() < until:
            await sleep(self._clock, STEP_S)
            await self._count()

    async def _count(self) -> None:
        """The share never falls, because a count lacks the devices that are on their way."""
        await asyncio.gather(*(self._step(one, with_total=bool(self._among)) for one in self._gateways))
        if self._among:
            self._share = max(self._share, math.ceil(self._total() / self._among))

    async def _step(self, one: Gateway, limit: int = 0, *, with_total: bool = False) -> None:
        if one.client is None:
            return
        try:
            args = [self._prefix, limit, not one.ended, with_total]
            match await one.client.request("shed", args, timeout_s=REQUEST_S):
                case {"ended": int(ended), "left": int(left), "total": int(total)}:
                    one.had = left if one.had is None else one.had
                    one.ended, one.left, one.total = one.ended + ended, left, total
                case _:
                    raise ConfigError("it runs another version than this command")
        except QuorateError as error:
            one.client, one.left, one.problem = None, None, error
            if isinstance(error, RemoteError) and "has no operation" in error.text:
                one.problem = ConfigError(
                    "it runs Quorate 0.7.0 or older, which cannot shed names. Upgrade it"
                )


def _split(budget: int, wanted: Mapping[str, int]) -> dict[str, int]:
    """Divide `budget` in proportion, so that all nodes finish together."""
    rest = sum(wanted.values())
    budget, limits = min(budget, rest), {}
    for node, count in wanted.items():
        limits[node] = round(budget * count / rest) if count else 0
        budget, rest = budget - limits[node], rest - count
    return limits
