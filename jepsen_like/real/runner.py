"""One run of a workload on real processes, from its spec to its verdicts.

    record = await RealRun(RealSpec("singletons", time_s=60, faults="kill,partition")).run()

The record has the same form as that of a simulated run. A run that did not finish is never valid: it is `invalid` if the
nodes or the workload are to blame, and `unknown` if it was interrupted or the harness failed.
"""

import asyncio
import threading
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import replace
from functools import partial
from typing import Any, Literal, TypeVar

from quorate.core import ConfigError
from quorate.jepsen_like.checkers import check_evidence, served_during
from quorate.jepsen_like.history import History
from quorate.jepsen_like.losses import LostEnd, excusing, lost_ends
from quorate.jepsen_like.nemesis.kinds import kind_of
from quorate.jepsen_like.record import RunRecord, Window
from quorate.jepsen_like.runs.checking import Checked, check_run, guarded, told, unfinished
from quorate.jepsen_like.runs.runner import LATE_S, SERVED_MIN
from quorate.jepsen_like.runs.spec import AFTER_S
from quorate.jepsen_like.simulation import Stream
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.jepsen_like.workloads import carry_out, no_surprises
from quorate.presets import Preset, times_of

from .agent import RESUMED
from .attach.cluster import AttachedCluster
from .cluster import RealCluster
from .errors import CallFailed, HarnessError
from .faults import choose, plan_faults
from .nemesis import RealNemesis
from .owner_faults import OwnerFaults
from .spec import RealSpec

OVERTIME_S = 600.0  # operations are planned for this much longer, because faults may take longer
SETTLE_S = 300.0  # for the workload's last probes and reads
CHECK_S = 5.0  # between two checks of the history so far
READS = 10  # tries to read the background writes

T = TypeVar("T")

Phase = Literal["starting", "faults", "healing", "settling", "checking"]


class RealRun:
    """One run. Its attributes show the progress. The constructor probes for the tools that faults need. Raises `ConfigError`, `PlanError`."""

    def __init__(self, spec: RealSpec) -> None:
        self.choice = choose(spec)
        self.cluster = (AttachedCluster if spec.attach else RealCluster)(spec, self.choice.kinds)
        self.spec = replace(spec, network=self.cluster.network.name)
        self.nemesis = RealNemesis(self.cluster, self._served)
        self.phase: Phase = "starting"
        self.so_far: list[Verdict] = []
        """Provisional verdicts on the history so far."""
        self._verdicts: list[Verdict] = []
        self._was_served = False
        self._time_s = spec.time_s  # until the heal
        self._stopping, self._giving_up = asyncio.Event(), asyncio.Event()

    def interrupt(self) -> None:
        """End the run early. The second call also gives up on the checkers."""
        (self._giving_up if self._stopping.is_set() else self._stopping).set()

    async def run(self) -> RunRecord:
        """Run and judge. Raises `HarnessError` if the cluster does not start."""
        async with self.cluster as cluster:
            work = asyncio.create_task(_without_exit(self._work))
            checking = asyncio.create_task(self._check_so_far())
            stopping = asyncio.create_task(self._stopping.wait())
            try:
                ends: list[asyncio.Future[Any]] = [work, stopping, cluster.failure]
                await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
                finished = self._finished(work)
            finally:
                for task in (work, checking, stopping):
                    task.cancel()
                await asyncio.gather(work, checking, stopping, return_exceptions=True)
            self.phase = "checking"
            logs = await cluster.collect()
        history = cluster.context.history
        return self._record(history, *await self._checked(history, finished=finished), logs)

    async def _work(self) -> None:
        spec, cluster, nemesis = self.spec, self.cluster, self.nemesis
        context, workload = cluster.context, cluster.workload
        operations = workload.plan(
            Stream(spec.seed, "operations"), spec.names, spec.time_s + OVERTIME_S, spec.rate
        )
        if cluster.key_prefix:
            operations = tuple(replace(op, key=cluster.key_prefix + op.key) for op in operations)
        await cluster.observe()
        await _within(SETTLE_S, workload.begin(context), "the workload's preparation was not done")
        context.started_s = context.now
        self.phase = "faults"
        async with asyncio.TaskGroup() as group:
            clients = group.create_task(carry_out(context, workload, operations))
            await self._inject()
            self.phase, self._time_s = "healing", round(context.now - context.started_s, 1)
            await nemesis.heal()
            await asyncio.sleep(AFTER_S)
            context.over = True
            await _within(LATE_S, clients, "clients were not done")
        self.phase = "settling"
        await _within(SETTLE_S, workload.settle(context), "the workload's last probes were not done")
        await cluster.lookout.refresh()
        if cluster.writes:
            self._verdicts.append(await self._check_writes())

    async def _inject(self) -> None:
        """A user's workload first gets the faults of owners. All other kinds share the rest of the time."""
        spec, context = self.spec, self.cluster.context
        end_s = context.now + spec.time_s
        if spec.is_users:
            await OwnerFaults(self.cluster, self.nemesis, self.choice.kinds).run(spec.time_s)
        had = {name for fault in self.nemesis.records for name in (fault.kind, kind_of(fault.kind).group)}
        required = [name for name in self.choice.required if name not in had]
        lanes = plan_faults(spec, self.choice, times_of(Preset(spec.preset)).timing)
        await self.nemesis.run(lanes, max(0.0, end_s - context.now), required)

    def _served(self) -> bool:
        """Whether enough operations were acknowledged during faults. On a busy machine, that takes longer."""
        if not self._was_served:
            self._was_served = served_during(self.cluster.context.history, self.nemesis.records) >= SERVED_MIN
        return self._was_served

    async def _check_writes(self) -> Verdict:
        acknowledged = dict(self.cluster.acknowledged)
        for _ in range(READS):
            keys = await self.cluster.machines[self.spec.names[0]].call("agent.read_writes")
            if keys is not None:
                return check_writes(acknowledged, keys, lost_ends(self.cluster.context.history))
        return judge("writes", [], 0, "", doubts=["the store did not answer the last read"])

    async def _check_so_far(self) -> None:
        cluster = self.cluster

        def check(entries: list[Any]) -> list[Verdict]:
            history = History.merged(entries)
            errors = [op.value for op in history.notes("surprise")]
            return [*cluster.workload.check_so_far(history), judge("errors", errors, len(history), "")]

        pause_s = CHECK_S
        while True:
            await asyncio.sleep(pause_s)
            began_s = cluster.context.now
            checking = _in_background(partial(check, list(cluster.context.entries)))
            await asyncio.wait([checking])
            if checking.exception() is None:  # only the final check decides anything
                self.so_far = checking.result()
            pause_s = max(CHECK_S, 20 * (cluster.context.now - began_s))  # the nodes need the processors

    def _finished(self, work: "asyncio.Task[None]") -> bool:
        """Whether the run has come to its end. If not, a verdict says why."""
        failure = self.cluster.failure
        error = failure.exception() if failure.done() else work.exception() if work.done() else None
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        if isinstance(error, ConfigError):  # the spec cannot be run
            raise error
        if isinstance(error, HarnessError):
            self._verdicts.append(judge("run", [], 1, "the harness failed", doubts=[str(error)]))
        elif error is not None:
            self._verdicts.append(
                judge(
                    "run",
                    [str(error) if isinstance(error, CallFailed) else told(error)],
                    1,
                    "the run did not finish",
                )
            )
        elif not work.done():
            self._verdicts.append(
                judge("run", [], 1, "the run did not finish", doubts=["it was interrupted"])
            )
        return error is None and work.done()

    async def _checked(self, history: History, *, finished: bool) -> Checked:
        """Return what the workload's checkers say. Of a run that did not finish, only problems count."""
        workload, context = self.cluster.workload, self.cluster.context

        def check() -> Checked:
            if finished:
                return check_run(workload, context)
            verdicts, _ = guarded(lambda: (workload.check_so_far(history), []))
            verdicts.append(no_surprises(context, len(history)))
            return [one for one in verdicts if one.outcome == "invalid"], []

        checking, giving_up = _in_background(check), asyncio.create_task(self._giving_up.wait())
        ends: list[asyncio.Future[Any]] = [checking, giving_up]
        await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
        giving_up.cancel()
        windows: list[Window] = []
        if checking.cancel():
            verdicts = [unfinished("it was interrupted")]
        elif (error := checking.exception()) is not None:  # it is too late to refuse the workload
            verdicts = [unfinished(str(error))]
        else:
            verdicts, windows = checking.result()
        if finished and self.choice.kinds:
            verdicts.append(check_evidence(history, self.nemesis.records, ok_in_faults_min=SERVED_MIN))
        return verdicts, windows

    def _record(
        self, history: History, verdicts: list[Verdict], windows: list[Window], logs: dict[str, str]
    ) -> RunRecord:
        spec, cluster, faults = self.spec, self.cluster, self.nemesis.records
        verdicts += self._verdicts
        if cluster.goals:
            verdicts.append(cluster.goals.verdict())
        if cluster.doubts:
            verdicts.append(judge("harness", [], 1, "it failed at the end of the run", doubts=cluster.doubts))
        if cluster.findings:
            verdicts.append(judge("nodes", cluster.findings, 1, "events that no fault explains"))
        coverage = cluster.lookout.sightings.coverage(history)
        if spec.require_hooks:
            verdicts.append(coverage.verdict())
        injected = Counter(fault.kind for fault in faults)
        figures: dict[str, object] = {
            "starts": sum(machine.boots for machine in cluster.machines.values()),
            "kinds": len(injected),
            "kinds_without_a_turn": [kind for kind in self.choice.kinds if kind not in injected],
        }
        if spec.grace_s:
            figures |= {"grace_s": spec.grace_s, "resumptions": len(history.notes(RESUMED))}
        return RunRecord(
            workload=spec.workload,
            seed=spec.seed,
            nodes=spec.names,
            time_s=self._time_s,
            history=history,
            verdicts=tuple(verdicts),
            faults=faults,
            leaders=tuple(sorted(cluster.leaders, key=lambda record: record.from_ns)),
            windows=tuple(windows),
            command=spec.command(),
            figures=figures,
            logs=logs,
            coverage=coverage if spec.is_users else None,
            homes=cluster.context.homes,
            where=f"real processes, {spec.network}" + f", {spec.store}" * (spec.store != "raft"),
        )


def check_writes(
    acknowledged: Mapping[str, tuple[float, float]], found: Collection[str], losses: Sequence[LostEnd]
) -> Verdict:
    """Valid if the store still has every acknowledged background write, unless it was in progress while a standby lagged."""
    problems, excused = list[str](), 0
    for key in sorted({*acknowledged} - {*found}):
        began_s, ended_s = acknowledged[key]
        if any(began_s < loss.note.time_s and ended_s >= loss.since_s for loss in losses):
            excused += 1
        else:
            problems.append(f"the write {key} (node/start/number) was acknowledged, and is lost")
    summary = f"{len(acknowledged):,} background writes acknowledged, {len(problems) + excused:,} lost"
    return judge("writes", problems, len(acknowledged), summary + excusing(losses, [f"{excused:,} of them"]))


def _in_background(work: Callable[[], T]) -> "asyncio.Future[T]":
    """Run a user's checker in a thread that the process does not wait for at its end, since it may never return."""
    result: Future[T] = Future()
    result.set_running_or_notify_cancel()

    def run() -> None:
        try:
            result.set_result(work())
        except BaseException as error:  # noqa: BLE001 -- the caller gets its text; a future refuses `StopIteration`
            result.set_exception(RuntimeError(str(error)))

    threading.Thread(target=run, name="checker", daemon=True).start()
    return asyncio.wrap_future(result)


async def _without_exit(work: Callable[[], Awaitable[None]]) -> None:
    """A `SystemExit` of the workload would stop the event loop."""
    try:
        await work()
    except SystemExit as error:
        raise RuntimeError(told(error)) from error


async def _within(limit_s: float, work: Awaitable[None], problem: str) -> None:
    limit = asyncio.timeout(limit_s)
    try:
        async with limit:
            await work
    except TimeoutError:
        if limit.expired():
            raise TimeoutError(f"{problem} after {limit_s:g} s") from None
        raise
