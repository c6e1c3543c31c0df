"""The leader's side of a store. It answers the requests, from all stores, that only a leader may answer.

It owns the lifetimes of sessions (`LeaderSessions`) while its replica leads and has applied an entry of its own term.
Keepalives that arrive earlier wait for that. A `Confirmed` or a `Gone` is sent only after a quorum round that began
after the request arrived. An expiry that was reported to the holder is always proposed.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from math import inf

from quorate.consensus.downtime import Downtime
from quorate.consensus.engines.client.applier import Applied
from quorate.consensus.engines.client.leader_client import Reply
from quorate.consensus.engines.client.protocol import (
    Barrier,
    Confirmed,
    Gone,
    Keepalive,
    LeaderRequest,
    LeaderResponse,
    Propose,
    RefusalReason,
    Refused,
    Renew,
    Renewed,
)
from quorate.consensus.errors import NotLeader, Overloaded, StoreError
from quorate.consensus.sessions import LeaderSessions
from quorate.consensus.state import commands
from quorate.consensus.state.machine import Outcome
from quorate.consensus.store import SessionInfo
from quorate.core import Clock
from quorate.core.goals import reachable

from .replica import Replica

log = logging.getLogger("quorate.consensus")

NAMED = 10  # nodes that one line of the log names


class LeaderService:
    """Answers requests for one replica. `tick` must be called regularly while the store runs."""

    def __init__(self, replica: Replica, clock: Clock, downtime: Downtime | None = None) -> None:
        self._replica = replica
        self._clock = clock
        self._sessions = LeaderSessions(downtime)
        self._term = 0  # the term for which `_sessions` is valid; 0 while it is not
        # The time and the commit index at each `tick`, until everything up to that index is applied.
        self._ticks: deque[tuple[float, int]] = deque()
        self._late: dict[int, SessionInfo] = {}  # the sessions whose expiry was proposed
        self._rounds: dict[asyncio.Future[int], Callable[[asyncio.Future[int]], None]] = {}
        self._early: list[tuple[Keepalive | Renew, Reply]] = []  # arrived before this leader was ready

    def ask(self, question: LeaderRequest, reply: Reply) -> None:
        """Process a request. `reply` is called at most once, now or later."""
        if not isinstance(question, Propose):  # which does not depend on the sessions
            self.refresh()
        try:
            match question:
                case Propose():
                    self._replica.propose(question.command, partial(self._refuse, question, reply))
                case Barrier():
                    self._after_round(question, lambda index: Confirmed(question.id, index), reply)
                case Keepalive() | Renew() if self._term:
                    self._renew(question, reply)
                case Keepalive() | Renew():
                    self._replica.check_leading()
                    self._early.append((question, reply))
        except StoreError as error:
            self._refuse(question, reply, error)

    def refresh(self) -> None:
        """Notice that leadership was won or lost. A new leader gives every session its full lifetime."""
        term = self._replica.raft.term if self._replica.ready_to_lead() else 0
        if term != self._term:
            self._term = term
            self._ticks.clear()
            self._late.clear()
            if term:
                self._sessions.became_leader(self._clock.monotonic(), self._replica.machine.sessions())
            else:
                self._sessions.deposed()
        if self._early and (term or not self._replica.leading()):
            early, self._early = self._early, []
            for question, reply in early:
                self.ask(question, reply)

    def applied(self, entries: Sequence[Applied]) -> None:
        """Keep track of the sessions that these entries opened and ended."""
        if not self._term:
            return
        now = self._clock.monotonic()
        for entry in entries:
            outcome = entry.outcome
            if outcome.closed:
                self._sessions.closed(outcome.closed)
                self._report(outcome)
            if outcome.opened is not None:
                self._sessions.opened(outcome.opened, now)

    def tick(self) -> None:
        """Propose the expiry of sessions that were not renewed in time."""
        self.refresh()
        if not self._term:
            return
        late = self._sessions.expired(self._settled_time())
        if not late:
            return
        reachable("session: the leader lets a session expire")
        known = map(self._replica.machine.session, filter(self._sessions.used, late))
        self._late |= {info.id: info for info in known if info is not None}
        try:
            self._replica.propose(
                commands.encode(commands.ExpireSessions(late)),
                lambda error: self._sessions.not_proposed(late),
            )
        except StoreError:
            self._sessions.not_proposed(late)

    def _report(self, outcome: Outcome) -> None:
        """Log which nodes have lost their sessions because they did not renew them."""
        late = [self._late.pop(session) for session in outcome.closed if session in self._late]
        alive = {info.holder for info in self._replica.machine.sessions()} if late else set()
        gone = [info for info in late if info.holder not in alive]
        if gone:
            more = f" and {len(gone) - NAMED} more" if len(gone) > NAMED else ""
            log.warning(
                "no sign of life from %s%s for %g s. The names registered there are released, and the singletons start on "
                "other nodes",
                ", ".join(info.holder for info in gone[:NAMED]),
                more,
                max(info.ttl_s for info in gone),
            )

    def _settled_time(self) -> float:
        """Record this `tick`. Returns the latest one by which nothing was committed that is not applied now.

        An entry that is not applied yet may give a session a longer lifetime.
        """
        settled_at = -inf
        self._ticks.append((self._clock.monotonic(), self._replica.raft.commit_index))
        while self._ticks and self._ticks[0][1] <= self._replica.machine.applied_index:
            settled_at, _ = self._ticks.popleft()
        return settled_at

    def _renew(self, question: Keepalive | Renew, reply: Reply) -> None:
        received_at, term = self._clock.monotonic(), self._term

        def answer(index: int) -> LeaderResponse | None:
            self.refresh()
            if self._term != term:
                return Refused(question.id, RefusalReason.NOT_LEADER, self._replica.leader or "")
            confirmed, gone = list[int](), list[int]()
            for session in question.sessions if isinstance(question, Renew) else (question.session,):
                if self._sessions.touch(session, received_at):
                    confirmed.append(session)
                elif self._sessions.expiring(session) or self._replica.machine.applied_index >= index:
                    gone.append(session)
                # Otherwise, its opening may be committed and not applied here yet: the holder will ask again.
            if isinstance(question, Renew):
                return Renewed(question.id, index, tuple(confirmed), tuple(gone))
            if confirmed:
                return Confirmed(question.id, index)
            return Gone(question.id, question.session) if gone else None

        self._after_round(question, answer, reply)

    def _after_round(
        self, question: LeaderRequest, answer: Callable[[int], LeaderResponse | None], reply: Reply
    ) -> None:
        """Reply once a quorum has confirmed that this replica still leads."""

        def done(future: asyncio.Future[int]) -> None:
            if future not in self._rounds:
                return
            del self._rounds[future]
            error = future.exception()
            if error is not None:
                self._refuse(question, reply, error)
            elif (said := answer(future.result())) is not None:
                reply(said)

        index = self._replica.read_index()
        self._rounds[index] = done
        index.add_done_callback(done)

    def push(self) -> None:
        """Send the replies whose rounds have ended, without waiting for the next turn."""
        for index, done in list(self._rounds.items()):
            if index.done():
                done(index)

    def _refuse(self, question: LeaderRequest, reply: Reply, error: BaseException) -> None:
        match error:
            case NotLeader():
                why = RefusalReason.NOT_LEADER
            case Overloaded():
                why = RefusalReason.OVERLOADED
            case _:
                why = RefusalReason.STOPPED
        reply(Refused(question.id, why, self._replica.leader or ""))
