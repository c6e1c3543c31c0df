"""Shows the progress and the result of `quorate jepsen run`."""

from collections import Counter, deque

from rich.console import Console, Group, RenderableType
from rich.table import Table
from rich.text import Text

from quorate.cli.sim.output import COLOURS, indented, print_coverage, print_failure
from quorate.core.runtime.escapes import printable
from quorate.jepsen_like.real.machine import Machine
from quorate.jepsen_like.real.runner import RealRun
from quorate.jepsen_like.record import RunRecord
from quorate.jepsen_like.report import RunSummary
from quorate.jepsen_like.report.text import count

RATE_S = 5.0  # rates are the means of this time


class Progress:
    """The state of a run, as a picture for a terminal or as one line."""

    def __init__(self, run: RealRun) -> None:
        self._run = run
        self._counted = 0  # entries
        self._outcomes: Counter[str] = Counter()
        self._earlier: deque[tuple[float, Counter[str]]] = deque()

    def picture(self) -> RenderableType:
        run = self._run
        if run.phase in ("starting", "checking"):
            return Text(f"{run.phase} ...")
        state = "its client" if run.spec.attach else "state"
        table = Table("node", state, "starts", "faults", box=None, pad_edge=False, header_style="bold")
        for name, machine in run.cluster.machines.items():
            kinds = [strike.kind for strike in run.nemesis.under_way if name in strike.nodes]
            table.add_row(name, _state(machine), str(machine.boots), Text(", ".join(kinds), "magenta"))
        return Group(Text(self._head()), table, Text(self._rates()), self._so_far())

    def line(self) -> str:
        if self._run.phase in ("starting", "checking"):
            return f"{self._run.phase} ..."
        return f"{self._head()}; {self._rates()}; {self._so_far().plain}"

    def _head(self) -> str:
        run = self._run
        time_s = run.cluster.context.now - run.cluster.context.started_s
        if run.phase != "faults":
            when = f"{time_s:.0f} s, {run.phase}"
        elif time_s > run.spec.time_s:
            when = f"{time_s:.0f} s, last faults"
        else:
            when = f"{time_s:.0f} of {run.spec.time_s:g} s"
        return f"{when}, {count(len(run.nemesis.records), 'fault')}"

    def _rates(self) -> str:
        context = self._run.cluster.context
        entries, self._counted = context.entries[self._counted :], len(context.entries)
        self._outcomes.update(op.type for op in entries if isinstance(op.process, int))
        if not self._earlier:
            self._earlier.append((context.started_s, Counter()))
        self._earlier.append((context.now, self._outcomes.copy()))
        while len(self._earlier) > 2 and self._earlier[1][0] < context.now - RATE_S:
            self._earlier.popleft()
        then_s, then = self._earlier[0]
        ok, failed, unknown = (
            (self._outcomes[name] - then[name]) / max(0.1, context.now - then_s)
            for name in ("ok", "fail", "info")
        )
        return f"per second: {ok:.1f} ok, {failed:.1f} failed, {unknown:.1f} unknown"

    def _so_far(self) -> Text:
        run = self._run
        problems = [
            *run.cluster.findings,
            *(one.problems[0] for one in run.so_far if one.outcome == "invalid"),
        ]
        if problems:
            return Text.assemble("so far: ", ("invalid", COLOURS["invalid"]), f": {printable(problems[0])}")
        if not any(one.valid and one.checker != "errors" for one in run.so_far):
            return Text("not checked yet", "dim")
        return Text.assemble("so far: ", ("nothing wrong found", COLOURS["valid"]))


def _state(machine: Machine) -> Text:
    status = machine.status
    if not machine.running:
        return Text("down", "red")
    if machine.paused:
        return Text("paused", "yellow")
    if not machine.ready:
        return Text("starting" if machine.end is None else "stopping", "yellow")
    role = f"leader, term {status.term}" if status.leads else status.role or "up"
    return Text(role, "green") if status.serves else Text(f"{role}, no session", "yellow")


def print_start(people: Console, run: RealRun) -> None:
    spec = run.spec
    people.print(
        Text(
            f"{spec.workload}: seed {spec.seed}, {count(spec.nodes, 'node')}, {spec.network} network, "
            f"{count(len(run.choice.kinds), 'kind')} of faults, {spec.time_s:g} s"
        )
    )
    if spec.attach:
        people.print(
            indented(Text(f"this run writes to the cluster of {spec.attach}, and injects faults into it"))
        )
    if spec.store != "raft":
        people.print(indented(Text(f"the store: {run.cluster.store.where or spec.store}")))
    by_reason: dict[str, list[str]] = {}
    for kind, reason in run.choice.left_out:
        by_reason.setdefault(reason, []).append(kind)
    for reason, kinds in by_reason.items():
        people.print(indented(Text(f"without {', '.join(kinds)}: {reason}", "dim")))


def print_result(people: Console, record: RunRecord, summary: RunSummary, report: str | None) -> None:
    """Print the faults, all verdicts, and why the run is not valid. The last line is the verdict."""
    people.print()
    table = Table(box=None, pad_edge=False, show_header=False)
    table.add_column(no_wrap=True)
    table.add_column(no_wrap=True)
    table.add_column(overflow="fold")
    for verdict in record.verdicts:
        table.add_row(
            verdict.checker, Text(verdict.outcome, COLOURS[verdict.outcome]), Text(printable(verdict.summary))
        )
    people.print(table)
    people.print()
    if record.faults:
        lacking = sum(fault.evidence <= 0 for fault in record.faults)
        proof = f"{lacking} of them without evidence" if lacking else "all of them with evidence"
        kinds = count(record.figures["kinds"], "kind")
        people.print(Text(f"{count(len(record.faults), 'fault')} of {kinds}, {proof} of an effect"))
    if missing := record.figures["kinds_without_a_turn"]:
        people.print(Text(f"not injected: {', '.join(missing)}", "dim"))
    print_coverage(people, record.coverage)
    if record.outcome != "valid":
        print_failure(people, summary, record.history, report, brief=False)
    elif report is not None:
        people.print(Text(f"report: {report}"), soft_wrap=True)
    operations = count(summary.operation_count, "operation")
    people.print(Text.assemble((record.outcome, COLOURS[record.outcome]), f": {operations}"))
