"""Faults of the runners of pools, and of their back end.

Runners come and go, so a plan cannot name them. Instead, each fault of the plan has echoes at about its time: a fault of the
same group that hits a runner, and sometimes a trouble of the back end. An echo follows from the seed and its own fault, so a
plan that has shrunk keeps the echoes of its remaining faults.
"""

import asyncio
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import ExitStack
from typing import Any

from quorate.core.goals import watching
from quorate.jepsen_like.simulation import Stream
from quorate.jepsen_like.simulation.loop import current_group
from quorate.jepsen_like.simulation.runners import Trouble
from quorate.pools.declaration import MANAGERS

from .fault import Fault, Moment
from .injectors.context import FaultContext
from .kinds import DATABASE, SIM_KINDS

SPREAD_S = 3.0  # an echo is due up to this long before or after its fault
PATIENCE_S = 3.0  # for a runner to reach a mark, and then for any runner
APART_S = 1.0  # between two faults of runners, so that they do not all hit the first one that appears
ALONE_S = 8.0  # the same for an only runner, so that its session can end, and its successor gets to work
LONG_S = (3.0, 10.0)  # half of the faults of runners last so long, to outlast sessions and links
TROUBLED = 0.3  # the share of the faults that also trouble the back end
LOOK_S = 0.1
RECORDED = "pools: a runner is recorded, and about to be started"  # a mark

_CUTS = ("cut-off", "cut-from-some", "cut-from-managers", "cut-one-way", "reset")
_OF_RUNNERS: Mapping[str, tuple[str, ...]] = {
    "kill": ("kill", "terminate"),
    "crash": ("power-off",),
    "restart": ("terminate",),
    "pause": ("pause",),
    "partition": _CUTS,
    "link": _CUTS,
    "disk": ("pause", "terminate"),
    "clock": ("skew",),
    "cpu": ("slow",),
    DATABASE: ("cut-off", "cut-from-managers", "pause"),
}
_OF_THE_BACK_END: Mapping[str, tuple[Trouble, ...]] = {
    "kill": ("crash", "lost-reply", "late"),
    "crash": ("stuck", "late"),
    "pause": ("hang", "late"),
    "partition": ("refused", "hang", "late"),
    "link": ("late", "lost-reply"),
    "disk": ("crash", "stuck"),
    DATABASE: ("refused", "stuck"),
}


def echoes_of(context: FaultContext, plan: Sequence[Fault]) -> list[Coroutine[Any, Any, None]]:
    """Return the echoes of a plan, whose times count from now. Each undoes what it did, also if it is cancelled."""
    echoes: list[Coroutine[Any, Any, None]] = []
    hits_s: list[float] = []
    for fault in plan if context.sim.runners.used else ():
        group = SIM_KINDS[fault.kind].group
        stream = Stream(context.sim.seed, f"echoes of {fault.kind} at {fault.at_s}")
        if group in _OF_RUNNERS:
            echoes.append(_Echo(context, fault, stream.choice(_OF_RUNNERS[group]), stream, hits_s).run())
        if group in _OF_THE_BACK_END and stream.chance(TROUBLED):
            echoes.append(_trouble(context, fault, stream.choice(_OF_THE_BACK_END[group]), stream))
    return echoes


def _due_s(fault: Fault, stream: Stream) -> float:
    return max(0.0, fault.at_s + stream.uniform(-SPREAD_S, SPREAD_S))


async def _trouble(context: FaultContext, fault: Fault, trouble: Trouble, stream: Stream) -> None:
    sim, share = context.sim, stream.choice((0.3, 0.6, 1.0))
    await sim.run_for(_due_s(fault, stream))
    await context.moments.wait(Moment(PATIENCE_S, RECORDED))
    if trouble not in sim.runners.troubles:
        sim.runners.troubles[trouble] = share
        context.note("back end fault", {"kind": trouble, "share": share})
        try:
            await sim.run_for(fault.for_s)
        finally:
            sim.runners.troubles.pop(trouble, None)


class _Echo:
    """A fault of one runner. `hits_s` has the times of those before it."""

    def __init__(
        self, context: FaultContext, fault: Fault, kind: str, stream: Stream, hits_s: list[float]
    ) -> None:
        self._context, self._sim = context, context.sim
        self._fault, self._kind, self._stream, self._hits_s = fault, kind, stream, hits_s

    async def run(self) -> None:
        sim, stream = self._sim, self._stream
        await sim.run_for(_due_s(self._fault, stream))
        if (runner := await self._find_runner()) is not None:
            for_s = stream.uniform(*LONG_S) if stream.chance(0.5) else self._fault.for_s
            self._hits_s.append(sim.now)
            self._context.note(
                "runner fault", {"kind": self._kind, "runner": runner, "for_s": round(for_s, 3)}
            )
            with ExitStack() as undo:
                self._hit(runner, undo)
                await sim.run_for(for_s)

    async def _find_runner(self) -> str | None:
        """Prefer one that has just reached a mark, or a `reachable` of its work."""
        sim, stream = self._sim, self._stream
        marked = await self._at_a_mark()
        await sim.run_for(stream.choice((0.0, 0.001, LOOK_S)))
        if marked in self._targets():
            return marked
        until_s = sim.now + PATIENCE_S
        while not self._targets() and sim.now < until_s:
            await sim.run_for(stream.uniform(0.0, 2 * LOOK_S))
        return stream.choice(self._targets()) if self._targets() else None

    def _targets(self) -> list[str]:
        running = self._sim.runners.running()
        apart_s = APART_S if len(running) > 1 else ALONE_S
        return [] if self._hits_s and self._sim.now < self._hits_s[-1] + apart_s else running

    async def _at_a_mark(self) -> str | None:
        """Return the next runner that reaches a `reachable`, or None if none does in time."""
        found: asyncio.Future[str | None] = self._sim.loop.create_future()

        def settle(runner: str | None) -> None:
            if not found.done():
                found.set_result(runner)

        def reached(name: str, is_mark: bool) -> None:
            if (group := current_group()) is not None and group.name in self._targets():
                settle(group.name)

        timer = self._sim.clock.call_later(PATIENCE_S, settle, None)
        try:
            with watching(reached):
                return await found
        finally:
            timer.cancel()

    def _hit(self, runner: str, undo: ExitStack) -> None:
        sim, fault = self._sim, self._fault
        once: dict[str, Callable[[str], object]] = {
            "kill": sim.kill,
            "power-off": sim.crash,
            "terminate": sim.runners.terminate,
        }
        if self._kind in once:
            once[self._kind](runner)
        elif self._kind == "pause":
            sim.pause(runner, after=self._stream.below(20))
            undo.callback(sim.resume, runner)
        elif self._kind == "skew":
            sim.skew(runner, fault.amount if fault.kind == "clock-rate" else 1.0)
            sim.jump(runner, self._stream.uniform(-1.0, 1.0))
            undo.callback(sim.skew, runner, 1.0)
        elif self._kind == "slow":
            sim.slow(runner, max(1.0, fault.amount))
            undo.callback(sim.slow, runner, 1.0)
        else:
            self._cut(runner, undo)

    def _cut(self, runner: str, undo: ExitStack) -> None:
        sim, stream, kind = self._sim, self._stream, self._kind
        others = [*sim.names, *(one for one in sim.runners.running() if one != runner)]
        if kind == "cut-from-managers":
            others = self._managers()
        elif kind != "cut-off":
            others = stream.sample(others, 1 + stream.below(len(others)))
        if sim.has_database and kind == "cut-off":
            undo.enter_context(sim.database.trouble("silent", nodes=[runner]))
        outwards, resets = stream.chance(0.5), kind == "reset" or stream.chance(0.5)
        for other in others:
            ends = (runner, other) if outwards else (other, runner)
            if resets:  # so the link is lost long before the session
                sim.reset(*ends)
            if kind != "reset":
                sim.cut(*ends, one_way=kind == "cut-one-way")
                undo.callback(sim.mend, *ends, one_way=kind == "cut-one-way")

    def _managers(self) -> list[str]:
        """Return the nodes that run the manager of a pool, as far as they know."""
        sim = self._sim
        return [
            name
            for name in filter(sim.ready, sim.names)
            if any(
                str(one.name).startswith(MANAGERS) and one.owner == sim.full(name)
                for one in sim.node(name).singletons.status()
            )
        ]
