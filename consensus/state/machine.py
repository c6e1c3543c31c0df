"""The state machine of the store: what the entries of the log do to keys and sessions.

Every replica applies the same entries in the same order to its `StoreMachine`. The machine owns everything that the
store knows: keys, sessions, revisions, and which requests have been applied. It is pure: it never reads a clock, draws
random numbers, or iterates over a set where the order matters. It never raises because of the content of an entry. An
entry that cannot be carried out has an `Outcome` that says so, the same on every replica.

Invariants after every entry (`check` asserts those that are visible in a state):

* `revision` is the number of entries that changed keys or sessions. All changes of one entry share a revision. No
  revision is used twice, and none is given back.
* A session's id is the revision that opened it, so ids grow and are never reused.
* If a key has a session, that session is alive. From the entry that ends a session on, all its keys are absent.
* A request of a living session is applied at most once. Its result is remembered until the client says that it no
  longer needs it; from then on, the request is refused.

For requests of a session that arrive out of order, or more than once, see `_request`.

A session may have very many keys, and their removal must not block the loop. So ending a session costs the same,
however many it has: its keys are hidden in one step. The first of them are removed within the entry, the others by
calls of `sweep`, in order. Their events carry the revision of that entry. While `sweeping`:

* No entry is applied. So no event of a later revision comes before those of the sweep, no client can put a key that is
  still to be removed, and every replica ends in the same state, whatever the size of its slices.
* `get`, `range`, `keys`, `len` and snapshots show the state after the entry, without the hidden keys. A snapshot taken
  in the middle of a sweep has the same bytes as one taken at its end.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from enum import IntEnum
from heapq import merge
from itertools import islice, zip_longest

from quorate.consensus.errors import OutcomeUnknown, Overloaded, SessionLost, StoreError
from quorate.consensus.store import NO_SESSION, Event, KeyValue, SessionInfo, TxnResult
from quorate.core import TooLarge, record
from quorate.core.goals import reachable

from . import commands
from .commands import (
    CREATE,
    DELETE,
    EQUAL,
    LESS,
    MOD,
    PUT,
    SESSION,
    UNEQUAL,
    VALUE,
    Branch,
    CloseSession,
    Command,
    Compares,
    ExpireSessions,
    OpenSession,
    ProlongSession,
    Request,
    ResumeSession,
)
from .keyspace import KeySpace, SortedKeys
from .session_state import SessionState
from .snapshot import StateSnapshot, read_snapshot
from .terms import terms_in

# An open beyond these is refused. All replicas must agree on them.
HOLDER_SESSIONS_LIMIT = 1000
ALL_SESSIONS_LIMIT = 100_000
SWEEP_KEYS = 500  # keys of ended sessions removed in one step: about a millisecond
EXPECTED_BYTES = 1 << 20  # of the commands whose decoded form is kept until they are applied


class Status(IntEnum):
    """The result of an entry. Only `DONE` has changed keys or sessions (or answered a request)."""

    DONE = 0
    EMPTY = 1  # the entry that a new leader appends in its own term
    REJECTED = 2  # not a command of this version
    SESSION_LOST = 3  # a Put names a session that has ended
    CLIENT_GONE = 4  # the request's own session has ended; an earlier copy may have been applied before that
    STALE = 5  # the client had acknowledged the result; an earlier copy may have been applied
    OVERLOADED = (
        6  # the client has too many unacknowledged requests, or sessions; a later copy may still be applied
    )
    SUPERSEDED = 7  # an open by an earlier run of a node whose later run has a session
    TOO_LARGE = 8  # replicas cannot remember the results of the request; a later copy may still be applied


@record(frozen=True, slots=True)
class Outcome:
    """What applying one entry did. `revision` is the machine's revision afterwards.

    `result` is that of a request that was applied; `replayed` means that an earlier copy did it. `session` is the one
    that an `OpenSession` opened or found, or the one that has ended. `closed` lists the sessions that this entry ended,
    sorted, and `orphan_count` is the number of their keys. `events` are the changes of keys, in order. If a session with
    many keys has ended, `StoreMachine.sweep` returns the rest.
    """

    status: Status
    revision: int
    result: TxnResult | None = None
    events: tuple[Event, ...] = ()
    session: int = NO_SESSION
    opened: SessionInfo | None = None
    closed: tuple[int, ...] = ()
    orphan_count: int = 0
    replayed: bool = False
    detail: str = ""


def error_of(outcome: Outcome, *, sent_once: bool) -> StoreError | TooLarge | None:
    """The error for the caller of a request that was not applied; None if it was.

    `sent_once` says that this outcome belongs to the only copy that was ever sent. Otherwise, the refusal of one copy
    proves nothing about the others.
    """
    status = outcome.status
    if status is Status.DONE:
        return None
    if status is Status.SESSION_LOST:
        return SessionLost(f"a put names session {outcome.session}, which has ended; nothing happened")
    if status is Status.REJECTED:
        return StoreError(f"the replicas do not know this request ({outcome.detail}); nothing happened")
    if not sent_once:
        return OutcomeUnknown(
            f"a copy of the request was refused ({outcome.detail}), but another may have been applied, or may yet be"
        )
    if status is Status.TOO_LARGE:
        return TooLarge(f"{outcome.detail}; nothing happened. Split the transaction")
    if status is Status.OVERLOADED:
        return Overloaded(f"{outcome.detail}; nothing happened")
    return SessionLost(f"{outcome.detail}; nothing happened")


class StoreMachine:
    """Keys, sessions and applied requests, as of one log entry. Only the machine assigns its attributes."""

    def __init__(self) -> None:
        self._keys = KeySpace()
        self._sessions: dict[int, SessionState] = {}  # by id, sorted
        self._by_nonce: dict[tuple[str, bytes], int] = {}
        self._held = Counter[str]()  # how many sessions each holder has
        # The sessions of each holder and data directory, sorted. All of them are of the same start.
        self._by_directory: dict[tuple[str, bytes], dict[int, None]] = {}
        self.revision = 0
        """The revision of the last change."""
        self.applied_index = 0
        """Index of the last entry applied."""
        self.sweeping = False
        """Whether keys of sessions that the last entry ended may still have to be removed. If so, call `sweep`."""
        # Keys of ended sessions that still have to be removed, in order.
        self._orphans: Iterator[bytes] = iter(())
        self._expected: dict[bytes, Command] = {}  # a cache, and no part of the state
        self._expected_bytes = 0

    # Reading

    @property
    def settled_index(self) -> int:
        """All changes up to this entry were returned as events. It is `applied_index`, or one less while `sweeping`."""
        return self.applied_index - self.sweeping

    def __len__(self) -> int:
        """The number of keys."""
        return len(self._keys)

    def get(self, key: bytes) -> KeyValue | None:
        return self._keys.get(key) if self.sweeping else self._keys.stored(key)

    def range(self, prefix: bytes) -> list[KeyValue]:
        """All keys with a prefix, sorted by key."""
        return self._keys.range(prefix)

    def count(self, prefix: bytes) -> int:
        """See `KeySpace.count`."""
        return self._keys.count(prefix)

    def page(self, prefix: bytes, after: bytes, limit: int) -> list[KeyValue]:
        """See `KeySpace.page`."""
        return self._keys.page(prefix, after, limit)

    def keys(self) -> Mapping[bytes, KeyValue]:
        """All keys, read-only, in arbitrary order (for `watches.difference`). The view is live, unless `sweeping`."""
        return self._keys.view()

    def sessions(self) -> list[SessionInfo]:
        """The living sessions, sorted by id."""
        return [state.info for state in self._sessions.values()]

    def session(self, session: int) -> SessionInfo | None:
        """A living session; None if it has ended or never existed."""
        state = self._sessions.get(session)
        return state.info if state is not None else None

    def nonces(self) -> dict[int, bytes]:
        """The nonces with which the living sessions were opened, sorted by id."""
        return {session: state.nonce for session, state in self._sessions.items()}

    # Applying

    def expect(self, command: bytes, decoded: Command) -> None:
        """Keep the decoded form of a command that will probably be applied soon, so that it is not decoded again."""
        if self._expected_bytes > EXPECTED_BYTES:  # some may never be committed
            self._expected, self._expected_bytes = {}, 0
        if command not in self._expected and len(command) <= EXPECTED_BYTES:
            self._expected[command] = decoded
            self._expected_bytes += len(command)

    def apply(self, index: int, command: bytes) -> Outcome:
        """Apply the log entry at `index`. Indexes increase, but may leave out entries of other kinds.

        Must not be called while `sweeping`.
        """
        assert not self.sweeping, f"entry {index} before the keys of ended sessions were removed"
        assert index > self.applied_index, f"entry {index} after entry {self.applied_index}"
        self.applied_index = index
        if not command:
            return Outcome(Status.EMPTY, self.revision)
        decoded = self._expected.pop(command, None) if self._expected else None
        if decoded is not None:
            self._expected_bytes -= len(command)
        else:
            try:
                decoded = commands.decode(command)
            except ValueError as error:
                return Outcome(Status.REJECTED, self.revision, detail=str(error))
        if isinstance(decoded, Request):
            return self._request(decoded)
        if isinstance(decoded, OpenSession):
            return self._open(decoded)
        if isinstance(decoded, ProlongSession):
            return self._prolong(decoded)
        if isinstance(decoded, CloseSession):
            return self._end((decoded.session,))
        if isinstance(decoded, ResumeSession):
            return self._resume(decoded)
        return self._expire(decoded)

    def _request(self, request: Request) -> Outcome:
        """Apply a request, unless it was applied or may have been.

        Copies of requests arrive in any order. The highest `acked_below` received from the client divides them. A
        request below it was answered, so this is a late copy. A request above it was applied if its result is
        remembered, and is new otherwise. How far a request may be above it is limited, which also limits what replicas
        have to remember for a session.
        """
        client = self._sessions.get(request.session)
        if client is None:
            reachable("store: a request of an ended session is refused")
            detail = f"session {request.session}, which made the request, has ended"
            return Outcome(Status.CLIENT_GONE, self.revision, session=request.session, detail=detail)
        sequence = request.sequence
        client.acknowledge(request.acked_below)
        if sequence < client.floor:
            reachable("store: a late copy of an answered request is refused")
            return Outcome(
                Status.STALE, self.revision, detail=f"the client has already acknowledged request {sequence}"
            )
        known = client.remembered.get(sequence)
        if isinstance(known, TxnResult):
            reachable("store: a repeated request is answered from memory")
            return Outcome(Status.DONE, self.revision, known, replayed=True)
        if known is not None:
            return Outcome(Status.SESSION_LOST, self.revision, session=known, replayed=True)
        most_requests, most_bytes = client.limits
        if sequence - client.floor >= most_requests or client.remembered_bytes >= most_bytes:
            detail = f"session {request.session} has too many unacknowledged requests"
            return Outcome(Status.OVERLOADED, self.revision, detail=detail)
        if_, then, else_ = request.txn
        succeeded = self._hold(if_)
        branch = then if succeeded else else_
        size_bytes, ended = self._examine(branch)
        if size_bytes > most_bytes:
            detail = f"the results have {size_bytes} bytes, and the limit is {most_bytes}"
            return Outcome(Status.TOO_LARGE, self.revision, detail=detail)
        if ended != NO_SESSION:
            client.remember(sequence, ended, 0)
            return Outcome(Status.SESSION_LOST, self.revision, session=ended)
        results, events = self._perform(branch)
        result = TxnResult(succeeded, self.revision, results)
        client.remember(sequence, result, size_bytes)
        return Outcome(Status.DONE, self.revision, result, events)

    # No key is hidden while an entry is applied, so the steps of a transaction may use `KeySpace.stored`.

    def _hold(self, compares: Compares) -> bool:
        """Whether all of these compares hold."""
        stored = self._keys.stored
        actual: int | bytes
        for key, target, relation, value in compares:
            if target == SESSION:
                if value not in self._sessions:
                    return False
                continue
            item = stored(key)
            if item is None:
                if target == VALUE:
                    return False
                actual = 0
            elif target == MOD:
                actual = item.mod_revision
            elif target == CREATE:
                actual = item.create_revision
            else:
                actual = item.value if target == VALUE else item.version
            if relation == EQUAL:
                holds = actual == value
            elif relation == UNEQUAL:
                holds = actual != value
            else:
                holds = actual < value if relation == LESS else actual > value
            if not holds:
                return False
        return True

    def _examine(self, branch: Branch) -> tuple[int, int]:
        """Find what may refuse a branch, before anything is changed.

        Returns the size of its results, and the first ended session that a put names, or `NO_SESSION`. A few bytes of
        request may read the largest values many times.
        """
        total, ended = 0, NO_SESSION
        sizes: dict[bytes, int] = {}  # of the keys, as earlier operations leave them
        for op in branch:
            if op[0] == PUT:
                _, key, value, session = op
                sizes[key] = size_bytes = len(key) + len(value)
                if session and not ended and session not in self._sessions:
                    ended = session
            else:
                kind, key = op
                if key in sizes:
                    size_bytes = sizes[key]
                else:
                    item = self._keys.stored(key)
                    size_bytes = 0 if item is None else len(key) + len(item.value)
                if kind == DELETE:
                    sizes[key] = 0
            total += size_bytes
        return total, ended

    def _perform(self, branch: Branch) -> tuple[tuple[KeyValue | None, ...], tuple[Event, ...]]:
        """Carry out a branch, at the next revision if it changes a key. Returns its results and its events."""
        keys, sessions, revision = self._keys, self._sessions, self.revision + 1
        stored = keys.stored
        results: list[KeyValue | None] = []
        events: list[Event] = []
        for op in branch:
            before = stored(op[1])
            if op[0] == PUT:
                _, key, value, session = op
                if before is None:
                    now, owner = KeyValue(key, value, revision, revision, 1, session), NO_SESSION
                else:
                    key, owner = before.key, before.session  # all versions share the bytes of the key
                    now = KeyValue(key, value, before.create_revision, revision, before.version + 1, session)
                if owner != session:
                    if owner:
                        sessions[owner].keys.remove(key)
                    if session:
                        sessions[session].keys.add(key)
                keys.put(now)
                events.append(Event(key, revision, now, before))
                results.append(now)
                continue
            if before is not None and op[0] == DELETE:
                if before.session:
                    sessions[before.session].keys.remove(before.key)
                keys.remove(before.key)
                events.append(Event(before.key, revision, None, before))
            results.append(before)
        if events:
            self.revision = revision
        return tuple(results), tuple(events)

    def _open(self, command: OpenSession) -> Outcome:
        known = self._by_nonce.get((command.holder, command.nonce))
        if known is not None:
            reachable("session: a repeated open finds its session")
            opened = self._sessions[known].info
            return Outcome(Status.DONE, self.revision, session=known, opened=opened, replayed=True)
        ended: list[int] = []
        earlier = self._by_directory.get((command.holder, command.dir_id)) if command.dir_id else None
        if earlier:
            session = next(iter(earlier))
            creation = self._sessions[session].info.creation
            if creation > command.creation:
                detail = f"a later start of {command.holder} ({creation}) already has a session"
                return Outcome(Status.SUPERSEDED, self.revision, session=session, detail=detail)
            if creation < command.creation:
                ended = list(earlier)
        held, count = self._held[command.holder], len(self._sessions)
        if not ended and (held >= HOLDER_SESSIONS_LIMIT or count >= ALL_SESSIONS_LIMIT):
            detail = f"too many sessions: {command.holder} has {held}, and all nodes have {count}"
            return Outcome(Status.OVERLOADED, self.revision, detail=detail)
        self.revision += 1
        events: list[Event] = []
        orphan_count = self._close(ended, events)
        opened = SessionInfo(
            self.revision, command.holder, command.creation, command.ttl_s, terms_in(command.dir_id)
        )
        self._admit(SessionState(opened, command.nonce, command.dir_id, command.limits))
        return Outcome(
            Status.DONE,
            self.revision,
            None,
            tuple(events),
            session=opened.id,
            opened=opened,
            closed=tuple(ended),
            orphan_count=orphan_count,
        )

    def _prolong(self, command: ProlongSession) -> Outcome:
        state = self._sessions.get(command.session)
        if state is None:
            return Outcome(Status.DONE, self.revision)
        if state.info.ttl_s < command.ttl_s:
            self.revision += 1
            state.info = replace(state.info, ttl_s=command.ttl_s)
        return Outcome(Status.DONE, self.revision, session=state.info.id, opened=state.info)

    def _resume(self, command: ResumeSession) -> Outcome:
        state = self._sessions.get(command.session)
        if state is None:
            return Outcome(Status.DONE, self.revision)
        if state.info.resumption < command.number:
            self.revision += 1
            state.info = replace(state.info, resumption=command.number)
        return Outcome(Status.DONE, self.revision, session=state.info.id)

    def _expire(self, command: ExpireSessions) -> Outcome:
        seen = zip_longest(command.sessions, command.resumptions, fillvalue=0)
        living = [(info, number) for session, number in seen if (info := self.session(session))]
        return self._end(info.id for info, number in living if info.resumption == number)

    def _end(self, sessions: Iterable[int]) -> Outcome:
        ended = sorted({session for session in sessions if session in self._sessions})
        events: list[Event] = []
        orphan_count = 0
        if ended:
            self.revision += 1
            orphan_count = self._close(ended, events)
        return Outcome(
            Status.DONE, self.revision, None, tuple(events), closed=tuple(ended), orphan_count=orphan_count
        )

    def _close(self, sessions: list[int], events: list[Event]) -> int:
        """End living sessions at the current revision. Their keys, whose number is returned, are absent from now on."""
        orphans: list[SortedKeys] = []
        for session in sessions:
            state = self._sessions.pop(session)
            del self._by_nonce[(state.info.holder, state.nonce)]
            self._held[state.info.holder] -= 1
            if not self._held[state.info.holder]:
                del self._held[state.info.holder]
            directory = state.info.holder, state.dir_id
            of_directory = self._by_directory[directory]
            del of_directory[session]
            if not of_directory:
                del self._by_directory[directory]
            orphans.append(state.keys)
        count = sum(map(len, orphans))
        self._keys.hide(sessions, count)
        self._orphans, self.sweeping = merge(*orphans), True
        events.extend(self.sweep(SWEEP_KEYS))
        return count

    def sweep(self, most: int) -> list[Event]:
        """Remove up to `most` more keys of the sessions that the last entry ended. Returns the events, in order."""
        events: list[Event] = []
        if not self.sweeping:
            return events
        for key in islice(self._orphans, most):
            before = self._keys.remove(key)
            assert before is not None, f"{key!r} belongs to a session and does not exist"
            events.append(Event(key, self.revision, None, before))
        if len(events) < most:
            self._orphans, self.sweeping = iter(()), False
            self._keys.unhide()
        return events

    def _admit(self, state: SessionState) -> None:
        self._sessions[state.info.id] = state
        self._by_nonce[(state.info.holder, state.nonce)] = state.info.id
        self._held[state.info.holder] += 1
        self._by_directory.setdefault((state.info.holder, state.dir_id), {})[state.info.id] = None

    # Snapshots

    def capture(self) -> StateSnapshot:
        """The whole state at this entry, to be encoded now or later. Later entries do not change it.

        It copies no keys. Equal states have equal snapshots, byte for byte,
        on every replica.
        """
        return StateSnapshot.of(
            self.applied_index, self.revision, self._sessions.values(), self._keys.frozen()
        )

    def snapshot(self) -> bytes:
        """The whole state at this entry, encoded. `capture().chunks()` returns the same bytes in pieces."""
        return b"".join(self.capture().chunks())

    def skip_revisions(self, revision: int) -> None:
        """Let later changes have revisions above this one. All copies must do this after the same entry."""
        assert revision >= self.revision, f"revision {revision} after {self.revision}"
        self.revision = revision

    def restore(self, data: bytes) -> None:
        """Replace this state with the one that `snapshot` has encoded in `data`.

        Raises `ValueError` for anything else; then nothing has changed. To find out what watches have missed, use
        `watches.difference` on a copy of `keys()` from before and on `keys()` afterwards.
        """
        for _ in self.restoring(data):
            pass

    def restoring(self, data: bytes) -> Iterator[int]:
        """`restore` in steps of a few milliseconds, which yield the number of keys so far. Nothing changes before the last step."""
        content = read_snapshot(data)
        keys = KeySpace()
        sessions = {state.info.id: state for state in content.sessions}
        for block in content.blocks:
            for item in block:
                keys.put(item)
                if item.session != NO_SESSION:
                    sessions[item.session].keys.add(item.key)
            yield len(keys)
        self._keys = keys
        self._sessions = {}
        self._by_nonce = {}
        self._held = Counter()
        self._by_directory = {}
        for state in content.sessions:
            self._admit(state)
        self._orphans, self.sweeping = iter(()), False
        self.revision = content.revision
        self.applied_index = content.applied_index

    def check(self) -> None:
        """Assert the invariants that are visible in a state. For tests and simulations, because it reads every key."""
        assert list(self._sessions) == sorted(self._sessions)
        for session, state in self._sessions.items():
            assert NO_SESSION < session <= self.revision
            assert self._by_nonce[(state.info.holder, state.nonce)] == session
            owned = {item.key for item in self._keys.view().values() if item.session == session}
            assert sorted(owned) == list(state.keys), f"session {session}: {list(state.keys)}, not {owned}"
            state.check()
        assert len(self._by_nonce) == self._held.total() == len(self._sessions)
        assert sum(map(len, self._by_directory.values())) == len(self._sessions)
        for (holder, dir_id), sessions in self._by_directory.items():
            states = [self._sessions[session] for session in sessions]
            assert {(state.info.holder, state.dir_id) for state in states} == {(holder, dir_id)}
            assert not dir_id or len({state.info.creation for state in states}) == 1
        previous = None
        for item in self._keys.range(b""):
            assert previous is None or previous < item.key
            assert 0 < item.create_revision <= item.mod_revision <= self.revision and item.version >= 1
            assert item.session == NO_SESSION or item.session in self._sessions
            previous = item.key
