"""Decides how a host gains, keeps, hands over and gives up one singleton: a pure state machine, one per name.

The store is the authority over ownership. An ownership begins with the revision at which the store wrote this
host's record (that revision is the *fence*), and ends when the record is changed or removed. This machine
follows the changes in the store, in the order of their revisions, and decides what to do next. A process acts
only while the store cannot have given the name to another host. A host never has two processes of one name.

    IDLE ─ Acquire ─> ACQUIRING ─ won ──> RUNNING ─ assigned elsewhere ─> LEAVING ─ prepared ─> COMMITTING ─> IDLE
                                          │  ^                              │ failed   │          │ unknown
                                          │  └────────── Resume ────────────┴──────────┘          v
                                          │  └─────────────────── under a new fence ────────── UNCERTAIN ─> IDLE
                                          └─ crashed, removed, or without work ─> RELEASING ─> IDLE
    session lost, or lapsed: anything that has a process goes to PARKING, then IDLE.

The process handles messages only in RUNNING. A commit whose outcome is unknown may still be carried out
later, so its owner must not simply resume. It first renews its own record (`Reclaim`), after which the old
commit can only fail. That creates a new fence. It is the only way in which an ownership continues under
another fence.

Every method takes the time in seconds and returns the effects to perform, in order.
"""

from enum import Enum

from quorate.core import Pid, backoff_s, record
from quorate.core.goals import reachable
from quorate.registry.records.singleton_records import STEADY_S, Owner, OwnerRecord, Target

FIRST_DELAY_S = 0.1
MAX_DELAY_S = 5.0
HELD_LOOK_S = 1.0  # between two looks at a singleton that is held back, which may be resumed
LARGE_DELAY_S = 60.0  # before trying again to move a singleton whose state was too large ...
LONGEST_DELAY_S = 1800.0  # ... which doubles up to this


class Effect:
    """What the owner has to do. "Then" names the events with which it reports the result."""

    __slots__ = ()


@record(frozen=True, slots=True)
class Acquire(Effect):
    """Become the owner, if there is none and the assignment has not changed. Then: `acquired`, `acquire_failed` or `held_back`."""

    op: int
    session: int
    assigned_revision: int


@record(frozen=True, slots=True)
class Start(Effect):
    """Start the process, gated by this ownership's session, and let it take over.

    Then: `process_started` or `exited`.
    """

    own: OwnerRecord


@record(frozen=True, slots=True)
class HandOver(Effect):
    """Hold the mailbox, and let the process hand over.

    Then: `handed_over`, `cannot_move`, `prepare_failed`, `stayed` or `exited`.
    """

    fence: int
    attempt: int


@record(frozen=True, slots=True)
class Prepare(Effect):
    """Send the state that was handed over to the target. Then: `prepared` or `prepare_failed`."""

    fence: int
    attempt: int
    target: Pid


@record(frozen=True, slots=True)
class Commit(Effect):
    """Make the target the owner, if this ownership and the target's session are alive.

    Then: `commit_answered` or `commit_failed`.
    """

    fence: int
    attempt: int
    target: Pid
    target_session: int


@record(frozen=True, slots=True)
class Reclaim(Effect):
    """Renew this host's own record. Then: `reclaimed` or `reclaim_failed`."""

    fence: int
    session: int


@record(frozen=True, slots=True)
class Renewed(Effect):
    """The ownership continues under a new fence."""

    own: OwnerRecord


@record(frozen=True, slots=True)
class Resume(Effect):
    """The process takes its own state back, and continues with its mailbox. Then: nothing, or `exited`."""

    fence: int


@record(frozen=True, slots=True)
class Abandon(Effect):
    """Notify the target that it does not need the state any more."""

    fence: int
    attempt: int
    target: Pid


@record(frozen=True, slots=True)
class Depart(Effect):
    """The ownership has moved: stop the process, and forward its unhandled messages to the new owner."""

    fence: int
    to: Owner


@record(frozen=True, slots=True)
class Ended(Effect):
    """The ownership has ended, or will in a moment, and its process is dead: return the unhandled messages."""

    fence: int


@record(frozen=True, slots=True)
class Release(Effect):
    """Remove this host's own record, if it is still there. Then: `released` or `release_failed`."""

    op: int
    fence: int


@record(frozen=True, slots=True)
class Vacate(Effect):
    """End a partition without work, and return what arrives for it. Then remove this host's own record, and the assignment.

    Then: `vacated`, `released` (the store has refused) or `release_failed`.
    """

    op: int
    fence: int


@record(frozen=True, slots=True)
class Park(Effect):
    """The session is lost, or the ownership has lapsed: stop the process, and keep its state for later (if `started`). Then: `parked`."""

    fence: int
    started: bool


@record(frozen=True, slots=True)
class Retire(Effect):
    """Let the process hand over into the checkpoint, and give up the ownership. Then: `retired` or `exited`."""

    fence: int


@record(frozen=True, slots=True)
class Remove(Effect):
    """The singleton was removed: stop the process, without keeping its state. Then: `exited`."""

    fence: int


@record(frozen=True, slots=True)
class Wait(Effect):
    """Call `woken` after `delay_s` seconds."""

    delay_s: float


class Phase(Enum):
    IDLE = "idle"
    ACQUIRING = "acquiring"
    RUNNING = "running"
    LEAVING = "leaving"
    COMMITTING = "committing"
    UNCERTAIN = "uncertain"
    RETIRING = "retiring"
    RELEASING = "releasing"
    PARKING = "parking"


_HAS_PROCESS = frozenset({Phase.RUNNING, Phase.LEAVING, Phase.COMMITTING, Phase.UNCERTAIN, Phase.RETIRING})


class Ownership:
    """The state machine of one name on the host `me`. `where` is where the singleton was last assigned to."""

    def __init__(self, me: Pid) -> None:
        self.me = me
        self.phase = Phase.IDLE
        self.fence = 0  # of the ownership that this host has a process for, or is about to remove
        self.started = False
        self.session = 0
        self.where: Target | None = None
        self.where_revision = 0
        self.own: OwnerRecord | None = None
        self.own_revision = 0  # the store's revision at which `own` was true
        self.closing = False
        self.wanted = True  # the singleton has not been removed
        self.paused = False
        self._removing = 0  # the fence of the last ownership that was stopped for that reason
        # Ownerships of this host up to this fence have ended, even if the store does not say so yet.
        self._done = 0
        self._op = 0
        self._attempt = 0
        self.target: Pid | None = None  # the host that the singleton is being handed over to
        self._failures = 0
        self._not_before = float("-inf")
        self._rests_until = float("-inf")
        self._move_failures = 0
        self._move_not_before = float("-inf")
        self._started_at = 0.0

    @property
    def attempt(self) -> int:
        """How many times this host has tried to hand the singleton over."""
        return self._attempt

    def retry_s(self, now: float) -> float:
        """The number of seconds until this host tries again to become the owner."""
        return max(0.0, self._not_before - now)

    def steady(self, now: float) -> bool:
        """Whether the process had started well: if it fails now, that is the first failure."""
        return self.started and now - self._started_at >= STEADY_S

    # Events from the store and the session

    def session_opened(self, session: int, now: float) -> list[Effect]:
        """This node has a session."""
        self.session = session
        return self._next(now)

    def session_lost(self, session: int, now: float) -> list[Effect]:
        """The session may have ended: nothing more may be done under it."""
        if session != self.session:
            return []
        self.session = 0
        if self.phase in _HAS_PROCESS:
            return self._park()
        if self.phase is not Phase.PARKING:
            self.phase = Phase.IDLE
        return []

    def lapsed(self, fence: int) -> list[Effect]:
        """The lease has had a gap, which this ownership does not outlast. If the session resumes, the record is released."""
        return self._park() if self.phase in _HAS_PROCESS and fence == self.fence else []

    def assigned(
        self, where: Target | None, revision: int, now: float, *, rests_until: float = float("-inf")
    ) -> list[Effect]:
        """The store said at `revision` where the singleton should be; or what is known about that node has changed.

        A singleton that has failed is not acquired before `rests_until`. If a database has lost the end of its log, an
        earlier assignment counts again.
        """
        self._rests_until = rests_until
        if where is None and revision < self.where_revision:
            return []
        self.where, self.where_revision = where, revision
        return self._next(now)

    def want_changed(self, now: float, *, wanted: bool, paused: bool = False) -> list[Effect]:
        """The singleton was removed (not `wanted`), or added again when nothing was left of it; or it was paused or resumed."""
        if wanted and not self.wanted:  # a new singleton
            self._failures, self._not_before = 0, now
        self.wanted, self.paused = wanted, paused
        return self._next(now)

    def owner_changed(self, own: OwnerRecord | None, revision: int, now: float) -> list[Effect]:
        """The store said at `revision` who the owner is. Information older than what is known is ignored."""
        if revision >= self.own_revision:
            self.own, self.own_revision = own, revision
        return self._next(now)

    def woken(self, now: float) -> list[Effect]:
        """The delay of a `Wait` is over. Harmless at any time."""
        if self.phase is Phase.UNCERTAIN:
            return [Reclaim(self.fence, self.session)]
        if self.phase is Phase.RELEASING:
            return self._release()
        return self._next(now)

    # Results of effects

    def acquired(self, op: int, own: OwnerRecord | None, revision: int, now: float) -> list[Effect]:
        """The store has replied to `Acquire`: `own` is the present owner."""
        if self.phase is Phase.ACQUIRING and op == self._op:
            self.phase = Phase.IDLE
            if own is None or own.host != self.me:
                self._not_before = now + FIRST_DELAY_S
        return self.owner_changed(own, revision, now)

    def acquire_failed(self, op: int, now: float) -> list[Effect]:
        """`Acquire` failed, or its outcome is unknown. If it is carried out, the store will say so."""
        if self.phase is not Phase.ACQUIRING or op != self._op:
            return []
        self.phase = Phase.IDLE
        self._back_off(now)
        return self._next(now)

    def held_back(self, op: int, wait_s: float, now: float) -> list[Effect]:
        """`Acquire` was not tried, because the singleton has to wait (`holds.py`)."""
        if self.phase is not Phase.ACQUIRING or op != self._op:
            return []
        self.phase = Phase.IDLE
        self._not_before = now + min(max(wait_s, FIRST_DELAY_S), HELD_LOOK_S)
        return self._next(now)

    def process_started(self, fence: int, now: float) -> list[Effect]:
        """The process has taken over, and handles messages."""
        if self.phase is not Phase.RUNNING or fence != self.fence:
            return []
        self.started = True
        self._started_at = now
        return self._next(now)

    def exited(
        self, fence: int, now: float, *, restarts: bool = False, is_blameless: bool = False
    ) -> list[Effect]:
        """The process of this ownership is dead, or could not be started.

        `restarts`: it was stopped to begin again. `is_blameless`: a message has ended it, which will not come again.
        """
        if self.phase not in _HAS_PROCESS or fence != self.fence:
            return []
        if self.steady(now) or is_blameless:
            self._failures = 0
        if not restarts:
            self._back_off(now)
        return [*self._abandon(), Ended(fence), *self._release()]

    def idle(self, fence: int, now: float) -> list[Effect]:
        """The partition has no work, and no state that the store lacks. If it cannot be released now, nothing happens.

        There is one attempt. After a failure, a `Release` follows, and the partition starts again.
        """
        runs = self.phase in (Phase.RUNNING, Phase.LEAVING) and self.started and fence == self.fence
        if not (runs and self.wanted):
            return []
        effects = self._abandon()
        self._release()
        self._failures = self._move_failures = 0
        return [*effects, Vacate(self._op, fence)]

    def vacated(self, op: int, revision: int, now: float) -> list[Effect]:
        """The store has carried out `Vacate` at this revision."""
        if self.where_revision < revision:
            self.where = None
        return self.released(op, None, revision, now)

    def handed_over(self, fence: int, attempt: int, now: float) -> list[Effect]:
        """The process is held and has handed its state over."""
        if not self._leaving(fence, attempt):
            return []
        target = self.target
        if target is None or self.where is None or self.where.host != target:
            return self._resume(now)
        return [Prepare(fence, attempt, target)]

    def stayed(self, fence: int, attempt: int, now: float) -> list[Effect]:
        """The process could not hand over in time, and continues as before."""
        if self._leaving(fence, attempt):
            self._stay(now)
            return self._next(now)
        return []

    def prepared(self, fence: int, attempt: int, session: int, now: float) -> list[Effect]:
        """The target has the state, and keeps it while its session `session` is alive."""
        if not self._leaving(fence, attempt):
            return []
        assert self.target is not None
        self.phase = Phase.COMMITTING
        return [Commit(fence, attempt, self.target, session)]

    def prepare_failed(self, fence: int, attempt: int, now: float) -> list[Effect]:
        """The target does not reply, or cannot take the state."""
        return self._resume(now) if self._leaving(fence, attempt) else []

    def cannot_move(self, fence: int, attempt: int, now: float) -> list[Effect]:
        """The state is too large for any other node. The shard stays here. Each attempt stops its objects, so they get ever rarer."""
        if not self._leaving(fence, attempt):
            return []
        return self._resume(now, backoff_s(self._move_failures, LARGE_DELAY_S, LONGEST_DELAY_S))

    def commit_answered(self, fence: int, own: OwnerRecord | None, revision: int, now: float) -> list[Effect]:
        """The store has replied to `Commit`: `own` is the present owner."""
        effects = self.owner_changed(own, revision, now)
        if self.phase is Phase.COMMITTING and fence == self.fence:
            assert self.own is not None and self.own.fence == fence, (
                "the commit failed, but this host is not the owner"
            )
            reachable("singletons: the store has refused the commit of a move")
            return effects + self._resume(now)
        return effects

    def commit_failed(self, fence: int, now: float, *, unknown: bool) -> list[Effect]:
        """`Commit` failed. If `unknown`, it may have been carried out, or may still be."""
        if self.phase is not Phase.COMMITTING or fence != self.fence:
            return []
        if not unknown:
            return self._resume(now)
        self.phase = Phase.UNCERTAIN
        return [Reclaim(fence, self.session)]

    def reclaimed(self, own: OwnerRecord | None, revision: int, now: float) -> list[Effect]:
        """The store has replied to `Reclaim`: `own` is the present owner."""
        return self.owner_changed(own, revision, now)

    def reclaim_failed(self, fence: int, now: float) -> list[Effect]:
        """`Reclaim` failed, or its outcome is unknown."""
        return [Wait(FIRST_DELAY_S)] if self.phase is Phase.UNCERTAIN and fence == self.fence else []

    def released(self, op: int, own: OwnerRecord | None, revision: int, now: float) -> list[Effect]:
        """The store has replied to `Release`: `own` is the present owner."""
        if self.phase is Phase.RELEASING and op == self._op:
            self.phase = Phase.IDLE
        return self.owner_changed(own, revision, now)

    def release_failed(self, op: int, now: float) -> list[Effect]:
        """`Release` failed, or its outcome is unknown."""
        return [Wait(FIRST_DELAY_S)] if self.phase is Phase.RELEASING and op == self._op else []

    def parked(self, fence: int, now: float) -> list[Effect]:
        """The process is dead, and its state is kept."""
        if self.phase is not Phase.PARKING or fence != self.fence:
            return []
        self.phase = Phase.IDLE
        return self._next(now)

    def close(self, now: float) -> list[Effect]:
        """Acquire nothing any more, and give up what runs, as when it is paused. Its state becomes the checkpoint."""
        self.closing = True
        return self._next(now)

    def retired(self, fence: int, own: OwnerRecord | None, revision: int, now: float) -> list[Effect]:
        """The process is dead, and its ownership was given up."""
        if self.phase is Phase.RETIRING and fence == self.fence:
            self._done = fence
            self.phase = Phase.IDLE
        return self.owner_changed(own, revision, now)

    # Internal

    def _next(self, now: float) -> list[Effect]:
        """Return the next step, from everything that is known."""
        if self.phase is Phase.IDLE:
            return self._from_idle(now) if self.session else []
        if self.phase not in _HAS_PROCESS or self.own_revision < self.fence:
            return []
        if self.own is None or self.own.fence != self.fence:
            return self._superseded(now)
        if not self.wanted and self.phase is not Phase.RETIRING:
            if self._removing == self.fence:
                return []
            self._removing = self.fence
            return [Remove(self.fence)]
        if self.phase is Phase.RUNNING and self.started:
            return self._from_running(now)
        return []

    def _from_idle(self, now: float) -> list[Effect]:
        own = self.own
        if own is not None:
            if own.host != self.me or own.session != self.session:
                return []
            too_late = self.closing and not own.after  # no state was handed over
            if own.fence <= self._done or not self.wanted or too_late:
                self.fence = own.fence
                return self._release()
            self.phase, self.fence, self.started = Phase.RUNNING, own.fence, False
            return [Start(own)]
        if self.closing or self.paused or not self.wanted or self.where is None or self.where.host != self.me:
            return []
        if now < (not_before := max(self._not_before, self._rests_until)):
            return [Wait(not_before - now)]
        self.phase = Phase.ACQUIRING
        self._op += 1
        return [Acquire(self._op, self.session, self.where_revision)]

    def _from_running(self, now: float) -> list[Effect]:
        if self.closing or self.paused:
            self.phase = Phase.RETIRING
            return [Retire(self.fence)]
        where = self.where
        if where is None or where.host is None or where.host == self.me:
            return []
        if now < self._move_not_before:
            return [Wait(self._move_not_before - now)]
        self.phase = Phase.LEAVING
        self.target = where.host
        self._attempt += 1
        return [HandOver(self.fence, self._attempt)]

    def _superseded(self, now: float) -> list[Effect]:
        """The store's record is not the one that this host's process runs under."""
        own = self.own
        if self.phase in (Phase.COMMITTING, Phase.UNCERTAIN) and own is not None and own.after == self.fence:
            if own.host != self.me:
                self._done, self.phase = self.fence, Phase.IDLE
                self._move_failures = 0
                return [Depart(self.fence, own.owner), *self._next(now)]
            self.fence = own.fence
            return [Renewed(own), *self._resume(now)]
        reachable("singletons: the store has ended an ownership before its node has")
        return self._park()

    def _leaving(self, fence: int, attempt: int) -> bool:
        return self.phase is Phase.LEAVING and fence == self.fence and attempt == self._attempt

    def _resume(self, now: float, delay_s: float = 0.0) -> list[Effect]:
        """Call off the move: the same process continues."""
        # Any commit that was sent to the store has failed, or can only fail now.
        self._stay(now, delay_s)
        return [*self._abandon(), Resume(self.fence), *self._next(now)]

    def _abandon(self) -> list[Effect]:
        """The target does not need the state any more, unless a commit has succeeded or still may."""
        target, self.target = self.target, None
        if target is None or self.phase in (Phase.COMMITTING, Phase.UNCERTAIN):
            return []
        return [Abandon(self.fence, self._attempt, target)]

    def _release(self) -> list[Effect]:
        self._done = self.fence
        self.phase = Phase.RELEASING
        self._op += 1
        return [Release(self._op, self.fence)]

    def _park(self) -> list[Effect]:
        effects = self._abandon()
        self._done = self.fence
        self.phase = Phase.PARKING
        return [*effects, Park(self.fence, self.started)]

    def _back_off(self, now: float) -> None:
        self._not_before = now + backoff_s(self._failures, FIRST_DELAY_S, MAX_DELAY_S)
        self._failures += 1

    def _stay(self, now: float, delay_s: float = 0.0) -> None:
        """A move has failed. The next one begins after `delay_s` at the earliest."""
        self.phase = Phase.RUNNING
        self._move_not_before = now + max(delay_s, backoff_s(self._move_failures, FIRST_DELAY_S, MAX_DELAY_S))
        self._move_failures += 1
