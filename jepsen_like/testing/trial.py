"""One seed of a `sim_test`: the test's body runs in a fresh cluster while the nemesis injects faults.

The seed and the plan of faults determine a trial completely, if the body keeps no state between its runs. This module
does not depend on pytest.
"""

import asyncio
import traceback
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from quorate.core import RealClock
from quorate.jepsen_like.checkers import served_during
from quorate.jepsen_like.coverage import Coverage
from quorate.jepsen_like.goals import Goals
from quorate.jepsen_like.history import History
from quorate.jepsen_like.nemesis import Plan, shrink
from quorate.jepsen_like.record import FaultRecord, RunRecord
from quorate.jepsen_like.runs.checking import Checked, unserved
from quorate.jepsen_like.runs.driver import Body, Run, drive
from quorate.jepsen_like.runs.owners import statuses
from quorate.jepsen_like.runs.runner import SERVED_MIN
from quorate.jepsen_like.runs.spec import RunSpec
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.presets import GRACE_S

from .clients import Clients
from .losses import Losses
from .mistakes import Awaits, verdicts_in
from .rehearsal import OLD_VERSION, Rehearsal, Upgrade
from .table import check_tables, goals_of_tables

ARGUMENTS: tuple[str, ...] = ("sim", "nemesis", "history", "clients")
"""What a body may name, and gets anew for each seed."""
_MOMENT_S = 0.001
_EARLY = "the test ended before its deploy did; `await clients.repeat(...)` lasts long enough"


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
    states: str | None = None
    upgrade: Upgrade | None = None
    grace_s: float = GRACE_S
    lossless_store: bool = False
    expected_losses: Collection[str] = ()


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
    run = drive(replace(scenario.spec, seed=seed), partial(_TestBody, scenario))
    record = run.body.with_deploy(run.record)
    return Trial(seed, run.body.spec.plan or (), record, run.goals, run.error, run.body.warnings)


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
        again = try_seed(replace(scenario, spec=replace(scenario.spec, plan=plan)), trial.seed)
        if again.symptom == trial.symptom:
            smallest = again
        return smallest is again

    if fails(trial.plan):
        shrink(trial.plan, lambda plan: plan == trial.plan or fails(plan))
    return smallest


class _TestBody(Body):
    """The body of a test runs during the faults, and is judged by what it raises and returns."""

    covers = True
    explains = True

    def __init__(self, scenario: Scenario, spec: RunSpec) -> None:
        self.name, self.exports = scenario.name, scenario.exports
        self.states = scenario.states
        self.grace_s, self.lossless_store = scenario.grace_s, scenario.lossless_store
        exports = self.exports
        if scenario.upgrade is not None:
            self.version = OLD_VERSION
            exports = (*exports, *scenario.upgrade.exports)
        plan = spec.random_faults(exports=exports) if spec.plan is None else spec.plan
        self.spec = replace(spec, plan=plan, order="seeded" if spec.seed % 2 else "fifo")
        self.warnings: tuple[str, ...] = ()
        self._scenario = scenario
        self._awaits = Awaits()
        self._losses = Losses(scenario.expected_losses)
        self._returned: Checked = [], []
        self._tables: list[Verdict] = []
        self._rehearsal: Rehearsal | None = None
        self._left_deploy = False  # the body has returned before the end of the deploy

    async def play(self, run: Run[Body]) -> None:
        with self._losses.collecting():
            await self._play(run)

    async def _play(self, run: Run[Body]) -> None:
        sim, nemesis = run.sim, run.nemesis
        until_s = sim.now + self.spec.time_s
        deploying = None
        if self._scenario.upgrade is None:
            clients = Clients(sim, run.history, until_s)
        else:
            rehearsal = self._rehearsal = Rehearsal(sim, self.exports, self._scenario.upgrade)
            deploying = task = asyncio.create_task(rehearsal.run(self.spec.time_s), name="deploy")
            clients = Clients(sim, run.history, until_s, rehearsal.explain, lambda: not task.done())
        self._awaits.watch("clients", clients, "call", "insist", "repeat")
        self._awaits.watch("nemesis", nemesis, "heal_all")
        faults = run.inject()
        run.watch()
        await sim.run_for(_MOMENT_S)  # `heal_all` can end only the faults that the nemesis has scheduled
        try:
            given = dict(zip(ARGUMENTS, (sim, nemesis, run.history, clients), strict=True))
            if (returned := await self._scenario.body(given)) is not None:
                self._returned = verdicts_in(returned, "what a test returns")
            if deploying is not None:
                self._left_deploy = not deploying.done()
                await deploying
            if self.spec.plan:
                await nemesis.heal_all()
            await faults
        finally:
            if deploying is not None:
                deploying.cancel()
            self._tables = check_tables(sim.program)
            run.goals.add(*goals_of_tables(sim.program))
            self.warnings = tuple(
                f"the singleton {one.name!r}: {one.error}" for _, one in statuses(sim) if one.error
            )
            clients.close()  # the error of a handler is the likely cause of the body's, so it replaces that

    def fails_by(self, error: BaseException) -> bool:
        return isinstance(error, self._scenario.failures)

    def check(self, run: Run[Body]) -> Checked:
        returned, windows = self._returned
        verdicts = [judge_body(run.error)]
        if forgotten := self._awaits.forgotten():
            verdicts.append(judge("await", forgotten, 1, "the calls of the test"))
        verdicts += [*returned, *(one for one in self._tables if one not in returned)]
        if self._rehearsal is not None:
            is_early = self._left_deploy and bool(run.history.pairs())
            verdicts.append(self._rehearsal.verdict(run.error, [_EARLY] if is_early else []))
        verdicts += self._losses.verdicts()
        if run.error is None and (doubts := unserved(run.history)):
            verdicts.append(judge("evidence", [], 0, "nothing was tested", doubts=doubts))
        elif run.error is None and self.spec.plan:
            verdicts.append(_evidence(run.history, run.faults))
        return verdicts, windows

    def with_deploy(self, record: RunRecord) -> RunRecord:
        """Return the record with the versions of the nodes, and the moves between them."""
        if self._rehearsal is None:
            return record
        coverage = replace(record.coverage or Coverage(), version_moves=self._rehearsal.moves())
        return replace(record, coverage=coverage, versions=tuple(self._rehearsal.rollout.records))

    def proves_nothing(self, record: RunRecord) -> bool:
        return [verdict.checker for verdict in record.verdicts if not verdict.valid] == ["evidence"]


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
