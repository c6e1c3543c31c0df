"""One fault as data, and plans: lists of faults that can be saved, edited, shrunk and injected again.

    [
    {"at_s": 2.5, "kind": "partition-halves", "for_s": 4.0, "nodes": ["n1", "n4"]},
    {"at_s": 3.0, "kind": "clock-rate", "for_s": 20.0, "nodes": ["n2"], "amount": 1.04},
    {"at_s": 5.0, "kind": "crash-one", "for_s": 1.0, "nodes": ["n3"], "moment": {"within_s": 4.0, "mark": "raft: a node begins"}}
    ]

A fault contains everything that is decided before the run: the time, the duration and the nodes. The nodes are a
preference. If they cannot be hit when the time comes (because they are down, say), others are, and the record of the
fault names them. For `partition-leader` and the like, the nodes only matter if the leader cannot be hit; the record
then says `partition-one`. All kinds of faults have the same fields, so any plan can be written and read back.
In a simulation, a fault may wait for a `Moment`. Pure.
"""

import json
import math
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from typing import Any

from .kinds import PlanError, kind_of

OWNER = "harness: an owner"
"""The `Moment.mark` of a fault that hits an owner or a holder. It is never skipped for its moment: see `owner_aim.py`."""
OWN_WORK = "harness: a job or a loop"
"""Like `OWNER`, but the fault waits until a job begins a run, or a loop has saved a checkpoint."""

_FIELDS = ("at_s", "kind", "for_s", "nodes", "amount", "every_s", "moment")


@dataclass(frozen=True, slots=True)
class Moment:
    """What a fault waits for: a node reaches one of the library's marks (`jepsen_like/marks.py`).

    With `mark`, only names that begin with it count, also those of the application's own `reachable`. With `new`, only those
    count that no node has reached since the nemesis started.
    Each name counts once, so that frequent marks do not hide rare ones. The fault begins `delay_s` after the `nth` of them.
    The node that has reached it takes the place of the fault's first node; with `peer`, another node does. If the moment has not
    come after `within_s`, the fault is skipped. Raises `PlanError` for invalid fields.
    """

    within_s: float
    mark: str = ""
    new: bool = False
    nth: int = 1
    delay_s: float = 0.0
    peer: bool = False

    def __post_init__(self) -> None:
        for name in ("within_s", "delay_s"):
            if type(seconds := getattr(self, name)) not in (int, float) or not 0.0 <= seconds < math.inf:
                raise PlanError(f"{name} of a moment is {seconds!r}, but must be 0 seconds or more")
        if type(self.nth) is not int or self.nth < 1:
            raise PlanError(f"nth of a moment is {self.nth!r}, but must be a whole number from 1")
        if (type(self.mark), type(self.new), type(self.peer)) != (str, bool, bool):
            raise PlanError("mark of a moment must be a string, and new and peer must be true or false")

    def describe(self) -> str:
        """Return the moment as the end of a sentence."""
        if self.mark == OWN_WORK:
            return "preferring a job or a loop at work"
        if self.mark == OWNER:
            return "preferring an owner at work" if self.within_s else "preferring an owner"
        when = f"{1000 * self.delay_s:g} ms after" if self.delay_s else "when"
        which = f"{'new ' * self.new}mark {self.nth}" + (f" of {self.mark!r}" if self.mark else "")
        whom = "sparing" if self.peer else "preferring"
        return f"{when} a node reaches {which} within {self.within_s:g} s, {whom} that node"


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault that begins `at_s` seconds after the nemesis starts, and lasts `for_s` seconds.

    It lasts longer if it has had no effect by then. `nodes` are short names. The meaning of `amount` depends on the
    kind (`Kind.amount_is`). `every_s` is the period of repeated actions. `partition-swizzle` names each node twice: in
    the order in which they are cut off, then in the order in which they are reconnected. With a `moment`, it only begins to
    wait at `at_s`. Raises `PlanError` for invalid fields.
    """

    at_s: float
    kind: str
    for_s: float
    nodes: tuple[str, ...] = ()
    amount: float = 0.0
    every_s: float = 0.0
    moment: Moment | None = None

    def __post_init__(self) -> None:
        kind = kind_of(self.kind)
        for name in ("at_s", "for_s", "every_s"):
            if not (math.isfinite(getattr(self, name)) and getattr(self, name) >= 0.0):
                raise PlanError(
                    f"{self.kind}: {name} is {getattr(self, name)!r}, but must be 0 seconds or more"
                )
        if not math.isfinite(self.amount):
            raise PlanError(f"{self.kind}: amount is {self.amount!r}, but must be finite")
        if self.kind == "clock-rate" and self.amount <= 0.0:
            raise PlanError(
                f"{self.kind}: the rate must be positive, not {self.amount!r}. 1.0 is correct, 1.05 is 5 % fast."
            )
        if kind.takes != "none" and not self.nodes:
            raise PlanError(f"{self.kind}: at least one node must be named")
        if kind.takes == "two" and len(self.nodes) != 2:
            raise PlanError(f"{self.kind}: exactly two nodes must be named, not {len(self.nodes)}")
        if kind.periods_s is not None and self.every_s <= 0.0:
            raise PlanError(f"{self.kind}: every_s, the period in seconds, must be positive")

    @property
    def until_s(self) -> float:
        """When the fault ends according to the plan; with a `moment`, at the latest."""
        wait_s = 0.0 if self.moment is None else self.moment.within_s + self.moment.delay_s
        return self.at_s + wait_s + self.for_s

    def describe(self) -> str:
        """Return a description in one line, without the times."""
        nodes = ", ".join(self.nodes)
        what = kind_of(self.kind).says.format(nodes=nodes, amount=self.amount, every=self.every_s)
        return what if self.moment is None else f"{what}; {self.moment.describe()}"

    def as_json(self) -> dict[str, Any]:
        """Return the fault as a dictionary for `json.dumps`, without fields that have their default values."""
        record: dict[str, Any] = {"at_s": self.at_s, "kind": self.kind, "for_s": self.for_s}
        if self.nodes:
            record["nodes"] = list(self.nodes)
        if self.amount:
            record["amount"] = self.amount
        if self.every_s:
            record["every_s"] = self.every_s
        if self.moment is not None:
            record["moment"] = asdict(self.moment)
        return record

    @classmethod
    def from_json(cls, record: object) -> "Fault":
        """Make a fault from a dictionary of `as_json`. Raises `PlanError`."""
        match record:
            case {
                "at_s": int() | float() as at_s,
                "kind": str(kind),
                "for_s": int() | float() as for_s,
                **rest,
            }:
                nodes, amount, every_s = (
                    rest.get("nodes", []),
                    rest.get("amount", 0.0),
                    rest.get("every_s", 0.0),
                )
                if (
                    not rest.keys() - set(_FIELDS)
                    and isinstance(nodes, list)
                    and all(isinstance(node, str) for node in nodes)
                    and isinstance(amount, int | float)
                    and isinstance(every_s, int | float)
                ):
                    moment = _moment(rest.get("moment"))
                    return cls(
                        float(at_s), kind, float(for_s), tuple(nodes), float(amount), float(every_s), moment
                    )
        raise PlanError(f"{record!r} is not a fault: expected an object with {', '.join(_FIELDS)}")


def _moment(record: Any) -> Moment | None:
    try:
        return None if record is None else Moment(**record)
    except TypeError:
        raise PlanError(
            f"{record!r} is not a moment: expected an object with within_s, and any of mark, new, nth, delay_s, peer"
        ) from None


Plan = tuple[Fault, ...]


def dump_plan(plan: Iterable[Fault]) -> str:
    """Return a plan as JSON, with one fault in each line."""
    lines = ",\n".join(json.dumps(fault.as_json()) for fault in plan)
    return f"[\n{lines}\n]\n" if lines else "[]\n"


def parse_plan(text: str) -> Plan:
    """Make a plan from the text of `dump_plan`. Raises `PlanError`."""
    try:
        records = json.loads(text)
    except ValueError as error:
        raise PlanError(f"the plan is not valid JSON: {error}") from error
    if not isinstance(records, list):
        raise PlanError("the plan must be a list of faults")
    return tuple(Fault.from_json(record) for record in records)


def describe(plan: Sequence[Fault]) -> str:
    """Return a readable plan: one line for each fault, in the order in which they begin."""
    ordered = sorted(plan, key=lambda fault: fault.at_s)
    return "".join(
        f"{fault.at_s:8.2f} s  {fault.for_s:6.2f} s  {fault.kind:<22}  {fault.describe()}\n"
        for fault in ordered
    )
