"""The node's side of `quorate backup`: the store, and then the states on the voters. The command asks for each in parts."""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from quorate.core import Clock, ConfigError, Timer

if TYPE_CHECKING:
    from quorate.durable.stores.replica_backup import FrozenReplica
    from quorate.durable.stores.voters import VoterStates

PART_BYTES = 1 << 20  # of a backup, in one message
KEPT_S = 60.0  # after the last request for a part
SUPERSEDED = "another backup was made meanwhile, or this one took too long: begin again"


class Backups:
    """Keeps the last backup that `take` has made until it was sent."""

    def __init__(self, clock: Clock, take: Callable[[], Awaitable[bytes]]) -> None:
        self._clock = clock
        self._take = take
        self._number = 0
        self._data = b""
        self._timer: Timer | None = None

    async def part(self, args: Any) -> object:
        """Return a part of backup `number` from `offset` on. With the number 0, make a new backup first."""
        number, offset = map(int, args)
        if number == 0:
            data = await self._take()
            self._number += 1
            self._data = data
        elif number != self._number or not self._data:
            raise ConfigError(SUPERSEDED)
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._clock.call_later(KEPT_S, self.drop)
        part = self._data[offset : offset + PART_BYTES]
        return {"number": self._number, "size": len(self._data), "part": part}

    def drop(self) -> None:
        """Free the memory."""
        self._data = b""
        if self._timer is not None:
            self._timer.cancel()


class StateBackups:
    """Keeps the node's replica of `states="voters"` as of one moment, until its last page was sent."""

    def __init__(self, clock: Clock, on_voters: "Callable[[], VoterStates | None]") -> None:
        self._clock = clock
        self._on_voters = on_voters
        self._number = 0
        self._frozen: FrozenReplica | None = None
        self._timer: Timer | None = None

    async def page(self, args: Any) -> object:
        """Return the next page of backup `number`, or None if this node keeps no replica.

        With the number 0, begin a new backup, which is not older than `floor`.
        """
        number, floor = map(int, args)
        if number == 0:
            states = self._on_voters()
            if states is None or (frozen := await states.frozen(floor)) is None:
                return None
            self.drop()
            self._number += 1
            number, self._frozen = self._number, frozen
        if number != self._number or self._frozen is None:
            raise ConfigError(SUPERSEDED)
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._clock.call_later(KEPT_S, self.drop)
        has_more = False
        try:
            page = await self._frozen.page()
            has_more = page.rest is not None
        finally:
            if number == self._number and not has_more:
                self.drop()
        return {"number": number, "position": page.position, "rows": page.rows, "rest": page.rest}

    def drop(self) -> None:
        """Let the replica shorten its write-ahead log again."""
        if self._frozen is not None:
            self._frozen.close()
            self._frozen = None
        if self._timer is not None:
            self._timer.cancel()
