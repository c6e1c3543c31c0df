"""Runs the `merge` of one lost name, and repeats it if the loser has acknowledged a change that the run may have missed.

A stranger's write and a helper's read that the merge needs look alike. The first must not be answered, and the second must be.

    a run                                  the next run
    returns, with its hold in force        none, and nothing is lost
    returns, after its hold gave way       holds for almost as long as a call may take. If it gives way too, the log warns of a loss
    raises, after answers were withheld    holds nothing, because the waiting may be the cause

The hold of a strict merge never gives way. The hold of the last run stays until `on_lost` has finished, and so have the other merges
of the process, after which it may exit. So a strict hold would block the helper of another merge, and a process cannot have both kinds.
"""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from inspect import isawaitable
from math import inf

from quorate.core import Busy, CalleeExited, CallTimeout, NodeDown, NoProcess, ProcessNode
from quorate.core.goals import reachable
from quorate.core.runtime.safe_logger import LOSS
from quorate.registry.errors import ClaimLost
from quorate.registry.logs import log_about

from .merge_screen import Hold, MergeScreen
from .registration import RegistrationRequest

# Shares of `call_timeout_s`
SETTLING = 0.2  # for which the loser's reentrant calls and deferred replies may delay a run
PATIENCE = 0.5  # for which the first run lets an answer wait
LAST_PATIENCE = 0.9  # likewise for its repeat. A helper's call must not time out

_NO_WINNER = (NoProcess, NodeDown, CallTimeout, CalleeExited, Busy)  # errors after which a merge is repeated


class MergeRuns:
    """The runs of one merge. Call `run` until it returns True, and `close` in the end."""

    def __init__(self, node: ProcessNode, key: bytes, screen: MergeScreen) -> None:
        self._node = node
        self._key = key
        self._screen = screen
        self._timeout_s = node.kernel.config.call_timeout_s
        self._patience_s = PATIENCE * self._timeout_s  # of the next run
        self._hold: Hold | None = None
        self._is_repeat = False  # a run has returned
        self._at_risk = True  # the loser may have acknowledged something that no run has seen
        self._failed = False  # the merge has raised for good, and that is logged
        self._has_ended = False

    async def run(self, asked: RegistrationRequest) -> bool:
        """Run the merge once. Returns False if it has to be repeated."""
        screen, merge = self._screen, asked.merge
        await screen.pass_mailbox()
        await screen.finish_calls(SETTLING * self._timeout_s)
        if merge is None or not screen.is_alive():
            return True
        self._hold = hold = screen.hold(self._key, inf if asked.strict_merge else self._patience_s)
        try:
            await screen.as_own(lambda: merge(screen.own_ref()))
        except Exception as error:  # noqa: BLE001 -- whatever the user's function raises
            is_last = self._raised(asked, hold, error)
        else:
            is_last = self._returned(hold)
        if not is_last:
            screen.end(hold)
        return is_last

    def _returned(self, hold: Hold) -> bool:
        self._at_risk = hold.gave_way
        # An earlier caller may have come by name. It gets its answer, and the repeat passes its change on.
        if self._is_repeat or not self._screen.is_alive() or not (hold.gave_way or hold.owes_earlier):
            return True
        self._is_repeat = self._at_risk = True
        self._patience_s = LAST_PATIENCE * self._timeout_s
        return False

    def _raised(self, asked: RegistrationRequest, hold: Hold, error: Exception) -> bool:
        if self._screen.withheld > hold.first and self._screen.is_alive() and not asked.strict_merge:
            self._patience_s = 0.0
            return False
        if isinstance(error, _NO_WINNER):
            if not self._screen.is_alive():
                return True
            reachable("names: a merge after a conflict is repeated")
            self._node.kernel.limited_log.warning(
                "the merge for %r has failed, and will be repeated: %s", asked.term, error
            )
            self._is_repeat = False
            self._patience_s = PATIENCE * self._timeout_s
            return False
        self._failed = True
        log_about(self._node, asked.term, pid=asked.pid).error(
            "the merge for %r has raised, so the state of %s may be lost",
            asked.term,
            asked.pid,
            exc_info=error,
            extra=LOSS,
        )
        return True

    async def finish(
        self, asked: RegistrationRequest, report: Callable[[RegistrationRequest], Awaitable[None] | None]
    ) -> None:
        """Warn of what may be lost, and wait for the end of `on_lost`. `report` applies it, and may return its task."""
        hold, screen = self._hold, self._screen
        released = hold is not None and hold.gave_way
        if self._at_risk and not self._failed and (released or not screen.is_alive()):
            self._warn(asked, released=released)
        if (rest := report(self._with_own_calls(asked))) is not None:
            await rest
        await screen.pass_mailbox()  # it may exit when it hears of its loss
        self._count_end()
        await screen.all_merged.wait()
        if hold is not None and hold.gave_way and not self._at_risk and not screen.is_alive():
            self._warn(asked, released=True)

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

    def _warn(self, asked: RegistrationRequest, *, released: bool) -> None:
        text = "%s has exited before the merge for %r was complete, so its state may be lost"
        if released:
            text = (
                "%s has answered other calls during the merge for %r, so their changes may be lost. Send by name, with node.named. "
                "Let the merge call the loser itself, and register with strict_merge=True"
            )
        log_about(self._node, asked.term, pid=asked.pid).warning(text, asked.pid, asked.term, extra=LOSS)
