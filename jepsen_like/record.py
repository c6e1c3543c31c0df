"""The record of one run: its history, its faults with their evidence, the leaders, the verdicts, and how to repeat it.

A `RunRecord` is plain data. The runner makes it when a run is over; reports and the command line read it. Its form is
the same for a simulation and for real processes. It includes everything that the run knew: a fault, for example, always
has its evidence.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from .coverage import Coverage
from .history import History, Process
from .verdict import Outcome, Verdict

SIMULATION = "simulation"


@dataclass(frozen=True, slots=True)
class FaultRecord:
    """A fault that was injected: its kind, nodes and times, and the evidence that it had an effect.

    Times are nanoseconds of the history's clock. `until_ns` is None if the fault lasted to the end. `evidence` counts
    facts that only this fault explains (bytes held by a cut, callbacks held by a pause, ...), and `detail` names them.
    0 means that nothing shows an effect.
    """

    kind: str
    nodes: tuple[str, ...]
    from_ns: int
    until_ns: int | None
    evidence: int
    detail: str = ""


@dataclass(frozen=True, slots=True)
class LeaderRecord:
    """Whether `node` reported that it leads the store in `term`, from `from_ns` until the node's next record."""

    from_ns: int
    node: str
    term: int
    leads: bool


@dataclass(frozen=True, slots=True)
class OwnerRecord:
    """`node` reported that it owns the singleton `key` with `fence`. `until_ns` is None if that lasted to the end."""

    key: str
    node: str
    fence: int
    from_ns: int
    until_ns: int | None


@dataclass(frozen=True, slots=True)
class VersionRecord:
    """`node` has run this `version` of the application, from `from_ns` until the node's next record."""

    from_ns: int
    node: str
    version: str


@dataclass(frozen=True, slots=True)
class Delivery:
    """`size` bytes from the node `source` arrived at the node `target`."""

    time_ns: int
    source: str
    target: str
    size: int


@dataclass(frozen=True, slots=True)
class Candidate:
    """An order that was tried. `steps` are operations, by the index of their invocation. `why` the last one cannot follow."""

    steps: tuple[int, ...]
    why: str


@dataclass(frozen=True, slots=True)
class Window:
    """The smallest part of a history that cannot be explained: the entries of `key`, by index.

    `culprit` is the index of the first completion that fits no order. `why` says in one line what was expected.
    `candidates` are orders of the window's operations, each up to the step at which it fails. The list may be incomplete.
    """

    key: str | None
    indices: tuple[int, ...]
    culprit: int
    why: str
    candidates: tuple[Candidate, ...] = ()


@dataclass(frozen=True, slots=True)
class StoryLine:
    """What an object did on `node`. `message` is the number of its message, or 0. An `inner` line is a step within that."""

    time_ns: int
    node: str
    message: int
    kind: str
    text: str
    timing: str
    failed: bool
    inner: bool


@dataclass(frozen=True, slots=True)
class StoryRecord:
    """The story of one object, without its first `left_out` lines. `reason` says why a failure may involve it, or is "".

    It is `relevant` if the failure names its object, or if one of its lines has failed.
    """

    title: str
    reason: str
    relevant: bool
    left_out: int
    lines: tuple[StoryLine, ...]


@dataclass(frozen=True, slots=True)
class RunRecord:
    """One run. `nodes` are short names, and `logs` has the text that each of them logged.

    `where` says in a few words what ran the nodes: "simulation", or "real processes, netns". `command` is a command line,
    or "". It repeats a simulated run exactly. Of any other run it repeats only the plan.

    `homes` has the node that each client process used, where that is known. `deliveries` is the traffic between the nodes
    during the failing windows, or None if it was not observed. `carried` names the checkers whose verdicts were copied from
    the original run when a kept history was judged again.

    `owners` are those of the application's singletons, if they were observed. `goals` are the events of `Goals` in a run
    that is one of a set of seeds. Only the whole set must reach the goals, so they do not affect `outcome`.
    `marks` says how often a simulated run has reached each of the library's recovery branches (see `marks.py`).
    `stories` are those of the objects in a `sim_test` that is not valid, the most involved first. `coverage` is observed for a user's code.
    `versions` are those of a `sim_test` with a deploy, in the order of their times.
    """

    workload: str
    seed: int | None
    nodes: tuple[str, ...]
    time_s: float
    history: History
    verdicts: tuple[Verdict, ...]
    faults: tuple[FaultRecord, ...] = ()
    leaders: tuple[LeaderRecord, ...] = ()
    windows: tuple[Window, ...] = ()
    trace_hash: str = ""
    command: str = ""
    figures: dict[str, Any] = field(default_factory=dict)
    logs: Mapping[str, str] = field(default_factory=dict)
    where: str = SIMULATION
    homes: Mapping[Process, str] = field(default_factory=dict)
    deliveries: tuple[Delivery, ...] | None = None
    carried: tuple[str, ...] = ()
    owners: tuple[OwnerRecord, ...] = ()
    goals: tuple[dict[str, Any], ...] = ()
    marks: Mapping[str, int] = field(default_factory=dict)
    stories: tuple[StoryRecord, ...] = ()
    coverage: Coverage | None = None
    versions: tuple[VersionRecord, ...] = ()

    @property
    def outcome(self) -> Outcome:
        """The worst of the verdicts; unknown if there are none."""
        return worst(self.verdicts)


def worst(verdicts: Sequence[Verdict]) -> Outcome:
    """Return invalid if any verdict is, else unknown if any is or there are no verdicts, else valid."""
    outcomes = {verdict.outcome for verdict in verdicts}
    if "invalid" in outcomes:
        return "invalid"
    return "unknown" if "unknown" in outcomes or not outcomes else "valid"
