"""Runs the `merge` of one lost name, while the loser acknowledges no change that the merge may miss.

    a run                                            what follows
    returns                                          `on_lost`
    raises, or is out of time                        the loser answers its callers, and a new run reads their changes

The hold of the last run stays until `on_lost` has finished, and so have the other merges of the process, after which it may exit.

A stranger's write and a helper's read that the merge needs look alike, so neither is answered. Such a merge runs out of time.
"""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from inspect import isawaitable

from quorate.core import ProcessNode, QuorateError, timeout
from quorate.core.goals import reachable
from quorate.core.runtime.safe_logger import LOSS
from quorate.registry.errors import ClaimLost
from quorate.registry.logs import log_about

from .merge_screen import Hold, MergeScreen
from .registration import RegistrationRequest

# In units of `call_timeout_s`
SETTLING = 0.2  # for which the loser's reentrant calls and deferred replies may delay a run
DEADLINE = 12  # of a run

_CURE = (
    ". Meanwhile, other callers were waiting for the loser, which answers only the merge. If the merge depends on one of them, "
    "let it call the loser itself"
)


class MergeRuns:
    """The runs of one merge. Call `run` until it returns True, and `close` in the end."""

    def __init__(self, node: ProcessNode, key: bytes, screen: MergeScreen) -> None:
        self._node = node
        self._key = key
        self._screen = screen
        self._timeout_s = node.lowlevel.kernel.config.call_timeout_s
        self._hold: Hold | None = None
        self._is_decided = False  # the merge has returned
        self._has_ended = False

    async def run(self, asked: RegistrationRequest) -> bool:
        """Run the merge once. Returns False if it has to be tried again."""
        screen, merge = self._screen, asked.merge
        await screen.pass_mailbox()
        await screen.finish_calls(SETTLING * self._timeout_s)
        if merge is None or not screen.is_alive():
            return True
        self._hold = hold = screen.hold(self._key)
        try:
            await self._within_deadline(lambda: merge(screen.own_ref()))
        except Exception as error:  # noqa: BLE001 -- whatever the user's function raises
            if not screen.is_alive():
                return True
            reachable("names: a merge after a conflict is repeated")
            self._node.lowlevel.kernel.limited_log.warning(
                "the merge for %r has failed, and will be repeated: %s%s",
                asked.term,
                str(error) or type(error).__name__,
                _CURE if screen.withheld > hold.first else "",
                exc_info=None if isinstance(error, QuorateError | TimeoutError) else error,
            )
            screen.end(hold)
            return False
        self._is_decided = True
        return True

    async def _within_deadline(self, merge: Callable[[], Awaitable[object]]) -> None:
        clock, deadline_s = self._node.lowlevel.kernel.clock, DEADLINE * self._timeout_s
        ends_at = clock.monotonic() + deadline_s
        try:
            async with timeout(clock, deadline_s):
                await self._screen.as_own(merge)
        except TimeoutError:
            if clock.monotonic() < ends_at:  # it is the merge's own
                raise
            raise TimeoutError(
                f"it was cancelled after {deadline_s:g} s. Shorten it, or raise call_timeout_s"
            ) from None

    async def finish(
        self, asked: RegistrationRequest, report: Callable[[RegistrationRequest], Awaitable[None] | None]
    ) -> None:
        """Warn of what may be lost, and wait for the end of `on_lost`. `report` applies it, and may return its task."""
        screen = self._screen
        if not (self._is_decided or screen.is_alive()):
            log_about(self._node, asked.term, pid=asked.pid).warning(
                "%s has exited before the merge for %r was complete, so its state may be lost",
                asked.pid,
                asked.term,
                extra=LOSS,
            )
        if (rest := report(self._with_own_calls(asked))) is not None:
            await rest
        await screen.pass_mailbox()  # it may exit when it hears of its loss
        self._count_end()
        await screen.all_merged.wait()

    def _count_end(self) -> None:
        if not self._has_ended:
            self._has_ended = True
            self._screen.merge_ended()

    def close(self) -> None:
        self._count_end()
        if self._hold is not None:
            self._screen.end(self._hold)

    def _with_own_calls(self, asked: RegistrationRequest) -> RegistrationRequest:
        """An async `on_lost` may call the loser, as the merge does."""
        on_lost = asked.on_lost
        if isinstance(on_lost, str):
            return asked

        def call(reason: ClaimLost) -> object:
            result = on_lost(reason)
            return self._screen.as_own(lambda: result) if isawaitable(result) else result

        return replace(asked, on_lost=call)
