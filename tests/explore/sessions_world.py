"""One holder of sessions, and two replicas that lead in turn: no node acts under a session that has ended.

Real: `HolderSession`, `NodeSession`, `Claim.valid` and `Site.gate` on the holder; `LeaderService`, `LeaderSessions` and
`StoreMachine` on each replica. The world stands in for `SessionKeeper` and for Raft.

Assumptions:
- Raft is correct. Only the newest leader commits, or has a quorum round answered. The next leader commits what the last
  one had proposed, or drops it. A deposed leader may believe for any time that it leads.
- Every message, commit, application and reply to a round may take any time. So any node may pause at any point. A holder
  that crashes is one that sends nothing more; a leader that crashes is one that is deposed.
- A request reaches any node that believes it leads.
- Clocks are as in `clocks.py`.

Faults: a message is lost or repeated, a proposal is refused, or another leader is elected.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any, NamedTuple, cast

from quorate.consensus import SessionInfo
from quorate.consensus.engines.client.applier import Applied
from quorate.consensus.engines.client.protocol import Confirmed, Gone, Keepalive
from quorate.consensus.engines.raft.leader_service import LeaderService
from quorate.consensus.errors import NotLeader, Overloaded
from quorate.consensus.node_session import NodeSession
from quorate.consensus.sessions import HolderSession
from quorate.consensus.state.commands import ExpireSessions, OpenSession, ProlongSession, decode, encode
from quorate.consensus.state.machine import Outcome, StoreMachine
from quorate.core import Pid
from quorate.registry.names.claim import Claim
from quorate.registry.singletons.shards.site import Site

from .clocks import FAST, GRACE_S, MUCH_LATER, SLOW, TIMING, TickClock
from .world import State, Step, World

REPLICAS = ("x", "y")


class Log(NamedTuple):
    """What is true in Raft: the newest term, its leader, the committed entries, and the proposals that follow them."""

    term: int
    leader: str
    entries: tuple[bytes, ...]
    proposed: tuple[bytes, ...] = ()

    def outcomes(self) -> list[Outcome]:
        machine = StoreMachine()
        return [machine.apply(index, entry) for index, entry in enumerate(self.entries, 1)]

    def ended(self) -> tuple[int, ...]:
        return tuple(session for outcome in self.outcomes() for session in outcome.closed)


@dataclass(slots=True, eq=False)
class Round:
    """The future of `read_index`. `index` is None if no quorum will answer."""

    index: int | None
    done: Callable[["Round"], None] | None = None

    def add_done_callback(self, done: Callable[["Round"], None]) -> None:
        self.done = done

    def exception(self) -> Exception | None:
        return NotLeader() if self.index is None else None

    def result(self) -> int | None:
        return self.index


class Replica:
    """A `LeaderService`, and what it uses of the real `Replica` and its `raft`."""

    leader = None

    def __init__(self, rate: float) -> None:
        self.raft = self
        self.term = 0  # in which it believes that it leads
        self.first_index = self.commit_index = 0
        self.machine = StoreMachine()
        self.has_quorum = False  # only while a request is handled
        self.ticked: tuple[int, int] | None = None  # the last tick, while entries wait to be applied
        self.rounds: list[Round] = []
        self.proposals: list[tuple[bytes, Callable[[Exception], None]]] = []
        self.replies: list[object] = []
        self.clock = TickClock(rate)
        self.service = LeaderService(cast(Any, self), cast(Any, self.clock))

    def leading(self) -> bool:
        return self.term > 0

    def ready_to_lead(self) -> bool:
        return self.leading() and self.machine.applied_index >= self.first_index

    def check_leading(self) -> None:
        if not self.leading():
            raise NotLeader

    def propose(self, command: bytes, refused: Callable[[Exception], None]) -> None:
        self.check_leading()
        self.proposals.append((command, refused))

    def read_index(self) -> Round:
        """A quorum that answers later would answer now too. So only the leader's news of that is delayed."""
        self.check_leading()
        self.rounds.append(Round(self.commit_index if self.has_quorum else None))
        return self.rounds[-1]

    def reply(self, response: object) -> None:
        if isinstance(response, Confirmed | Gone):  # the holder ignores a refusal, and its index
            self.replies.append(replace(response, index=0) if isinstance(response, Confirmed) else response)

    def apply(self, entries: tuple[bytes, ...]) -> None:
        indexes = range(self.machine.applied_index + 1, self.commit_index + 1)
        self.service.applied(
            [Applied(at, 0, entries[at - 1], self.machine.apply(at, entries[at - 1])) for at in indexes]
        )
        self.service.refresh()
        self.ticked = None


@dataclass(slots=True)
class Holder:
    """What `SessionKeeper` knows. `asked_at` is when it first sent the open that it waits for."""

    session: HolderSession = field(
        default_factory=lambda: HolderSession(drift=TIMING.drift, keepalive_s=TIMING.keepalive_s)
    )
    keepalives: int = 0
    opens: int = 0
    asked_at: float | None = None
    prolongs: bool = False

    def acts_under(self, session: int, rate: float, tick: int) -> bool:
        """Whether a registered process, a singleton, or the clean-up after them may act."""
        own = NodeSession(cast(Any, TickClock(rate, tick)), self.session, lambda: None)
        site = SimpleNamespace(_gate_of=(0, None), store=SimpleNamespace(session=own))
        claimed = Claim("name", Pid("holder", 1, 1), 1, own, session).valid()
        return claimed or Site.gate(cast(Any, site), session)() is True or own.lasts_s(session) > 0


class Opened(NamedTuple):
    """The holder's copy of the store applies an entry that opened a session, or prolonged it (`nonce` is None)."""

    info: SessionInfo
    nonce: bytes | None


@dataclass
class Sessions(World):
    """The holder begins with a session. Within `ticks`, it may send `keepalives`, and open `opens` more sessions."""

    ticks: int
    keepalives: int
    faults: int
    opens: int = 0
    prolongs: bool = False
    grace_s: float = 0.0
    rates: tuple[float, float, float] = (SLOW, FAST, FAST)  # of the holder, x and y

    def __post_init__(self) -> None:
        self.goals = (
            "a keepalive extends the session",
            "a confirmation comes too late",
            "the holder hears that its session is gone",
            "a session expires",
            *("a deposed leader receives a keepalive", "a second leader ends a session") * (self.faults > 0),
            *("the holder relies on another session",) * (self.opens > 0),
            *("the holder counts a longer lifetime",) * self.prolongs,
            *("the holder resumes",) * (self.grace_s > 0),
            *("the holder resumes under a second leader",) * (self.grace_s > 0 and self.faults > 0),
        )

    def parts(self) -> dict[str, object]:
        log = Log(1, "x", (_open(0), b""))
        x, y, holder = Replica(self.rates[1]), Replica(self.rates[2]), Holder()
        holder.session.grace_s = self.grace_s
        x.term, x.first_index, x.commit_index = 1, 2, 2
        x.apply(log.entries)
        assert holder.session.opened(x.machine.sessions()[0], 0.0, 0.0)
        return {"time": 0, "log": log, "holder": holder, "x": x, "y": y}

    def steps(self, state: State, part: str) -> Iterator[Step]:
        if part == "time":
            if state["time"] < self.ticks:
                yield Step(f"the time is {state['time'] + 1}", self._pass_time)
        elif part == "holder":
            yield from self._holder_steps(state)
        elif part == "log":
            log: Log = state["log"]
            if log.proposed:
                yield Step(f"{log.leader} commits {_described(log.proposed[0])}", self._commit)
            other = REPLICAS[log.leader == "x"]
            yield Step(f"{other} is elected", self._elect, other, False, fault=True)
            if any(log.proposed):
                yield Step(
                    f"{other} is elected, with the last proposals", self._elect, other, True, fault=True
                )
        else:
            yield from self._replica_steps(state, part)

    def arrivals(self, state: State, message: Any) -> Iterator[Step]:
        moves: list[tuple[str, Callable[..., None], tuple[object, ...]]]
        if isinstance(message, Opened):
            yield Step(f"the holder sees {message.info}", self._see, message)
            return
        if isinstance(message, bytes):
            what, moves = _described(message), [("the leader", self._propose, ())]
        elif isinstance(message, Keepalive):
            leaders = [name for name in REPLICAS if state.ask(name, Replica.leading)]
            what, moves = f"keepalive {message.id}", [(name, self._ask, (name,)) for name in leaders]
        else:
            what = f"{type(message).__name__} for keepalive {message.id}"
            moves = [("the holder", self._hear, ())]
        for receiver, action, args in moves:
            yield Step(f"{receiver} receives {what}", action, *args, message)
            yield Step(
                f"{receiver} receives a copy of {what}", action, *args, message, fault=True, repeats=True
            )
        yield Step(f"{what} is lost", fault=True)

    def check(self, state: State) -> None:
        for session in state.ask("log", Log.ended):
            state.reach("a session expires")
            acts = state.ask("holder", Holder.acts_under, session, self.rates[0], state["time"])
            assert not acts, f"the holder acts under session {session}, which has ended"

    def check_quiet(self, state: State) -> None:
        """If the holder stays silent, the leader proposes the end of all its sessions."""
        leader: Replica = state[state["log"].leader]
        with leader.clock.at(MUCH_LATER):
            leader.service.tick()
        for command, _ in leader.proposals:
            leader.machine.apply(leader.machine.applied_index + 1, command)
        assert not leader.machine.sessions(), "a session never expires"

    def _pass_time(self, state: State) -> None:
        state["time"] += 1

    # The holder

    def _now(self, state: State) -> float:
        return float(state["time"] * self.rates[0])

    def _holder_steps(self, state: State) -> Iterator[Step]:
        holder: Holder = state["holder"]
        if self._now(state) < holder.session.valid_until + self.grace_s:
            if holder.keepalives < self.keepalives:
                yield Step(f"the holder sends keepalive {holder.keepalives + 1}", self._send, optional=True)
            if self.prolongs and not holder.prolongs:
                yield Step("the holder asks for a longer lifetime", self._prolong, optional=True)
        elif holder.opens < self.opens:
            yield Step("the holder asks for a new session", self._reopen, optional=True)

    def _send(self, state: State) -> None:
        holder: Holder = state["holder"]
        holder.keepalives += 1
        state.send(Keepalive(holder.session.sending(self._now(state)), holder.session.id))

    def _prolong(self, state: State) -> None:
        state["holder"].prolongs = True
        state.send(encode(ProlongSession(state["holder"].session.id, 2 * TIMING.session_ttl_s)))

    def _reopen(self, state: State) -> None:
        holder: Holder = state["holder"]
        holder.session.valid(self._now(state))
        holder.opens, holder.asked_at = holder.opens + 1, self._now(state)
        state.send(_open(holder.opens))

    def _see(self, state: State, opened: Opened) -> None:
        holder: Holder = state["holder"]
        if opened.nonce is None:
            holder.session.prolonged(opened.info)
        elif opened.nonce == _nonce(holder.opens) and holder.asked_at is not None:
            if holder.session.opened(opened.info, holder.asked_at, self._now(state)):
                state.reach("the holder relies on another session")
            holder.asked_at = None

    def _hear(self, state: State, response: Confirmed | Gone) -> None:
        session: HolderSession = state["holder"].session
        if isinstance(response, Gone):
            state.reach("the holder hears that its session is gone")
            session.gone(response.session)
            return
        now, before = self._now(state), session.valid_until
        session.confirmed(response.id, now, resumes=True)
        if now >= before and not session.valid(now):
            state.reach("a confirmation comes too late")
        elif now >= before:
            assert now < before + self.grace_s, "a session that had run out is relied on again"
            state.tell(f"it resumes until the time {session.valid_until / self.rates[0]:.2f}")
            state.reach("the holder resumes")
            if state.ask("log", _term) > 1:
                state.reach("the holder resumes under a second leader")
        elif session.valid_until > before:
            state.reach("a keepalive extends the session")
            state.tell(f"it relies on the session until the time {session.valid_until / self.rates[0]:.2f}")
            if session.valid_until - now > TIMING.session_ttl_s * (1 - TIMING.drift):
                state.reach("the holder counts a longer lifetime")

    # Raft

    def _propose(self, state: State, command: bytes) -> None:
        log: Log = state["log"]
        state["log"] = log._replace(proposed=(*log.proposed, command))

    def _commit(self, state: State) -> None:
        log: Log = state["log"]
        entry = log.proposed[0]
        log = state["log"] = log._replace(entries=(*log.entries, entry), proposed=log.proposed[1:])
        state[log.leader].commit_index = len(log.entries)
        outcome = log.outcomes()[-1]
        if outcome.opened is not None:
            state.send(Opened(outcome.opened, getattr(decode(entry), "nonce", None)))
        if outcome.closed and log.term > 1:
            state.reach("a second leader ends a session")

    def _elect(self, state: State, name: str, inherits: bool) -> None:
        log: Log = state["log"]
        log = state["log"] = Log(log.term + 1, name, log.entries, (*log.proposed * inherits, b""))
        replica: Replica = state[name]
        replica.term, replica.commit_index = log.term, len(log.entries)
        replica.first_index = len(log.entries) + len(log.proposed)
        self._run(state, name, lambda: replica.apply(log.entries))

    # A replica

    def _replica_steps(self, state: State, name: str) -> Iterator[Step]:
        replica: Replica = state[name]
        for at, waiting in enumerate(replica.rounds):
            if waiting.index is not None:
                yield Step(f"a quorum has confirmed that {name} leads", self._finish_round, name, at)
        if not replica.leading():
            return
        if replica.machine.applied_index < replica.commit_index:
            yield Step(f"{name} applies the log", self._apply, name)
        if state.ask("log", _term) != replica.term:
            yield Step(f"{name} learns that it is deposed", self._depose, name)
        yield Step(f"{name} looks for late sessions", self._tick, name, False)
        yield Step(f"{name} looks for late sessions, but its log is full", self._tick, name, True, fault=True)

    def _run(self, state: State, name: str, work: Callable[[], object], *, refuses: bool = False) -> None:
        """Let a replica work, and pass on what it sends."""
        replica: Replica = state[name]
        newest = replica.has_quorum = state.ask("log", _term) == replica.term
        with replica.clock.at(state["time"]):
            work()
        for command, refused in replica.proposals:
            state.tell(f"it proposes {_described(command)}")
            if refuses:
                refused(Overloaded("the log is full"))
            elif newest:
                self._propose(state, command)
        for response in replica.replies:
            state.tell(f"it replies {type(response).__name__}")
            state.send(response)
        replica.has_quorum, replica.proposals, replica.replies = False, [], []

    def _ask(self, state: State, name: str, keepalive: Keepalive) -> None:
        replica: Replica = state[name]
        if state.ask("log", _term) != replica.term:
            state.reach("a deposed leader receives a keepalive")
        self._run(state, name, lambda: replica.service.ask(keepalive, replica.reply))

    def _finish_round(self, state: State, name: str, at: int) -> None:
        finished = state[name].rounds.pop(at)
        self._run(state, name, lambda: finished.done(finished))

    def _apply(self, state: State, name: str) -> None:
        self._run(state, name, lambda: state[name].apply(state["log"].entries))

    def _tick(self, state: State, name: str, refuses: bool) -> None:
        replica: Replica = state[name]
        if replica.ready_to_lead() and replica.machine.applied_index < replica.commit_index:
            if replica.ticked == (state["time"], replica.commit_index):
                return  # it would only lengthen the list of ticks
            replica.ticked = state["time"], replica.commit_index
        self._run(state, name, replica.service.tick, refuses=refuses)

    def _depose(self, state: State, name: str) -> None:
        replica: Replica = state[name]
        replica.term, replica.ticked = 0, None
        replica.rounds = [one for one in replica.rounds if one.index is not None]
        self._run(state, name, replica.service.refresh)


def _term(log: Log) -> int:
    return log.term


def _nonce(number: int) -> bytes:
    return b"%16d" % number


def _open(number: int) -> bytes:
    return encode(OpenSession(_nonce(number), "holder", 1, b"", TIMING.session_ttl_s))


def _described(entry: bytes) -> str:
    match decode(entry) if entry else None:
        case OpenSession():
            return "the opening of a session"
        case ProlongSession(session=session):
            return f"a longer lifetime for session {session}"
        case ExpireSessions(sessions=sessions):
            return f"the expiry of session {', '.join(map(str, sessions))}"
    return "the first entry of a term"


SMALL = [
    Sessions(ticks=3, keepalives=1, faults=1),
    Sessions(ticks=3, keepalives=1, faults=1, grace_s=GRACE_S),
]
LARGE = [
    Sessions(ticks=3, keepalives=2, faults=1, grace_s=GRACE_S),
    Sessions(ticks=3, keepalives=1, faults=2, grace_s=GRACE_S),
    Sessions(ticks=4, keepalives=1, faults=0, prolongs=True, grace_s=GRACE_S),
    Sessions(ticks=3, keepalives=2, faults=1),
    Sessions(ticks=3, keepalives=1, faults=2),
    Sessions(ticks=4, keepalives=1, faults=0, prolongs=True),
    Sessions(ticks=2, keepalives=1, faults=1, prolongs=True),
    Sessions(ticks=4, keepalives=1, faults=0, opens=1),
    Sessions(ticks=3, keepalives=1, faults=1, rates=(SLOW, SLOW, FAST)),
]
