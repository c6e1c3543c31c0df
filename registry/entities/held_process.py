"""How a server that belongs to the cluster is stopped: its messages are held, and it hands over its state."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass
from inspect import isawaitable
from typing import Any

from quorate.core import Clock, EncodeError, Pid, ProcessControl, ProcessNode, QuorateError, sleep, timeout
from quorate.registry.states.owned import Pending

from .pacer import Countdown, Pacer
from .schedule import Work
from .singleton import LastSave, Singleton, finish_release, release
from .versions import marked

HOLD_S = 0.1  # while reentrant calls are in progress, other messages are held for this long ...
OPEN_S = 0.9  # ... and then handled for this long
LOOK_S = 0.5  # how often to look whether the time limit of a `hand_over` has become shorter
INTERRUPTED = (
    "%s was stopped in the middle of a message, so its changes since its last checkpoint are dropped"
)


class HandOverTooSlow(TimeoutError):
    """It has not returned yet."""


@dataclass(frozen=True, slots=True)
class Handed:
    """What `hand_over` has returned, and the result of encoding it."""

    state: object
    outcome: bytes | EncodeError

    @classmethod
    def of(cls, state: object, encode: Callable[[object], bytes]) -> "Handed":
        if type(state) is LastSave:
            return cls(state, state.data or encode(None))
        try:
            return cls(state, encode(state))
        except EncodeError as error:
            return cls(state, error)

    def encoded(self) -> bytes:
        """Raises `EncodeError`."""
        if isinstance(self.outcome, EncodeError):
            raise self.outcome
        return self.outcome


class HeldProcess:
    """The process of a singleton or an entity, once it has started."""

    __slots__ = ("_begun", "_handing", "_held_at", "control", "draining", "retired", "retiring", "server")

    def __init__(self) -> None:
        self.server: Singleton[Any] | None = None
        self.control: ProcessControl | None = None
        self.draining = False  # it hands over as soon as the message in progress is done
        self.retired = False  # it has deleted its state
        self.retiring: Pending[None] | None = None  # the deletion, while it is in progress
        self._held_at = 0.0  # since when no further message begins
        self._handing: asyncio.Future[Handed] | None = None  # while `hand_over` runs
        self._begun: Handed | Awaitable[object] | None = None  # by `hand_over_now`

    @property
    def pid(self) -> Pid | None:
        return self.control.pid if self.control is not None else None

    @property
    def may_save(self) -> bool:
        """Whether a checkpoint may begin. After `retire`, it would bring the state back, or be deleted although it succeeded."""
        return not (self.retired or self.retiring)

    @property
    def interrupted(self) -> bool:
        """Whether what `hand_over` returns may have half of a message's changes. Then it must not replace a checkpoint."""
        server, control = self.server, self.control
        return server is not None and server._quorate_hands_over and control is not None and control.cut_off

    async def delete(
        self,
        deletion: Callable[[], Awaitable[object]],
        task: Callable[[Coroutine[Any, Any, Any]], "asyncio.Task[Any]"],
    ) -> None:
        """Carry out `Singleton.retire`, in a `task` of the node. It goes on if the caller is cancelled, and no message begins meanwhile.

        `deletion` calls `deleted` as soon as there is no way back.
        """
        control = self.control
        assert control is not None

        async def delete(*, was_suspended: bool) -> Exception | None:
            try:
                await deletion()
            except QuorateError as error:
                return error
            finally:
                self.retiring = None
                if not was_suspended:
                    control.resume()
            return None

        if self.retiring is None and not self.retired:
            self.retiring = Pending(task(delete(was_suspended=control.suspended)))
            control.suspend()  # `hold` belongs to a move, which may begin or end meanwhile
        if self.retiring is not None:
            await self.retiring.result()

    def deleted(self) -> None:
        """The state is deleted: nothing more is saved, and no further message or job begins."""
        self.retired = True
        self.hold_jobs()
        if self.server is not None:
            self.server._quorate_retired()
        if self.control is not None:
            self.control.hold()

    async def not_retiring(self) -> None:
        """Wait until no deletion is in progress."""
        if self.retiring is not None:
            with suppress(QuorateError):
                await self.retiring.result()

    async def hold(
        self,
        clock: Clock,
        patience_s: Callable[[], float],
        wanted: Callable[[], bool],
        *,
        stops: bool = False,
    ) -> bool:
        """Hold the process once no message and no job is in progress. Returns False if either takes over `patience_s()` seconds.

        Calls of reentrant methods may never finish, for example those that wait for news. While there are
        any, the process is held only for short periods, and handles messages in between. Jobs go on meanwhile in
        the same way, unless the process `stops` in any case. Returns early when the hold is not `wanted` any more.
        Raises `CalleeExited`.
        """
        control, work, began = self.control, self._work, clock.monotonic()
        assert control is not None
        self.draining = True
        if stops:
            self.hold_jobs()
        try:
            while wanted():
                if not await self._jobs_done(clock, lambda: began + patience_s(), wanted, stops=stops):
                    return False
                self._hold_messages(clock)
                if control.at_rest or await control.drained(
                    clock, HOLD_S if control.reentrant_calls else OPEN_S
                ):
                    return True
                if clock.monotonic() - began >= patience_s():
                    return False
                if work is not None and not stops and not self.retired:
                    work.release()
                if control.reentrant_calls and wanted() and not self.retired:
                    control.release()
                    await sleep(clock, OPEN_S)
                elif work is not None:
                    await control.drained(clock, OPEN_S)
            return True
        finally:
            self.draining = False

    async def _jobs_done(
        self, clock: Clock, until: Callable[[], float], wanted: Callable[[], bool], *, stops: bool = False
    ) -> bool:
        """Wait for the jobs that run now. Then begin no others, and wait for those that have begun since.

        The process handles messages meanwhile. Returns False if that lasts `until` then; then all jobs go on, unless the
        process `stops`.
        """
        work = self._work
        if work is None:
            return True
        for last in (False, True):
            if last:
                work.hold()
            jobs = set(work.running)
            if jobs and self.control is not None and not self.retired:
                self.control.release()  # they may call their own singleton
            while not all(job.done() for job in jobs) and wanted():
                if clock.monotonic() >= until():
                    if not stops:
                        work.release()
                    return False
                with suppress(TimeoutError):
                    async with timeout(clock, HOLD_S):
                        await asyncio.wait(jobs)
        return True

    async def hold_beside_reentrant(
        self, clock: Clock, patience_s: Callable[[], float], wanted: Callable[[], bool]
    ) -> bool:
        """Like `hold`, but reentrant calls may still be in progress afterwards."""
        began = clock.monotonic()
        return await self._jobs_done(clock, lambda: began + patience_s(), wanted) and (
            await self._message_done(clock, patience_s)
        )

    async def unfinished(self, clock: Clock, patience_s: Callable[[], float]) -> str:
        """Begin no further job or message, and wait for the message in progress. Returns what is in progress after that.

        This is "jobs", "calls", "jobs and calls", or "" if nothing is. The message may take `patience_s()` seconds, however long jobs
        have taken before. Raises `CalleeExited`.
        """
        self.hold_jobs()
        done = await self._message_done(clock, patience_s)
        assert self.control is not None
        jobs = self.runs_jobs
        calls = not done or self.control.reentrant_calls
        return " and ".join([what for what, left in (("jobs", jobs), ("calls", calls)) if left])

    async def _message_done(self, clock: Clock, patience_s: Callable[[], float]) -> bool:
        """Begin no further message, and wait for the one in progress. Reentrant calls go on.

        Returns False if that takes over `patience_s()` seconds, counted from when no further message could begin.
        """
        assert self.control is not None
        self._hold_messages(clock)
        while not await self.control.drained(clock, HOLD_S, concurrent=True):
            if clock.monotonic() >= self._held_at + patience_s():
                return False
        return True

    def _hold_messages(self, clock: Clock) -> None:
        assert self.control is not None
        if not self.control.held:
            self._held_at = clock.monotonic()
        self.control.hold()

    def hold_jobs(self) -> None:
        """Begin no job from now on."""
        if self._work is not None:
            self._work.hold()

    @property
    def runs_jobs(self) -> bool:
        """Whether a job is in progress."""
        return self._work is not None and bool(self._work.running)

    @property
    def _work(self) -> Work | None:
        return self.server._quorate_work if self.server is not None else None

    def go_on(self) -> None:
        """Handle messages and run jobs again, unless it has retired."""
        if self.retired:
            return
        if self.control is not None:
            self.control.release()
        if self._work is not None:
            self._work.release()

    async def break_off(self, node: ProcessNode, gate: Callable[[], bool], limit_s: float) -> bool:
        """Cancel the calls in progress, and hold the process. Returns False if that takes over `limit_s` seconds.

        `gate` is the gate of the process, which is closed meanwhile. Raises `CalleeExited`.
        """
        control = self.control
        assert control is not None
        self.hold_jobs()
        control.hold()
        control.set_gate(lambda: False)
        control.interrupt()
        try:
            return await control.drained(node.runtime.clock, limit_s)
        finally:
            control.set_gate(gate)

    def hand_over_now(self, encode: Callable[[object], bytes]) -> Handed | None:
        """A faster `hand_over`, for a process at rest that has started nothing, and whose class stops plainly.

        Returns None if there is something to wait for after all. A later `hand_over` continues from this call.
        """
        control = self.control
        assert control is not None and control.dependents is not None
        control.hold()
        control.dependents.end()
        control.dependents.exempt()
        assert self.server is not None
        if not self.server._quorate_hands_over:
            return Handed.of(self.server._quorate_host().last_save(), encode)
        result = control.run_now(lambda server: server.hand_over())
        if isawaitable(result):
            self._begun = result
            return None
        control.dependents.end()
        handed = self._begun = Handed.of(marked(self.server, result), encode)
        return None if control.dependents else handed

    async def hand_over(
        self, pacer: Pacer, patience_s: Callable[[], float], encode: Callable[[object], bytes]
    ) -> Handed:
        """Stop what the singleton has started, call its `hand_over`, and `encode` the result.

        If `hand_over` is running already, wait for that call, because a second one may find the state given away.
        Raises what `hand_over` raises, and `HandOverTooSlow` after a `Countdown` of `patience_s()` seconds.
        """
        control, begun, self._begun = self.control, self._begun, None
        assert control is not None and control.dependents is not None
        if isinstance(begun, Handed):
            await control.dependents.ended()
            return begun
        if self._handing is None and begun is None:
            # Not in the process: `hand_over` has to begin from the run queue, which keeps the turns of the loop short.
            await control.dependents.ended()

        async def hand(server: Singleton[Any]) -> Handed:
            if begun is not None:
                return Handed.of(await finish_release(server, control, begun), encode)
            await self.not_retiring()
            return Handed.of(None if self.retired else await release(server, control), encode)

        countdown = Countdown(pacer, patience_s())
        handing = self._handing or control.submit(lambda server: pacer.paced(hand(server), countdown))
        self._handing = handing
        try:
            while not handing.done() and countdown.left_s > 0:
                await countdown.wait(handing, LOOK_S)
                countdown.shorten(patience_s())
        finally:
            self._handing = None
        if handing.cancel() or handing.cancelled():
            raise HandOverTooSlow(f"hand_over took longer than {patience_s():g} s")
        return handing.result()
