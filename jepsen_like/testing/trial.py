"""One seed of a `sim_test`: the test's body runs in a fresh cluster while the nemesis injects faults.

The seed and the plan of faults determine a trial completely, if the body keeps no state between its runs. This module
does not depend on pytest.
"""

import asyncio
import traceback
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from quorate.core import RealClock
from quorate.jepsen_like.checkers import served_during
from quorate.jepsen_like.goals import Goals, collecting
from quorate.jepsen_like.history import History
from quorate.jepsen_like.nemesis import Fault, Nemesis, Plan, shrink
from quorate.jepsen_like.record import FaultRecord, LeaderRecord, RunRecord, Window
from quorate.jepsen_like.runs.checking import unserved
from quorate.jepsen_like.runs.owners import Owners, statuses
from quorate.jepsen_like.runs.runner import (
    ATTEMPTS,
    LEADER_LOOK_S,
    LIMIT_S,
    SERVED_MIN,
    WARM_UP_S,
    RunSpec,
    changed_leaders,
)
from quorate.jepsen_like.simulation import Simulation, simulate
from quorate.jepsen_like.verdict import Verdict, judge

from .clients import Clients
from .mistakes import Awaits, verdicts_in

ARGUMENTS: tuple[str, ...] = ("sim", "nemesis", "history", "clients")
"""What a body may name, and gets anew for each seed."""
_MOMENT_S = 0.001


@dataclass(frozen=True, slots=True)
class Scenario:
    """A test without its seed. `body` gets the `ARGUMENTS` by name. Of `spec`, the workload is not used.

    `failures` are the exceptions by which the body fails. Any other ends the whole test.
    """

    name: str
    body: Callable[[Mapping[str, object]], Awaitable[object]]
    spec: RunSpec
    exports: Sequence[Any] = ()
    failures: tuple[type[BaseException], ...] = (Exception,)


@dataclass(frozen=True, slots=True)
class Trial:
    """The result of one seed under one plan. `error` is what the body or the simulation raised.

    `warnings` say why singletons did not run at the end, according to the nodes.
    """

    seed: int
    plan: Plan
    record: RunRecord
    goals: Goals
    error: BaseException | None
    warnings: tuple[str, ...] = ()

    @property
    def symptom(self) -> object:
        """Equal for trials that are invalid in the same way: by the same checker, or by the same error at the same line."""
        if self.error is None:
            return next((one.checker for one in self.record.verdicts if one.outcome == "invalid"), None)
        last = traceback.extract_tb(self.error.__traceback__)[-1]
        return type(self.error), last.filename, last.lineno


def try_seed(scenario: Scenario, seed: int) -> Trial:
    """Run one seed. If its random faults prove nothing, repeat it with others, as a campaign does."""
    spec = replace(scenario.spec, seed=seed)
    if spec.plan is not None:
        return try_plan(scenario, seed, spec.plan)
    while True:
        trial = try_plan(scenario, seed, spec.random_faults())
        spec = replace(spec, attempt=spec.attempt + 1)
        doubtful = [verdict.checker for verdict in trial.record.verdicts if not verdict.valid]
        if doubtful != ["evidence"] or not trial.plan or spec.attempt == ATTEMPTS:
            return trial


def try_plan(scenario: Scenario, seed: int, plan: Plan) -> Trial:
    """Run one seed with these faults."""
    run = _Run(scenario, seed, plan)
    with collecting() as goals:
        try:
            simulate(run.main, limit_s=scenario.spec.time_s + LIMIT_S)
        except scenario.failures as error:
            return Trial(seed, plan, run.record(goals, error), goals, error, run.warnings)
    return Trial(seed, plan, run.record(goals, None), goals, None, run.warnings)


def shrink_trial(scenario: Scenario, trial: Trial, limit_s: float) -> Trial | None:
    """Return the trial with the smallest plan that fails in the same way, within `limit_s` seconds of real time.

    Returns None if the trial itself does not fail again.
    """
    clock = RealClock()
    until_s = clock.monotonic() + limit_s
    smallest: Trial | None = None

    def fails(plan: Plan) -> bool:
        nonlocal smallest
        if smallest is not None and clock.monotonic() >= until_s:
            return False
        again = try_plan(scenario, trial.seed, plan)
        if again.symptom == trial.symptom:
            smallest = again
        return smallest is again

    if fails(trial.plan):
        shrink(trial.plan, lambda plan: plan == trial.plan or fails(plan))
    return smallest


class _Run:
    """A trial in progress."""

    def __init__(self, scenario: Scenario, seed: int, plan: Sequence[Fault]) -> None:
        self.warnings: tuple[str, ...] = ()
        self._scenario = scenario
        self._seed = seed
        self._plan = plan
        self._history = History()
        self._nemesis: Nemesis | None = None
        self._faults: tuple[FaultRecord, ...] = ()
        self._leaders: list[LeaderRecord] = []
        self._owners = Owners()
        self._awaits = Awaits()
        self._verdicts: list[Verdict] = []
        self._windows: list[Window] = []
        self._trace_hash = ""

    async def main(self) -> None:
        spec, history = self._scenario.spec, self._history
        async with Simulation(
            seed=self._seed,
            nodes=spec.nodes,
            members=spec.members,
            spares=spec.spares,
            preset=spec.preset,
            exports=self._scenario.exports,
            order="seeded" if self._seed % 2 else "fifo",
        ) as sim:
            await sim.run_for(WARM_UP_S)
            nemesis = self._nemesis = Nemesis(sim, self._plan, history)
            clients = Clients(sim, history, sim.now + spec.time_s)
            self._awaits.watch("clients", clients, "call", "insist", "repeat")
            self._awaits.watch("nemesis", nemesis, "heal_all")
            faults = asyncio.create_task(nemesis.run(), name="nemesis")
            watching = asyncio.create_task(self._watch(sim), name="leaders")
            await sim.run_for(_MOMENT_S)  # `heal_all` can end only the faults that the nemesis has scheduled
            try:
                given = dict(zip(ARGUMENTS, (sim, nemesis, history, clients), strict=True))
                if (returned := await self._scenario.body(given)) is not None:
                    self._verdicts, self._windows = verdicts_in(returned, "what a test returns")
                if self._plan:
                    await nemesis.heal_all()
                await faults
            finally:
                watching.cancel()
                self._faults, self._trace_hash = nemesis.records, sim.trace_hash()
                self.warnings = tuple(
                    f"the singleton {one.name!r}: {one.error}" for _, one in statuses(sim) if one.error
                )

    async def _watch(self, sim: Simulation) -> None:
        leads = dict.fromkeys(sim.names, 0)
        while True:
            self._leaders += changed_leaders(sim, leads)
            self._owners.look(sim)
            await sim.run_for(LEADER_LOOK_S)

    def record(self, goals: Goals, error: BaseException | None) -> RunRecord:
        verdicts = [judge_body(error)]
        if forgotten := self._awaits.forgotten():
            verdicts.append(judge("await", forgotten, 1, "the calls of the test"))
        verdicts += self._verdicts
        if (broken := goals.broken()) is not None:
            verdicts.append(broken)
        if self._nemesis is not None and self._nemesis.findings:
            verdicts.append(judge("nodes", self._nemesis.findings, 1, "events that no fault explains"))
        if error is None and (doubts := unserved(self._history)):
            verdicts.append(judge("evidence", [], 0, "nothing was tested", doubts=doubts))
        elif error is None and self._plan:
            verdicts.append(_evidence(self._history, self._faults))
        spec = self._scenario.spec
        return RunRecord(
            workload=self._scenario.name,
            seed=self._seed,
            nodes=spec.names,
            time_s=spec.time_s,
            history=self._history,
            verdicts=tuple(verdicts),
            faults=self._faults,
            leaders=tuple(self._leaders),
            owners=self._owners.records,
            windows=tuple(self._windows),
            trace_hash=self._trace_hash,
        )


def judge_body(error: BaseException | None) -> Verdict:
    """Valid if the body of a test has raised no error."""
    first_line = f"{type(error).__name__}: {error}".partition("\n")[0]
    return judge("test", [] if error is None else [first_line], 1, "the body of the test")


def without_evidence(faults: Sequence[FaultRecord]) -> list[str]:
    """Return a sentence for each fault that may have had no effect."""
    return [
        f"{fault.kind} at {fault.from_ns / 1e9:.3f} s left no evidence that it had an effect"
        for fault in faults
        if fault.evidence <= 0
    ]


def _evidence(history: History, faults: Sequence[FaultRecord]) -> Verdict:
    """Valid if each fault had an effect, and clients were served meanwhile, if the test has any. Otherwise unknown."""
    doubts = without_evidence(faults)
    if not faults:
        doubts.append(
            "the test ended before a fault had an effect; `await clients.repeat(...)` lasts long enough"
        )
    elif history.pairs() and (served := served_during(history, faults)) < SERVED_MIN:
        doubts.append(
            f"{served} operations were acknowledged during faults, but at least {SERVED_MIN} are needed"
        )
    return judge("evidence", [], len(faults), f"{len(faults)} faults", doubts=doubts)
