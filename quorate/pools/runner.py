"""The runner's side of a pool: `serve` joins, works, and returns when the runner has to exit.

The runner writes a key in its session, which the manager sees. The manager's first `report` call admits it. From then on, it
accepts work while it has a free slot. It is the authority over its slots, so a manager that is mistaken causes only a refusal.

The `Runner` process is gated by that session, as a singleton is, and so is all work. The threads and commands of work that
has returned stay with the runner, since later work may use them. Those of other work are ended before its slot is free.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, NamedTuple, Protocol

from quorate.consensus import Get, Put, Session, SessionLost, Store, StoreError, absent
from quorate.core import (
    CalleeExited,
    CallerError,
    ConfigError,
    Down,
    From,
    GenServer,
    MonitorRef,
    NodeLost,
    NotCallable,
    Pid,
    ProcessNode,
    RemoteError,
    ResultLost,
    Timer,
    current_log,
    sleep,
    timeout,
)
from quorate.core.children.worker import Worker
from quorate.core.goals import reachable
from quorate.core.lanes.stats import LinkStats
from quorate.core.processes.tasks.task import start_task
from quorate.core.servers.dependents import Dependents
from quorate.core.servers.offshoots import PART, Offshoots
from quorate.core.servers.start import start
from quorate.core.values.pid import SHUTDOWN
from quorate.registry.records.keys import RUNNERS

from .declaration import Declaration, exported_pool
from .errors import RunnerLost
from .kept_log import KeptLog
from .launcher import LOGGER
from .orders import Orders
from .replies import DONE, EXITED, INVALID, LOST, OF_WORKERS, REFUSED, Reply
from .source import END, Source
from .workers import OtherVersion, Workers, blocks

RUN, DETACH, SERVER, STREAM = "run", "detach", "server", "stream"  # kinds of work
REPORT_S = 0.25  # work that ends sooner is not reported, because its caller releases the slot
LEAVE_S = 2.0  # for calls that are under way to a runner that drains, so that they are refused and not lost
DELIVER_S = 60.0  # for the last results to leave a runner that has to exit
RETRY_S = 0.1

RUNNER_NODE: ContextVar[Any] = ContextVar("quorate_runner", default=None)
"""The `Node` of the runner on which the code runs."""


class Ending(NamedTuple):
    """Why a runner exits."""

    reason: str
    failed: bool = False


class Member(Protocol):
    """What `serve` needs of a `Node`, beyond a `ProcessNode`."""

    @property
    def store(self) -> Store: ...
    @property
    def version(self) -> str: ...
    async def ready(self, *, timeout_s: float = ...) -> None: ...
    def link_stats(self) -> Mapping[str, LinkStats]: ...


async def serve(
    node: Any,
    orders: Orders,
    drain: asyncio.Event | None = None,
    first: Worker | None = None,
    log: str | None = None,
) -> Ending:
    """Work for a pool on an open `Node`, which need not be ready. When `drain` is set, finish the work and return.

    `first` is a child for `def` functions that is running already. No work or child is left when this returns. The caller then
    closes the node. `log` is the path of the runner's log, if it has one.
    """
    life = _Life(node, orders, first, KeptLog(log))
    steps = [asyncio.ensure_future(life.join())]
    if drain is not None:
        steps.append(asyncio.ensure_future(life.drain_at(drain)))
    try:
        return await life.ending
    finally:
        for step in steps:
            step.cancel()
        await asyncio.wait(steps)
        await life.close()


class _Life:
    """The part of a runner that is not gated: it joins, and decides when to exit."""

    def __init__(self, node: Any, orders: Orders, first: Worker | None, log: KeptLog) -> None:
        self.log = log
        self.node: ProcessNode = node
        self.ending: asyncio.Future[Ending] = self.node.lowlevel.kernel.loop.create_future()
        self.workers = Workers(node.lowlevel, self._lasts_s, first, orders.version)
        self._member: Member = node
        self._orders = orders
        self._clock = self.node.lowlevel.runtime.clock
        self._session: Session = self._member.store.session
        self._id = 0
        self._runner: Runner | None = None
        self._dependents: Dependents | None = None
        self._watch = self._session.subscribe(self._session_changed)
        self._began = self._clock.monotonic()

    def end(self, reason: str, *, failed: bool = False) -> None:
        if not self.ending.done():
            self.ending.set_result(Ending(reason, failed))

    def may_work(self) -> bool:
        return self._session.id == self._id and self._session.valid()

    def sends(self) -> bool:
        return any(link.signals.queued_bytes for link in self._member.link_stats().values())

    def end_part(self, part: Offshoots, who: str, then: Callable[[], None]) -> None:
        assert self._dependents is not None
        self._dependents.end_part(part, who, then)

    def _lasts_s(self) -> float:
        return self._session.lasts_s(self._id)

    def _session_changed(self, session: int, opened: bool) -> None:
        if not opened and session == self._id:
            reachable("pools: a runner exits because it has lost its session")
            self.end("it has lost its session, because the cluster did not reply in time", failed=True)

    async def join(self) -> None:
        node, boot_s = self.node, self._orders.boot_s
        RUNNER_NODE.set(node)
        try:
            pool = exported_pool(node, self._orders.pool)
            if self._member.version != self._orders.version:
                raise ConfigError(
                    f"it has the version {self._member.version!r}, but its callers have {self._orders.version!r}. The back end "
                    "has to start the code of the version that it is given"
                )
            self.workers.warm()
            await self._member.ready(timeout_s=boot_s)
            if not self._session.valid():  # without a session, its key would stay for ever
                raise SessionLost("it has lost its first session")
            self._id = self._session.id
            cell = start(node.lowlevel.kernel, Runner, (self, pool), {}, self.may_work, self._lasts_s)
            assert isinstance(cell.server, Runner)
            self._runner, self._dependents = cell.server, cell.need_control().dependents
            async with timeout(self._clock, self._began + boot_s - self._clock.monotonic()):
                await self._register(cell.pid)
                await self._runner.admitted.wait()
            self.end(f"its process has exited: {(await node.down(cell.pid)).reason!r:.1000}", failed=True)
        except TimeoutError:
            reachable("pools: a runner exits because no manager admits it")
            self.end(f"no manager of the pool has admitted it within {boot_s:g} s", failed=True)
        except Exception as error:  # noqa: BLE001 -- `ready` raises whatever has made the node fail
            self.end(f"it cannot join: {error}", failed=True)

    async def _register(self, pid: Pid) -> None:
        key = RUNNERS + f"{self._orders.pool}/{self._orders.id}".encode()
        put = Put(key, self.node.lowlevel.kernel.codec.encode([pid]), self._id)
        while True:
            with suppress(StoreError):
                found = (await self._member.store.txn([absent(key)], [put], [Get(key)])).results[0]
                if found is None or found.value != put.value:
                    self.end(f"another process is the runner {self._orders.id}", failed=True)
                return
            await sleep(self._clock, RETRY_S)

    async def drain_at(self, drain: asyncio.Event) -> None:
        await drain.wait()
        if self._runner is None or not self._runner.admitted.is_set():
            self.end("it was told to stop")
        else:
            self.node.send(self._runner.pid, _DRAIN)

    async def close(self) -> None:
        self._watch.cancel()
        if self._runner is not None:
            self.node.lowlevel.kernel.stop_process(self._runner.pid, SHUTDOWN)
        if self._runner is not None and self._dependents is not None:
            await self._dependents.ended()
            await self.node.down(self._runner.pid)
            await self._dependents.ended()  # the commands, which are spared until then
        await self.workers.close()


_DRAIN = "drain"  # a message to the runner


class _Work:
    """The use of one slot. It is the `Caller` of the task that does the work."""

    __slots__ = ("caller", "keeps", "name", "node", "part", "pid", "reported", "runner", "streams", "ticket")

    def __init__(
        self, runner: "Runner", ticket: str, name: str, node: str | None, caller: From[Reply] | None
    ) -> None:
        self.runner = runner
        self.name = name
        self.part = Offshoots()
        self.keeps = True  # its threads and commands, if it returns
        self.ticket = ticket
        self.node = node  # the work ends with the link to it
        self.caller = caller
        self.pid: Pid | None = None
        self.streams = False  # `pid` is a `Source`
        self.reported = False  # the manager has to hear of its end

    def tell(self, *reply: object) -> None:
        if self.caller is not None:
            self.caller.reply(reply)

    def accept(self) -> None:
        """Let the caller of detached work go."""
        self.tell(DONE, None)
        self.caller = None

    def reply(self, value: Any) -> None:
        self.tell(*value)
        self.runner._ended(self, returned=True)

    def fail(self, error: Exception) -> None:
        if isinstance(error, CalleeExited):
            if self.caller is None and self.node is None:
                current_log(LOGGER).error(
                    "the detached work %s was stopped before its end: %s", self.name, error
                )
            self.tell(EXITED if self.runner._stays() else LOST, str(error))
        elif self.caller is not None:
            self.caller.fail(error)
        self.runner._ended(self, returned=False)


class Runner(GenServer):
    """The process that callers and the manager talk to. Each work has a process of its own."""

    def __init__(self, life: _Life, pool: Declaration) -> None:
        self.admitted = asyncio.Event()
        self._life, self._node, self._pool = life, life.node, pool
        self._clock = life.node.lowlevel.runtime.clock
        self._work: dict[str, _Work] = {}
        self._waiting: dict[str, list[From[None]]] = {}  # for the end of work, by its ticket
        self._fence = 0
        self._manager: MonitorRef | None = None
        self._asker: From[Reply] | None = None  # the manager's outstanding call
        self._changed = False
        self._over: list[str] = []  # tickets, for the next report
        self._report_timer: Timer | None = None
        self._exit_timer: Timer | None = None
        self._idle_since = self._alone_since = self._clock.monotonic()
        self._leave_at = math.inf  # if it drains: when it exits, unless it has work
        self._why = ""
        self.process.monitor_nodes(True)

    # -- the manager ---------------------------------------------------------------------------------------

    def report(self, manager: Pid, fence: int, first: bool) -> Reply:
        """Reply with the slots, the tickets in use, those that have ended, and whether it drains: now if `first`, else at a change."""
        if fence < self._fence:
            raise CallerError(RuntimeError("the pool has a later manager"))
        if first or self._manager is None:
            if self._manager is not None:
                self.process.demonitor(self._manager)
            self._fence, self._manager, self._changed = fence, self.process.monitor(manager), True
            self.admitted.set()
        if self._asker is not None:
            self._asker.fail(RuntimeError("the pool has a later manager"))
        asker: From[Reply] = self.caller()
        self._asker = asker
        if self._changed:
            self._report()
        return asker.later()

    def dismiss(self) -> None:
        self._leave("the pool needs it no more", 0.0)

    def _report(self) -> None:
        asker, self._asker = self._asker, None
        self._changed = asker is None
        if asker is not None:
            for work in self._work.values():
                work.reported = True
            over, self._over = self._over, []
            asker.reply([self._pool.max_concurrency, list(self._work), over, bool(self._why)])

    def _report_lasting(self) -> None:
        self._report_timer = None
        if not all(work.reported for work in self._work.values()):
            self._report()

    def handle_down(self, down: Down) -> None:
        if down.ref == self._manager:
            self._manager, self._alone_since = None, self._clock.monotonic()
            self._maybe_exit()

    def handle_info(self, message: object) -> None:
        if isinstance(message, NodeLost):
            for work in [one for one in self._work.values() if one.node == message.node]:
                reachable("pools: work ends because its caller's node is lost")
                self.cancel(work.ticket)
        elif message == _DRAIN:
            self._leave("it was told to stop", LEAVE_S)

    def _leave(self, why: str, delay_s: float) -> None:
        self._why, self._leave_at = self._why or why, min(self._leave_at, self._clock.monotonic() + delay_s)
        self._report()
        self._maybe_exit()

    def _maybe_exit(self) -> None:
        """The manager dismisses an idle runner. Without a manager, the runner decides."""
        if self._work or (self._manager is not None and not self._why):
            return
        alone = max(self._idle_since + self._pool.idle_s, self._alone_since + self._pool.boot_s)
        left_s = (self._leave_at if self._why else alone) - self._clock.monotonic()
        if left_s <= 0 and self._clock.monotonic() < self._idle_since + DELIVER_S and self._life.sends():
            left_s = RETRY_S
        if self._exit_timer is not None:
            self._exit_timer.cancel()
        if left_s > 0:
            self._exit_timer = self._clock.call_later(left_s + 0.001, self._maybe_exit)
            return
        if not self._why:
            reachable("pools: an idle runner exits without a manager")
            self._why = "it is idle, and the pool has no manager"
        self._life.end(self._why)

    def _stays(self) -> bool:
        return self._life.may_work() and not self._life.ending.done()

    def terminate(self, reason: object) -> None:
        for timer in (self._report_timer, self._exit_timer):
            if timer is not None:
                timer.cancel()

    # -- callers -------------------------------------------------------------------------------------------

    def work(self, ticket: str, node: str, kind: str, name: str, /, *args: Any, **kwargs: Any) -> Reply:
        """Run a function for a caller on `node`, or start a server, or the `Source` of a generator."""
        caller: From[Reply] = self.caller()
        exports = self._node.exports
        thing = exports.startable(name) if kind == SERVER else exports.function(name)
        if (refusal := self._refusal(ticket, name, thing)) is not None:
            return refusal
        work = self._begin(ticket, name, None if kind == DETACH else node, caller)
        work.keeps = kind != SERVER
        if kind == STREAM:
            return DONE, self._open(work, thing)
        body: Callable[..., Awaitable[Reply]] = self._hold if kind == SERVER else self._call
        work.pid = start_task(
            self._node.lowlevel.kernel, body, (work, thing, args, kwargs), {}, work, None
        ).pid
        if kind != RUN:
            self._report()
        if kind == DETACH:
            work.reported = True
            if not blocks(thing):  # otherwise, a child has to accept it
                work.caller = None
                return DONE, None
        return caller.later()

    def _open(self, work: _Work, fn: object) -> Pid:
        kernel = self._node.lowlevel.kernel
        cell = start(kernel, Source, (fn, self._life.workers, self._failure), {})
        source, pid = cell.server, cell.pid
        assert isinstance(source, Source)
        work.pid = pid
        work.streams = work.reported = True
        kernel.watch(pid, lambda _: self._ended(work, returned=source.returned))
        self._report()
        return pid

    def cancel(self, ticket: str) -> None:
        work = self._work.get(ticket)
        if work is None:
            self._note_end(ticket)
        elif work.pid is not None:
            work.reported, kernel = True, self._node.lowlevel.kernel
            work.keeps = work.streams  # a reader may cancel a stream that is at its end
            if work.streams:  # the end of its stream cancels the generator, which gets time to clean up
                kernel.send(work.pid, END)
                self._clock.call_later(kernel.config.exit_deadline_s, kernel.stop_process, work.pid, SHUTDOWN)
            else:
                kernel.stop_process(work.pid, SHUTDOWN)
            self._report()

    def wait_for_end(self, ticket: str) -> None:
        """Reply when the work has ended, with its threads and commands."""
        if ticket in self._work:
            caller: From[None] = self.caller()
            self._waiting.setdefault(ticket, []).append(caller)
            return caller.later()
        return None

    def _refusal(self, ticket: str, name: str, thing: object) -> Reply | None:
        if thing is None:
            return INVALID, (
                f"the runner {self._node.name} does not export {name!r:.200}, so nothing happened. Add it to the `exports` of the "
                "Node that the back end starts"
            )
        full = len(self._work) >= self._pool.max_concurrency or ticket in self._work
        if full or self._why or not self.admitted.is_set() or not self._stays():
            reachable("pools: a runner refuses a slot")
            self._report()
            return REFUSED, ""
        return None

    def _begin(self, ticket: str, name: str, node: str | None, caller: From[Reply] | None) -> _Work:
        work = self._work[ticket] = _Work(self, ticket, name, node, caller)
        PART.set(work.part)  # its process copies this context
        if node is None:
            self._life.log.begun()
        if self._report_timer is None:
            self._report_timer = self._clock.call_later(REPORT_S, self._report_lasting)
        return work

    def _ended(self, work: _Work, *, returned: bool) -> None:
        if work.node is None:
            self._life.log.ended(lost=not returned and work.caller is None)
        if returned and work.keeps:
            self._free(work)
            return
        self._life.end_part(work.part, f"the work {work.name}", partial(self._free, work))
        if work.ticket in self._work:
            self._report()

    def _free(self, work: _Work) -> None:
        del self._work[work.ticket]
        for caller in self._waiting.pop(work.ticket, ()):
            caller.reply(None)
        self._idle_since = self._clock.monotonic()
        if work.reported:
            self._note_end(work.ticket)
        self._maybe_exit()

    def _note_end(self, ticket: str) -> None:
        if self._manager is not None:
            self._over.append(ticket)
            self._report()

    async def _call(
        self, work: _Work, fn: Callable[..., Any], args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> Reply:
        if not blocks(fn):
            return DONE, await fn(*args, **kwargs)
        try:
            return DONE, await self._life.workers.call(fn, args, kwargs, None if work.node else work.accept)
        except (RunnerLost, NotCallable, ResultLost, OtherVersion) as error:
            if work.caller is None:
                raise  # so that it is logged
            return self._failure(error)
        except RemoteError as error:
            error.add_note(f"In the process of the function:\n{error.traceback_text}")  # for the log
            raise

    def _failure(self, error: BaseException) -> Reply:
        """The reply for an error of `Workers`."""
        if isinstance(error, OtherVersion):
            self._leave(str(error), LEAVE_S)
        return OF_WORKERS[type(error)], str(error)

    async def _hold(
        self, work: _Work, server: Callable[..., GenServer], args: tuple[Any, ...], kwargs: Mapping[str, Any]
    ) -> Reply:
        pid = (await self._node.start(server, *args, **kwargs)).pid
        try:
            work.tell(DONE, pid)
            await self._node.down(pid)
        except asyncio.CancelledError:
            self._node.lowlevel.kernel.stop_process(pid, SHUTDOWN)
            await self._node.down(pid)
            raise
        return DONE, pid
