"""Episodes: recoveries that take longer than any fault of a plan, or need several faults in one order.

A simulated memory workload ends with some of them, which the seed chooses. In most, a diary has a word that is not saved
yet. What must hold: in the end the diary has each of its words once, unless the episode is one that sets the word aside, and
nothing stays parked. Each episode also has promises of its own.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, ClassVar

from quorate.consensus import VALUE_LIMIT_BYTES, NoQuorum
from quorate.core import CallError, sleep
from quorate.jepsen_like.history import History
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.registry import Name, Parked, Singleton, idempotent
from quorate.registry.singletons.custody.histories import EXPIRY_S, PATIENCE_S
from quorate.registry.singletons.custody.machine import AWAY_S
from quorate.registry.singletons.shards.site import HostConfig
from quorate.registry.singletons.transactions import ACQUIRE_S

from .context import RunContext
from .registry import owner

FIRST, SECOND, THIRD = "first", "second", "third"  # the words of the owners
BRIEF, LONG = 4, 2  # so many of each sort are drawn for a run
EXPIRY_CHANCE = 0.7  # with a database; ten minutes of heartbeats between voters would cost more than all else
CALL_S = 60.0
WAIT_S = 90.0  # enough for five offers, and the starts between them
HASTE = 4.0  # the rate of all clocks while a state expires
IDLE_S = 0.5
BRIEF_S = 1.3  # of a cut that a session survives
CUT_S = 14.0  # of one that outlasts a new owner's questions, and a route's flushes

Episode = Callable[[], Awaitable[list[str]]]
Cue = Callable[[str], Awaitable[None] | None]


@dataclass(slots=True)
class Cues:
    """What happens in the hooks of the diary with this name. The functions get the full name of its node."""

    diary: object = None
    reconcile: Cue | None = None
    terminate: Cue | None = None
    take_over: Cue | None = None
    reminder: Cue | None = None


class Diary(Singleton[list[str]]):
    """Keeps words."""

    def __init__(self, cues: Cues) -> None:
        self._all_cues = cues
        self._words: list[str] = []

    @property
    def _cues(self) -> Cues:
        """The diaries of earlier episodes still move and stop."""
        return self._all_cues if self._all_cues.diary == self.name else Cues()

    def take_over(self, state: list[str] | None) -> None:
        self._words = state or []
        if state and self._cues.take_over is not None:
            self._cues.take_over(self.pid.node)

    def hand_over(self) -> list[str]:
        return self._words

    def reconcile(self, parked: Parked[list[str]]) -> None:
        self._words += (Counter(parked.state) - Counter(parked.base or ())).elements()
        if self._cues.reconcile is not None:
            self._cues.reconcile(self.pid.node)

    async def terminate(self, reason: object) -> None:
        if self._cues.terminate is not None and (rest := self._cues.terminate(self.pid.node)) is not None:
            await rest

    def remember(self, word: str) -> str:
        """Add a word in memory, and return the owner's node."""
        self._words.append(word)
        return self.pid.node

    @idempotent
    async def save(self, word: str) -> None:
        """Add a word for good."""
        if word not in self._words:
            self._words.append(word)
        await self.checkpoint(self._words)

    def forget(self, word: str) -> None:
        """Take a word out of its memory."""
        if word in self._words:
            self._words.remove(word)

    async def plan(self, word: str, after_s: float) -> None:
        """Have a reminder add a word in memory."""
        await self.set_reminder(self.remind, word, after_s=after_s, name="remind")

    def remind(self, word: str) -> None:
        """The reminder of `plan`."""
        self._words.append(word)
        if self._cues.reminder is not None:
            self._cues.reminder(self.pid.node)

    async def linger(self, seconds: float) -> None:
        """Keep a message in progress."""
        await sleep(self.node.lowlevel.runtime.clock, seconds)

    @idempotent
    def read(self) -> list[str]:
        """Return all words."""
        return self._words


class SharingDiary(Diary):
    """A diary in a partition."""

    partitioned = True


class HastyDiary(SharingDiary):
    """Merges nothing, so its replies wait for their saves."""

    reconcile = Singleton.reconcile  # type: ignore[assignment]  # the default


class IdleDiary(Diary):
    """An entity that is stopped soon."""

    idle_after_s: ClassVar[float | None] = IDLE_S


class BulkyDiary(SharingDiary):
    """May outgrow a checkpoint."""

    copy_every_s = 5.0


DIARIES = (Diary, SharingDiary, HastyDiary, IdleDiary, BulkyDiary)


class Episodes:
    """Plays episodes in a cluster without faults, whose nodes export the `DIARIES` with the `cues`. Each returns the words that must remain."""

    def __init__(self, context: RunContext, cues: Cues) -> None:
        self._context = context
        self._sim = context.sim
        self._cues = cues
        self._diary = Name(Diary, "")  # each episode has its own
        self._broken: list[str] = []  # promises of the present episode

    def chosen(self) -> list[tuple[Episode, type[Diary]]]:
        """Return the episodes of this run, with their diaries. There are none unless the cluster can spare any one node."""
        sim, stream = self._sim, self._context.stream
        if len(sim.names if sim.has_database else sim.voters()) < 3:
            return []
        brief: list[tuple[Episode, type[Diary]]] = [
            (self.merged, Diary),
            (self.merged, SharingDiary),
            (self.dropped, HastyDiary),
            (self.forwarded, Diary),
            (self.orphaned, Diary),
            (self.together, Diary),
            (self.unused, SharingDiary),
        ]
        chosen: list[tuple[Episode, type[Diary]]] = [(self.doubted, Diary), (self.unsaved, IdleDiary)]
        long = stream.sample(
            (
                self.refused,
                self.unused,
                self.contained,
                self.inherited,
                self.busy,
                self.unanswered,
                self.mute,
            ),
            LONG,
        )
        long += [self.unlinked] if sim.has_database else []
        long += [self.diskless] if sim.node(sim.names[-1]).lowlevel.runtime.disk is None else []
        long += [self.expired] if sim.has_database and stream.chance(EXPIRY_CHANCE) else []
        chosen += stream.sample(brief, BRIEF)
        chosen += [(episode, Diary) for episode in long]
        return [*chosen, (self.repeated, Diary), (self.oversized, BulkyDiary)]

    async def play(self, episode: Episode, kind: type[Diary]) -> None:
        """Record the result with f "episode"."""
        sim, name = self._sim, f"{episode.__name__}/{kind.__name__}"
        self._diary, self._cues.diary, self._broken = Name(kind, name), name, []
        await self._promise("all nodes are members", self._is_whole)
        expected = await episode()
        sim.heal()
        await self._promise("all nodes are members again", self._is_whole)
        await self._promise("nothing is parked", lambda: not any(map(self._parked, sim.names)))
        await sim.run_for(BRIEF_S)  # a partition takes a state in before its object merges it
        cues = self._cues
        cues.reconcile = cues.terminate = cues.take_over = cues.reminder = None
        result = {
            "words": await self._call(sim.names[0], Diary.read),
            "expected": expected,
            "broken": self._broken,
        }
        self._context.note("witness", "episode", name, result)

    # -- an owner is cut off -------------------------------------------------------------------------------

    async def merged(self) -> list[str]:
        """The next owner merges the parked state. A process of the absent node gets its name back."""
        absent, other = await self._begin()
        node = self._sim.node(absent)
        registering = node.registry.register(
            f"seat/{self._diary.key}", node.spawn(owner), on_lost="regain", timeout_s=CALL_S
        )
        lost = await self._sim.start(absent, registering)
        await self._replace(absent, other)
        self._sim.heal()
        await self._promise(
            "the name is regained with a higher fence",
            lambda: any(one.pid == lost.pid and one.fence > lost.fence for one in node.registry.claims()),
        )
        return [FIRST, SECOND]

    async def dropped(self) -> list[str]:
        """The class has no `reconcile`, so a word that the owner cannot save is never acknowledged, and is dropped."""
        absent, other = await self._begin()
        await self._call(absent, Diary.read)  # so that its next call needs no store
        self._sim.isolate(absent)
        remembering = self._sim.start(absent, self._calling(absent, Diary.remember, THIRD))
        await self._call(other, Diary.save, SECOND)
        (outcome,) = await asyncio.gather(remembering, return_exceptions=True)
        if not isinstance(outcome, CallError):
            self._broken.append("the call of the absent owner fails")
        return [FIRST, SECOND]

    async def unsaved(self) -> list[str]:
        """The last save of an idle entity is lost, and its node is cut off for a moment. Meanwhile, a call needs its state."""
        source, _ = await self._begin()
        await self._sim.run_for(IDLE_S * 0.8)
        self._sim.isolate(source)
        await self._sim.run_for(IDLE_S)
        reading = self._sim.start(source, self._calling(source, Diary.read))
        await self._lose_what_was_sent(source, after_s=BRIEF_S - IDLE_S)
        await reading
        return [FIRST]

    async def refused(self) -> list[str]:
        """`reconcile` raises several times after it has merged."""
        errors = [ValueError("the states cannot be merged") for _ in range(3)]

        def refuse(node: str) -> None:
            if errors:
                raise errors.pop()

        self._cues.reconcile = refuse
        await self._replace(*await self._begin())
        return [FIRST, SECOND]

    async def expired(self) -> list[str]:
        """The owner stays away until its state is given up.

        The time of day skips the days. The clocks run fast for the rest, so that the witnesses have less to record.
        """
        await self._replace(*await self._begin())
        for name in self._sim.names:
            self._sim.jump(name, EXPIRY_S)
            self._sim.skew(name, HASTE)
        await self._sim.run_for((PATIENCE_S + CALL_S) / HASTE)
        for name in self._sim.names:
            self._sim.skew(name, 1.0)
        return [SECOND]

    async def unused(self) -> list[str]:
        """The next owner gets no message, so it begins again with the parked state."""
        absent, _ = await self._begin()
        self._sim.isolate(absent)
        await self._sim.run_for(CUT_S)
        return [FIRST]

    async def contained(self) -> list[str]:
        """The second owner is cut off as it merges the state of the first. So the third one has to merge it."""
        sim = self._sim
        await self._replace(*await self._begin())
        self._cues.reconcile, merging = self._cut_once()
        sim.heal()
        await self._promise("the parked state is offered", lambda: bool(merging))
        await self._call(self._other_than(*merging), Diary.save, THIRD)
        await sim.run_for(AWAY_S + CUT_S)
        return [FIRST, SECOND, THIRD]

    async def inherited(self) -> list[str]:
        """The second owner is cut off as it begins with the state of the first. So the third one is offered that state twice."""
        sim = self._sim
        await self.unused()
        self._cues.take_over, beginning = self._cut_once()
        sim.heal()
        await self._promise("the parked state is taken over", lambda: bool(beginning))
        await self._call(self._other_than(*beginning), Diary.save, THIRD)
        await sim.run_for(AWAY_S + CUT_S)
        return [FIRST, THIRD]

    async def diskless(self) -> list[str]:
        """A node without a disk stops with the parked state of a singleton that is paused."""
        sim, (other, *_, absent) = self._sim, self._sim.names
        await self._begin(absent)
        singletons = sim.node(other).singletons
        sim.isolate(absent)
        await sim.start(other, singletons.pause(self._diary, timeout_s=CALL_S))
        await self._promise("the ownership ends", lambda: self._owner(other) is None)
        sim.heal()
        await self._promise("the node is back", self._is_whole)
        await self._restart(absent)
        await sim.start(other, singletons.resume(self._diary, timeout_s=CALL_S))
        return [FIRST]

    async def mute(self) -> list[str]:
        """A node hears that it is to be the owner, but nothing that it sends to other nodes arrives."""
        sim, leader = self._sim, self._sim.leader() or self._sim.names[0]
        silent, _ = await self._begin(self._other_than(leader))
        singletons = sim.node(leader).singletons
        await sim.start(leader, singletons.pause(self._diary, timeout_s=CALL_S))
        await self._promise("it stops", lambda: self._owner(silent) is None)
        for other in sim.names:
            if other != silent:
                sim.cut(silent, other, one_way=True)
        await sim.start(leader, singletons.resume(self._diary, timeout_s=CALL_S))
        await self._promise("it runs again", lambda: self._owner(leader) is not None)
        await sim.run_for(ACQUIRE_S)
        return [FIRST]

    async def together(self) -> list[str]:
        """All nodes are stopped concurrently, and the owner takes longest."""
        slow, _ = await self._begin()
        lingering = self._sim.start(slow, self._calling(slow, Diary.linger, BRIEF_S))
        await self._sim.run_for(0.1)
        await self._restart(*self._sim.names)
        await asyncio.gather(lingering, return_exceptions=True)  # its caller may end first
        return [FIRST]

    async def repeated(self) -> list[str]:
        """The only work of a new owner is a reminder, which adds its word and then finds no quorum. Its repeat adds the word again."""
        attempts: list[str] = []

        def fail_once(node: str) -> None:
            attempts.append(node)
            if len(attempts) == 1:
                raise NoQuorum("the store has no majority")

        self._cues.reminder = fail_once
        source, target = await self._begin()
        await self._call(source, Diary.plan, SECOND, BRIEF_S * 2)
        await self._move(target)
        await self._promise("the reminder is repeated", lambda: len(attempts) > 1)
        return [FIRST, SECOND]

    # -- a move is hindered --------------------------------------------------------------------------------

    async def doubted(self) -> list[str]:
        """The commit of a move is lost, and its sender is cut off for a moment."""
        source, target = await self._begin()
        self._cues.terminate, cut = self._cut_once()
        await self._ask_to_move(target)
        await self._promise("the hook is called", lambda: bool(cut))
        await self._lose_what_was_sent(source)
        await self._arrival(target)
        return [FIRST]

    async def orphaned(self) -> list[str]:
        """The target of a move loses its session while `terminate` runs."""
        source, target = await self._begin()
        fence = self._fence(source)
        await self._promise(
            "the target knows it", lambda: self._fence(target) == fence
        )  # or it refuses the move

        async def outlast(node: str) -> None:
            self._cues.terminate = None
            self._sim.isolate(target)
            members = self._sim.node(source).singletons.members
            await self._promise("the session ends", lambda: len(members()) < len(self._sim.names))

        self._cues.terminate = outlast
        await self._ask_to_move(target, source)
        await self._promise("it goes on", lambda: self._fence(source) > fence)
        return [FIRST]

    async def forwarded(self) -> list[str]:
        """The link over which a call has followed its singleton is lost before the caller's flush has passed."""
        sim, (source, target) = self._sim, await self._begin(self._sim.leader())  # so the commit passes
        caller = self._other_than(source, target)
        await self._call(caller, Diary.read)
        lingering = sim.start(source, self._calling(source, Diary.linger, BRIEF_S / 2))
        await sim.run_for(0.1)
        saving = sim.start(caller, self._calling(caller, Diary.save, SECOND))
        await sim.run_for(0.1)
        self._cues.terminate = lambda _: sim.hold(caller, source, one_way=True)
        await self._move(target)
        self._cues.terminate = None
        sim.reset(source, target)
        await sim.run_for(0.1)
        sim.heal()
        await asyncio.gather(lingering, saving)
        return [FIRST, SECOND]

    async def busy(self) -> list[str]:
        """A message takes longer than a move waits. It is not cancelled, and the singleton moves afterwards."""
        source, target = await self._begin()
        lingering = self._sim.start(
            source, self._calling(source, Diary.linger, HostConfig().drain_s + BRIEF_S * 2)
        )
        await self._move(target)
        await lingering
        return [FIRST]

    async def unanswered(self) -> list[str]:
        """The singleton moves to a node that one of its callers cannot reach."""
        source, target = await self._begin(self._sim.leader())  # so that the cut costs no session
        caller = self._other_than(source, target)
        await self._call(caller, Diary.read)
        self._sim.cut(caller, target)
        ends = [self._sim.host(name) for name in (caller, target)]
        for host in ends:  # so that no third node can relay
            host.deaf = True
        try:
            await self._ask_to_move(target)
            await self._sim.run_for(CUT_S)
        finally:
            for host in ends:
                host.deaf = False
        self._sim.heal()
        await self._call(caller, Diary.save, SECOND)
        return [FIRST, SECOND]

    async def unlinked(self) -> list[str]:
        """The singleton moves between nodes that share only the database."""
        _, target = await self._begin()
        for other in self._sim.names:
            if other != target:
                self._sim.cut(other, target)
        await self._move(target)
        return [FIRST]

    async def oversized(self) -> list[str]:
        """A state outgrows a checkpoint, so its partition cannot move. Then its node stops all the same."""
        source, target = await self._begin()
        ballast = "x" * VALUE_LIMIT_BYTES
        await self._call(source, Diary.remember, ballast)
        await self._ask_to_move(target)
        await self._promise("it says why it stays", lambda: self._cannot_move(source))
        heirs: list[str] = []
        self._cues.take_over = self._cues.reconcile = heirs.append
        await self._sim.stop(source, cancel=True)
        await self._promise("the state arrives while its node is away", lambda: bool(heirs))
        await self._call(target, Diary.forget, ballast)
        self._sim.restart(source)
        await self._sim.up(source)
        return [FIRST]

    # -- steps ---------------------------------------------------------------------------------------------

    async def _begin(self, on: str | None = None) -> tuple[str, str]:
        """Give the diary its first word, `on` a node or wherever it starts. Returns its owner, and another node."""
        if on is not None:
            await self._call(on, Diary.read)
            await self._move(on)
        first = self._sim.short(await self._call(self._sim.names[0], Diary.remember, FIRST))
        return first, self._other_than(first)

    async def _replace(self, absent: str, other: str) -> None:
        """Cut an owner off, and have the next one save its word."""
        self._sim.isolate(absent)
        await self._call(other, Diary.save, SECOND)

    async def _restart(self, *names: str) -> None:
        await asyncio.gather(*(self._sim.stop(name, cancel=True) for name in names))
        for name in names:
            self._sim.restart(name)
        for name in names:
            await self._sim.up(name)

    def _cut_once(self) -> tuple[Cue, list[str]]:
        """Return a cue that cuts its node off the first time, and the list to which it adds that node."""
        cut: list[str] = []

        def cue(node: str) -> None:
            if not cut:
                cut.append(self._sim.short(node))
                self._sim.isolate(cut[0])

        return cue, cut

    async def _lose_what_was_sent(self, source: str, *, after_s: float = BRIEF_S) -> None:
        await self._sim.run_for(after_s)
        for other in self._sim.names:
            if other != source:
                self._sim.reset(source, other)
        self._sim.heal()

    async def _move(self, target: str) -> None:
        await self._ask_to_move(target)
        await self._arrival(target)

    async def _ask_to_move(self, target: str, asker: str | None = None) -> None:
        asker = asker or target
        singletons = self._sim.node(asker).singletons
        await self._sim.start(asker, singletons.move(self._diary, self._sim.full(target), timeout_s=CALL_S))

    async def _arrival(self, target: str) -> None:
        await self._promise("it moves", lambda: self._owner(target) == self._sim.full(target))

    async def _call(self, node: str, method: Callable[..., Any], *args: object) -> Any:
        return await self._sim.start(node, self._calling(node, method, *args))

    async def _calling(self, node: str, method: Callable[..., Any], *args: object) -> Any:
        here, diary = self._sim.node(node), self._diary
        is_entity = diary.kind is IdleDiary
        ref = (
            here.entity(diary.kind, diary.key) if is_entity else await here.singleton(diary, timeout_s=CALL_S)
        )
        return await ref.within(CALL_S).call(method, *args)

    async def _promise(self, text: str, kept: Callable[[], bool]) -> None:
        until_s = self._sim.now + WAIT_S
        while not kept():
            if self._sim.now >= until_s:
                self._broken.append(text)
                return
            await self._sim.run_for(0.1)

    def _other_than(self, *names: str) -> str:
        return self._context.stream.choice([name for name in self._sim.names if name not in names])

    def _owner(self, asked: str) -> str | None:
        status = self._sim.node(asked).singletons.status_of(self._diary)
        return None if status is None else status.owner

    def _fence(self, asked: str) -> int:
        status = self._sim.node(asked).singletons.status_of(self._diary)
        return 0 if status is None else status.fence

    def _cannot_move(self, asked: str) -> bool:
        status = self._sim.node(asked).singletons.status_of(self._diary)
        return status is not None and status.cannot_move is not None

    def _parked(self, name: str) -> int:
        return self._sim.node(name).singletons.parked()

    def _is_whole(self) -> bool:
        nodes = list(map(self._sim.node, self._sim.names))
        return all(
            node.store.session.valid()
            and sum(not one.draining for one in node.singletons.members()) == len(nodes)
            for node in nodes
        )


def check_episodes(history: History) -> list[Verdict]:
    """Return the verdict on what `Episodes.play` has recorded, if anything."""
    notes = history.notes("episode")
    problems = [
        f"{op.key}: the diary has {op.value['words']}, not {op.value['expected']}"
        for op in notes
        if Counter(op.value["words"]) != Counter(op.value["expected"])
    ]
    problems += [f"{op.key}: not within {WAIT_S:g} s: {text}" for op in notes for text in op.value["broken"]]
    return [judge("episodes", problems, len(notes), ", ".join(str(op.key) for op in notes))] if notes else []
