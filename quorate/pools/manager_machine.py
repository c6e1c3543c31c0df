"""The decisions of a pool's manager: who gets a slot, and which runner starts or stops. Pure; `manager.py` is the shell.

    starting ──► ready ──► draining ──► stopping ──► (no record)
        └──────────┴───────────────────────┘ its boot fails, or its session ends

A runner is *present* while its key is in the store, which is no longer than its session. A slot is in use from its grant until
the caller releases it. If the work lasts, the runner reports that it holds the ticket, and later that the work has ended.

Invariants:

* There are at most `max` records, unless an earlier manager had a higher `max`.
* A runner is started only after its record is saved, and admitted only while it has a record.
* A record goes only when its runner is not present, so it cannot work.
* The callers of one version get their slots in the order in which they began to wait.
* While a version starves, no later caller of another version gets a slot. So the first runner that can be free makes room.
* A runner without a version gets no more work once its starter is gone and a node has started after it: that may be a deploy.
  It is spared only if its work lasts, and callers have no other slot.
"""

import math
from bisect import bisect_left, insort
from collections import deque
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from heapq import heapify, heappop, heappush
from typing import Literal, NamedTuple

from quorate.core.goals import reachable
from quorate.core.runtime.backoff import backoff_s

from .declaration import Declaration
from .status import PoolStatus, RunnerStatus, Stage

BATCH = 100  # callers that one decision answers, and effects in one turn of the loop
GRANT_S = 2.0  # after this time, a slot that is neither released nor reported is free again
FIRST_DELAY_S, MAX_DELAY_S = 0.5, 30.0  # after a failed boot
FORGET_S = 60.0  # after the delay, failed boots are forgotten unless there is another
PATIENCE = 0.25  # of `wait_s`: then a caller starves even if its version has runners, and an outdated runner is spared

Refusal = Literal["again", "full", "boot"]


class Record(NamedTuple):
    """What is saved of a runner. `starter` is the node whose back end starts it. `latest` is the last start of a node before that."""

    id: str
    version: str
    starter: str
    latest: int = 0


class Waiter(NamedTuple):
    since: float
    number: int
    ticket: str
    version: str
    node: str
    until: float
    avoid: Collection[str]


class Grant(NamedTuple):
    """Give a caller a slot. If it is `reusable`, no other caller waits."""

    ticket: str
    runner: str
    reusable: bool


class Refuse(NamedTuple):
    ticket: str
    why: Refusal
    text: str = ""


class Save(NamedTuple):
    """Make these records durable, then call `saved`."""

    records: tuple[Record, ...]


class Boot(NamedTuple):
    """Start a runner, unless it is `adopted`. Call `boot_ended` when it `is_starting` no more, or has failed."""

    record: Record
    adopted: bool


class Admit(NamedTuple):
    """Let a runner work, and pass its reports on."""

    runner: str


class Dismiss(NamedTuple):
    """Tell a runner to finish its work and exit."""

    runner: str


class Stop(NamedTuple):
    """Have the back end stop a runner, then call `stopped`."""

    runner: str
    starter: str


class Warn(NamedTuple):
    text: str


Effect = Grant | Refuse | Save | Boot | Admit | Dismiss | Stop | Warn


@dataclass(slots=True, eq=False)
class _Runner:
    record: Record
    slots: int
    stage: Stage = "starting"
    step: Literal["unsaved", "saving", "boot", "none", "stop", "stopped"] = "unsaved"
    adopted: bool = False
    node: str = ""
    present: bool = False
    spare_at: float = math.inf  # if it drains only because it is outdated
    drains: int = 0  # how often it has begun that
    spared: frozenset[str] = frozenset()  # although it is outdated, it serves while it holds one of these
    linked: bool | None = None  # None until the first report, or the first failure to get one
    idle_since: float | None = None
    held: set[str] = field(default_factory=set)
    grants: dict[str, float] = field(default_factory=dict)  # when they expire, in that order
    released: deque[str] = field(default_factory=lambda: deque(maxlen=64))  # since the last report

    @property
    def busy(self) -> int:
        return len(self.held) + len(self.grants)

    @property
    def coming(self) -> bool:
        return self.stage == "starting" or (self.stage == "ready" and self.linked is None)

    @property
    def serves(self) -> bool:
        return self.stage == "ready" and self.linked is True


class _Failure(NamedTuple):
    times: int
    until: float
    text: str


class ManagerMachine:
    """Tell it what has happened, call `decide`, and carry out the `effects` in order.

    It is the manager on the node `node`, whose `version` the `min` runners have. The ids of new runners begin with `prefix`.
    """

    def __init__(self, limits: Declaration, node: str, version: str, prefix: str) -> None:
        self.effects: deque[Effect] = deque()
        self._limits, self._node, self._version, self._prefix = limits, node, version, prefix
        self._runners: dict[str, _Runner] = {}
        self._waiters: dict[str, Waiter] = {}
        self._queues: dict[str, list[Waiter]] = {}  # by version, oldest first, and never empty
        self._lost: deque[Waiter] = deque()  # their nodes are lost, and they are still to be refused
        self._answers = 0  # how many more this decision may give
        self._failures: dict[str, _Failure] = {}  # by version
        self._starts: dict[str, int] = {}  # of the application's nodes
        self._failed_boots = self._asked = self._made = self._latest = 0
        self._unsaved = self._saving = False

    # -- callers -------------------------------------------------------------------------------------------

    def ask(
        self, ticket: str, version: str, node: str, since: float, until: float, avoid: Collection[str] = ()
    ) -> None:
        """A caller on `node`, which has waited `since` then, wants a slot, if possible not on the nodes in `avoid`."""
        if len(self._waiters) >= self._limits.max_waiting:
            self.effects.append(Refuse(ticket, "full"))
        elif ticket not in self._waiters:
            self._asked += 1
            waiter = self._waiters[ticket] = Waiter(since, self._asked, ticket, version, node, until, avoid)
            insort(self._queues.setdefault(version, []), waiter)

    def release(self, ticket: str) -> None:
        """A caller waits no more, or has no work in its slot."""
        if ticket in self._waiters:
            self._refuse(self._waiters[ticket], "again")
        for runner in self._runners.values():
            if runner.grants.pop(ticket, None) is not None or ticket in runner.held:
                runner.held.discard(ticket)
                runner.released.append(ticket)  # a report that is under way may still have it

    def node_lost(self, node: str) -> None:
        """The link to a node is lost. If its callers live, they ask again."""
        self._lost += [one for one in self._waiters.values() if one.node == node]

    def node_is(self, node: str, since: int | None) -> None:
        """A node of the application has started at this revision. None: there is no such node."""
        if since is None:
            self._starts.pop(node, None)
        else:
            self._starts[node], self._latest = since, max(self._latest, since)

    # -- runners -------------------------------------------------------------------------------------------

    def adopt(self, records: Iterable[Record]) -> None:
        """These are the records of the last manager."""
        for record in records:
            reachable("pools: a new manager finds the record of a runner")
            self._runners[record.id] = _Runner(
                record, self._limits.max_concurrency, step="boot", adopted=True
            )
            self.effects.append(Boot(record, adopted=True))

    def saved(self) -> None:
        self._saving = False
        for runner in self._runners.values():
            if runner.step == "saving":
                reachable("pools: a runner is recorded, and about to be started")
                runner.step = "boot"
                self.effects.append(Boot(runner.record, adopted=False))

    def is_starting(self, id: str) -> bool:
        return id in self._runners and self._runners[id].stage == "starting"

    def boot_ended(self, id: str, error: str, now: float) -> None:
        """`error` says why the runner has not started. It is ignored if the runner is past that."""
        runner = self._runners[id]
        runner.step = "none"
        if runner.stage != "starting":
            return
        self._dismiss(runner)
        if not runner.adopted:  # otherwise, it may never have been started
            reachable("pools: a runner does not boot")
            last = self._failures.pop(runner.record.version, None)
            times = last.times if last else 0
            until = now + backoff_s(times, FIRST_DELAY_S, MAX_DELAY_S)
            self._failures[runner.record.version] = _Failure(times + 1, until, error)
            self._failed_boots += 1

    def listed(self, ids: Iterable[str]) -> None:
        """The back end has these runners."""
        for id in ids:
            if id not in self._runners:
                reachable("pools: the back end has a runner without a record")
                self.effects.append(Stop(id, self._node))

    def appeared(self, id: str, node: str) -> None:
        """A runner has written its key."""
        runner = self._runners.get(id)
        if runner is None or runner.stage != "starting" or runner.node:
            reachable("pools: a runner joins too late, and is refused")
            self.effects.append(Dismiss(id))
            if runner is None:
                self.effects.append(Stop(id, self._node))
            return
        runner.node, runner.present = node, True
        if runner.adopted:  # it may be at work, so it has no deadline for its boot
            runner.stage = "ready"
        reachable("pools: a runner is about to be admitted")
        self.effects.append(Admit(id))

    def vanished(self, id: str) -> None:
        """The key of a runner is gone."""
        runner = self._runners.get(id)
        if runner is not None and runner.present:
            runner.present = False
            if runner.stage == "ready":
                reachable("pools: the session of a runner ends")
            if runner.stage != "starting":
                self._dismiss(runner)

    def reported(
        self, id: str, slots: int, held: Collection[str], ended: Collection[str], leaving: bool
    ) -> None:
        """A runner has work for the tickets `held`, and has `ended` that for others."""
        runner = self._runners.get(id)
        if runner is None or not runner.present or runner.stage == "stopping":
            return
        if runner.stage == "starting":
            runner.stage = "ready"
            self._failures.pop(runner.record.version, None)
        if leaving:
            runner.stage, runner.spare_at = "draining", math.inf
        runner.slots, runner.linked, runner.held = slots, True, set(held).difference(runner.released)
        runner.released.clear()
        for ticket in (*held, *ended):
            runner.grants.pop(ticket, None)

    def unlinked(self, id: str) -> None:
        """A runner cannot be reached."""
        if id in self._runners:
            self._runners[id].linked = False

    def stopped(self, id: str) -> None:
        if id in self._runners and self._runners[id].step == "stop":
            self._runners[id].step = "stopped"

    # -- decisions -----------------------------------------------------------------------------------------

    def decide(self, now: float) -> float:
        """Add the effects that are due. Returns when to call it again, if nothing happens before."""
        self._answers = BATCH
        self._expire(now)
        self._serve(now)
        if not self._answers:
            return now
        idle_until = self._retire(now)
        self._clear_up()
        for version in sorted(self._queues, key=self._queues.__getitem__):
            self._grow(version, now)
        if self._version not in self._queues:
            self._grow(self._version, now)
        self._save()
        times = [idle_until, self._spare(now), *(queue[0].until for queue in self._queues.values())]
        times += [next(iter(one.grants.values())) for one in self._runners.values() if one.grants]
        times += [one.until if one.until > now else one.until + FORGET_S for one in self._failures.values()]
        return min(times) if self._answers else now

    def _expire(self, now: float) -> None:
        while self._lost and self._answers:
            if (waiter := self._lost.popleft()).ticket in self._waiters:
                self._refuse(self._waiters[waiter.ticket], "again")
        for queue in list(self._queues.values()):
            while self._answers and queue and queue[0].until <= now:
                self._refuse(queue[0], "again")
        for runner in self._runners.values():
            if (
                runner.stage == "ready"
                and self._is_outdated(runner.record)
                and not runner.spared & runner.held
            ):
                # Each time it waits twice as long, so that it outlasts calls that overlap.
                runner.spare_at = now + PATIENCE * self._limits.wait_s * 2**runner.drains
                runner.stage, runner.drains = "draining", runner.drains + 1
            while runner.grants and runner.grants[ticket := next(iter(runner.grants))] <= now:
                reachable("pools: a slot that was never used is free again")
                del runner.grants[ticket]
        self._failures = {key: one for key, one in self._failures.items() if one.until + FORGET_S > now}

    def _is_outdated(self, record: Record) -> bool:
        if record.version or self._latest <= record.latest:
            return False
        return self._starts.get(record.starter, math.inf) > record.latest

    def _serve(self, now: float) -> None:
        starved = self._starved(now)
        for version in sorted(self._queues, key=self._queues.__getitem__):
            self._grant(version, now, starved)
        if self._answers and starved is not None and self._make_room(starved.version, 1):
            self._serve(now)

    def _starved(self, now: float) -> Waiter | None:
        """The first caller that depends on a runner of another version to leave, if none is leaving."""
        if len(self._runners) < self._limits.max:
            return None
        for first in sorted(queue[0] for queue in self._queues.values()):
            own, failure = self._of(first.version), self._failures.get(first.version)
            patient = now - first.since < PATIENCE * self._limits.wait_s
            if len(own) == len(self._runners) or (failure is not None and now < failure.until):
                continue
            if not any(one.coming or (one.serves and (patient or one.busy < one.slots)) for one in own):
                return None if self._count("stopping") else first
        return None

    def _grant(self, version: str, now: float, starved: Waiter | None) -> None:
        """Spread the work over the `min` runners, which stay anyway. Then fill the oldest, so that the others become idle."""

        def rank(at: int, runner: _Runner) -> tuple[float, int, _Runner]:
            return runner.busy if at < self._limits.min else math.inf, at, runner

        queue, own = self._queues[version], enumerate(self._of(version))
        free = [rank(at, one) for at, one in own if one.serves and one.busy < one.slots]
        heapify(free)
        while self._answers and free and queue and (starved is None or queue[0] < starved):
            waiter, passed = queue[0], [heappop(free)]
            while free and passed[-1][2].node in waiter.avoid:
                passed.append(heappop(free))
            _, at, runner = passed.pop()
            self._remove(waiter)
            runner.grants[waiter.ticket] = now + GRANT_S
            runner.idle_since = None
            self.effects.append(Grant(waiter.ticket, runner.record.id, reusable=not self._waiters))
            for one in [*passed, rank(at, runner)] if runner.busy < runner.slots else passed:
                heappush(free, one)

    def _spare(self, now: float) -> float:
        """If callers need the free slots of outdated runners whose work lasts, let those serve. Returns when the next one may."""
        runners, due = self._runners.values(), math.inf
        if "" not in self._queues or len(runners) != self._limits.max:
            return due
        if any(one.coming or one.stage == "stopping" for one in runners):
            return due
        for runner in runners:
            if runner.stage != "draining" or not runner.held or runner.busy >= runner.slots:
                continue
            if runner.spare_at <= now:
                runner.stage, runner.spared = "ready", frozenset(runner.held)
                text = (
                    f"the runner {runner.record.id} may have the code from before a restart. It goes on taking calls, because its "
                    f"work lasts and the pool {self._limits.name!r} is at its `max`. Set Node(version=...), or raise `max`"
                )
                self.effects.append(Warn(text))
            due = min(due, max(now, runner.spare_at))
        return due

    def _retire(self, now: float) -> float:
        """Dismiss the runners that are drained, or idle for too long. Returns when the next one will be."""
        due = math.inf
        own = [one.record.id for one in self._of(self._version) if one.serves]
        kept, excess = set(own[: self._limits.min]), self._count("starting", "ready") - self._limits.max
        for runner in self._runners.values():
            if excess > 0 and runner.serves and runner.record.id not in kept:
                runner.stage, excess = "draining", excess - 1
            if runner.busy or not runner.linked:
                runner.idle_since = None
                continue
            if runner.idle_since is None:
                runner.idle_since = now
            until = runner.idle_since + self._limits.idle_s
            spare = runner.stage == "ready" and runner.record.id not in kept
            if runner.stage == "draining" or (spare and until <= now):
                self._dismiss(runner)
            elif spare:
                due = min(due, until)
        return due

    def _clear_up(self) -> None:
        for id, runner in list(self._runners.items()):
            if runner.stage != "stopping":
                continue
            # A runner that was in service may have work that it has not reported. It exits by itself.
            if runner.step == "none" and not (runner.present and (runner.linked or runner.adopted)):
                runner.step = "stop"
                self.effects.append(Stop(id, runner.record.starter))
            elif runner.step == "stopped" and not runner.present:
                del self._runners[id]
                self._unsaved = True

    def _grow(self, version: str, now: float) -> None:
        """Start the runners that a version lacks, or make room for them."""
        limits, queue, own = self._limits, self._queues.get(version, []), self._of(version)
        coming, serving = sum(one.coming for one in own), sum(one.serves for one in own)
        wanted = math.ceil(len(queue) / limits.max_concurrency) - coming
        lacking = limits.min - sum(one.stage in ("starting", "ready") for one in own)
        count = max(wanted, lacking if version == self._version else 0)
        if (failure := self._failures.get(version)) is not None:
            if now < failure.until:
                while self._answers and queue and not coming and not serving:
                    self._refuse(queue[0], "boot", failure.text)
                return
            count = min(count, 0 if coming else 1)
        starter = self._node if version == self._version else queue[-1].node
        room = max(0, limits.max - len(self._runners))
        for _ in range(min(count, room)):
            self._made += 1
            record = Record(f"{self._prefix}{self._made}", version, starter, self._latest)
            self._runners[record.id] = _Runner(record, limits.max_concurrency)
            self._unsaved = True
        if queue and min(count, wanted) > room:
            self._make_room(version, min(count, wanted) - room - self._count("stopping"))

    def _make_room(self, version: str, count: int) -> bool:
        """Dismiss up to `count` idle runners of other versions. Returns whether there was one."""
        others = [one for one in self._runners.values() if one.serves and one.record.version != version]
        idle = [one for one in others if not one.busy][: max(0, count)]
        for runner in idle:
            reachable("pools: an idle runner makes room for another version")
            self._dismiss(runner)
        return bool(idle)

    def _save(self) -> None:
        if self._unsaved and not self._saving:
            self._unsaved, self._saving = False, True
            for runner in self._runners.values():
                if runner.step == "unsaved":
                    runner.step = "saving"
            self.effects.append(Save(tuple(one.record for one in self._runners.values())))

    def _dismiss(self, runner: _Runner) -> None:
        if runner.present and runner.stage != "stopping":
            self.effects.append(Dismiss(runner.record.id))
        runner.stage = "stopping"
        runner.held.clear()
        runner.grants.clear()

    def _refuse(self, waiter: Waiter, why: Refusal, text: str = "") -> None:
        self._remove(waiter)
        self.effects.append(Refuse(waiter.ticket, why, text))

    def _remove(self, waiter: Waiter) -> None:
        self._answers -= 1
        queue = self._queues[waiter.version]
        del self._waiters[waiter.ticket], queue[bisect_left(queue, waiter)]
        if not queue:
            del self._queues[waiter.version]

    def _of(self, version: str) -> list[_Runner]:
        return [one for one in self._runners.values() if one.record.version == version]

    def _count(self, *stages: Stage) -> int:
        return sum(one.stage in stages for one in self._runners.values())

    def status(self) -> PoolStatus:
        limits, failure = self._limits, next(reversed(self._failures.values()), None)
        return PoolStatus(
            limits.name,
            limits.min,
            limits.max,
            limits.max_concurrency,
            waiting=len(self._waiters),
            failed_boots=self._failed_boots,
            last_error=failure.text if failure else "",
            runners=tuple(
                RunnerStatus(id, one.node, one.record.version, one.stage, one.busy)
                for id, one in self._runners.items()
            ),
            manager=self._node,
            version=self._version,
            failed_in_a_row=failure.times if failure else 0,
        )
