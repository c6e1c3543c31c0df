"""Decides which children a supervisor starts and stops, in which order, and when it gives up. Pure.

The rules are OTP's (https://www.erlang.org/doc/apps/stdlib/supervisor.html and stdlib's supervisor.erl). A
`SupervisorMachine` owns the table of children: their order, their status (running, stopped, restarting), and
the times of the restarts. The shell reports events, then carries out the steps from `next_step`, one at a
time, and reports the result of each, until no step is left.

    events:  begin, exited, retry, resume, add, terminate, restart, shutdown -> steps: Start, Stop, Retry, Wait, Failed, End
    results: Start -> started | start_yielded | start_failed       Stop -> stopped, for each of its children

A child is never started while it is running. Several children start in the order of the table, and stop in reverse.
"""

from collections import deque
from collections.abc import Hashable
from dataclasses import dataclass
from enum import Enum
from itertools import takewhile
from typing import Any, Generic, Literal, TypeVar

from quorate.core.errors import ChildExists, ChildRunning, NoSuchChild, QuorateError, TooManyChildren
from quorate.core.processes.exits import is_reason
from quorate.core.values.pid import NORMAL, SHUTDOWN

P = TypeVar("P", bound=Hashable)
Key = Hashable
Strategy = Literal["one_for_one", "one_for_all", "rest_for_one"]
Restart = Literal["permanent", "transient", "temporary"]
AutoShutdown = Literal["never", "any_significant", "all_significant"]
SETTLED_S = 0.5  # if a child exits sooner after its start, that is never blamed on an outage
FIRST_DELAY_S = 0.5  # before a contested child tries its name again. It doubles each time
DELAY_LIMIT_S = 30.0


@dataclass(frozen=True, slots=True)
class Rule:
    """How the supervisor treats one child when it exits. `spec` tells the shell how to start it."""

    key: Key
    restart: Restart = "permanent"
    significant: bool = False
    spec: Any = None


class Standby(Enum):
    """Why the start of a child has not finished, after a child has found its name taken."""

    NAME = 1  # it is stopped, and tries its name again after a `Wait`
    TRIAL = 2  # it runs again. If it outlives a `Wait`, it has got the name
    TURN = 3  # it is stopped, because an earlier child is in one of the other two states


@dataclass(slots=True)
class ChildState(Generic[P]):
    """One child in the table."""

    rule: Rule
    pid: P | None = None
    started_at: float = 0.0
    restarting: bool = False  # its last start failed and will be repeated
    standby: Standby | None = None
    trial_s: float = 0.0  # longer than it has needed to find its name taken
    delay_s: float = 0.0  # before its last start, if it has met nothing but a taken name since
    lost: bool = False  # its current process has lost a conflict about a name
    contested: bool = False  # a conflict about a name has stopped it, or a process below it, at some time

    @property
    def status(self) -> str:
        return "running" if self.pid is not None else "restarting" if self.restarting else "stopped"


class Action(Enum):
    """What the supervisor does about a child that exited by itself, or that could not be restarted."""

    RESTART = "restarting"
    LEAVE = "not restarted"  # because of its restart type
    YIELD = "restarting later, because the winner of a conflict has its name"
    AUTO_SHUTDOWN = "shutting down"  # it was significant
    GIVE_UP = "gave up"  # too many restarts in the period


@dataclass(frozen=True, slots=True)
class RestartDecision:
    """What happens to one child. `restarts`: their number in the period, including this one if it counts."""

    rule: Rule
    action: Action
    restarts: int
    counts: bool = True


# -- steps -------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Start:
    """Start this child, then call `started`, `start_yielded` or `start_failed`."""

    key: Key


@dataclass(frozen=True, slots=True)
class Stop(Generic[P]):
    """Stop these children concurrently, then call `stopped` for each. `in_conflict`: first let their merges finish."""

    children: tuple[tuple[Key, P], ...]
    in_conflict: bool = False


@dataclass(frozen=True, slots=True)
class Retry:
    """Call `retry` with this child, after the messages that have arrived in the meantime."""

    key: Key


@dataclass(frozen=True, slots=True)
class Wait:
    """Call `resume` with this child in `delay_s` seconds. This replaces an earlier `Wait` for it."""

    key: Key
    delay_s: float


@dataclass(frozen=True, slots=True)
class Failed:
    """This child could not be started, and will not be retried. Raise an error in the caller that requested it."""

    key: Key


@dataclass(frozen=True, slots=True)
class End:
    """The supervisor exits with the reason "shutdown"."""


Step = Start | Stop[P] | Retry | Wait | Failed | End


class Purpose(Enum):
    """Why children are being started. It decides what happens if one of them cannot be started."""

    BEGIN = 1  # all children are stopped, and the supervisor does not start
    RESTART = 2  # the start is repeated
    ASKED = 3  # the caller gets an error
    ADD = 4  # the same, and the child is removed from the table


class SupervisorMachine(Generic[P]):
    """The children of one supervisor.

    The supervisor gives up after more than `intensity` restarts within `period_s` seconds. If a child exited
    because the cluster had no majority (`QuorateError.outage`), its restart does not count, provided that it
    had been running for `SETTLED_S` seconds. (OTP has no such rule.)

    Nor is a lost conflict about a name a failure, however the loser exits. The loser is *contested* from then on, and so are
    the children that are restarted with it, because they may have been about to lose. If a contested child finds its name
    taken, its restart does not count. It is restarted alone, with growing delays if it has run so briefly that it would use up
    the limit. Its start has not finished, so unless the strategy is "one_for_one", the children after it are stopped. They start
    when it has run for longer than it took to find the name taken, or is not restarted any more.

    `dynamic`: children have no order, are stopped concurrently, and are removed from the table when they are
    not restarted. There are at most `max_children`.
    """

    def __init__(
        self,
        strategy: Strategy = "one_for_one",
        *,
        intensity: int = 3,
        period_s: float = 5.0,
        auto_shutdown: AutoShutdown = "never",
        dynamic: bool = False,
        max_children: int | None = None,
    ) -> None:
        self.strategy = strategy
        self.intensity = intensity
        self.period_s = period_s
        self.rows: dict[Key, ChildState[P]] = {}  # in the order of their start
        self._auto_shutdown = auto_shutdown
        self._dynamic = dynamic
        self._max_children = max_children
        self._keys: dict[P, Key] = {}  # of the children that run
        self._restarts: deque[float] = deque()  # their times, within the period
        self._plan: deque[Step[P]] = deque()
        self._purpose = Purpose.BEGIN

    # -- events --------------------------------------------------------------------------------------------

    def begin(self, rules: list[Rule]) -> None:
        """Start the first children, in this order. Raises `ChildExists` if two have the same key."""
        for rule in rules:
            self._insert(rule)
        self._start(Purpose.BEGIN, [rule.key for rule in rules])

    def exited(self, pid: P, reason: object, now: float) -> RestartDecision | None:
        """A process has exited by itself. Returns None if it is not a child (any more)."""
        key = self._keys.pop(pid, None)
        if key is None:
            return None
        row = self.rows[key]
        row.pid = None
        lost = row.lost or is_lost_conflict(reason)
        row.contested = row.contested or lost
        restart = row.rule.restart
        if restart == "temporary" or (restart == "transient" and is_orderly(reason)):
            return self._left(row, now)
        if row.contested and _is_name_taken(reason):
            return self._yield(row, now, now - row.started_at)
        row.delay_s = 0.0
        settled = now >= row.started_at + SETTLED_S
        outage = isinstance(reason, QuorateError) and reason.outage and settled
        return self._restart(row, now, counts=not (lost or outage), contests=lost)

    def lose(self, key: Key) -> None:
        """The process of this child has lost a conflict about a name. It may live on."""
        self.row(key).lost = True
        self.contest(key)

    def contest(self, key: Key) -> None:
        """A conflict has stopped a process below this child, or this child's predecessor under a former supervisor."""
        self.row(key).contested = True

    def retry(self, key: Key, now: float) -> RestartDecision | None:
        """Carry out a `Retry`. Returns None if the child is no longer to be restarted."""
        row = self.rows.get(key)
        is_due = row is not None and row.restarting and row.standby is None
        return self._restart(row, now) if row is not None and is_due else None

    def resume(self, key: Key) -> bool:
        """Carry out a `Wait`. Returns whether this child is restarted now."""
        row = self.rows.get(key)
        if row is None or row.standby not in (Standby.NAME, Standby.TRIAL):
            return False
        if row.standby is Standby.TRIAL:
            self._end_standby(row)
            return False
        row.standby = Standby.TRIAL
        self._start(Purpose.RESTART, [key])
        return True

    def add(self, rule: Rule) -> None:
        """Add a child after all others, and start it. Raises `ChildExists`, `TooManyChildren`."""
        if self._max_children is not None and len(self.rows) >= self._max_children:
            raise TooManyChildren(
                f"there are {len(self.rows)} children, and max_children is {self._max_children}; nothing happened"
            )
        self._insert(rule)
        self._start(Purpose.ADD, [rule.key])

    def terminate(self, key: Key) -> None:
        """Stop a child on purpose. It stays in the table unless it is temporary or its
        supervisor is dynamic. Raises `NoSuchChild`."""
        row = self.row(key)
        row.restarting = False
        if row.pid is not None:
            self._plan.append(Stop(((key, row.pid),)))
        elif self._dynamic:
            del self.rows[key]
        self._end_standby(row)

    def restart(self, key: Key) -> None:
        """Start a stopped child. Raises `NoSuchChild`, `ChildRunning`."""
        self._stopped_row(key, "restart_child")
        self._start(Purpose.ASKED, [key])

    def delete(self, key: Key) -> None:
        """Remove a stopped child from the table. Raises `NoSuchChild`, `ChildRunning`."""
        self._stopped_row(key, "delete_child")
        del self.rows[key]

    def shutdown(self) -> None:
        """Drop all steps that are left, and stop all children: the last first, or concurrently if `dynamic`."""
        self._plan.clear()
        if self._dynamic:
            running = [(key, row.pid) for key, row in self.rows.items() if row.pid is not None]
            self._plan.append(Stop(tuple(running)))
        else:
            self._stop_all(list(self.rows.values()))

    # -- steps and their results ---------------------------------------------------------------------------

    def next_step(self) -> Step[P] | None:
        """The next step, or None if none is left."""
        return self._plan.popleft() if self._plan else None

    def started(self, key: Key, pid: P, now: float) -> None:
        """The result of a `Start`: the child is running."""
        row = self.rows[key]
        assert row.pid is None, f"{key!r} was started while it was running"
        row.pid, row.restarting, row.started_at = pid, False, now
        row.lost = False
        self._keys[pid] = key
        if row.standby is Standby.TRIAL:
            self._plan.append(Wait(key, row.trial_s))

    def start_yielded(self, key: Key, error: object, now: float) -> RestartDecision | None:
        """The result of a `Start`, if a contested child has found its name taken. Otherwise returns None: call `start_failed`."""
        row = self.rows[key]
        if self._purpose in (Purpose.ASKED, Purpose.ADD) or not (row.contested and _is_name_taken(error)):
            return None
        if row.rule.restart == "temporary":
            return self._left(row, now)
        return self._yield(row, now, 0.0)

    def start_failed(self, key: Key) -> None:
        """The result of a `Start`: the child could not be started. The remaining steps are dropped."""
        self._plan.clear()
        row = self.rows[key]
        assert row.pid is None, f"{key!r} was started while it was running"
        match self._purpose:
            case Purpose.BEGIN:
                self._stop_all(list(self.rows.values()))
                self._plan.append(Failed(key))
            case Purpose.RESTART:
                row.restarting, row.standby = True, None
                self._plan.append(Retry(key))
            case Purpose.ADD:
                del self.rows[key]
                self._plan.append(Failed(key))
            case Purpose.ASKED:
                self._plan.append(Failed(key))

    def stopped(self, key: Key) -> None:
        """The result of a `Stop`, for one of its children."""
        row = self.rows[key]
        if row.pid is not None:
            del self._keys[row.pid]
            row.pid = None
        self._forget_unless_kept(row)

    # -- the table -----------------------------------------------------------------------------------------

    def row(self, key: Key) -> ChildState[P]:
        """One child. Raises `NoSuchChild`."""
        row = self.rows.get(key)
        if row is None:
            raise NoSuchChild(f"there is no child {key!r}; nothing happened")
        return row

    def contested_before(self, pid: P) -> list[P]:
        """The contested children that this one may depend on."""
        if self.strategy == "one_for_one" or pid not in self._keys:
            return []
        earlier = takewhile(lambda row: row.pid != pid, self.rows.values())
        return [row.pid for row in earlier if row.contested and row.pid is not None]

    def key_of(self, pid: P) -> Key:
        """The key of a running child. Raises `NoSuchChild`."""
        key = self._keys.get(pid)
        if key is None:
            raise NoSuchChild(f"there is no child {pid}; nothing happened")
        return key

    def restarts(self, now: float) -> int:
        """The number of restarts in the period before `now`."""
        while self._restarts and self._restarts[0] < now - self.period_s:
            self._restarts.popleft()
        return len(self._restarts)

    def _insert(self, rule: Rule) -> None:
        known = self.rows.get(rule.key)
        if known is not None:
            raise ChildExists(
                f"there is already a child {rule.key!r} ({known.status}); give this one another id, as in "
                f'child(...).options(id="..."); nothing happened',
                known.pid,
            )
        self.rows[rule.key] = ChildState(rule)

    def _forget_unless_kept(self, row: ChildState[P]) -> None:
        """Remove a child that has stopped, unless it can be started again."""
        if self._dynamic or row.rule.restart == "temporary":
            del self.rows[row.rule.key]

    def _stopped_row(self, key: Key, what: str) -> ChildState[P]:
        row = self.row(key)
        if row.pid is not None or row.restarting:
            raise ChildRunning(
                f"{what}: the child {key!r} is {row.status}, so nothing happened; terminate it first", row.pid
            )
        return row

    # -- decisions -----------------------------------------------------------------------------------------

    def _restart(
        self, row: ChildState[P], now: float, *, counts: bool = True, contests: bool = False
    ) -> RestartDecision:
        key = row.rule.key
        if counts:
            self._restarts.append(now)
        restarts = self.restarts(now)
        if counts and restarts > self.intensity:
            row.restarting = False
            self._plan.append(End())
            return RestartDecision(row.rule, Action.GIVE_UP, restarts)
        if self.strategy == "one_for_one":
            row.standby = None
            self._start(Purpose.RESTART, [key])
        else:
            rows = list(self.rows.values())
            affected = rows if self.strategy == "one_for_all" else rows[rows.index(row) :]
            for one in affected:
                one.contested = one.contested or contests
            self._stop_all(affected, in_conflict=contests)
            # Like OTP, this starts all that stay in the table, even those that had exited or were terminated before.
            kept = [one.rule.key for one in affected if one.rule.restart != "temporary"]
            self._start(Purpose.RESTART, kept)
        return RestartDecision(row.rule, Action.RESTART, restarts, counts)

    def _yield(self, row: ChildState[P], now: float, ran_s: float) -> RestartDecision:
        """Restart a contested child later, because it has found its name taken after `ran_s` seconds."""
        row.restarting, row.standby = True, Standby.NAME
        row.trial_s = 2 * ran_s + SETTLED_S
        if ran_s * self.intensity < self.period_s:
            row.delay_s = min(max(2 * row.delay_s, FIRST_DELAY_S), DELAY_LIMIT_S)
        else:
            row.delay_s = 0.0
        if self.strategy != "one_for_one":
            self._put_off(self._after(row))
        self._plan.appendleft(
            Wait(row.rule.key, row.delay_s)
        )  # first, because a failed start drops the steps
        return RestartDecision(row.rule, Action.YIELD, self.restarts(now), counts=False)

    def _put_off(self, rows: list[ChildState[P]]) -> None:
        """Stop these children, or drop their starts, until `_end_standby`. No other child is still to be started."""
        starts = {step.key for step in self._plan if isinstance(step, Start)}
        self._plan.clear()
        active = [row for row in rows if row.pid is not None or row.restarting or row.rule.key in starts]
        self._stop_all(active, in_conflict=True)
        for row in active:
            row.restarting, row.standby = True, Standby.TURN

    def _end_standby(self, row: ChildState[P]) -> None:
        """The child has got its name, or no longer tries. Start the children that have waited for it."""
        standby, row.standby = row.standby, None
        if standby in (Standby.NAME, Standby.TRIAL) and self.strategy != "one_for_one":
            waiting = [one for one in self._after(row) if one.standby is Standby.TURN]
            for one in waiting:
                one.standby = None
            self._start(Purpose.RESTART, [one.rule.key for one in waiting])

    def _after(self, row: ChildState[P]) -> list[ChildState[P]]:
        rows = list(self.rows.values())
        return rows[rows.index(row) + 1 :]

    def _left(self, row: ChildState[P], now: float) -> RestartDecision:
        """A child has exited and is not restarted."""
        self._end_standby(row)
        self._forget_unless_kept(row)
        ends = row.rule.significant and (
            self._auto_shutdown == "any_significant"
            or (self._auto_shutdown == "all_significant" and not self._significant_left())
        )
        if ends:
            self._plan.appendleft(End())
        return RestartDecision(row.rule, Action.AUTO_SHUTDOWN if ends else Action.LEAVE, self.restarts(now))

    def _significant_left(self) -> bool:
        return any(
            row.rule.significant and (row.pid is not None or row.restarting) for row in self.rows.values()
        )

    def _start(self, purpose: Purpose, keys: list[Key]) -> None:
        self._purpose = purpose
        self._plan.extend(Start(key) for key in keys)

    def _stop_all(self, rows: list[ChildState[P]], *, in_conflict: bool = False) -> None:
        """Stop these children one after the other, the last first, and cancel their retries."""
        for row in reversed(rows):
            row.restarting, row.standby = False, None
            if row.pid is not None:
                self._plan.append(Stop(((row.rule.key, row.pid),), in_conflict))


def is_lost_conflict(reason: object) -> bool:
    """Whether a child has exited because another process has won its name."""
    return isinstance(reason, QuorateError) and reason.orderly


def _is_name_taken(reason: object) -> bool:
    """A `TaskGroup` around the registrations wraps their errors."""
    if isinstance(reason, BaseExceptionGroup):
        return all(map(_is_name_taken, reason.exceptions))
    return isinstance(reason, QuorateError) and reason.name_taken


def is_orderly(reason: object) -> bool:
    """Whether a transient child has exited normally: "normal", "shutdown", ("shutdown", ...) or an `orderly` error."""
    if isinstance(reason, QuorateError):
        return reason.orderly
    if isinstance(reason, tuple | list) and len(reason) == 2:
        reason = reason[0]
        return is_reason(reason, SHUTDOWN)
    return is_reason(reason, NORMAL) or is_reason(reason, SHUTDOWN)
