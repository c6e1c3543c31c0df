"""Hosts that compete for one singleton: only the store's owner acts, no save is lost, and it ends up where it belongs.

Real: each host's `Ownership`, `Transactions`, `PartitionMachine.release`, `Histories`, `Lease` and `GuardedRecord`, and the store's `StoreMachine`. The
world stands in for `ShardOwner` and the shard. The singleton begins on host a. Its state is the list of its saves.

Assumptions:
- The store ends a session only after its holder has stopped relying on it. The worlds of sessions and eras check that.
- A host sees the store's changes in order, at any later time. Replies overtake them, or come after them.
- A host's copy of the store is at least as new as the last reply or change that it has seen.
- A process hands over or stops only between messages. States fit into the store. Parked states are not read here.
- A timer fires when all else has come to rest, and `early_timers` times on each host at any moment.

The kinds of faults:
- store: a transaction is refused; or its outcome is unknown, and it has happened, happens later, or never does.
- move: a message between hosts is lost or repeated, or a step of a move times out.
- session: a session runs out.
- crash: a process or a node crashes.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from math import inf
from types import SimpleNamespace
from typing import Any, NamedTuple, cast

from quorate.consensus import (
    Compare,
    KeyValue,
    NoQuorum,
    Op,
    OutcomeUnknown,
    Put,
    StoreError,
    TxnResult,
)
from quorate.consensus.state.commands import Command, ExpireSessions, OpenSession, Request, encode, pack_txn
from quorate.consensus.state.machine import Outcome, StoreMachine, error_of
from quorate.core import Codec, Pid
from quorate.registry.errors import ClaimLost
from quorate.registry.records.deaths import NO_DEATHS
from quorate.registry.records.keys import ASSIGNMENTS, CHECKPOINTS, HISTORIES, OWNERS, encode_name
from quorate.registry.records.singleton_records import (
    OwnerRecord,
    SingletonSpec,
    Target,
    decode_checkpoint,
    decode_owner,
)
from quorate.registry.singletons import ownership_machine as o
from quorate.registry.singletons.ownership_machine import Ownership, Phase
from quorate.registry.singletons.partitions.partition_machine import PartitionMachine
from quorate.registry.singletons.partitions.releases import as_idle
from quorate.registry.singletons.shards.lease import GuardedRecord, Lease, Write
from quorate.registry.singletons.transactions import Transactions
from tests.registry.custody.support import plain_histories

from .forms import freeze, thaw
from .world import State, Step, World

NAME = encode_name("singleton")
CODEC = Codec()
RETRIES = 6  # of one host while all else rests. With more, it never settles


class Copy(NamedTuple):
    """What a host reads of its copy of the store."""

    history: KeyValue | None = None
    checkpoint: KeyValue | None = None

    def saved(self) -> bytes:
        return b"" if self.checkpoint is None else decode_checkpoint(CODEC, self.checkpoint).data

    def newer(self, other: "Copy") -> "Copy":
        return max(self, other, key=lambda copy: [item.mod_revision if item else 0 for item in copy])


# Messages. Each has the host that it is for, or from, as its first field.


class Change(NamedTuple):
    """The `number`th change of the store: a call of the machine's method `event`."""

    host: Pid
    number: int
    event: str
    args: tuple[Any, ...]
    copy: Copy


class Call(NamedTuple):
    """A coroutine of the library that waits for the store. It is resumed by running it again, with one more of `replies`."""

    host: Pid
    effect: "o.Effect | Save"
    copy: Copy
    process: "Process | None"
    replies: tuple[TxnResult | StoreError, ...] = ()


class Asked(NamedTuple):
    """A transaction on its way to the store. Without `call`, its caller has given up."""

    txn: Any
    what: str
    call: Call | None


class Replied(NamedTuple):
    call: Call
    reply: TxnResult | StoreError
    copy: Copy


class Cargo(NamedTuple):
    """`StateTransfer`."""

    host: Pid
    source: Pid
    fence: int
    attempt: int
    data: bytes


class Receipt(NamedTuple):
    """`StateReceived`."""

    host: Pid
    fence: int
    attempt: int
    session: int


class Save(NamedTuple):
    """The process has handled a message, and makes a checkpoint."""

    data: bytes


class Waits(BaseException):
    """A coroutine has reached a transaction that has no reply yet."""


@dataclass(slots=True)
class Process:
    """`began` is its first fence. `order` is the effect that it has to carry out."""

    began: int
    fence: int
    session: int
    data: bytes
    record: GuardedRecord
    order: o.Effect | None
    held: bool = True
    saving: bool = False
    handed_over: bool = False


@dataclass(slots=True)
class Host:
    """`session` is what the node relies on; the machine hears of that later."""

    machine: Ownership
    session: int
    seen: int = 0  # changes
    copy: Copy = field(default_factory=Copy)
    now: float = 0.0
    sleeps: bool = False
    process: Process | None = None
    cargo: Cargo | None = None
    preparing: tuple[int, int] | None = None  # the fence and attempt whose cargo has no receipt
    gained: int = 0
    saves: int = 0
    acknowledged: bytes = b""
    early_timers: int = 0
    retries: int = 0
    idles: int = 0

    def acting(self) -> tuple[int, bytes] | None:
        process = self.process
        if process is None or process.held or process.session != self.session:
            return None
        return process.fence, process.data


class Store:
    """The real machine. The world's requests come from one session that never ends, so a late one is never refused."""

    def __init__(self, hosts: Sequence[Pid]) -> None:
        self.machine = StoreMachine()
        self.hosts = {host.node: host for host in hosts}
        self.changes = self.orders = 0
        self.place, self.wanted, self.paused = "", True, False
        self.client = self.open("world")

    def apply(self, command: Command) -> Outcome:
        outcome = self.machine.apply(1, encode(command))
        self.machine.applied_index = 0  # states that differ only in what changed nothing are merged
        return outcome

    def open(self, holder: str) -> int:
        return self.apply(OpenSession(b"%16d" % self.machine.revision, holder, 1, b"", 1.0)).session

    def run(self, txn: Any) -> Outcome:
        outcome = self.apply(Request(self.client, 1, 1, txn))
        client = self.machine._sessions[self.client]
        client.acknowledge(2)
        client.floor = 0  # so the next request is new
        return outcome

    def owner(self) -> OwnerRecord | None:
        item = self.machine.get(OWNERS + NAME)
        return None if item is None else decode_owner(CODEC, item)

    def copy(self) -> Copy:
        return Copy(self.machine.get(HISTORIES + NAME), self.machine.get(CHECKPOINTS + NAME))

    def assignment(self) -> tuple[Target | None, int]:
        item = self.machine.get(ASSIGNMENTS + NAME)
        if item is None:
            return None, 0
        return Target(self.place, self.hosts[self.place]), item.mod_revision


class Replay:
    """One run of a `Call`. It stands in for the `Keeper`, the `Site`, the `Store` and the `Tenure`."""

    def __init__(self, call: Call) -> None:
        self._call, self._replies = call, list(call.replies)
        self.pid, self.node, self.codec = call.host, SimpleNamespace(name=call.host.node), CODEC
        self.site = self.store = cast(Any, self)
        self.session = SimpleNamespace(id=0)  # only passed to `groups`
        self.groups = SimpleNamespace(txn=lambda session, *txn, **options: self.txn(*txn))
        self.directory = SimpleNamespace(members={}, wants={NAME: SingletonSpec("kind", 0)}, own_version=None)
        self.shard = SimpleNamespace(idle_s=lambda: inf, last_marks=list, keys=SimpleNamespace(rest_s=float))
        self.last_save = call.copy.saved
        self.parking = SimpleNamespace(get=lambda name, fence: None)
        self.histories = plain_histories(self.site)
        if call.process is not None:
            self.record: GuardedRecord = thaw(freeze(call.process.record))
            self.lease = Lease(self.site, NAME, call.process.fence, call.process.session)

    def gate(self, session: int) -> None:
        return None

    def peek(self, key: bytes) -> Any:
        items = {HISTORIES + NAME: self._call.copy.history, CHECKPOINTS + NAME: self._call.copy.checkpoint}
        return SimpleNamespace(value=items.get(key))

    async def txn(self, if_: Sequence[Compare], then: Sequence[Op], else_: Sequence[Op], **_: object) -> Any:
        if not self._replies:
            raise Waits(pack_txn(if_, then, else_))
        if isinstance(reply := self._replies.pop(0), StoreError):
            raise reply
        return reply

    def still_missing(self) -> object:
        return self.histories.of(NAME)

    def may_park(self) -> bool:
        return True

    def awaits_state(self) -> bool:
        return False

    async def settle(self) -> None:
        with suppress(ClaimLost):
            await self.record.settle(self.lease)

    async def run(self) -> Any:
        effect, tenure = self._call.effect, cast(Any, self)
        transactions = Transactions(self.pid, CODEC, self.store, self.groups, tenure)
        data = self._call.process.data if self._call.process else b""
        match effect:
            case o.Acquire():
                return await transactions.acquire(NAME, effect.session, effect.assigned_revision, NO_DEATHS)
            case o.Commit():
                return await transactions.commit(
                    tenure, data, effect.target, effect.target_session, effect.attempt
                )
            case o.Reclaim():
                return await transactions.reclaim(tenure, effect.session)
            case o.Retire():
                return (await transactions.give_up(tenure, data))[1:]
            case o.Vacate():
                machine = PartitionMachine(
                    "", CODEC, lambda key: self.peek(key).value, self.directory, self.histories, None
                )
                return await transactions.vacate(self.lease, machine.release(NAME, as_idle(tenure), 0.0))
            case o.Release():
                return await transactions.release(NAME, effect.fence, 0, None, None)
        write = Write(self.histories.put_checkpoint(NAME, self.lease.fence, data).value)
        return await self.record.write(self.lease, lambda: write)


@dataclass
class Owners(World):
    """`orders` are given one after another, each at any moment: "move to b", "pause", "resume", "remove", "add", "stop a".

    A "move to" also stands for the message that starts a released partition.
    """

    orders: tuple[str, ...]
    faults: int
    saves: int = 0  # on each host
    idles: int = 0  # how often the process on a is found without work
    hosts: str = "ab"
    early_timers: int = 0
    kinds: tuple[str, ...] = ("store", "move", "session", "crash")
    lapses: tuple[int, ...] | None = (
        None  # the sessions that may run out; those of a, b and c begin as 2, 3 and 4
    )

    def __post_init__(self) -> None:
        moves = any(order.startswith("move") for order in self.orders) and "stop a" not in self.orders
        kinds = self.kinds if self.faults else ()
        self.goals = (
            "it settles",
            *("it is handed over",) * moves,
            *("a move is called off", "an ownership is renewed") * (moves and "store" in kinds),
            *("a process is parked",) * ("session" in kinds),
            *("a later owner begins with a save",) * (self.saves > 0),
            *("an owner retires",) * bool({"pause", "stop a"} & set(self.orders)),
            *("it is released",) * (self.idles > 0),
            *("a process is removed",) * ("remove" in self.orders),
        )

    def parts(self) -> dict[str, object]:
        store = Store([Pid(name, 1, 1) for name in self.hosts])
        sessions = {name: store.open(name) for name in self.hosts}
        store.place = "a"
        revision = store.run(pack_txn([], [Put(ASSIGNMENTS + NAME, b"a")])).revision
        try:
            Replay(Call(store.hosts["a"], o.Acquire(0, sessions["a"], revision), Copy(), None)).run().send(
                None
            )
        except Waits as waits:
            store.run(waits.args[0])
        hosts = {name: self._new_host(store, name, sessions[name]) for name in self.hosts}
        a, own = hosts["a"], store.owner()
        assert own is not None and a.machine.fence == own.fence
        a.process = Process(own.fence, own.fence, own.session, b"", _record(a.copy), None, held=False)
        a.machine.process_started(own.fence, 0.0)
        a.gained = own.fence
        return {"store": store, **hosts}

    def _new_host(self, store: Store, name: str, session: int) -> Host:
        """As `Host.owner` in the library does it."""
        machine, own = Ownership(store.hosts[name]), store.owner()
        machine.owner_changed(own, own.fence if own else 0, 0.0)
        machine.assigned(*store.assignment(), 0.0)
        machine.want_changed(0.0, wanted=store.wanted, paused=store.paused)
        if session:
            machine.session_opened(session, 0.0)
        return Host(machine, session, store.changes, store.copy())

    def steps(self, state: State, part: str) -> Iterator[Step]:
        if part != "store":
            yield from self._host_steps(state[part], part)
            return
        given, sessions = state.ask("store", _orders_and_sessions)
        if given < len(self.orders):
            yield Step(f"the operator says: {self.orders[given]}", self._order)
        for session, name in sessions:
            if state.ask(name, _session) != session:
                yield Step(f"session {session} of {name} expires", self._expire, session)

    def arrivals(self, state: State, message: Any) -> Iterator[Step]:
        match message:
            case Change(host=host):
                if state.ask(host.node, _seen) + 1 == message.number:
                    yield Step(f"{host.node} sees {_news(message)}", self._see, message)
            case Asked(call=None):
                yield Step(f"the store runs {message.what}, late", self._run, message, optional=True)
            case Asked(call=Call() as call):
                yield Step(f"the store runs {message.what}", self._run, message)
                yield from self._fault(
                    "store", f"{message.what} is refused", self._resume, call, NoQuorum("")
                )
                yield from self._fault(
                    "store", f"{message.what} times out on its way", self._time_out, message
                )
            case Replied(call=call):
                what = f"the reply to {_what(call)}"
                yield Step(f"{what} arrives", self._resume, call, message.reply, message.copy)
                yield from self._fault("store", f"{what} is lost", self._resume, call, OutcomeUnknown(""))
            case _:
                what, name = (
                    f"the {type(message).__name__.lower()} of attempt {message.attempt}",
                    message.host.node,
                )
                yield Step(f"{name} receives {what}", self._receive, message)
                yield from self._fault(
                    "move", f"{name} receives a copy of {what}", self._receive, message, repeats=True
                )
                yield from self._fault("move", f"{what} is lost")

    def _fault(self, kind: str, says: str, *call: Any, repeats: bool = False) -> Iterator[Step]:
        if kind in self.kinds:
            yield Step(says, *call, fault=True, repeats=repeats)

    def check(self, state: State) -> None:
        own, saved = state.ask("store", _owner_and_saved)
        acknowledged = set(b"".join(state.ask(name, _acknowledged) for name in self.hosts))
        assert acknowledged <= set(saved), "the checkpoint lacks an acknowledged save"
        for name in self.hosts:
            if acting := state.ask(name, Host.acting):
                assert own == (name, acting[0]), f"{name} acts with fence {acting[0]}, but the owner is {own}"
                assert acknowledged <= set(acting[1]), f"{name} acts without an acknowledged save"

    def check_quiet(self, state: State) -> None:
        store: Store = state["store"]
        runs = store.wanted and not store.paused and store.place
        for name in self.hosts:
            host: Host = state[name]
            if runs and name == store.place:
                assert host.acting() and host.machine.phase is Phase.RUNNING, f"it does not run on {name}"
            else:
                assert host.process is None and host.machine.phase is Phase.IDLE, f"{name} is not idle"
        assert runs or store.owner() is None, "the store still has an owner"
        state.reach("it settles")

    # The store

    def _publish(self, state: State, event: str, *args: object) -> None:
        store: Store = state["store"]
        store.changes += 1
        for host in store.hosts.values():
            state.send(Change(host, store.changes, event, args, store.copy()))

    def _changed(self, state: State, outcome: Outcome, before: OwnerRecord | None) -> None:
        if (own := state["store"].owner()) != before:
            assert own is None or own.after == (before.fence if before else 0) < own.fence, (
                "an owner is replaced"
            )
            state.tell("nobody owns it" if own is None else f"{own.node} owns it with fence {own.fence}")
            self._publish(state, "owner_changed", own, outcome.revision)

    def _order(self, state: State) -> None:
        store: Store = state["store"]
        verb, *_, name = (order := self.orders[store.orders]).split() * 2
        store.orders += 1
        if verb == "move":
            store.place = name
            store.run(pack_txn([], [Put(ASSIGNMENTS + NAME, name.encode())]))
            self._publish(state, "assigned", *store.assignment())
        elif verb == "stop":
            self._tell(state, state[name], "close")
        else:
            store.wanted, store.paused = order != "remove", order == "pause"
            self._publish(state, "want_changed", store.wanted, store.paused)

    def _expire(self, state: State, session: int) -> None:
        before = state["store"].owner()
        self._changed(state, state["store"].apply(ExpireSessions((session,))), before)

    def _run(self, state: State, asked: Asked) -> None:
        store: Store = state["store"]
        before, outcome = store.owner(), store.run(asked.txn)
        if store.place and store.assignment()[0] is None:
            assert before is not None and store.owner() is None, (
                "an assignment is deleted, but not by the owner"
            )
            state.reach("it is released")
            store.place = ""
            self._publish(state, "assigned", None, 0)
        self._changed(state, outcome, before)
        if asked.call is not None:
            reply = outcome.result or error_of(outcome, sent_once=True)
            assert isinstance(reply, TxnResult | StoreError)
            state.send(Replied(asked.call, reply, store.copy()))

    # Transactions

    def _call(self, state: State, host: Host, effect: o.Effect | Save) -> None:
        process = None if isinstance(effect, o.Acquire | o.Release) else host.process
        self._advance(state, host, Call(host.machine.me, effect, host.copy, process))

    def _time_out(self, state: State, asked: Asked) -> None:
        assert asked.call is not None
        state.send(asked._replace(call=None))
        self._resume(state, asked.call, OutcomeUnknown(""))

    def _resume(
        self, state: State, call: Call, reply: TxnResult | StoreError, copy: Copy | None = None
    ) -> None:
        host: Host = state[call.host.node]
        if host.machine.me == call.host:  # otherwise the node has crashed since
            host.copy = host.copy.newer(copy or host.copy)
            self._advance(state, host, call._replace(replies=(*call.replies, reply)))

    def _advance(self, state: State, host: Host, call: Call) -> None:
        replay, answer, error = Replay(call), None, None
        try:
            replay.run().send(None)
        except Waits as waits:
            state.send(Asked(waits.args[0], _what(call), call))
            return
        except StopIteration as end:
            answer = end.value
        except (StoreError, ClaimLost) as raised:
            error = raised
        process = host.process
        if process is not None and call.process is not None and process.began == call.process.began:
            process.record = _record(Copy(None, replay.record.last), replay.record.doubt)
        else:
            process = None
        self._report(state, host, call.effect, process, answer, error)

    def _report(
        self,
        state: State,
        host: Host,
        effect: o.Effect | Save,
        process: Process | None,
        answer: Any,
        error: Exception | None,
    ) -> None:
        """Pass the end of a transaction to the machine, as `ShardOwner` does. `process` is its own, if that still lives."""
        match effect:
            case Save():
                if process is not None:
                    process.saving = False
                if error is None:
                    state.tell("the save is acknowledged")
                    host.acknowledged += effect.data[-1:]
            case o.Acquire() if error:
                self._tell(state, host, "acquire_failed", effect.op)
            case o.Acquire():
                self._tell(state, host, "acquired", effect.op, *answer)
            case o.Commit() if error:
                self._tell(
                    state, host, "commit_failed", effect.fence, unknown=isinstance(error, OutcomeUnknown)
                )
            case o.Commit():
                self._tell(state, host, "commit_answered", effect.fence, *answer)
            case o.Reclaim() if error:
                self._tell(state, host, "reclaim_failed", effect.fence)
            case o.Reclaim():
                self._tell(state, host, "reclaimed", *answer)
            case o.Release() | o.Vacate() if error:
                self._tell(state, host, "release_failed", effect.op)
            case o.Vacate() if answer[0]:
                self._tell(state, host, "vacated", effect.op, answer[2])
            case o.Vacate():
                self._tell(state, host, "released", effect.op, *answer[1:])
            case o.Release():
                self._tell(state, host, "released", effect.op, *answer)
            case o.Retire() if process is not None and host.machine.phase is Phase.RETIRING:
                host.process = None
                if error:
                    self._tell(state, host, "exited", effect.fence)
                else:
                    state.reach("an owner retires")
                    self._tell(state, host, "retired", effect.fence, *answer)

    # A host

    def _host_steps(self, host: Host, name: str) -> Iterator[Step]:
        machine, process = host.machine, host.process
        if host.session:
            if self.lapses is None or host.session in self.lapses:
                yield from self._fault("session", f"the session of {name} runs out", self._lapse, name)
        elif machine.session:
            yield Step(f"{name} notices that its session is lost", self._notice, name)
        else:
            yield Step(f"{name} opens a session", self._open, name)
        yield from self._fault("crash", f"node {name} crashes, and starts again", self._crash, name)
        if host.sleeps:
            yield Step(f"a timer of {name} fires", self._wake, name, False, idle=True)
            if host.early_timers < self.early_timers:
                yield Step(f"a timer of {name} fires", self._wake, name, True, optional=True)
        if host.preparing:
            yield Step(f"{name} stops waiting for a receipt", self._call_off, name, idle=True)
            yield from self._fault("move", f"{name} stops waiting for a receipt", self._call_off, name)
        if process is None:
            return
        if host.acting() and not process.saving and host.saves < self.saves:
            yield Step(f"the process on {name} handles a message, and saves", self._save, name, optional=True)
        if name == "a" and host.idles < self.idles and not process.saving:
            yield Step(f"the process on {name} is found without work", self._idle, name, optional=True)
        if process.order is not None and (not process.saving or isinstance(process.order, o.Park)):
            yield Step(f"the process on {name} {_DEEDS[type(process.order)]}", self._obey, name)
        if isinstance(process.order, o.HandOver):
            yield from self._fault(
                "move", f"the process on {name} is too slow to hand over", self._stay, name
            )
        if machine.phase is not Phase.PARKING:
            yield from self._fault("crash", f"the process on {name} crashes", self._exit, name)

    def _tell(self, state: State, host: Host, event: str, *args: object, **options: object) -> None:
        for effect in getattr(host.machine, event)(*args, host.now, **options):
            self._perform(state, host, effect)
        if host.machine.phase is not Phase.LEAVING:
            host.preparing = None

    def _perform(self, state: State, host: Host, effect: o.Effect) -> None:
        process = host.process
        match effect:
            case o.Wait():
                host.sleeps = True
            case o.Start():
                self._start(state, host, effect)
            case o.Acquire() | o.Release():
                self._call(state, host, effect)
            case o.Abandon():
                pass  # a cargo that the target still has must do no harm
            case o.Ended():
                host.process = None
            case _:
                assert process is not None, f"{type(effect).__name__} without a process"
                self._direct(state, host, process, effect)

    def _start(self, state: State, host: Host, start: o.Start) -> None:
        own, cargo, data = start.own, host.cargo, host.copy.saved()
        assert host.process is None, "a second process starts on one host"
        assert own.fence > host.gained, f"a second process starts with fence {own.fence}"
        assert own.session == host.machine.session, "a process starts under an earlier session"
        if cargo is not None and (cargo.fence, cargo.attempt) == (own.after, own.attempt):
            data = cargo.data
        if data:
            state.reach("a later owner begins with a save")
        host.process = Process(own.fence, own.fence, own.session, data, _record(host.copy), start)
        host.gained, host.cargo = own.fence, None

    def _direct(self, state: State, host: Host, process: Process, effect: o.Effect) -> None:
        """Carry out an effect that concerns the process."""
        match effect:
            case o.HandOver() | o.Retire() | o.Park():
                process.held, process.order = True, effect
            case o.Remove():
                process.order = effect
            case o.Vacate():
                self._call(state, host, effect)
                host.process = None
            case o.Prepare():
                host.preparing = effect.fence, effect.attempt
                state.send(Cargo(effect.target, host.machine.me, effect.fence, effect.attempt, process.data))
            case o.Commit() | o.Reclaim():
                assert process.handed_over, "a move is committed before the process has handed over"
                self._call(state, host, effect)
            case o.Renewed():
                state.reach("an ownership is renewed")
                assert effect.own.fence > host.gained, "a fence does not rise"
                process.fence = host.gained = effect.own.fence
            case o.Resume():
                state.reach("a move is called off")
                state.tell("the process continues")
                process.held = process.handed_over = False
                if isinstance(process.order, o.HandOver):
                    process.order = None
            case o.Depart():
                state.reach("it is handed over")
                own = host.machine.own
                assert own and own.after == process.fence, (
                    "a state is dropped that the next owner did not get"
                )
                host.process = None

    def _see(self, state: State, change: Change) -> None:
        host: Host = state[change.host.node]
        host.seen, host.copy = change.number, host.copy.newer(change.copy)
        if change.event == "want_changed":
            self._tell(state, host, change.event, wanted=change.args[0], paused=change.args[1])
        elif change.args == (None, 0):
            self._tell(state, host, change.event, None, host.machine.where_revision)
        else:
            self._tell(state, host, change.event, *change.args)

    def _receive(self, state: State, message: Cargo | Receipt) -> None:
        host: Host = state[message.host.node]
        if host.machine.me != message.host:
            return
        if isinstance(message, Cargo):
            session = 0 if host.machine.closing or host.machine.phase is Phase.PARKING else host.session
            host.cargo = message if session else host.cargo
            state.send(Receipt(message.source, message.fence, message.attempt, session))
        elif message.session:
            self._tell(state, host, "prepared", message.fence, message.attempt, message.session)
        else:
            self._tell(state, host, "prepare_failed", message.fence, message.attempt)

    def _call_off(self, state: State, name: str) -> None:
        host: Host = state[name]
        attempt, host.preparing = host.preparing, None
        self._tell(state, host, "prepare_failed", *attempt or ())

    def _wake(self, state: State, name: str, early: bool) -> None:
        host: Host = state[name]
        host.early_timers, host.retries = host.early_timers + early, host.retries + (not early)
        assert host.retries <= RETRIES, f"{name} tries again and again"
        host.sleeps, host.now = False, host.now + o.LONGEST_DELAY_S
        self._tell(state, host, "woken")

    def _lapse(self, state: State, name: str) -> None:
        state[name].session = 0

    def _notice(self, state: State, name: str) -> None:
        host: Host = state[name]
        host.cargo = None
        self._tell(state, host, "session_lost", host.machine.session)

    def _open(self, state: State, name: str) -> None:
        host: Host = state[name]
        host.session = state["store"].open(name)
        self._tell(state, host, "session_opened", host.session)

    def _crash(self, state: State, name: str) -> None:
        store: Store = state["store"]
        before: Host = state[name]
        store.hosts[name] = Pid(name, before.machine.me.creation + 1, 1)
        state.drop(_is_change_for, before.machine.me)
        state[name] = replace(
            self._new_host(store, name, 0),
            saves=before.saves,
            idles=before.idles,
            acknowledged=before.acknowledged,
        )
        state[name].machine.closing = before.machine.closing
        if store.place == name:  # the assignment now means another host
            self._publish(state, "assigned", *store.assignment())

    # A process

    def _save(self, state: State, name: str) -> None:
        host = state[name]
        host.saves += 1
        host.process.saving = True
        host.process.data += bytes([16 * self.hosts.index(name) + host.saves])
        self._call(state, host, Save(host.process.data))

    def _idle(self, state: State, name: str) -> None:
        host = state[name]
        host.idles += 1
        self._tell(state, host, "idle", host.process.fence)

    def _obey(self, state: State, name: str) -> None:
        host = state[name]
        process: Process = host.process
        order, process.order = process.order, None
        match order:
            case o.Start():
                process.held = False
                self._tell(state, host, "process_started", process.fence)
            case o.HandOver():
                process.handed_over = True
                self._tell(state, host, "handed_over", order.fence, order.attempt)
            case o.Retire():
                self._call(state, host, order)
            case o.Park():
                state.reach("a process is parked")
                host.process = None
                self._tell(state, host, "parked", order.fence)
            case o.Remove():
                state.reach("a process is removed")
                self._exit(state, name)

    def _stay(self, state: State, name: str) -> None:
        host = state[name]
        order, host.process.order, host.process.held = host.process.order, None, False
        self._tell(state, host, "stayed", order.fence, order.attempt)

    def _exit(self, state: State, name: str) -> None:
        self._tell(state, state[name], "exited", state[name].process.fence)


_DEEDS: dict[type, str] = {
    o.Start: "has started",
    o.HandOver: "hands over",
    o.Retire: "hands over into the checkpoint",
    o.Park: "is parked",
    o.Remove: "stops",
}


def _record(copy: Copy, doubt: Write | None = None) -> GuardedRecord:
    record = GuardedRecord(CHECKPOINTS + NAME, copy.checkpoint)
    record.doubt = doubt
    return record


def _what(call: Call) -> str:
    return f"the {type(call.effect).__name__} of {call.host.node}"


def _news(change: Change) -> str:
    first = change.args[0]
    if change.event == "assigned":
        return "that it is released" if first is None else f"the assignment to {first.node}"
    if change.event == "owner_changed":
        return (
            "that nobody owns it" if first is None else f"that {first.node} owns it with fence {first.fence}"
        )
    return f"that it is {'paused' if change.args[1] else 'wanted' if first else 'removed'}"


# Questions for `State.ask`


def _is_change_for(message: object, host: Pid) -> bool:
    return isinstance(message, Change) and message.host == host


def _orders_and_sessions(store: Store) -> tuple[int, tuple[tuple[int, str], ...]]:
    return store.orders, tuple(
        (one.id, one.holder) for one in store.machine.sessions() if one.id != store.client
    )


def _owner_and_saved(store: Store) -> tuple[tuple[str, int] | None, bytes]:
    own = store.owner()
    return None if own is None else (own.node, own.fence), store.copy().saved()


def _session(host: Host) -> int:
    return host.session


def _seen(host: Host) -> int:
    return host.seen


def _acknowledged(host: Host) -> bytes:
    return host.acknowledged


SMALL = [Owners(("move to b",), faults=1), Owners((), faults=1, idles=1)]
LARGE = [
    Owners(("move to b",), faults=1, idles=1),
    Owners(("move to b",), faults=1, saves=1),
    Owners(("move to b",), faults=3, kinds=("store", "session"), lapses=(2,)),
    Owners(("move to b",), faults=2, kinds=("store", "session"), lapses=(3,)),
    Owners(("move to b",), faults=2, kinds=("store", "move"), saves=1, early_timers=1),
    Owners(("move to b", "move to c"), faults=1, kinds=("store",), hosts="abc"),
    Owners(("stop a", "move to b"), faults=1),
    Owners(("pause", "resume"), faults=1),
    Owners(("remove", "add"), faults=1),
]
