"""The manager of a pool: a singleton that carries out what `manager_machine.py` decides.

Its checkpoint has the pool's group and the records of the runners. It learns of runners from their keys (`runner.py`), and has one
call outstanding at each, which the runner answers when its slots change. So an idle pool causes no traffic.

The checkpoint also has the id of the cluster, and the era and the names of its database. If this node has not run in that era, and
its database has none of those names, the store may be a copy, and the runners those of the original. The manager then takes a new
group. Runners without a session exit by themselves.
"""

import asyncio
import math
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any, ClassVar

from quorate.consensus import Event, KeyValue, StoreError
from quorate.consensus.capabilities import capabilities_of
from quorate.consensus.engines.client.store_client import StoreClient
from quorate.consensus.engines.sql.port import Recognizable
from quorate.core import (
    Backoff,
    DecodeError,
    From,
    NodeLost,
    Pid,
    QuorateError,
    Ref,
    Timer,
    current_log,
    sleep,
    timeout,
)
from quorate.core.processes.overload import never_refused
from quorate.registry import Singleton, decode_member, idempotent
from quorate.registry.objects.functions import only_one_class
from quorate.registry.records.keys import CHECKPOINTS, MEMBERS, RUNNERS, encode_name

from .declaration import Declaration, manager_name
from .launcher import LOGGER, PATIENCE_S, Launcher
from .manager_machine import (
    BATCH,
    Admit,
    Boot,
    Dismiss,
    Effect,
    Grant,
    ManagerMachine,
    Record,
    Refuse,
    Save,
    Stop,
    Warn,
)
from .orders import ROLE
from .runner import Runner
from .status import PoolStatus, to_values

GRANTED = "granted"
FORMAT = 1  # of the checkpoint
RETRY_S = 0.2
FIRST_LOOK_S, MAX_LOOK_S = 0.2, 1.0  # between the looks whether a starting runner still exists
MAX_SWEEP_S = 120.0  # between the looks for runners without a record
ATTEMPTS = 3  # of a back end's `stop`


def manager_class(pool: Declaration) -> type["Manager"]:
    """The class that is exported in place of a pool."""
    name = manager_name(pool.name)
    members = {"_quorate_pool": pool, "__module__": __name__}
    return only_one_class(f"Pool({pool.name})", Manager, name, members, name)


class Manager(Singleton[Any]):
    """Hands out the slots of one pool, and starts and stops its runners."""

    waits_for_store = True
    _quorate_pool: ClassVar[Declaration]

    def __init__(self) -> None:
        self._callers: dict[str, From[Sequence[Any]]] = {}
        self._clock = self.node.lowlevel.runtime.clock
        self._tasks: asyncio.TaskGroup | None = None  # while `run` acts

    async def take_over(self, state: Sequence[Any] | None) -> None:
        node, pool = self.node, self._quorate_pool
        self._send_away()
        await self._find_origin()
        token = node.lowlevel.runtime.entropy.token
        if state is not None and not self._is_own(state, self._eras()):
            if state[2]:
                current_log(LOGGER).warning(
                    "the store was restarted, restored or copied, so the pool %r leaves the runners of the group %s alone. "
                    "Unless another cluster uses them, they exit by themselves. Stop any that hang in their boot",
                    *(pool.name, state[1]),
                )
            state = None
        self._is_new = state is None
        saved: Sequence[Any] = state or [FORMAT, f"{pool.name}-{token(4).hex()}", []]
        self._group: str = saved[1]
        self._version: str = node.version
        self._machine = ManagerMachine(pool, node.name, self._version, f"{self._group}-{token(3).hex()}")
        self._machine.adopt(Record(*one[:4]) for one in saved[2])
        self._launcher = Launcher(node.lowlevel.kernel, pool, self._group)
        self._pids: dict[str, Pid] = {}  # of the runners that are present
        self._talks: dict[str, asyncio.Task[None]] = {}  # with each of those
        self._spawning = False
        self._sweeping: asyncio.Task[None] | None = None
        self._wake = asyncio.Event()
        self._timer: Timer | None = None
        self._due = math.inf
        self.process.monitor_nodes(True)

    def _eras(self) -> tuple[int, ...]:
        return self.node._seen_eras() or (0,)

    async def _find_origin(self) -> None:
        store, names = self.node.store, await self._names_of_database()
        self._origin = (store.cluster_id if isinstance(store, StoreClient) else b"", self._eras()[-1], names)

    async def _names_of_database(self) -> list[bytes]:
        database = capabilities_of(self.node.store).database
        if not isinstance(database, Recognizable):
            return []
        while True:
            with suppress(StoreError, TimeoutError):  # the store reports a database that fails
                async with timeout(self._clock, PATIENCE_S):
                    return list(await database.exact_names())
            await sleep(self._clock, RETRY_S)

    def _is_own(self, state: Sequence[Any], eras: Sequence[int]) -> bool:
        if len(state) > 3:
            cluster, _, names = self._origin
            is_named = len(state) > 5 and any(one in names for one in state[5])
            return bool(state[3] == cluster and (state[4] in eras or is_named))
        # This form of the checkpoint does not name its cluster. The revisions of an era begin at its number.
        item = self.node.store.peek(CHECKPOINTS + encode_name(manager_name(self._quorate_pool.name))).value
        return item is None or bool(item.mod_revision >= eras[0])

    # -- callers -------------------------------------------------------------------------------------------

    @never_refused
    def acquire(
        self,
        ticket: str,
        version: str | None,
        node: str,
        waited_s: float,
        left_s: float,
        avoid: Sequence[str] = (),
    ) -> Sequence[Any]:
        """Reply with `GRANTED`, a runner and whether the slot is reusable; or with a `Refusal` and its text."""
        caller: From[Sequence[Any]] = self.caller()
        self._callers[ticket], now = caller, self._clock.monotonic()
        self._machine.ask(
            ticket, self._version if version is None else version, node, now - waited_s, now + left_s, avoid
        )
        self._act()
        return caller.later()

    def release(self, ticket: str) -> None:
        self._machine.release(ticket)
        self._act()

    def status(self) -> Sequence[Any]:
        return to_values(self._machine.status())

    def _quorate_status(self) -> PoolStatus | None:
        return self._machine.status() if hasattr(self, "_machine") else None

    def handle_info(self, message: object) -> None:
        if isinstance(message, NodeLost):
            self._machine.node_lost(message.node)
            self._act()

    def _send_away(self) -> None:
        callers, self._callers = deque(self._callers.values()), {}

        def some() -> None:
            for _ in range(min(BATCH, len(callers))):
                callers.popleft().reply(["again", ""])
            if callers:
                self._clock.call_later(0.001, some)

        some()

    # -- the store and the clock ---------------------------------------------------------------------------

    @idempotent  # a new manager looks for the runners that the last one has started
    async def run(self) -> None:
        runners, events = RUNNERS + f"{self._quorate_pool.name}/".encode(), deque[tuple[bytes, Event]]()
        readers = {MEMBERS: self._member_changed, runners: self._key_changed}

        def changed(prefix: bytes, more: Sequence[Event]) -> None:
            events.extend((prefix, one) for one in more)
            self._wake.set()

        watches = [self.node.store.watch(prefix, partial(changed, prefix)) for prefix in readers]
        try:
            loaded = {prefix: await self._load(prefix, reader) for prefix, reader in readers.items()}
            async with asyncio.TaskGroup() as tasks:
                self._tasks, self._context = tasks, copy_context()
                try:
                    if not self._is_new:
                        self._sweep_soon()
                    while True:
                        self._wake.clear()
                        while events:
                            prefix, event = events.popleft()
                            if event.revision > loaded[prefix]:
                                readers[prefix](event.key.removeprefix(prefix).decode(), event.now)
                        self._act()
                        await self._wake.wait()
                finally:
                    self._tasks = None
        finally:
            for watch in watches:
                watch.cancel()
            if self._timer is not None:
                self._timer.cancel()
            self._send_away()

    async def _load(self, prefix: bytes, reader: Callable[[str, KeyValue], None]) -> int:
        """Read the current keys, so that no runner is missed that an earlier manager has admitted. Returns their revision."""
        while True:
            try:
                keys = await self.node.store.range(prefix)
            except StoreError:
                await sleep(self._clock, RETRY_S)
            else:
                break
        for number, item in enumerate(keys, 1):
            reader(item.key.removeprefix(prefix).decode(), item)
            if not number % BATCH:
                await sleep(self._clock, 0)
        return int(keys.revision)

    def _member_changed(self, node: str, item: KeyValue | None) -> None:
        since = None
        if item is not None:
            with suppress(DecodeError):  # the registry reports it
                member = decode_member(self.node.lowlevel.kernel.codec, item)
                if (
                    manager_name(self._quorate_pool.name) in member.exports
                    and ROLE not in member.labels.roles
                ):
                    since = member.since
        self._machine.node_is(node, since)

    def _key_changed(self, id: str, item: KeyValue | None) -> None:
        pid = None if item is None else self.node.lowlevel.kernel.codec.decode(item.value)[0]
        if id in self._pids and self._pids[id] != pid:
            del self._pids[id]
            self._talk(id, None)
            self._machine.vanished(id)
        if item is not None and pid is not None and id not in self._pids:
            self._pids[id] = pid
            self._machine.appeared(id, pid.node)

    def _act(self) -> None:
        if self._tasks is None:
            return
        if self._spawning:  # in the first step of an eager task, which is not yet stored
            return self._wake.set()
        now, effects = self._clock.monotonic(), self._machine.effects
        due = self._machine.decide(now)
        for _ in range(min(BATCH, len(effects))):
            self._carry_out(effects.popleft())
        if effects:
            due = now  # in a later turn
        if due < self._due:
            if self._timer is not None:
                self._timer.cancel()
            self._due, self._timer = due, self._clock.call_later(max(0.001, due - now), self._ring)

    def _ring(self) -> None:
        self._due = math.inf
        self._wake.set()

    def _carry_out(self, effect: Effect) -> None:
        match effect:
            case Grant(ticket, runner, reusable):
                pid = self._pids.get(runner)
                self._answer(ticket, ["again", ""] if pid is None else [GRANTED, pid, reusable])
            case Refuse(ticket, why, text):
                self._answer(ticket, [why, text])
            case Save(records):
                self._spawn(self._save(records))
            case Boot(record, adopted):
                self._spawn(self._boot(record, adopted))
            case Admit(runner) if runner in self._pids:
                self._talk(runner, self._follow(runner, self._pids[runner]))
            case Dismiss(runner) if runner in self._pids:
                self._talk(runner, self._dismiss(self._pids[runner]))
            case Stop(runner, starter):
                self._spawn(self._stop(runner, starter))
            case Warn(text):
                current_log(LOGGER).warning("%s", text)
            case _:
                pass

    def _answer(self, ticket: str, answer: Sequence[Any]) -> None:
        if (caller := self._callers.pop(ticket, None)) is not None:
            caller.reply(answer)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> "asyncio.Task[None]":
        assert self._tasks is not None
        outer, self._spawning = self._spawning, True
        try:
            return self._tasks.create_task(work, context=self._context.copy())
        finally:
            self._spawning = outer

    async def _save(self, records: Sequence[Record]) -> None:
        while True:
            if self._origin[1] != self._eras()[-1]:  # the session has outlasted a restart of the database
                await self._find_origin()
            try:
                await self.checkpoint([FORMAT, self._group, [list(one) for one in records], *self._origin])
            except StoreError:
                await sleep(self._clock, RETRY_S)
            else:
                break
        self._machine.saved()
        self._act()

    # -- runners -------------------------------------------------------------------------------------------

    def _talk(self, id: str, work: Coroutine[Any, Any, None] | None) -> None:
        if id in self._talks:
            self._talks.pop(id).cancel()
        if work is not None:
            self._talks[id] = self._spawn(work)

    async def _follow(self, id: str, pid: Pid) -> None:
        runner: Ref[Runner] = Ref(self.node.lowlevel.kernel, pid, None)
        backoff, first = Backoff(RETRY_S, 2.0), True
        while True:
            try:
                slots, held, ended, leaving, *_ = await runner.call(
                    Runner.report, self.pid, self.fence, first
                )
            except QuorateError:
                first = True
                self._machine.unlinked(id)
                self._act()
                await sleep(self._clock, backoff.next_s())
            else:
                first = False
                backoff.reset()
                self._machine.reported(id, slots, held, ended, leaving)
                self._act()

    async def _dismiss(self, pid: Pid) -> None:
        runner: Ref[Runner] = Ref(self.node.lowlevel.kernel, pid)
        while True:
            with suppress(QuorateError):
                return await runner.call(Runner.dismiss)
            await sleep(self._clock, MAX_LOOK_S)

    async def _boot(self, record: Record, adopted: bool) -> None:
        until = self._clock.monotonic() + self._quorate_pool.boot_s
        why = "" if adopted else await self._launcher.start(record)
        why = why or await self._why_not_booted(record, until)
        if why and not adopted and self._machine.is_starting(record.id):
            output = await self._launcher.output(record)
            why = f"the runner {record.id} {why}" + (f". The end of its output:\n{output}" if output else "")
            current_log(LOGGER).error("the pool %r has no new runner: %s", self._quorate_pool.name, why)
        if why:
            self._sweep_soon()
        self._machine.boot_ended(record.id, why, self._clock.monotonic())
        self._act()

    async def _why_not_booted(self, record: Record, until: float) -> str:
        """Wait for the end of a boot. Returns "" if the runner has joined."""
        backoff, links = Backoff(FIRST_LOOK_S, MAX_LOOK_S), self.node.lowlevel
        while self._machine.is_starting(record.id):
            pid, left_s = self._pids.get(record.id), until - self._clock.monotonic()
            if pid is not None and (forbidden := links.link_forbidden(pid.node)) is not None:
                return f"cannot be linked with: {forbidden}. Allow links with the role 'quorate-runner'"
            if left_s <= 0 and pid is not None:
                return f"has joined as {pid.node}, but cannot be reached: {links.link_problem(pid.node) or 'no reply'}"
            if left_s <= 0:
                return f"has not joined the cluster within {self._quorate_pool.boot_s:g} s (boot_s)"
            await sleep(self._clock, min(backoff.next_s(), left_s + 0.001))
            if record.id not in self._pids and self._machine.is_starting(record.id):
                with suppress(QuorateError, TimeoutError):
                    async with timeout(self._clock, until - self._clock.monotonic()):
                        listed = await self._launcher.list(record.starter)
                    if record.id not in listed and record.id not in self._pids:
                        return "has exited before it was ready"
        return ""

    async def _stop(self, id: str, starter: str) -> None:
        for attempt in range(1, ATTEMPTS + 1):
            try:
                await self._launcher.stop(id, starter)
                break
            except QuorateError as error:
                if attempt == ATTEMPTS:
                    self._sweep_soon()
                    current_log(LOGGER).warning(
                        "cannot stop the runner %s, which has to exit by itself: %s", id, error
                    )
                else:
                    await sleep(self._clock, attempt * RETRY_S)
        self._machine.stopped(id)
        self._act()

    def _sweep_soon(self) -> None:
        if self._sweeping is not None:
            self._sweeping.cancel()
        self._sweeping = self._spawn(self._sweep())

    async def _sweep(self) -> None:
        """Stop the runners that have no record. It looks again, ever more rarely, because a start may land late."""
        backoff = Backoff(MAX_LOOK_S, MAX_SWEEP_S)
        while True:
            try:
                self._machine.listed(await self._launcher.list(self.node.name))
            except QuorateError:
                await sleep(self._clock, min(backoff.next_s(), PATIENCE_S))
            else:
                self._act()
                await sleep(self._clock, backoff.next_s())
