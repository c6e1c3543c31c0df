"""Brings activations to rest before they stop: first their jobs end, then the messages in progress. What is left is cancelled."""

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress
from contextvars import Context
from functools import partial
from typing import NamedTuple, Protocol

from quorate.core import CalleeExited, ProcessControl, sleep, timeout
from quorate.core.servers.generators import resumable_streams

from .activation import Activation
from .lease import Lease

LOOK_S = 0.1
SHORT_JOB_S = 1.0
WAIT_S = 0.9  # for a message in progress, before jobs get another turn


class Doors(Protocol):
    """Lets the messages and the jobs of some activations begin, or not."""

    def admit(self, *, messages: bool | None = None, jobs: bool | None = None) -> None:
        """None: as before."""
        ...

    def members(self) -> Collection[Activation]: ...

    def latest_start(self) -> float:
        """When the newest message in progress began, if that was during a drain or while messages were held."""
        ...

    def held_up(self) -> None:
        """Messages have been held for a while, and some are still in progress."""
        ...

    def shut(self) -> None:
        """Those messages have ended. Hold the objects that have answered calls beside them."""
        ...

    @property
    def exceptions(self) -> int:
        """How often a message was let in although messages are held."""
        ...


class Patience(NamedTuple):
    """Calls of reentrant methods may never finish, for example those that wait for news. While only those are in progress, messages are
    held for `held_s` and let in for `open_s` seconds, by turns. The last message that has begun gets `last` times the lease's patience.
    With `deferred`, calls whose reply was deferred count as reentrant ones.
    """

    held_s: float
    open_s: float
    last: float
    deferred: bool = False


class Quiescence:
    """One attempt, which ends early when it is no longer `wanted()`."""

    def __init__(self, lease: Lease, doors: Doors, patience: Patience, wanted: Callable[[], bool]) -> None:
        self._lease = lease
        self._clock = lease.site.clock
        self._time = lease.site.lease_time()
        self._doors = doors
        self._patience = patience
        self._wanted = wanted
        self._held_at: float | None = None  # since when no further message can begin

    async def wait(self, *, stops: bool) -> bool:
        """Hold messages and jobs once none is in progress. Returns False if that takes longer than the lease's patience.

        Jobs go on in between, unless the activations will stop in any case. In a drain, they go on only beside reentrant calls.
        """
        doors, began, (held_s, open_s, *_) = self._doors, self._clock.monotonic(), self._patience
        if stops or self._lease.deadline() is not None:
            doors.admit(jobs=False)
        while self._wanted() and await self._jobs_done(began):
            await self._lease.decided()
            self._hold()
            self._end_streams()
            if await self._answered(self._within(held_s if self.reentrant_calls() else WAIT_S)):
                return True
            if self._wanted() and self._end_streams() and await self._answered(WAIT_S):
                return True
            doors.held_up()
            if self._is_late(began):
                break
            if not stops and self._jobs_may_begin():
                doors.admit(jobs=True)
            if self.reentrant_calls() and self._wanted() and self._only_reentrant():
                self._release()
                await sleep(self._clock, self._within(open_s))
            elif any(one.runtime is not None and one.shard.description.jobs for one in doors.members()):
                await self._drained(WAIT_S)
        return False

    async def beside_reentrant(self, limit_s: float | None = None) -> bool:
        """Like `wait`, but reentrant calls may still be in progress afterwards."""
        return await self._jobs_done(self._clock.monotonic(), limit_s) and await self._messages_done(limit_s)

    async def beside_stragglers(self) -> None:
        """Begin no further job, and give the messages in progress the rest of their time. Other objects answer calls meanwhile.

        A node that stops has no time for that.
        """
        lease = self._lease
        self._doors.admit(jobs=False)
        held_at = self._hold()
        while not (lease.hurried if lease.deadline() is None else self._is_late(held_at)) and self._wanted():
            if await self._drained(self._within(WAIT_S), concurrent=True):
                return
            await lease.decided()
            self._doors.held_up()
            if self._messages_are_late(held_at, None):
                return

    async def unfinished(self) -> str:
        """Begin no further job or message, and wait for the messages in progress. Returns what is left after that, in words.

        A message gets the lease's patience, however long jobs have taken before.
        """
        self._doors.admit(jobs=False)
        calls = not await self._messages_done(None) or self.reentrant_calls()
        return " and ".join([what for what, left in (("jobs", self._jobs()), ("calls", calls)) if left])

    async def break_off(self) -> bool:
        """Cancel the calls in progress. Returns False if they do not end in time."""
        busy = [control for control in self._controls() if not control.cell.at_rest()]
        for control in busy:
            control.hold()
            control.set_gate(lambda: False)
            control.interrupt()
        try:
            return await self._drained(self._lease.site.config.park_s)
        finally:
            for control in busy:
                control.set_gate(self._lease.valid)

    def reentrant_calls(self) -> bool:
        return self._owes_replies() or any(control.reentrant_calls for control in self._controls())

    def _end_streams(self) -> bool:
        """If all that is in progress are streams that go on at the next owner, end them. Returns whether there were any."""
        streams = []
        for control in self._controls():
            if not control.cell.at_rest():
                if (own := resumable_streams(control.cell)) is None:
                    return False
                streams += own
        for stream in streams:
            stream.leave()
        return bool(streams)

    def _owes_replies(self) -> bool:
        return self._patience.deferred and any(control.cell.owed_answers() for control in self._controls())

    def _controls(self) -> list[ProcessControl]:
        return [one.control for one in self._doors.members() if one.control is not None]

    def _only_reentrant(self) -> bool:
        return all(control.reentrant_calls or control.cell.at_rest() for control in self._controls())

    def _jobs_may_begin(self) -> bool:
        return self._lease.deadline() is None or (not self._lease.hurried and self._only_reentrant())

    def _hold(self) -> float:
        self._doors.admit(messages=False)
        if self._held_at is None:
            self._held_at = self._clock.monotonic()
        return self._held_at

    def _within(self, seconds: float) -> float:
        """Shorten a wait that would take the time that a drain needs for saving."""
        if (deadline := self._lease.deadline()) is not None:
            seconds = min(seconds, max(LOOK_S, deadline.for_jobs() - self._clock.monotonic()))
        return seconds

    def _release(self) -> None:
        self._held_at = None
        self._doors.admit(messages=True)

    def _is_late(self, began: float, limit_s: float | None = None) -> bool:
        if limit_s is None and (deadline := self._lease.deadline()) is not None:
            return self._clock.monotonic() >= deadline.for_jobs()
        return self._time.is_over(began, limit_s or self._lease.patience_s())

    def _messages_are_late(self, held_at: float, limit_s: float | None) -> bool:
        if limit_s is None and (deadline := self._lease.deadline()) is not None:
            since = max(deadline.began, self._doors.latest_start())
            return self._clock.monotonic() >= deadline.for_message(since, self._patience.last)
        since = held_at if limit_s else max(held_at, self._doors.latest_start())
        return self._is_late(since, limit_s or self._patience.last * self._lease.patience_s())

    def _jobs(self) -> "list[asyncio.Task[None]]":
        return [job for one in self._doors.members() for job in one.jobs()]

    async def _jobs_done(self, began: float, limit_s: float | None = None) -> bool:
        """Wait for the jobs that run now. Then begin no others, and wait for those that have begun since."""
        for last in (False, True):
            if last:
                self._doors.admit(jobs=False)
            if jobs := self._jobs():
                self._release()  # a job may call its own object
            if not last:
                self._hold_after(began)
            while not all(job.done() for job in jobs):
                if self._is_late(began, limit_s) or not self._wanted():
                    return False
                with suppress(TimeoutError):
                    async with timeout(self._clock, LOOK_S):
                        await asyncio.wait(jobs)
        return True

    def _hold_after(self, began: float) -> None:
        """Hold an activation's jobs the moment that its slow ones have ended, or the next run of those would begin."""

        def ended(one: Activation, own: "list[asyncio.Task[None]]", _: object) -> None:
            slow = self._is_late(began, SHORT_JOB_S) and not self._is_late(began)
            if slow and self._wanted() and all(job.done() for job in own):
                one.hold_jobs()

        for one in self._doors.members():
            for job in (own := list(one.jobs())):
                job.add_done_callback(partial(ended, one, own), context=Context())

    async def _messages_done(self, limit_s: float | None) -> bool:
        """Begin no further message, and wait for those in progress. Their time counts from when no further one could begin."""
        held_at = self._hold()
        await self._lease.decided()
        while not await self._drained(LOOK_S, concurrent=True):
            await self._lease.decided()
            if self._messages_are_late(held_at, limit_s) or not self._wanted():
                return False
        return True

    async def _answered(self, limit_s: float) -> bool:
        """Wait until no call is in progress."""
        until = self._clock.monotonic() + limit_s
        while self._owes_replies() and self._wanted() and self._clock.monotonic() < until:
            await sleep(self._clock, LOOK_S)
        return await self._drained(until - self._clock.monotonic()) and not self._owes_replies()

    async def _drained(self, limit_s: float, *, concurrent: bool = False) -> bool:
        """Wait until no message is in progress. With `concurrent`, reentrant calls may be."""
        until, exceptions = self._clock.monotonic() + limit_s, -1
        while exceptions != self._doors.exceptions:
            exceptions = self._doors.exceptions
            for control in self._controls():
                if not control.cell.at_rest():
                    left_s = max(0.0, until - self._clock.monotonic())
                    with suppress(CalleeExited):
                        if not await control.drained(self._clock, left_s, concurrent=concurrent):
                            return False
            self._doors.shut()
        return True


class Alone:
    """The doors of one activation, which stops while its shard goes on."""

    exceptions = 0

    def __init__(self, activation: Activation) -> None:
        self._activation = activation

    def members(self) -> Collection[Activation]:
        return (self._activation,)

    def latest_start(self) -> float:
        return self._activation.shard.latest_start()

    def held_up(self) -> None:
        """No other object waits for this one."""

    def shut(self) -> None:
        """It has let no call in."""

    def admit(self, *, messages: bool | None = None, jobs: bool | None = None) -> None:
        one = self._activation
        if messages is not None:
            (one.release if messages else one.hold)()
        if jobs is not None:
            (one.release_jobs if jobs else one.hold_jobs)()
