"""Two nodes create one singleton, with or without its owner: one of them wins, and the singleton starts from that one's state alone.

Real: `Creation`, `Referral`, `left_by`, `assignment`, `Transactions.acquisition`, `Histories` and the store's `StoreMachine`. The world stands in for
their shells, and for `Wants.remove` and `Wants.clear`. The node a may die or stop, and b stays.

Assumptions:
- Each actor decides from the store as it is, and its transaction arrives at any later time. That stands for an outdated copy.
- Any node may be chosen, any probe may fail, and a may find itself too full before a first start.
- A node stops acting before its session ends. The worlds of sessions and of ownership check that, and what an owner does afterwards.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any, NamedTuple

from quorate.consensus import Delete, Put, absent
from quorate.consensus.state.commands import ExpireSessions, pack_txn
from quorate.registry.placement.creations import Creation, left_by
from quorate.registry.placement.referrals import Referral
from quorate.registry.records.keys import ASSIGNMENTS, CHECKPOINTS, HISTORIES, OWNERS, WANTS, encode_name
from quorate.registry.records.members import decode_member, member_key
from quorate.registry.records.singleton_records import (
    Checkpoint,
    SingletonSpec,
    assignment,
    decode_assignment,
    decode_checkpoint,
    decode_history,
    decode_owner,
    encode_checkpoint,
)
from quorate.registry.singletons.shards.lease import revision_of
from quorate.registry.singletons.transactions import Transactions
from tests.registry.custody.support import plain_histories

from .ownership_world import CODEC, Store
from .release_world import SESSIONS, member_record, write
from .world import State, Step, World

SPEC = SingletonSpec("kind", "room")
NAME = encode_name("room")
STATES = {"x": b"first", "y": None}  # with which each creator creates it
SAVED = b"saved"

APPOINTMENT, WANT = "a creation with an owner", "a creation without an owner"
ASSIGNMENT, ACQUISITION, CLEARING = "an assignment", "an acquisition", "a clearing"
REFERRAL = "a referral"
SECOND_LIFE = "a creation over the records of a removed singleton"


class Plan(NamedTuple):
    actor: str
    what: str
    node: str
    txn: Any


class Facts(NamedTuple):
    """What the records say."""

    wanted_since: int
    owner: tuple[str, int] | None
    assigned: str | None
    state: bytes | None
    history: tuple[tuple[str | None, int], ...]  # the last ownership, and those whose states are missing
    takers: tuple[str, ...]


@dataclass
class Life:
    removals: int
    state: bytes | None = None  # that the next owner has to find


@dataclass
class Actor:
    plan: Plan | None = None
    creations: int = 0  # that it may still try
    fence: int = 0  # while a node acts
    declined: int = 0  # the fence with which it starts nothing


def members_of(store: Store) -> dict[str, Any]:
    items = {node: store.machine.get(member_key(node)) for node in SESSIONS}
    return {node: decode_member(CODEC, item) for node, item in items.items() if item}


def facts_of(store: Store) -> Facts:
    want, own, place, saved, history = (
        store.machine.get(prefix + NAME) for prefix in (WANTS, OWNERS, ASSIGNMENTS, CHECKPOINTS, HISTORIES)
    )
    known = decode_history(CODEC, history)
    return Facts(
        wanted_since=want.create_revision if want else 0,
        owner=own and (decode_owner(CODEC, own).node, own.mod_revision),
        assigned=place and decode_assignment(CODEC, place),
        state=saved and decode_checkpoint(CODEC, saved).data,
        history=tuple((one.node, one.fence) for one in (known, *known.missing) if one.fence),
        takers=tuple(node for node, one in members_of(store).items() if one.takes(SPEC.kind)),
    )


def checkpoint(data: bytes) -> Put:
    return Put(CHECKPOINTS + NAME, encode_checkpoint(CODEC, Checkpoint(1, data)))


def referral_of(store: Store) -> Plan | None:
    """What a would write instead of a first start."""
    want, own, place, history = (
        store.machine.get(one + NAME) for one in (WANTS, OWNERS, ASSIGNMENTS, HISTORIES)
    )
    if own.mod_revision not in (want.mod_revision, history.create_revision):
        return None
    referral = Referral("b", want.mod_revision, place.mod_revision, own.mod_revision)
    return Plan("referral", REFERRAL, "b", pack_txn(*referral.txn(CODEC, NAME), ()))


def plans_of(store: Store) -> tuple[Plan, ...]:
    return tuple(Plan(*about, pack_txn(*txn, ())) for *about, txn in _plans(store))


def _plans(store: Store) -> Iterator[tuple[str, str, str, Any]]:
    """What each actor would write."""
    read, facts, members = store.machine.get, facts_of(store), members_of(store)
    want, place = revision_of(read(WANTS + NAME)), revision_of(read(ASSIGNMENTS + NAME))
    for creator, data in STATES.items():
        state = data and checkpoint(data)
        yield creator, WANT, "", Creation(CODEC).txn(NAME, SPEC, state, None)
        for node in facts.takers:
            yield creator, APPOINTMENT, node, Creation(CODEC).txn(NAME, SPEC, state, members[node])
    if want and facts.assigned not in facts.takers:
        for node in facts.takers:
            yield "leader", ASSIGNMENT, node, assignment(CODEC, NAME, node, place, want=want)
    if place and not want and not facts.owner:
        yield "leader", CLEARING, "", ([absent(WANTS + NAME), absent(OWNERS + NAME)], left_by(NAME))
    if want and not facts.owner and facts.assigned in facts.takers:
        copy = SimpleNamespace(peek=lambda key: SimpleNamespace(value=read(key)))
        site = SimpleNamespace(store=copy, directory=SimpleNamespace(members=members), codec=CODEC)
        keeper = SimpleNamespace(histories=plain_histories(site), parking=None)
        host = members[facts.assigned]
        txn = Transactions(None, CODEC, None, None, keeper).acquisition(NAME, host.host, host.session, place)
        yield host.node, ACQUISITION, "", txn


@dataclass
class Creating(World):
    """Each creator tries so many `creations`, and the singleton is removed at most `removals` times."""

    creations: int = 1
    removals: int = 0
    faults: int = 1
    goals: tuple[str, ...] = field(default=(APPOINTMENT, WANT), repr=False)

    def parts(self) -> dict[str, object]:
        store = Store([])
        assert {node: store.open(node) for node in SESSIONS} == SESSIONS
        write(store, *map(member_record, SESSIONS))
        creators = {name: Actor(creations=self.creations) for name in STATES}
        others = {name: Actor() for name in (*SESSIONS, "leader", "referral")}
        return {"store": store, "life": Life(self.removals), **creators, **others}

    def steps(self, state: State, part: str) -> Iterator[Step]:
        facts = state.ask("store", facts_of)
        if part == "store":
            yield Step("a dies", self.die, fault=True)
            if "a" in facts.takers:
                yield Step("a begins to stop", self.stop, fault=True)
        elif part == "life":
            if facts.wanted_since and state[part].removals:
                yield Step("the singleton is removed", self.remove, optional=True)
        else:
            actor = state[part]
            if actor.plan:
                yield Step(f"the store gets {actor.plan.what} from {part}", self.arrive, actor.plan)
            elif part not in STATES or actor.creations:
                for one in state.ask("store", plans_of):
                    if one.actor == part:
                        yield Step(f"{part} plans {one.what} {one.node}", self.plan, one)
            if facts.owner and facts.owner[0] == part:
                yield from self.owner_steps(state, part, actor, facts)

    def owner_steps(self, state: State, node: str, actor: Actor, facts: Facts) -> Iterator[Step]:
        if not facts.wanted_since or facts.assigned != node or actor.declined == facts.owner[1]:
            yield Step(f"{node} ends its ownership", self.end, node)
        elif not actor.fence:
            yield Step(f"{node} starts the singleton", self.begin, node)
            if node == "a" and not actor.declined and (plan := state.ask("store", referral_of)):
                yield Step("a refers the singleton to b", self.refer, plan)
        elif facts.state != SAVED:
            yield Step(f"{node} saves a state", self.save, optional=True)

    def check(self, state: State) -> None:
        facts = state.ask("store", facts_of)
        for node in SESSIONS:
            if fence := state.ask(node, getattr, "fence"):
                assert facts.owner == (node, fence), "two owners may act"
        if facts.owner:
            assert facts.assigned, "an owner lacks its assignment"
            assert facts.owner in facts.history[:1], "the next owner would not ask for this one's state"
        if facts.wanted_since:
            assert facts.state == state.ask("life", getattr, "state"), "the state is not that of this life"
            assert all(fence >= facts.wanted_since for _, fence in facts.history), "a history has outlived"

    def check_quiet(self, state: State) -> None:
        facts = state.ask("store", facts_of)
        assert not facts.wanted_since or (facts.owner and facts.owner[0] in facts.takers), "no lasting owner"

    def plan(self, state: State, plan: Plan) -> None:
        actor = state[plan.actor]
        actor.plan = plan
        if plan.actor in STATES:
            actor.creations -= 1

    def arrive(self, state: State, plan: Plan) -> None:
        before, state[plan.actor].plan = state.ask("store", facts_of), None
        result = state["store"].run(plan.txn).result
        if result is None or not result.succeeded:
            state.tell("it fails")
            return
        state.reach(plan.what)
        if plan.actor in STATES:
            assert not before.wanted_since, "two creators have won"
            assert plan.what == WANT or plan.node in before.takers, "a node that stops is appointed"
            state["life"].state = STATES[plan.actor]
            if before.history:
                state.reach(SECOND_LIFE)

    def begin(self, state: State, node: str) -> None:
        state[node].fence = state.ask("store", facts_of).owner[1]

    def refer(self, state: State, plan: Plan) -> None:
        """The transaction may arrive after a has given up on it, so it has an actor of its own."""
        state["a"].declined = state.ask("store", facts_of).owner[1]
        self.plan(state, plan)

    def save(self, state: State) -> None:
        state["life"].state = SAVED
        write(state["store"], checkpoint(SAVED))

    def end(self, state: State, node: str) -> None:
        state[node].fence = 0
        write(state["store"], Delete(OWNERS + NAME))

    def remove(self, state: State) -> None:
        state["life"].removals -= 1
        write(state["store"], Delete(WANTS + NAME))

    def die(self, state: State) -> None:
        state["a"].fence = 0
        state["store"].apply(ExpireSessions((SESSIONS["a"],)))

    def stop(self, state: State) -> None:
        write(state["store"], member_record("a", stops=True))


RACE = Creating(goals=(APPOINTMENT, WANT, ASSIGNMENT, ACQUISITION, REFERRAL))
AGAIN = Creating(removals=1, faults=0, goals=(APPOINTMENT, CLEARING, SECOND_LIFE))

SMALL = [RACE, AGAIN]
LARGE = [Creating(removals=1, faults=2, goals=(SECOND_LIFE,)), Creating(creations=2, removals=2, faults=0)]
