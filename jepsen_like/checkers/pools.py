"""The promises of a pool, judged from the effects of its work and from the machines of its back end.

The history has:

* a note "pool" with {"min", "max", "max_concurrency"};
* pairs of f "call" with {"id", "kind", "steps", "node", "version"}. `steps` is None for work that goes on until it is stopped.
  A call that is "ok" has a "result": the number of steps, or the items of a stream;
* a note "work" for each step of the work, with its runner as the key, and {"id", "run", "step", "version"}. `run` tells the
  runs of one call apart;
* a note "gone", with a node as the key, whenever that node's process has ended;
* a note "expelled", with a runner as the key, when a node has first seen the end of that runner's session;
* a note "start" for each runner that the back end was asked for, with {"recorded"}: whether its record was durable then;
* a note "left" with the runners that exist after a long quiet.
"""

from collections import Counter
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from typing import TypeVar

from quorate.jepsen_like.history import History, Op, Pair
from quorate.jepsen_like.verdict import Verdict, judge

K = TypeVar("K", bound=Hashable)

ORPHAN_S = 15.0  # work may outlast its caller for so long: until the runner has given up the link
OVERTAKEN = 5  # steps of other work, after which work that has made no step has ended

_Runs = Mapping[int, Sequence[Op]]
"""The steps of each run."""


def check_pool(history: History) -> list[Verdict]:
    """Return the verdicts "capacity", "sessions", "calls", "callers" and "leftovers"."""
    runs: dict[int, list[Op]] = {}
    for step in history.notes("work"):
        runs.setdefault(step.value["run"], []).append(step)
    calls = {pair.invoked.value["id"]: pair for pair in history.pairs("call")}
    settings = history.notes("pool")[0].value
    return [
        _capacity(history.notes("work"), runs, settings["max"], settings["max_concurrency"]),
        _sessions(history.notes("work"), history.notes("expelled")),
        _calls(calls, runs),
        _callers(calls, runs, history.notes("gone")),
        _leftovers(history.notes("start"), history.notes("left"), settings["min"]),
    ]


def _capacity(steps: Sequence[Op], runs: _Runs, most: int, slots: int) -> Verdict:
    """A runner is at work from its first step to its last, also while it is idle or paused between them. So is a run."""
    by_runner: dict[str, list[Op]] = {}
    for step in steps:
        by_runner.setdefault(str(step.key), []).append(step)
    crowds = list(_crowds(by_runner))
    problems = [
        f"{len(crowd)} runners were at work at {op.time_s:.3f} s (entry {op.index}), but max is {most}: {', '.join(crowd)}"
        for op, crowd in crowds
        if len(crowd) > most
    ]
    for runner in by_runner:
        problems += [
            f"{runner} did {len(crowd)} pieces of work at {op.time_s:.3f} s (entry {op.index}), but max_concurrency is {slots}"
            for op, crowd in _crowds({run: own for run, own in runs.items() if own[0].key == runner})
            if len(crowd) > slots
        ]
    peak = max((len(crowd) for _, crowd in crowds), default=0)
    summary = f"{len(by_runner):,} runners have worked, up to {peak} of {most} at a time"
    return judge("capacity", problems, len(steps), summary)


def _crowds(spans: Mapping[K, Sequence[Op]]) -> Iterator[tuple[Op, list[K]]]:
    """Yield the first entry of each span, with the spans that contain it."""
    for first, *_ in spans.values():
        yield first, [key for key, ops in spans.items() if ops[0].index <= first.index <= ops[-1].index]


def _sessions(steps: Sequence[Op], expelled: Sequence[Op]) -> Verdict:
    last = {step.key: step for step in steps}
    problems = [
        f"{op.key} worked at {last[op.key].time_s:.3f} s, after the end of its session (entry {op.index})"
        for op in expelled
        if op.key in last and last[op.key].index > op.index
    ]
    return judge("sessions", problems, len(steps), f"no work after the end of {len(expelled):,} sessions")


def _calls(calls: Mapping[int, Pair], runs: _Runs) -> Verdict:
    by_call: dict[int, list[Sequence[Op]]] = {}
    for steps in runs.values():
        by_call.setdefault(steps[0].value["id"], []).append(steps)
    problems = [
        f"call {id_} ({pair.invoked.value['kind']}, entry {pair.invoked.index}) {problem}"
        for id_, pair in calls.items()
        for problem in _wrong_with(pair, by_call.get(id_, []))
    ]
    outcomes = Counter(pair.outcome for pair in calls.values())
    summary = f"{outcomes['ok']:,} calls succeeded, {outcomes['fail']:,} had no effect, {outcomes['info']:,} are unknown"
    return judge("calls", problems, len(calls), summary)


def _wrong_with(pair: Pair, runs: Sequence[Sequence[Op]]) -> Iterator[str]:
    call, ended = pair.invoked.value, {} if pair.completed is None else pair.completed.value
    if len(runs) > 1 and "idempotent" not in call["kind"]:
        yield f"ran {len(runs)} times, but is not idempotent"
    if runs and pair.outcome == "fail":
        yield f"ran on {runs[0][0].key}, but its {ended['error']} says that nothing happened"
    for first, *_ in runs:
        if first.value["version"] != call["version"]:
            yield f"of version {call['version']!r} ran on {first.key} of version {first.value['version']!r}"
    if pair.outcome == "ok" and "result" in ended:
        if ended["result"] not in (call["steps"], list(range(call["steps"]))):
            yield f"returned {ended['result']} for {call['steps']} steps"
        if all(len(steps) < call["steps"] for steps in runs):
            yield "returned, but its work was not done"


def _callers(calls: Mapping[int, Pair], runs: _Runs, gone: Sequence[Op]) -> Verdict:
    """Each call ends, unless its node does. Its work ends soon afterwards, unless it is detached."""
    ends = {id_: pair.completed or _end_of_node(pair.invoked, gone) for id_, pair in calls.items()}
    problems = [
        f"call {id_} (entry {calls[id_].invoked.index}) never ended" for id_, end in ends.items() if not end
    ]
    kinds = {id_: pair.invoked.value["kind"] for id_, pair in calls.items()}
    awaiting = [steps for steps in runs.values() if "blocking" not in kinds[steps[0].value["id"]]]
    for steps in runs.values():
        last = steps[-1]
        id_ = last.value["id"]
        call, end = calls[id_].invoked.value, ends[id_]
        if "detached" not in call["kind"]:
            if end is not None and last.time_s > end.time_s + ORPHAN_S:
                problems.append(
                    f"the work of call {id_} went on for {last.time_s - end.time_s:.1f} s after its caller (entry {end.index})"
                )
        elif "blocking" not in call["kind"] and len(steps) < call["steps"] and _overtaken(last, awaiting):
            problems.append(f"the detached work of call {id_} ended early, but {last.key} went on")
    return judge("callers", problems, len(calls), f"{len(calls):,} calls ended, and their work with them")


def _end_of_node(invoked: Op, gone: Iterable[Op]) -> Op | None:
    return next((op for op in gone if op.key == invoked.value["node"] and op.index > invoked.index), None)


def _overtaken(last: Op, runs: Iterable[Sequence[Op]]) -> bool:
    return any(
        len(steps) >= OVERTAKEN and steps[0].key == last.key and steps[-OVERTAKEN].index > last.index
        for steps in runs
    )


def _leftovers(starts: Sequence[Op], notes: Sequence[Op], least: int) -> Verdict:
    problems = [
        f"{op.key} was started before it was recorded (entry {op.index})"
        for op in starts
        if not op.value["recorded"]
    ]
    problems += [
        f"{len(op.value)} runners exist after a long quiet, but min is {least}: {', '.join(op.value)}"
        for op in notes
        if len(op.value) != least
    ]
    return judge("leftovers", problems, len(notes), f"{len(starts):,} runners were started, {least} stayed")
