"""The last part of a simulated memory workload: an owner is cut off with a change that is only in its memory, and comes back.

The seed chooses how that ends. The next owner merges the parked state, or refuses it until it is set aside, or has given it up
because its node was away for too long. What must hold: the change is there only in the first case, the next owner's change is
there in all, and nothing stays parked. A process of the absent node has its name again, with a higher fence.
"""

from collections.abc import Callable
from typing import ClassVar

from quorate.core import Ref
from quorate.jepsen_like.history import History
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.node import Node
from quorate.registry import Name, Parked, Singleton, idempotent
from quorate.registry.custody.histories import EXPIRY_S

from .context import RunContext
from .registry import owner

MERGED, REFUSED, EXPIRED = "merged", "refused", "expired"
ENDINGS = (MERGED, MERGED, REFUSED, MERGED, EXPIRED)  # by seed; the last one takes long
LEFT, LATER = "left", "later"  # the changes of the two owners
SEAT = "absence/seat"
CALL_S = 60.0
RETURN_S = 120.0  # for five offers, and the starts between them
HASTE = 4.0  # the rate of all clocks while a state expires


class Diary(Singleton[list[str]]):
    """Keeps words. One whose name is `REFUSED` raises after it has merged a state."""

    words: list[str]

    def take_over(self, state: list[str] | None) -> None:
        self.words = state or []

    def hand_over(self) -> list[str]:
        return self.words

    def reconcile(self, parked: Parked[list[str]]) -> None:
        self.words += parked.state
        if self.name == REFUSED:
            raise ValueError("the states cannot be merged")

    def remember(self, word: str) -> str:
        """Add a word in memory, and return the owner's node."""
        self.words.append(word)
        return self.pid.node

    @idempotent
    async def save(self, word: str) -> None:
        """Add a word for good."""
        if word not in self.words:
            self.words.append(word)
        await self.checkpoint(self.words)

    @idempotent
    def read(self) -> list[str]:
        """Return all words."""
        return sorted(self.words)


class Absence:
    """One absence, in a cluster without faults."""

    exports: ClassVar[tuple[type, ...]] = (Diary,)

    def __init__(self, context: RunContext) -> None:
        self._context = context
        self._ending = ENDINGS[context.seed % len(ENDINGS)]

    async def play(self) -> None:
        """Record the result with f "absence". Does nothing unless the cluster can spare any one node."""
        context, sim = self._context, self._context.sim
        if len(sim.names if sim.has_database else sim.voters()) < 3:
            return
        absent = sim.short(await sim.start(sim.names[0], self._remember(sim.node(sim.names[0]))))
        other = next(name for name in sim.names if name != absent)
        away, present = sim.node(absent), sim.node(other)
        claim = await sim.start(absent, away.registry.register(SEAT, away.spawn(owner), on_lost="regain"))
        sim.isolate(absent)
        await sim.start(other, self._save(present))
        if self._ending == EXPIRED:
            await self._hasten(EXPIRY_S + CALL_S)
        sim.heal()

        def regained() -> bool:
            claims = away.registry.claims()
            return any((one.name, one.pid) == (SEAT, claim.pid) and one.fence > claim.fence for one in claims)

        await self._until(lambda: regained() and not away.singletons.parked())
        result = {
            "ending": self._ending,
            "words": await sim.start(other, self._read(present)),
            "parked": away.singletons.parked(),
            "regained": regained(),
        }
        context.note("witness", "absence", absent, result)

    async def _diary(self, node: Node) -> Ref[Diary]:
        return (await node.singleton(Name(Diary, self._ending), timeout_s=CALL_S)).within(CALL_S)

    async def _remember(self, node: Node) -> str:
        return await (await self._diary(node)).call(Diary.remember, LEFT)

    async def _save(self, node: Node) -> None:
        await (await self._diary(node)).call(Diary.save, LATER)

    async def _read(self, node: Node) -> list[str]:
        return await (await self._diary(node)).call(Diary.read)

    async def _hasten(self, seconds: float) -> None:
        """Let so many seconds pass on the nodes. The clocks run fast meanwhile, so that the witnesses have less to record."""
        sim = self._context.sim
        for name in sim.names:
            sim.skew(name, HASTE)
        await sim.run_for(seconds / HASTE)
        for name in sim.names:
            sim.skew(name, 1.0)

    async def _until(self, done: Callable[[], bool]) -> None:
        until_s = self._context.now + RETURN_S
        while not done() and self._context.now < until_s:
            await self._context.sleep(0.5)


def check_absence(history: History) -> list[Verdict]:
    """Return the verdict on what `Absence.play` has recorded, if anything."""
    notes, problems = history.notes("absence"), list[str]()
    for op in notes:
        ending, words = op.value["ending"], op.value["words"]
        expected = sorted([LATER, LEFT] if ending == MERGED else [LATER])
        if words != expected:
            problems.append(
                f"the state that {op.key} had parked was to be {ending}: got {words}, not {expected}"
            )
        if op.value["parked"]:
            problems.append(f"{op.key} still has a parked state {RETURN_S:g} s after its return")
        if not op.value["regained"]:
            problems.append(f"{op.key} has not regained a name {RETURN_S:g} s after its return")
    return [judge("absence", problems, 1, f"a parked state was {op.value['ending']}") for op in notes]
