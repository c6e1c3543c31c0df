"""Implements `quorate jepsen sim`: runs many seeds, prints the results and writes the files.

`quorate.jepsen_like.runs` does the runs and returns the verdicts. The exit code is that of the worst run.
"""

import shlex
import sys
from contextlib import closing
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.text import Text

from quorate.cli.failures import INTERRUPTED
from quorate.cli.imports import search_here
from quorate.cli.json_text import json_text
from quorate.cli.output import print_json, save_file
from quorate.cli.stdout import write
from quorate.core import ConfigError, RealClock
from quorate.core.runtime.escapes import printable
from quorate.jepsen_like.history import History
from quorate.jepsen_like.nemesis import describe
from quorate.jepsen_like.record import RunRecord
from quorate.jepsen_like.report import document, index_page, junit, report_name, summarise
from quorate.jepsen_like.report.text import count
from quorate.jepsen_like.runs.campaign import Tally, check_spec, quiet, run_campaign, run_one
from quorate.jepsen_like.runs.driver import WARM_UP_S
from quorate.jepsen_like.runs.results import Keep, Result, Which
from quorate.jepsen_like.runs.shrink import ShrinkStep, Shrunk, in_words, shrink_run
from quorate.jepsen_like.runs.spec import RunSpec

from .files import from_file
from .output import FAILURES_SHOWN, Progressing, indented, people_console, print_failure, print_sum

REPORTS_FOR_ALL = 10  # up to this number of seeds, valid ones get a page too
SHRUNK_SEEDS = 3  # failing seeds to reduce, the lowest first
VERDICT_CODES = {"valid": 0, "invalid": 1, "unknown": 2}


@dataclass(frozen=True, slots=True)
class SimOptions:
    """The options of the command. `spec` applies to each of `seeds`. `plan` is the file from which it was read, if any.

    Raises `ConfigError` for options that conflict.
    """

    spec: RunSpec
    seeds: tuple[int, ...]
    jobs: int = 1
    plan: Path | None = None
    shrink: bool = False
    shrink_limit_s: float = 120.0
    trace: Path | None = None
    hashes: bool = False
    report: Path | None = None
    report_all: bool = False
    junit: Path | None = None
    fail_fast: bool = False
    json: bool = False
    require_hooks: bool = False

    def __post_init__(self) -> None:
        if self.trace is not None and len(self.seeds) != 1:
            raise ConfigError("--trace needs a single seed, for example --seeds 7")
        if self.require_hooks and ":" not in self.spec.workload:
            raise ConfigError("--require-hooks is for your own workload: add --workload module:Class")
        if self.report_all and self.report is None:
            raise ConfigError("--report-all needs --report DIR")
        if self.hashes and self.json:
            raise ConfigError(
                "--hash and --json both write to stdout: use --json alone, which includes the hashes"
            )


def read_plan(path: Path) -> RunSpec:
    """Read a saved run. Its workload may be in the current directory. Raises `ConfigError`."""
    search_here()

    def parsed(text: str) -> RunSpec:
        try:
            return RunSpec.parse(text)
        except ConfigError as error:
            raise ConfigError(f"{path}: {error}") from error

    return from_file(path, parsed)


def simulate(options: SimOptions) -> int:
    """Run all seeds, print and save the results, and return the exit code. Raises `QuorateError` for invalid options."""
    check_spec(options.spec)
    clock = RealClock()
    people = people_console(json=options.json, to_stderr=options.hashes)
    campaign = _Campaign(options, people, Tally(require_hooks=options.require_hooks))
    campaign.save()  # fails now, rather than after the runs, if the files cannot be written
    interrupted = False
    with quiet():
        progressing = Progressing(people, len(options.seeds), clock, silent=options.hashes)
        try:
            _announce(options, people)
            with progressing:
                campaign.run(progressing)
        except KeyboardInterrupt:
            interrupted = True
        took_s = progressing.took_s
        campaign.save()
        campaign.save_results(campaign.document(took_s, interrupted=interrupted))
        if not options.hashes:
            print_sum(people, campaign.tally, took_s)
        if options.shrink and not interrupted:
            interrupted = campaign.shrink()
    campaign.tell_files()
    found = campaign.document(took_s, interrupted=interrupted)
    if options.shrink:
        campaign.save_results(found)
    if options.json:
        print_json(found)
    if interrupted:
        done = f"{campaign.tally.runs:,} of {len(options.seeds):,} seeds"
        rest = ", while reducing failing runs" if campaign.tally.runs == len(options.seeds) else ""
        print(f"quorate: interrupted after {done}{rest}", file=sys.stderr, flush=True)
        return INTERRUPTED
    return VERDICT_CODES[campaign.tally.outcome]


def _announce(options: SimOptions, people: Console) -> None:
    spec, seeds = options.spec, options.seeds
    if options.plan is not None:
        faults = count(len(spec.plan), "fault") if spec.plan is not None else f"faults {spec.faults}"
    else:
        faults = f"faults {spec.faults}"
    which = f"seed {seeds[0]}" if len(seeds) == 1 else count(len(seeds), "seed")
    jobs = f", {options.jobs} processes" if options.jobs > 1 else ""
    people.print(
        Text(f"{spec.workload}: {which}, {spec.nodes} nodes, {faults}, {spec.time_s:g} simulated s{jobs}")
    )


@dataclass(slots=True)
class _Campaign:
    """The results so far, and the files written."""

    options: SimOptions
    people: Console
    tally: Tally = field(default_factory=Tally)
    results: dict[int, Result] = field(default_factory=dict)  # by seed; without histories and pages
    links: dict[int, str] = field(default_factory=dict)
    shrunk: list[dict[str, Any]] = field(default_factory=list)
    smaller: list[Path] = field(default_factory=list)
    _failures: int = 0
    _hashes_told: int = 0

    def run(self, progressing: Progressing) -> None:
        options = self.options
        every = options.report_all or len(options.seeds) <= REPORTS_FOR_ALL
        wanted: Which = "all" if every else "failing"
        keep = Keep(
            histories="failing" if options.report is None else wanted,
            pages="none" if options.report is None else wanted,
            trace=options.trace is not None,
        )
        specs = [replace(options.spec, seed=seed) for seed in options.seeds]
        command = None if options.plan is None else (lambda spec: self._replay(options.plan))
        with closing(run_campaign(specs, jobs=options.jobs, keep=keep, command=command)) as results:
            for result in results:
                self._add(result)
                progressing.show(self.tally)
                if options.fail_fast and result.outcome == "invalid":
                    break
        if self.tally.goals.missed() and self.tally.outcomes["valid"] == self.tally.runs:
            self._reach_goals(keep)

    def _reach_goals(self, keep: Keep) -> None:
        """Run the seeds again with faults of the whole cluster, until the goals are reached. Only an invalid run is kept."""
        specs = [one.spec for one in self._ordered() if one.spec.aim != "owners" and one.spec.aims_at_owners]
        if not specs:
            return
        again = [replace(spec, aim="cluster") for spec in specs]
        with closing(run_campaign(again, jobs=self.options.jobs, keep=keep)) as results:
            for result in results:
                self.tally.goals.add(*result.goals)
                if result.outcome == "invalid":
                    self.tally.outcomes["valid"] -= 1  # the first run of its seed
                    self._add(result)
                if result.outcome == "invalid" or not self.tally.goals.missed():
                    break

    def _add(self, result: Result) -> None:
        options, seed = self.options, result.spec.seed
        self.tally.add(result.summary, result.goals)
        if options.report is not None:
            self._write_report(result)
        if options.trace is not None:
            save_file(options.trace, "".join(f"{line}\n" for line in result.trace))
        self.results[seed] = replace(result, history="", page="", trace=(), goals=())
        if result.outcome != "valid":
            self._failures += 1
            report = str(options.report / self.links[seed]) if options.report and seed in self.links else None
            brief = self._failures > FAILURES_SHOWN
            history = None if brief else History.from_json(result.history)
            print_failure(self.people, result.summary, history, report, brief=brief)
        if options.hashes:
            self._tell_hashes()

    def _tell_hashes(self) -> None:
        """Print hashes in the order of the seeds, so that the outputs of two commands can be compared line by line."""
        seeds = self.options.seeds
        while self._hashes_told < len(seeds) and (seed := seeds[self._hashes_told]) in self.results:
            write(f"{seed} {self.results[seed].summary.trace_hash or '-'}")
            self._hashes_told += 1

    # -- files ---------------------------------------------------------------------------------------------

    def _write_report(self, result: Result) -> None:
        assert self.options.report is not None
        if result.page:
            name = self.links[result.spec.seed] = report_name(result.summary)
            save_file(self.options.report / name, result.page)
        if result.history:
            save_file(self.options.report / f"history-{result.spec.seed}.jsonl", result.history)

    def save(self) -> None:
        """Write the files that cover all runs, except those of `save_results`."""
        options = self.options
        summaries = [result.summary for result in self._ordered()]
        links = [self.links.get(result.spec.seed) for result in self._ordered()]
        missed = self.tally.missed()
        if options.report is not None:
            save_file(options.report / "index.html", index_page(summaries, links, missed))
        if options.junit is not None:
            if missed:  # no single seed shows this, and CI systems look only at testcases
                spec = options.spec
                summaries.append(
                    summarise(RunRecord(spec.workload, None, spec.names, 0.0, History(), missed))
                )
            save_file(options.junit, junit(summaries))

    def save_results(self, found: dict[str, Any]) -> None:
        if self.options.report is not None:
            text = json_text(found, 1)
            save_file(self.options.report / "results.json", text + "\n")

    def tell_files(self) -> None:
        options = self.options
        index = None if options.report is None else options.report / "index.html"
        files = [("report", index), ("junit", options.junit), ("trace", options.trace)]
        for what, path in [*files, *(("smaller", path) for path in self.smaller)]:
            if path is not None:
                self.people.print(Text(printable(f"{what}: {path}")), soft_wrap=True)

    def document(self, took_s: float, *, interrupted: bool) -> dict[str, Any]:
        """Return all results as a JSON document."""
        found: dict[str, Any] = {
            "outcome": self.tally.outcome,
            "seeds": len(self.options.seeds),
            "done": self.tally.runs,
            "interrupted": interrupted,
            "wall_s": round(took_s, 3),
            **self.tally.as_json(),
            "runs": [document(result.summary) for result in self._ordered()],
        }
        return found | {"shrunk": self.shrunk} if self.options.shrink else found

    def _ordered(self) -> list[Result]:
        return [self.results[seed] for seed in self.options.seeds if seed in self.results]

    # -- shrinking -----------------------------------------------------------------------------------------

    def shrink(self) -> bool:
        """Reduce the first failing runs. Returns True if it was interrupted."""
        failing = [result for result in self._ordered() if result.outcome == "invalid"]
        for result in failing[:SHRUNK_SEEDS]:
            small = self._shrink_one(result.spec)
            if small is None:
                return True
            self._tell_shrunk(small)
        if len(failing) > SHRUNK_SEEDS:
            rest = ", ".join(str(result.spec.seed) for result in failing[SHRUNK_SEEDS:])
            self.people.print(Text(f"\nnot reduced: seeds {rest}"))
        return False

    def _shrink_one(self, spec: RunSpec) -> Shrunk | None:
        """Reduce a run. If this is interrupted, save the smallest run so far and return None."""
        smallest: RunSpec | None = None
        what = f"seed {spec.seed}"
        if not self.people.is_terminal:
            print(f"{what}: reducing the run", file=sys.stderr, flush=True)
        try:
            with self.people.status(f"{what}: reducing the run") as status:

                def tell(step: ShrinkStep) -> None:
                    nonlocal smallest
                    smallest = step.spec
                    status.update(f"{what}: run {step.runs}, {step.phase}: {_size(step.spec)}")

                return shrink_run(spec, limit_s=self.options.shrink_limit_s, tell=tell)
        except KeyboardInterrupt:
            if smallest is not None:
                self._save_smaller(smallest)
            return None

    def _tell_shrunk(self, small: Shrunk) -> None:
        path = self._save_smaller(small.spec)
        why = next(v for v in small.result.summary.verdicts if v.checker == small.checker)
        self.shrunk.append(
            {
                "seed": small.spec.seed,
                "checker": small.checker,
                "problem": (why.problems or (why.summary,))[0],
                "plan": str(path),
                "command": self._replay(path),
                "runs": small.runs,
                "finished": small.finished,
            }
        )
        people, rest = self.people, "" if small.finished else "; with more time, it might be reduced further"
        people.print()
        people.print(
            Text(f"seed {small.spec.seed} reduced in {small.runs} runs: {_size(small.whole)} before, ")
            + Text(_size(small.spec), style="bold")
            + Text(f" now{rest}")
        )
        people.print(indented(Text(printable(f"{small.checker}: {(why.problems or (why.summary,))[0]}"))))
        people.print(
            indented(Text(f"what remains, with times counted from {WARM_UP_S:g} s after the start:"))
        )
        lines = [*describe(small.spec.plan or ()).splitlines(), *in_words(small.spec)]
        for line in lines:
            people.print(indented(Text(printable(line))))
        people.print(Text.assemble("  replay: ", (self._replay(path), "bold")), soft_wrap=True)

    def _save_smaller(self, spec: RunSpec) -> Path:
        """Save a reduced run, with its report in the directory of the others."""
        name = f"{spec.workload.replace(':', '-')}-seed-{spec.seed}-small"
        path = (self.options.report or Path()) / f"{name}.json"
        save_file(path, spec.dump())
        if self.options.report is not None:
            again = run_one(spec, keep=Keep("all", "all"), command=self._replay(path))
            save_file(self.options.report / f"{name}.html", again.page)
            save_file(self.options.report / f"{name}.jsonl", again.history)
        self.smaller.append(path)
        return path

    def _replay(self, plan: Path | None) -> str:
        return shlex.join(["quorate", "jepsen", "sim", "--plan", str(plan)])


def _size(spec: RunSpec) -> str:
    faults, operations = count(len(spec.plan or ()), "fault"), count(len(spec.operations or ()), "operation")
    return f"{faults}, {operations}, {spec.time_s:g} s"
