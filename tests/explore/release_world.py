"""A partition is released, started and given away: it never has two owners, and no call or hint is left without one.

Real: `PartitionMachine`, `assignment`, `Transactions.acquisition`, `Directory`, `Histories` and the store's `StoreMachine`. The world
stands in for their shells, for the shard, and for `Wants.add_partition`. The node a may die or stop, and b stays.

Assumptions:
- Each actor decides from the store as it is, and its transaction arrives at any later time, also after its node has died. That stands
  for an outdated copy. A directory agrees with its node's copy, and an actor has one transaction under way.
- Any node may be chosen, not only the one that the rules of placement prefer.
- A node stops acting before its session ends, and before a move. The worlds of sessions and of ownership check that.
- An owner that can see `HAS_HINTS` is not idle before it has read the hints.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from math import inf
from types import SimpleNamespace
from typing import Any, NamedTuple

from quorate.consensus import Delete, Put, unchanged
from quorate.consensus.state.commands import ExpireSessions, pack_txn
from quorate.core import Pid
from quorate.registry.records.directory import Directory
from quorate.registry.records.hint import Hint
from quorate.registry.records.keys import (
    ASSIGNMENTS,
    HAS_HINTS,
    OWNERS,
    RELEASES,
    WANTS,
    PartitionName,
    encode_name,
)
from quorate.registry.records.members import Member, encode_member, member_key
from quorate.registry.records.singleton_records import SingletonSpec, assignment, encode_spec
from quorate.registry.singletons.partitions.partition_machine import Idle, PartitionMachine
from quorate.registry.singletons.shards.lease import revision_of
from quorate.registry.singletons.transactions import Transactions
from tests.registry.custody.support import plain_histories

from .ownership_world import CODEC, Store
from .world import State, Step, World

SPEC = SingletonSpec("kind", 1)
NAME = encode_name(PartitionName("kind", 1))
SESSIONS = {"a": 2, "b": 3}
DUE_AT, REST_S = 100.0, 1.0

RELEASE, ORPHAN, START = "the owner's release", "the release of an orphan", "a start"
APPOINTMENT, ASSIGNMENT, ACQUISITION = "an appointment", "an assignment", "an acquisition"
DEPARTURE, FINDING = "a departure", "the record of found hints"


class Plan(NamedTuple):
    actor: str
    what: str
    node: str
    txn: Any


class Facts(NamedTuple):
    """What the records say."""

    owner: tuple[str, int] | None
    assigned: str | None
    wanted: bool
    pinned: bool
    has_hints: bool
    starts_at: float
    takers: tuple[str, ...]


@dataclass
class Work:
    calls: int
    reminders: int
    idles: int
    hint: bool  # in the state store, for `DUE_AT`
    lost: bool  # the coordination store has not learned of it yet
    now: float = 0.0
    call_waits: bool = False
    pinned: bool = False


@dataclass
class Actor:
    plan: Plan | None = None
    # Of a node:
    fence: int = 0  # the last one that it has had
    acts: bool = False
    knows_hint: bool = False


class View:
    """The real parts of the node a, over a store. Only a departure depends on the node."""

    def __init__(self, store: Store) -> None:
        read = self.read = store.machine.get
        copy = SimpleNamespace(peek=lambda key: SimpleNamespace(value=read(key)))
        directory = self.directory = Directory(copy, None, CODEC, SimpleNamespace(monotonic=float))
        for node in SESSIONS:
            directory._member(node.encode(), read(member_key(node)), 0)
        directory._place(NAME, read(ASSIGNMENTS + NAME), 0)
        directory._owner(NAME, read(OWNERS + NAME), 0)
        directory._listener = self  # so it is current
        self.histories, self.parking = (
            plain_histories(SimpleNamespace(store=copy, directory=directory, codec=CODEC)),
            None,
        )
        self.acquisition = Transactions(None, CODEC, None, None, self).acquisition
        self.machine = PartitionMachine("a", CODEC, read, directory, self.histories, self.acquisition)
        want, own, start = (
            directory.wants.get(NAME),
            directory.owners.get(NAME),
            self.machine.next_start(NAME),
        )
        self.facts = Facts(
            owner=own and (own.node, own.fence),
            assigned=directory.places.get(NAME, (None, 0))[0],
            wanted=want is not None,
            pinned=want is not None and want.is_placed,
            has_hints=read(HAS_HINTS + NAME) is not None,
            starts_at=start.at if start else inf,
            takers=tuple(node for node, one in directory.members.items() if one.takes(SPEC.kind)),
        )

    def plans(self) -> Iterator[tuple[str, str, str, Any]]:
        """What each actor would write, if it had a reason."""
        machine, directory, facts = self.machine, self.directory, self.facts
        want, place = revision_of(self.read(WANTS + NAME)), revision_of(self.read(ASSIGNMENTS + NAME))
        start = (
            None
            if facts.wanted
            else ([unchanged(WANTS + NAME, want)], [Put(WANTS + NAME, encode_spec(CODEC, SPEC))])
        )
        yield "alarm", START, "", start
        yield "caller", START, "", start  # no node has replied to its probe
        if vacancy := machine.vacancy(NAME):
            for node in SESSIONS:
                if candidate := machine.candidate(NAME, node):
                    yield "caller", APPOINTMENT, node, machine.appointment(vacancy, *candidate)
        if machine.may_miss_hints(NAME) and machine.misses(NAME, [Hint(DUE_AT).encode()]):
            yield "search", START, "", start
            yield "search", FINDING, "", machine.finding(NAME, self.read(WANTS + NAME))
        if facts.wanted and not facts.owner and (member := directory.members.get(facts.assigned)):
            yield member.node, ACQUISITION, "", self.acquisition(NAME, member.host, member.session, place)
        if not facts.wanted or facts.assigned in facts.takers:
            return
        if facts.owner and machine.can_leave(NAME) and machine.is_assigned_here(NAME):
            yield "exodus", DEPARTURE, "b", machine.departure(NAME, facts.owner[1], "b")
        elif txn := directory.is_orphan(NAME) and machine.orphan_release(
            NAME, may_park=False, has_reminders=False
        ):
            yield "leader", ORPHAN, "", txn
        else:
            for node in facts.takers:
                yield "leader", ASSIGNMENT, node, assignment(CODEC, NAME, node, place, want=want)


def facts_of(store: Store) -> Facts:
    return View(store).facts


def plans_of(store: Store) -> tuple[Plan, ...]:
    return tuple(Plan(*about, pack_txn(*txn, ())) for *about, txn in View(store).plans() if txn)


def release_of(store: Store, node: str, fence: int, idle_s: float, now: float) -> Plan | None:
    view = View(store)
    if not view.machine.may_release(NAME, idle_s, REST_S):
        return None
    idle = Idle(fence, idle_s, REST_S, view.histories.of(NAME), None, False, ())
    return Plan(node, RELEASE, "", pack_txn(*view.machine.release(NAME, idle, now), ()))


def write(store: Store, *ops: Put | Delete) -> None:
    store.run(pack_txn((), ops, ()))


def member_record(node: str, *, stops: bool = False) -> Put:
    member = Member(node, 1, Pid(node, 1, 1), exports=frozenset({SPEC.kind}), draining=stops, stopping=stops)
    return Put(member_key(node), encode_member(CODEC, member), SESSIONS[node])


@dataclass
class Releasing(World):
    """There are at most so many `calls` and `reminders`, and owners are found idle `idles` times.

    Unless the partition is `new`, it begins on a. With `lost_hint`, only the state store knows of a hint, as after a restore.
    """

    calls: int = 0
    reminders: int = 0
    idles: int = 1
    new: bool = False
    lost_hint: bool = False
    faults: int = 1
    kinds: tuple[str, ...] = ("death", "stop", "pin", "refusal")
    goals: tuple[str, ...] = field(default=(RELEASE,), repr=False)

    def parts(self) -> dict[str, object]:
        store = Store([])
        assert {node: store.open(node) for node in SESSIONS} == SESSIONS
        write(store, Put(RELEASES, b""), *map(member_record, SESSIONS))
        if not self.new:
            store.run(next(one.txn for one in plans_of(store) if one.node == "a"))
        actors = {name: Actor() for name in (*SESSIONS, "caller", "leader", "alarm", "search", "exodus")}
        work = Work(self.calls, self.reminders, self.idles, self.lost_hint, self.lost_hint)
        return {"store": store, "work": work, **actors}

    def steps(self, state: State, part: str) -> Iterator[Step]:
        if part == "store":
            yield from self.troubles(state)
        elif part == "work":
            work = state[part]
            if work.calls and not work.call_waits:
                yield Step("a call waits", self.call, optional=True)
            if work.hint and work.now < DUE_AT:
                yield Step("the hint becomes due", self.note, "work", "now", DUE_AT)
        else:
            if plan := state[part].plan:
                yield Step(f"the store gets {plan.what} from {part}", self.arrive, plan)
                if "refusal" in self.kinds:
                    yield Step(f"{plan.what} from {part} is lost", self.note, part, "plan", None, fault=True)
            elif self.has_reason(state, part):
                for one in state.ask("store", plans_of):
                    if one.actor == part:
                        yield Step(f"{part} plans {one.what} {one.node}", self.note, part, "plan", one)
            if part in SESSIONS:
                yield from self.owner_steps(state, part)

    def has_reason(self, state: State, actor: str) -> bool:
        if actor == "alarm":
            return state.ask("store", facts_of).starts_at <= state.ask("work", getattr, "now")
        reason = {"caller": "call_waits", "search": "lost"}.get(actor)
        return reason is None or state.ask("work", getattr, reason)

    def troubles(self, state: State) -> Iterator[Step]:
        facts = state.ask("store", facts_of)
        if "death" in self.kinds:
            yield Step("a dies", self.die, fault=True)
        if "stop" in self.kinds and "a" in facts.takers:
            yield Step("a begins to stop", self.stop, fault=True)
        if "pin" in self.kinds and not facts.pinned:
            yield Step("the operator pins the partition", self.pin, fault=True)

    def owner_steps(self, state: State, node: str) -> Iterator[Step]:
        here, facts = state[node], state.ask("store", facts_of)
        if not here.acts:
            if facts.owner and facts.owner[0] == node and facts.owner[1] > here.fence:
                yield Step(f"{node} starts the partition", self.begin, node, facts.owner[1])
            elif facts.owner == (node, here.fence) and not here.plan:
                yield Step(f"{node} ends the ownership that it could not release", self.end, node)
            return
        work = state["work"]
        if facts.assigned != node and facts.assigned in facts.takers:
            yield Step(f"{node} hands the partition over", self.end, node)
        if work.call_waits:
            yield Step(f"{node} answers the call", self.note, "work", "call_waits", False)
        if work.reminders and not work.hint:
            yield Step(f"{node} stores a hint", self.remind, node, optional=True)
        if here.knows_hint and work.now >= DUE_AT:
            yield Step(f"{node} does what is due", self.ring, node)
        if work.hint and facts.has_hints and not here.knows_hint:
            yield Step(f"{node} reads the hint", self.note, node, "knows_hint", True)
        elif work.idles and not here.plan:
            idle_s = DUE_AT - work.now if here.knows_hint else inf
            if plan := state.ask("store", release_of, node, here.fence, idle_s, work.now):
                yield Step(f"{node} is idle, and plans its release", self.idle, plan, optional=True)

    def check(self, state: State) -> None:
        facts, work = state.ask("store", facts_of), state["work"]
        for node in SESSIONS:
            if state.ask(node, getattr, "acts"):
                assert facts.owner == (node, state.ask(node, getattr, "fence")), "two owners may act"
        assert not facts.owner or (facts.wanted and facts.assigned), "an owner lacks its spec or assignment"
        assert facts.wanted or not facts.assigned, "an assignment lacks its spec"
        assert facts.pinned == work.pinned, "a pin is lost"
        if work.hint and not work.lost:
            assert facts.wanted or facts.starts_at <= DUE_AT, "a hint has neither an owner nor a time"
            assert facts.has_hints, "the next owner would not read the hint"

    def check_quiet(self, state: State) -> None:
        facts, work = state.ask("store", facts_of), state["work"]
        assert not work.call_waits, "a call waits for ever"
        assert not work.hint, "a hint is due for ever"
        assert not facts.wanted or (facts.owner and facts.owner[0] in facts.takers), "no lasting owner"

    def arrive(self, state: State, plan: Plan) -> None:
        before, state[plan.actor].plan = state.ask("store", facts_of), None
        result = state["store"].run(plan.txn).result
        if result is None or not result.succeeded:
            state.tell("it fails")
            return
        state.reach(plan.what)
        if plan.what == APPOINTMENT:
            assert plan.node in before.takers, "a node that stops is appointed"
        elif plan.what in (ASSIGNMENT, DEPARTURE):
            assert before.wanted and before.assigned not in before.takers, "a later decision is undone"
        elif plan.what == FINDING:
            state["work"].lost = False

    def note(self, state: State, part: str, name: str, value: object) -> None:
        setattr(state[part], name, value)

    def call(self, state: State) -> None:
        state["work"].calls -= 1
        state["work"].call_waits = True

    def begin(self, state: State, node: str, fence: int) -> None:
        state[node] = Actor(state[node].plan, fence, acts=True)

    def end(self, state: State, node: str) -> None:
        state[node] = Actor(state[node].plan)
        write(state["store"], Delete(OWNERS + NAME))

    def remind(self, state: State, node: str) -> None:
        state["work"].reminders -= 1
        state["work"].hint = state[node].knows_hint = True
        if not state.ask("store", facts_of).has_hints:
            write(state["store"], Put(HAS_HINTS + NAME, b""))

    def ring(self, state: State, node: str) -> None:
        state["work"].hint = state[node].knows_hint = False

    def idle(self, state: State, plan: Plan) -> None:
        state["work"].idles -= 1
        state[plan.actor] = Actor(plan, state[plan.actor].fence)

    def die(self, state: State) -> None:
        state["a"] = Actor(state["a"].plan)
        state["store"].apply(ExpireSessions((SESSIONS["a"],)))

    def stop(self, state: State) -> None:
        write(state["store"], member_record("a", stops=True))

    def pin(self, state: State) -> None:
        state["work"].pinned = True
        write(state["store"], Put(WANTS + NAME, encode_spec(CODEC, replace(SPEC, pin="b"))))


CALL = Releasing(calls=1, goals=(RELEASE, ORPHAN, APPOINTMENT, ASSIGNMENT, DEPARTURE))
REMINDER = Releasing(reminders=1, kinds=("death",), goals=(RELEASE, START, ACQUISITION))
RESTORE = Releasing(lost_hint=True, kinds=("death",), goals=(RELEASE, ORPHAN, FINDING))

SMALL = [CALL, REMINDER, RESTORE]
LARGE = [
    Releasing(calls=1, reminders=1),
    Releasing(calls=1, new=True),
    Releasing(reminders=1, idles=2, faults=2),
    Releasing(calls=1, lost_hint=True, kinds=("death",)),
]
