"""Says why names and singletons are unavailable on a node, logs it if that lasts, and waits until they are available.

An `Outage` only observes the node's session with the store. With a grace, it logs when the node begins to wait, and how that ends.
"""

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from typing import Protocol, runtime_checkable

from quorate.consensus import Store
from quorate.consensus.engines.kinds import is_member, is_replica
from quorate.consensus.engines.sql.port import DatabaseProblem
from quorate.consensus.engines.sql.store import SqlStore
from quorate.consensus.node_session import NodeSession
from quorate.core import Clock, CookieMismatch, LinkError, NameInUse, Timer, TLSMismatch, timeout
from quorate.registry.grace import subscribe_pauses, why_lost

log = logging.getLogger("quorate.node")

LOOK_S = 1.0
DATABASE_LOOK_S = 0.1  # for a lasting problem, while a caller waits
PATIENCE = 5  # looks with the same reason before it is logged; a paused node, which soon recovers, makes none

MAJORITY_LOST = ". If a majority is lost for good, see `quorate recover --help`"


@runtime_checkable
class _Explaining(Protocol):
    def why_no_majority(self) -> str | None: ...


def what_is_missing(
    node: str,
    store: Store,
    linked: Collection[str],
    contacts: Sequence[str],
    problems: Mapping[str, LinkError],
) -> str:
    """Return why a node has no session, as text for users. `problems` are those of its links, by address."""
    if isinstance(store, SqlStore):
        return store.why_no_majority()
    why = told = store.why_no_majority() if isinstance(store, _Explaining) else None
    if store.status().engine == "etcd":
        last = "" if why is None else f" ({why})"
        return f"etcd at {', '.join(store.status().voters)} has not given this node a session{last}"
    by_address = {name.rpartition("@")[2]: name for name in linked}
    voters = store.status().voters or [by_address.get(one, one) for one in contacts]
    if why is not None and (not voters or (not store.status().voters and {*voters} == {node})):
        return why
    missing = [name for name in voters if name != node and name not in linked]
    leader = store.status().leader
    unconfirmed = f"the leader, {leader}, has not confirmed this node's session yet"
    if is_member(store) and (found := [name for name in voters if name in linked]):
        unled = f"no leader is known to the voters that this node is linked to: {', '.join(found)}"
        return why or (unled if leader is None else unconfirmed)  # one link is enough
    if why is None:
        if 2 * len(missing) >= len(voters):
            why = "no majority of the voters can be reached"
        elif leader is not None:
            why = unconfirmed
        else:
            why = "no leader can be reached" if missing else "the voters have not elected a leader yet"
    if not missing and not store.status().voters:
        return (
            f"{why}; there is no cluster on {', '.join(voters)} either. If this lasts, restart all of them with the same "
            "list in `cluster`, which also contains their own names"
        )
    if not missing:
        return f"{why}; all voters are linked{_advice(store) if told else ''}"
    reasons = [str(problems[at]) for name in missing if (at := name.rpartition("@")[2]) in problems]
    return f"{why}; there is no link to {', '.join(missing)}" + f" ({'; '.join(reasons)})" * bool(reasons)


def _advice(store: Store) -> str:
    """What to do if a store that is linked with all voters remains without a majority. A continuation of the reason."""
    if is_replica(store) and not store.members():  # the cluster was never founded
        return (
            ". A voter with a busy event loop delays the start. If this lasts, compare their lists of voters"
        )
    return MAJORITY_LOST


def credentials_refused(contacts: Sequence[str], problems: Mapping[str, LinkError]) -> LinkError | None:
    """Return the error if all contacts of a node refuse its cookie, its TLS or its name. Waiting does not help."""
    found = [problems.get(name.rpartition("@")[2]) for name in contacts]
    refused = [problem for problem in found if isinstance(problem, CookieMismatch | TLSMismatch | NameInUse)]
    return refused[0] if refused and len(refused) == len(found) else None


def lasting_problem(store: Store) -> DatabaseProblem | None:
    """Return the problem of the store's database, if waiting does not help."""
    problem = store.problem if isinstance(store, SqlStore) else None
    return DatabaseProblem(str(problem), lasting=True) if problem is not None and problem.lasting else None


async def until_available(store: Store, clock: Clock, why_never: Callable[[], Exception | None]) -> None:
    """Wait until the session is open, or has resumed. Meanwhile, keep asking `why_never` for an error, and raise it."""
    session, look_s = store.session, DATABASE_LOOK_S if isinstance(store, SqlStore) else LOOK_S
    changed = asyncio.Event()
    watch = session.subscribe(lambda session, opened: changed.set())
    pauses = subscribe_pauses(session, lambda session, paused: changed.set())
    try:
        while not session.valid():
            if (error := why_never()) is not None:
                raise error
            changed.clear()
            with suppress(TimeoutError):
                async with timeout(clock, look_s):
                    await changed.wait()
    finally:
        watch.cancel()
        pauses.cancel()


class Outage:
    """Observes a session until `stop`. `why()` returns what is missing now, as text for the log.

    `stall_s()` is for how long the event loop has stood just now, if that is enough to end a lease.
    """

    def __init__(
        self, node: str, clock: Clock, store: Store, why: Callable[[], str], stall_s: Callable[[], float]
    ) -> None:
        session = store.session
        self._store = store
        self._stall_s = stall_s
        self._stall = ""  # the words for a stall that has ended the lease
        self._waits_since: float | None = None  # the end of the lease, while the node waits for the store
        self._node = node
        self._clock = clock
        self._why = why
        self._since = clock.monotonic()
        self._first = True  # there has been no session yet
        self._reason = ""
        self._looks = 0  # consecutive ones that found this reason
        self._told = ""  # the last reason that was logged
        self._timer: Timer | None = None
        self._watch = session.subscribe(self._changed)
        self._pauses = subscribe_pauses(session, self._pause_changed)
        if not session.valid():
            self._look_later()

    def stop(self) -> None:
        """Stop observing and logging."""
        self._watch.cancel()
        self._pauses.cancel()
        self._rest()
        self._end_wait("and stops")

    def _pause_changed(self, session: int, paused: bool) -> None:
        own = self._store.session
        assert isinstance(own, NodeSession)
        if not paused:
            self._end_wait("and has resumed its session. Its objects continue")
            return
        self._waits_since = self._clock.monotonic() - (own.waited_s() or 0.0)
        stall_s = self._stall_s()
        self._stall = f"the event loop of this node did not run for {stall_s:.1f} s" if stall_s else ""
        log.warning(
            "%s waits for the store, with a grace of %g s, and so do the objects that may. Its lease has ended: %s",
            self._node,
            own.grace_s,
            self._stall or self._why(),
        )

    def _end_wait(self, how: str) -> None:
        if self._waits_since is not None:
            waited_s, self._waits_since = self._clock.monotonic() - self._waits_since, None
            log.warning("%s has waited %.1f s for the store, %s", self._node, waited_s, how)

    def _changed(self, session: int, opened: bool) -> None:
        self._rest()
        now = self._clock.monotonic()
        if not opened:
            if self._waits_since is not None:
                self._end_wait(f"and has lost its session: {why_lost(self._store, session, self._stall)}")
            self._since, self._looks = now, 0
            self._look_later()
            return
        if self._told:
            self._told = ""
            log.warning(
                "%s: names and singletons are available%s after %.0f s",
                self._node,
                "" if self._first else " again",
                now - self._since,
            )
        self._first = False

    def _rest(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _look_later(self) -> None:
        self._timer = self._clock.call_later(LOOK_S, self._look)

    def _look(self) -> None:
        self._look_later()
        reason = self._why()
        if reason != self._reason:
            self._reason, self._looks = reason, 0
        self._looks += 1
        if self._looks >= PATIENCE and reason != self._told:
            self._told = reason
            log.warning("%s: names and singletons are unavailable on this node: %s", self._node, reason)
