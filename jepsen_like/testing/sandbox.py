"""Unit tests of objects, without a server and on simulated time.

with quorate.Sandbox(Cart) as box:
    box.entity(Cart, "ada").call(Cart.add, "tea")
    box.advance(days=1)
    assert box.entity(Cart, "ada").call(Cart.items) == []
"""

from datetime import UTC, datetime, timedelta
from typing import Any, Self

from quorate.client import SyncClient
from quorate.core import ConfigError
from quorate.core.runtime.safe_logger import ADVICE, NOTICE
from quorate.jepsen_like.simulation.clock import EPOCH_S
from quorate.jepsen_like.simulation.errors import Hang, SimulationError
from quorate.jepsen_like.simulation.pair import CALLER, OWNER, Pair
from quorate.jepsen_like.simulation.steps import LOST, Steps
from quorate.loop_thread import LoopThread
from quorate.node import Node

from .unfinished import unfinished

LIMIT_S = 3600.0  # for a call without a timeout
SETTLE_S = 600.0
SHOWN = 5  # problems
QUIET_S = 0.02  # without an event, after which nothing is on its way
GRACE_S = 1.0  # at most, to wait for that


class Sandbox(SyncClient):
    """A private cluster for one test, as a context manager. It has the methods of `SyncClient`.

    `exports` are the classes, loops and jobs. They run on one node, and the test calls them from another, so arguments,
    results and errors pass through the codec. Time stands still between calls, and each call takes a few milliseconds.
    It begins at `now`, which needs a time zone. `seed` decides the random numbers.

    `states` names the state store whose limits apply to `Durable` classes: "coordination" (the default of Raft and etcd), "voters", or
    "tables" for any database. Without it, a write of any size is stored, and one that is too large for Raft gets `[advice]`.

    As in a `Simulation`, the objects' code sees that time in `datetime.now()`, and raises `NotSimulated` for a real socket.
    """

    def __init__(
        self, *exports: Any, now: datetime | None = None, seed: int = 0, states: str | None = None
    ) -> None:
        if now is not None and (not isinstance(now, datetime) or now.tzinfo is None):
            raise ConfigError(f"now must be a datetime with a time zone, not {now!r:.100}")
        if any(isinstance(one, list | tuple) for one in exports):
            raise ConfigError("a Sandbox takes each export as an argument: write Sandbox(*exports)")
        self._pair = Pair(exports, seed, states)
        self._offset_s = 0.0 if now is None else now.timestamp() - EPOCH_S
        self._steps: Steps | None = None

    def __enter__(self) -> Self:
        if self._steps is not None:
            raise RuntimeError("this sandbox was used before: make a new one")
        self._steps = Steps(LIMIT_S)
        try:
            self._steps.run(self._open())
        except BaseException:
            self._steps.end()
            raise
        return self

    def __exit__(self, kind: object, *error: object) -> None:
        steps = self._opened()
        try:
            if kind is None and not steps.has_failed:
                steps.run(self._quiet())
        finally:
            steps.end()
        if kind is None and (problems := steps.problems[LOST] + steps.problems[""]):
            raise SimulationError(
                "the objects had problems that no call has raised. If the test expects them, assert on `box.problems()`.\n"
                + "\n".join(list(dict.fromkeys(one.text for one in problems))[:SHOWN])
            )

    def problems(self, *, advice: bool = False) -> list[str]:
        """Return and forget the warnings and errors that no call has raised, such as those of casts, reminders, loops and jobs.

        If any are left at the end of the `with` block, it raises `SimulationError`, except for warnings marked `[notice]`.
        Warnings marked `[advice]` fail nothing either, and are returned only with `advice=True`.
        A record of lost or doubled data is always returned, and fails the block otherwise, even if a call has raised.
        """
        marks = ("", LOST, NOTICE, ADVICE) if advice else ("", LOST, NOTICE)
        return [one.fetch() for mark in marks for one in self._opened().problems.pop(mark, ())]

    @property
    def now(self) -> datetime:
        """The time that the objects see."""
        return datetime.fromtimestamp(EPOCH_S + self._offset_s + self._opened().loop.now, UTC)

    def advance(
        self, seconds: float | timedelta = 0, *, minutes: float = 0, hours: float = 0, days: float = 0
    ) -> None:
        """Let time pass. Reminders, jobs and sleeps take place at their times, and idle entities stop."""
        seconds = seconds.total_seconds() if isinstance(seconds, timedelta) else seconds
        seconds = timedelta(days, seconds, minutes=minutes, hours=hours).total_seconds()
        if seconds < 0:
            raise ValueError(f"time cannot go back, so it was not advanced by {seconds:g} s")
        self._opened().run(self._advance(seconds), seconds)

    def settle(self) -> None:
        """Wait until nothing is due: casts, outboxes, jobs that have begun, and reminders with their retries.

        After ten simulated minutes, raises `Hang`, which says what is left and why.
        """
        self._opened().run(self._settle())

    def restart(self, *, crash: bool = False) -> None:
        """Stop the objects' node in order, or kill it, and start it again. References stay valid."""
        self._opened().run(self._restart(crash))

    def _opened(self) -> Steps:
        if self._steps is None:
            raise RuntimeError("this sandbox is not open: write `with quorate.Sandbox(...) as box:`")
        return self._steps

    def _running(self) -> tuple[Node, LoopThread]:
        steps = self._opened()
        return self._pair.node(CALLER), steps

    async def _open(self) -> None:
        await self._pair.__aenter__()
        for name in (CALLER, OWNER):
            self._pair.jump(name, self._offset_s)
            await self._pair.open(name)
        await self._quiet()

    async def _advance(self, seconds: float) -> None:
        await self._opened().loop.rest(max(0.0, seconds - QUIET_S))
        await self._quiet()

    async def _settle(self) -> None:
        loop = self._opened().loop
        began = loop.now
        await self._quiet()
        while left := [what for name in (CALLER, OWNER) for what in unfinished(self._pair.node(name))]:
            if loop.now - began > SETTLE_S:
                raise Hang(f"not settled after {SETTLE_S:g} simulated seconds: {'; '.join(left[:10])}")
            await self._advance(min(1.0, (loop.now - began) / 4))

    async def _restart(self, crash: bool) -> None:
        await self._quiet()
        if crash:
            self._pair.kill(OWNER)
        else:
            await self._pair.stop(OWNER)
        await self._pair.open(OWNER)
        await self._quiet()

    async def _quiet(self) -> None:
        """Let what has just begun go on. Otherwise the test's next call could overtake a reminder that is due."""
        loop = self._opened().loop
        until = loop.now + GRACE_S
        await loop.rest(QUIET_S)
        while loop.now - loop.active_at < QUIET_S and loop.now < until:
            await loop.rest(QUIET_S)
