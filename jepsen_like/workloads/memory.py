"""The memory workload: the singletons workload with states, some of them large, that only the library saves.

A notebook acknowledges an id while that is only in memory. It sometimes fails to take over, and may take some time to reconcile. Nodes are
cut off and paused, but their processes do not die. So after all moves, lost sessions and failed starts, each
acknowledged id must be in its notebook exactly once at the end. A simulated run ends with some `Episodes`.
"""

from typing import Any, ClassVar

from quorate.jepsen_like.record import Window
from quorate.jepsen_like.verdict import Verdict
from quorate.registry import Parked, factory

from .base import on_all
from .context import RunContext
from .episodes import DIARIES, Cues, Episodes, check_episodes
from .singletons import KEYS, PADDING, Ledger, SingletonsWorkload

FAILURES = 0.1  # the share of starts that fail
PARK_S = 10.0  # after the heal, until the states of cut-off owners are parked
SETTLE_S = 70.0  # and reconciled, at most


class Notebook(Ledger):
    """Keeps ids in memory. Its state consists of the ids and the padding."""

    def take_over(self, state: list[Any] | None) -> None:
        if self.context.stream.chance(FAILURES):
            raise ConnectionError("the database does not answer yet")
        super().take_over((state or [""])[:-1])

    def hand_over(self) -> list[Any]:
        return [*self._ids, PADDING if str(self.name)[-1] in "02468" else ""]

    async def reconcile(self, parked: Parked[list[Any]]) -> None:
        if self.context.stream.chance(0.3):
            await self.context.sleep(0.5)
        known = set(parked.base or ())
        self._ids += [id_ for id_ in parked.state[:-1] if id_ not in known]
        if self.context.stream.chance(0.5):
            await self.checkpoint(self.hand_over())

    async def keep(self, ids: list[int]) -> None:
        """Do nothing: the ids are saved in the background."""


class MemoryWorkload(SingletonsWorkload):
    """The workload that the module docstring describes."""

    name = "memory"
    doc = "calls and moves of singletons that acknowledge changes of large states before they are saved"
    fatal = ("kill", "crash", "disk", "rot", "directory", "voter-removed", "restart")
    excuses_losses = False
    moments: ClassVar[tuple[str, ...]] = (
        "custody: a parked state is merged",
        "custody: a new owner has fetched a parked state",
        "singletons: the state is parked after a lost session",
    )
    ledger = Notebook
    keys: ClassVar[tuple[str, ...]] = (*KEYS, *SingletonsWorkload.others)

    def __init__(self) -> None:
        super().__init__()
        self._cues = Cues()
        self.exports = (*self.exports, *(factory(kind, self._cues) for kind in DIARIES))

    async def settle(self, context: RunContext) -> None:
        until_s = context.now + SETTLE_S
        await context.sleep(PARK_S)
        while any((await on_all(context, self._parked)).values()) and context.now < until_s:
            await context.sleep(1.0)
        await super().settle(context)
        if not context.real:
            episodes = Episodes(context, self._cues)
            for episode, kind in episodes.chosen():
                await episodes.play(episode, kind)

    async def _parked(self, context: RunContext, node: str) -> int:
        return context.node(node).singletons.parked()

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        verdicts, windows = super().check(context)
        return [*verdicts, *check_episodes(context.history)], windows
