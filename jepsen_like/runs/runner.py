"""One run of a workload in the simulation, from its seed to its verdicts. A run that did not finish is never valid:

    record = run(RunSpec(workload="registry", nodes=5, seed=7))
    print(record.outcome, record.trace_hash)

The workload is the body that `driver.py` runs.
"""

import asyncio
from collections.abc import Mapping
from dataclasses import replace
from functools import partial

from quorate.core import ConfigError
from quorate.jepsen_like.checkers import check_evidence, served_during
from quorate.jepsen_like.goals import declared
from quorate.jepsen_like.history import Process
from quorate.jepsen_like.record import RunRecord
from quorate.jepsen_like.simulation import SimEvent, Simulation, Stream
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.jepsen_like.workloads import WITNESS_S, RunContext, SimContext, carry_out, find_workload
from quorate.jepsen_like.workloads.bursts import Bottleneck, Bursts
from quorate.presets import Preset, times_of

from .bridges import BridgeProbe
from .checking import Checked, check_run, told
from .driver import Body, Run, drive
from .graces import GraceProbe
from .isolations import IsolationProbe
from .majority import MajorityProbe
from .shares import EXPORTS, Deploys, has_deploys
from .spec import RunSpec
from .state_moves import StateMoves

__all__ = ["LATE_S", "SERVED_MIN", "RunSpec", "run"]

SERVED_MIN = 3  # a run counts if at least so many operations were acknowledged during faults
LATE_S = 60.0  # after the heal, until the clients must be done
TURN_LIMIT_S = 0.03  # how long a node may hold its loop, however much data it has: a fifth of the shortest election timeout


def run(spec: RunSpec, *, trace: bool = False) -> RunRecord:
    """Run a spec and judge it. With `trace`, the lines of the trace are in `figures["trace"]`.

    If the workload or its exports have goals, their events are in `goals`. A false `always` makes the run invalid.
    Whether all goals were reached is a question for many runs: see `Tally`.

    Random faults can leave clients without service nearly all the time. Such a run proves nothing, so it is repeated with
    the faults of the next `attempt`, which is then in `figures`. If the run itself fails (a hang, an uncaught exception, a
    node that does not come back), the checker "run" gives the verdict `invalid`. Raises `ConfigError` or `PlanError` if the spec cannot be run.
    """
    return drive(spec, _WorkloadBody, trace=trace).record


class _WorkloadBody(Body):
    """The clients carry out the planned operations during the faults. After the heal, the workload settles."""

    def __init__(self, spec: RunSpec) -> None:
        self.name, self.spec, self.command = spec.workload, spec.settled(), spec.command()
        self._workload = workload = find_workload(spec.workload)()
        workload.choose(Stream(spec.seed, f"choices {spec.attempt}" if spec.attempt else "choices"))
        if workload.request_s is not None:
            self.timing = replace(times_of(Preset(spec.preset)).timing, request_s=workload.request_s)
        self.exports, self.goals = workload.exports, declared(type(workload), *workload.exports)
        if workload.has_bursts:
            self.exports = (*self.exports, Bottleneck)
        if has_deploys(spec.workload, spec.seed):
            self.exports = (*self.exports, *EXPORTS)
        self.covers = ":" in spec.workload
        self._bursts: Bursts | None = None
        self._context: RunContext | None = None
        self._majority: MajorityProbe | None = None
        self._bridges: BridgeProbe | None = None
        self._isolations: IsolationProbe | None = None
        self._grace: GraceProbe | None = None
        self._moves: StateMoves | None = None
        self._deploys: Deploys | None = None

    async def play(self, run: Run[Body]) -> None:
        spec, workload, sim = self.spec, self._workload, run.sim
        assert spec.operations is not None
        context = self._context = SimContext(sim, spec.seed, run.history)
        sim.on_event(partial(self._happened, context))
        for name in sim.names:
            workload.enter(context, name)
        await workload.begin(context)
        # The library's own workloads record their owners in the history.
        run.watch(partial(self._witness, context), WITNESS_S, owners=":" in spec.workload)
        clients = asyncio.create_task(carry_out(context, workload, spec.operations), name="clients")
        faults = run.inject()
        times = times_of(Preset(spec.preset))
        self._bridges = BridgeProbe(sim, times.links)
        self._isolations = IsolationProbe(sim, times.timing, times.links)
        self._majority = MajorityProbe(sim, run.nemesis, times.timing, self._bridges, self._isolations)
        if spec.grace is not None and spec.grace.seconds:
            self._grace = GraceProbe(sim, spec.grace, times.timing)
        probing = asyncio.create_task(self._majority.run(), name="majority")
        moving = None
        if workload.moves_states:
            self._moves = StateMoves(sim)
            moving = asyncio.create_task(self._moves.run(spec.time_s), name="state moves")
        bursting = None
        if workload.has_bursts:
            self._bursts = Bursts(sim)
            bursting = asyncio.create_task(self._bursts.run(spec.time_s), name="bursts")
        deploying = None
        if has_deploys(spec.workload, spec.seed):
            self._deploys = Deploys(sim, self.exports)
            deploying = asyncio.create_task(self._deploys.rollout.run(spec.time_s), name="deploy")
        await sim.run_for(spec.time_s)
        if probing.done():  # it ends only with an error
            await probing
        await self._majority.finish()
        probing.cancel()
        await run.nemesis.heal_all()
        await faults
        await _within(sim, LATE_S, clients)
        if self._grace is not None:
            self._grace.finish()
        if deploying is not None:
            await _within(sim, LATE_S, deploying)
        await workload.settle(context)
        if self._moves is not None and moving is not None:
            await _within(sim, LATE_S, moving)
            await self._moves.finish()
        if self._bursts is not None and bursting is not None:
            await _within(sim, LATE_S, bursting)
            await self._bursts.finish()
        if self._deploys is not None:
            await self._deploys.measure()

    def _witness(self, context: RunContext) -> None:
        self._workload.witness(context)
        if self._grace is not None:
            self._grace.look()

    def _happened(self, context: RunContext, event: SimEvent) -> None:
        if event.kind == "ready":
            self._workload.enter(context, event.node)
        self._workload.happened(context, event)

    def fails_by(self, error: BaseException) -> bool:
        """A `ConfigError` means that the spec cannot be run."""
        return isinstance(error, Exception | SystemExit) and not isinstance(error, ConfigError)

    def check(self, run: Run[Body]) -> Checked:
        if run.error is None:
            assert self._context is not None
            verdicts, windows = check_run(self._workload, self._context)
        else:
            verdicts, windows = [judge("run", [told(run.error)], 1, "the run did not finish")], []
        if self._context is not None:
            verdicts.append(_turns({name: run.sim.longest_turn_s(name) for name in run.sim.names}))
            for probe in (self._majority, self._bridges, self._isolations):
                if probe is not None and (verdict := probe.verdict()) is not None:
                    verdicts.append(verdict)
            if self._moves is not None:
                verdicts += self._moves.verdicts()
            if self._deploys is not None:
                verdicts += self._deploys.verdicts()
            if self._bursts is not None and run.error is None:
                verdicts += self._bursts.verdicts(run.history)
            grace = None if self._grace is None else self._grace.verdict(run.history, run.faults)
            if self._grace is not None:
                verdicts += self._grace.outlived()
            if grace is not None:
                verdicts.append(grace)
            if self.spec.plan:
                # If all faults are outages, nobody can be served during them. The resumptions are the proof.
                served_min = SERVED_MIN if grace is None else 0
                verdicts.append(check_evidence(run.history, run.faults, ok_in_faults_min=served_min))
        return verdicts, windows

    def proves_nothing(self, record: RunRecord) -> bool:
        """Whether clients were hardly served during the faults, and nothing else was found."""
        doubtful = {verdict.checker for verdict in record.verdicts if not verdict.valid} - {"clients"}
        return doubtful == {"evidence"} and served_during(record.history, record.faults) < SERVED_MIN

    def homes(self) -> Mapping[Process, str]:
        return {} if self._context is None else self._context.homes


async def _within(sim: Simulation, limit_s: float, task: "asyncio.Task[None]") -> None:
    """Wait for a task, for at most `limit_s` seconds. Raises `TimeoutError`."""
    over = sim.loop.create_future()
    timer = sim.clock.call_later(limit_s, over.set_result, None)
    await asyncio.wait([task, over], return_when=asyncio.FIRST_COMPLETED)
    timer.cancel()
    if not task.done():
        raise TimeoutError(f"clients were not done {limit_s:g} s after the heal")
    over.cancel()
    await task


def _turns(longest_s: dict[str, float]) -> Verdict:
    """Valid if no node held its event loop for too long in one turn."""
    problems = [
        f"{name} held its event loop for {seconds:.3f} s in one turn, so others may miss its heartbeats"
        for name, seconds in longest_s.items()
        if seconds > TURN_LIMIT_S
    ]
    longest = max(longest_s.values(), default=0.0)
    return judge("turns", problems, len(longest_s), f"the longest turn of a node took {longest:.3f} s")
