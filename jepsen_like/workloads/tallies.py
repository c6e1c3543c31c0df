"""The tallies of `handoff.py`: objects that acknowledge changes before they save them, and rely on `reconcile`.

They catch no error. A merge adds all that a state has beyond its base, so a wrong base or a second offer shows as a repeated id.
Their notes are those that `checkers/merges.py` reads.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, ClassVar, TypedDict

from quorate.core import Ref
from quorate.core.goals import reachable
from quorate.jepsen_like.simulation import Stream
from quorate.registry import Parked, Singleton

from .context import RunContext

OFFERED = "handoff: a tally is offered a state"
MERGING = "handoff: a tally with changes of its own begins to merge"
PEER_S = 0.6  # for a call of another tally, which so fails before a session ends
SAVE_S = 2.5  # between two checkpoints of `run`
FAILURES = (0,) * 32 + (1,) * 6 + (2, 3)  # of `reconcile` for one state


class Counted(TypedDict):
    ids: list[int]
    merges: list[int]  # the fences of the parked states in it


class Tally(Singleton[Counted]):
    """Keeps ids in memory. Each run has a subclass of its own, on which the workload sets these attributes."""

    _is_busy = False
    context: RunContext
    _find: Callable[[Any, str], Awaitable["Ref[Tally]"]]
    _count_offer: Callable[[RunContext, str, int], int]

    def __init__(self) -> None:
        self._has_added = False

    def take_over(self, state: Counted | None) -> None:
        self._ids = list(state["ids"]) if state else []
        self._merges = list(state["merges"]) if state else []
        self._tell("taken over", **self._state())

    def hand_over(self) -> Counted:
        self._tell("handed over", ids=self._ids)
        return self._state()

    async def add(self, id_: int, peer: str | None = None, saves: bool = False) -> None:
        """Add an id here, and its negative to the `peer`."""
        self._ids.append(id_)
        self._has_added = True
        self._tell("added", ids=[id_])
        if peer is not None:
            ref = await self._find(self.node, peer)
            await ref.within(PEER_S).call(Tally.add, -id_)
        if saves:
            await self._save()

    def read(self) -> list[int]:
        return list(self._ids)

    async def reconcile(self, parked: Parked[Counted]) -> None:
        context = self.context
        self._tell("offered", parked=parked.fence)
        offers = await context.ask(self._count_offer, str(self.name), parked.fence)
        choices = Stream(context.seed, f"merge {self.name} {parked.fence}")
        fails = offers <= choices.choice(FAILURES)
        if self._has_added and not fails:  # a cut now puts two states at risk
            reachable(MERGING)
        reachable(OFFERED)
        await context.sleep(choices.choice((0.0, 0.0, 0.005, 0.3)))
        if (choices.chance(0.5) or self._is_busy) and fails:
            self._fail("before")
        known = set(parked.base["ids"] if parked.base else ())
        self._ids += [id_ for id_ in parked.state["ids"] if id_ not in known]
        if fails:
            self._fail("after")
        self._merges.append(parked.fence)
        self._tell("merged", parked=parked.fence, ids=self._ids, interrupted=parked.interrupted)
        if choices.chance(0.5) or self._is_busy:
            await self._save()

    def _fail(self, when: str) -> None:
        self._tell("refused")
        raise RuntimeError(f"reconcile fails on purpose, {when} it changes the memory")

    async def _save(self) -> None:
        state = self._state()
        await self.checkpoint(state)
        self._tell("saved", **state)

    def _state(self) -> Counted:
        return {"ids": list(self._ids), "merges": list(self._merges)}

    def _tell(self, what: str, **facts: object) -> None:
        value = {"what": what, "node": self.context.short(self.pid.node), "fence": self.fence, **facts}
        self.context.note("world", "tally", str(self.name), value)


class SavingTally(Tally):
    """Also makes checkpoints in the background."""

    async def run(self) -> None:
        while True:
            await self.context.sleep(SAVE_S)
            await self._save()


class PartitionedTally(Tally):
    partitioned = True


class SavingPartitionedTally(SavingTally):
    partitioned = True


class EntityTally(Tally):
    idle_after_s: ClassVar[float | None] = 4.0


class SavingEntityTally(SavingTally, EntityTally):
    """See the base classes."""


class BusyTally(Tally):
    """Has a task, so nothing is saved around its merges. Its `reconcile` fails only before a change, and always saves."""

    _is_busy = True

    def take_over(self, state: Counted | None) -> None:
        super().take_over(state)
        self._task = asyncio.create_task(asyncio.Event().wait())


class BusyPartitionedTally(BusyTally):
    partitioned = True


class BusyEntityTally(BusyTally, EntityTally):
    """See the base classes."""


_BUSY = (BusyTally, BusyPartitionedTally, BusyEntityTally)
_PLAIN = (Tally, PartitionedTally, EntityTally)
_SAVING = (SavingTally, SavingPartitionedTally, SavingEntityTally)
TALLIES = {f"tally/{number}": kind for number, kind in enumerate((*_PLAIN, *_SAVING, *_BUSY, *_PLAIN * 3))}
"""By key. A tally calls only later ones, so that no calls wait for each other."""
