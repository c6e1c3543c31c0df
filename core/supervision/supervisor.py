"""Supervisors: processes that start child processes, restart those that crash, and stop them in reverse order.

    class Shop(Supervisor):
        strategy = "rest_for_one"

        def __init__(self, workers: int) -> None:
            super().__init__(
                [child(Database, "shop.db"), *(child(Worker, n).options(id=f"worker {n}") for n in range(workers))]
            )

    shop = await node.start(Shop, 3)  # or, without a class: node.start(Supervisor, [child(Worker, 3)])
    for one in await shop.call(Shop.which_children):
        print(one.id, one.pid, one.status)

`supervisor_machine.py` decides what to do, by OTP's rules, and this module does it. A supervisor is linked to
its children and traps their exit signals. It does one thing at a time, so a call waits while a child is being
stopped; use `shop.within(None)` if that can take long.

A supervisor exits only after all its children have exited, unless it is killed. It restarts no child while it
is exiting. (https://www.erlang.org/doc/apps/stdlib/supervisor.html)
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Any, ClassVar, get_args

from quorate.core.errors import (
    CalleeExited,
    ChildStartFailed,
    ConfigError,
    NoSuchChild,
    QuorateError,
    SupervisorError,
)
from quorate.core.processes.calls import PendingCall
from quorate.core.processes.exits import is_reason
from quorate.core.processes.kernel import Kernel
from quorate.core.processes.status import ALIVE
from quorate.core.runtime.safe_logger import SafeLogger
from quorate.core.runtime.timers import MessageTimer, timeout
from quorate.core.servers.gen_server import GenServer
from quorate.core.servers.invocation import CallRejected
from quorate.core.servers.server_cell import ServerCell
from quorate.core.values.pid import KILLED, SHUTDOWN, Down, Exit, ExitSignal, Pid
from quorate.core.values.text import exception_summary, safe_repr

from .child_process import Stopping, oversee, start_child
from .child_spec import DEFAULT_SHUTDOWN_S, ChildSpec
from .supervisor_machine import (
    Action,
    AutoShutdown,
    End,
    Failed,
    Key,
    RestartDecision,
    Retry,
    Start,
    Stop,
    Strategy,
    SupervisorMachine,
    Wait,
    is_lost_conflict,
    is_orderly,
)

log = SafeLogger("quorate.supervisor")


@dataclass(frozen=True, slots=True)
class ChildInfo:
    """One child in the result of `which_children`. `status` is "running", "restarting" or "stopped"."""

    id: str
    pid: Pid | None
    status: str
    supervisor: bool


@dataclass(frozen=True, slots=True)
class ChildCounts:
    """`specs`: all children, running or not. `active`: running children. `supervisors` + `workers` = `specs`."""

    specs: int
    active: int
    supervisors: int
    workers: int


@dataclass(frozen=True, slots=True)
class _Begin:
    """The first message of a supervisor, which it sends to itself: start the children."""

    _quorate_internal: ClassVar[bool] = True  # mailbox limits do not apply to it


@dataclass(frozen=True, slots=True)
class _Again:
    """A message from a supervisor to itself: carry out a `Retry`."""

    _quorate_internal: ClassVar[bool] = True

    key: Key


@dataclass(frozen=True, slots=True)
class _Resume:
    """A message from a supervisor to itself: the time of a `Wait` is over."""

    _quorate_internal: ClassVar[bool] = True

    key: Key


@dataclass(frozen=True, slots=True)
class _Discard:
    """A message to a supervisor: a caller that has added a child was cancelled."""


class Supervisor(GenServer):
    """A process that starts its children in order, restarts those that crash, and stops them in reverse order.

        class Stock(quorate.GenServer):
            def __init__(self, left: int) -> None:
                self.left = left

            def take(self) -> int:
                self.left -= 1
                return self.left

        class Shop(quorate.Supervisor):
            def __init__(self) -> None:
                super().__init__([quorate.child(Stock, 10).options(name="stock")])

        await node.start(Shop)
        await node.call("stock", Stock.take)  # 9. After a crash, a new Stock begins with 10.

    A subclass passes its children to `super().__init__`, and may set these attributes:

    - `strategy`: which children are restarted when one exits. Only that one ("one_for_one", the default), also those
      that were started after it ("rest_for_one"), or all ("one_for_all").
    - `intensity`, `period_s`: after more than `intensity` restarts (default 3) within `period_s` seconds (default 5.0),
      the supervisor stops its children and exits with the reason "shutdown". Restarts of children that exited because
      the cluster had no majority (`ClaimLost`, `NoQuorum`) do not count.
    - `auto_shutdown`: the supervisor also exits when "any_significant" child, or "all_significant" children, have
      exited by themselves (default "never").

    `node.start` returns when all children have started. If one cannot be started, those before it are stopped
    in reverse order, and `ChildStartFailed` is raised from the child's error. Raises `ConfigError` for
    invalid settings, and `ChildExists` if two children have the same id.

    The differences from OTP:

    - `which_children` lists in the order of start, not in reverse. `terminate_child` also takes a pid.
    - A child starts or fails: there is no `ignore`. An invalid spec raises where it is made.
    - A stopped child begins to exit immediately, not after its earlier messages.
    - `terminate` runs even without trapped exits. Killing a supervisor kills its whole tree.
    - `shutdown_s` also limits `terminate` when a child exits by itself.
    - `intensity` is 3, not 1. A restart after `ClaimLost`, `NoQuorum` or `OutcomeUnknown` does not count, if the child had
      run for 0.5 s.
    - The restart of a child that has lost a conflict about a name does not count either. Nor does it count if that child, or one
      that was restarted with it, then exits with `NameTaken`. It is then restarted alone, after up to 30 s. Unless the strategy is
      "one_for_one", the children after it stay stopped until it has the name.
    """

    strategy: Strategy = "one_for_one"
    intensity: int = 3
    period_s: float = 5.0
    auto_shutdown: AutoShutdown = "never"

    _quorate_supervises: ClassVar[bool] = True

    def __init_subclass__(cls, *, behaviour: bool = False, **kwargs: Any) -> None:
        """Raises `TypeError` for a subclass that overrides a callback which supervision needs."""
        for hook in ("handle_info", "handle_exit", "terminate"):
            if hook in cls.__dict__:
                raise TypeError(
                    f"{cls.__qualname__}.{hook}: a supervisor cannot override this; put the code into a child"
                )
        super().__init_subclass__(behaviour=behaviour, **kwargs)

    _tree: SupervisorMachine[Pid] | None = None

    def __init__(
        self,
        children: Iterable[ChildSpec] = (),
        *,
        strategy: Strategy | None = None,
        intensity: int | None = None,
        period_s: float | None = None,
        auto_shutdown: AutoShutdown | None = None,
    ) -> None:
        self.strategy = self.strategy if strategy is None else strategy
        self.intensity = self.intensity if intensity is None else intensity
        self.period_s = self.period_s if period_s is None else period_s
        self.auto_shutdown = self.auto_shutdown if auto_shutdown is None else auto_shutdown
        problem = self._problem()
        if problem is not None:
            raise ConfigError(f"{type(self).__qualname__}: {problem}")
        self._begun = False  # True: all children have started
        self._ready: asyncio.Future[None] | None = None
        self._failure: ChildStartFailed | None = None
        self._failures: dict[Key, BaseException] = {}  # errors of children that could not be started
        self._quorate_waits: dict[Key, MessageTimer] = {}
        self._quorate_merges: dict[Pid, set[asyncio.Task[None]]] = {}  # in each child, or below it
        self._quorate_unwanted: list[tuple[Key, ChildSpec]] = []  # the children of cancelled callers
        self._tree = self._make_tree()
        specs = list(children)
        for spec in specs:
            wrong = self._misfit(spec)
            if wrong is not None:
                raise ConfigError(f"{type(self).__qualname__}: {wrong}")
        self._tree.begin([spec.rule() for spec in specs])
        cell = self._quorate_cell
        cell.trapping = True
        oversee(cell, cell.kernel.pid)
        cell.kernel.send(cell.pid, _Begin())  # no other process knows the pid yet, so this comes first

    # -- methods for callers -------------------------------------------------------------------------------

    def which_children(self) -> list[ChildInfo]:
        """All children, in the order in which they are started."""
        return [
            ChildInfo(spec.id, row.pid, row.status, spec.is_supervisor)
            for row in self._the_tree().rows.values()
            for spec in (row.rule.spec,)
        ]

    def count_children(self) -> ChildCounts:
        """The number of children, by kind."""
        children = self.which_children()
        supervisors = sum(one.supervisor for one in children)
        find = self._quorate_cell.kernel.find
        # (The table may list a child that has exited, because its exit signal is still in the mailbox.)
        active = sum(one.pid is not None and find(one.pid) is not None for one in children)
        return ChildCounts(len(children), active, supervisors, len(children) - supervisors)

    async def start_child(self, spec: ChildSpec) -> Pid:
        """Add a child after all others, and start it. Only for callers on the same node, because code cannot
        be sent. If the caller is cancelled, the child is stopped and removed again.

        Raises `ChildStartFailed`, `ChildExists`, and `SupervisorError` if the spec does not fit this supervisor.
        """
        wrong = self._misfit(spec)
        if wrong is not None:
            raise CallRejected(SupervisorError(f"{wrong}; nothing happened"))
        key = self._new_key(spec)
        request = self._quorate_cell.current_request()
        if request is not None and type(request.caller) is PendingCall:
            request.caller.undo = partial(self._undo_start, key, spec)
        if key in self._the_tree().rows:
            await asyncio.sleep(0)  # a caller that has just added it takes its reply, or is cancelled
            await self._discard()
        return await self._asked_to_start(key, lambda tree: tree.add(spec.rule(key)))

    def _undo_start(self, key: Key, spec: ChildSpec, call: PendingCall, _: object) -> None:
        if call.method == "start_child":  # another method of a subclass may have kept the pid
            self._quorate_unwanted.append((key, spec))
            self._quorate_cell.accept_first(_Discard())  # before the caller's next attempt

    async def restart_child(self, id: str) -> Pid:
        """Start a stopped child. Raises `ChildStartFailed`, `ChildRunning`, `NoSuchChild`."""
        key = self._key(id)
        return await self._asked_to_start(key, lambda tree: tree.restart(key))

    async def terminate_child(self, child: str | Pid) -> None:
        """Stop a child, given by its id or pid. Unless it is temporary, it stays in the table and can be restarted.

        Raises `NoSuchChild`.
        """
        key = self._key(child)
        await self._asked(lambda tree: tree.terminate(key))

    async def delete_child(self, id: str) -> None:
        """Remove a stopped child from the table. Raises `ChildRunning`, `NoSuchChild`."""
        key = self._key(id)
        await self._asked(lambda tree: tree.delete(key))

    def _quorate_children(self, limit: int) -> tuple[list[Pid], int]:
        """The processes of the first children, and the number of all, for operators."""
        rows = self._the_tree().rows
        return [row.pid for row in islice(rows.values(), limit) if row.pid is not None], len(rows)

    def _key(self, child: object) -> Key:
        """The key of the child that the caller named. The argument may be of any type, since it can come from
        another node.
        """
        if isinstance(child, str):
            return child
        try:
            if isinstance(child, Pid):
                return self._the_tree().key_of(child)
            raise NoSuchChild(
                f"a child must be given by its id or pid, not by {safe_repr(child)}; nothing happened"
            )
        except NoSuchChild as error:
            raise CallRejected(error) from None

    async def _asked(self, tell: Callable[[SupervisorMachine[Pid]], object]) -> None:
        try:
            tell(self._the_tree())
            await self._carry_out()
        except SupervisorError as error:
            raise CallRejected(error) from None

    async def _asked_to_start(self, key: Key, tell: Callable[[SupervisorMachine[Pid]], object]) -> Pid:
        await self._asked(tell)
        pid = self._the_tree().row(key).pid
        if pid is None:
            raise CallRejected(SupervisorError("the supervisor is exiting, so the child was not started"))
        return pid

    # -- events --------------------------------------------------------------------------------------------

    def handle_info(self, message: Any) -> Awaitable[object] | None:
        if type(message) is _Begin:
            return self._begin()
        if type(message) is _Again:
            return self._again(message.key)
        if type(message) is _Resume:
            return self._quorate_resume(message.key)
        if type(message) is _Discard:
            return self._discard()
        return super().handle_info(message)

    async def handle_exit(self, signal: ExitSignal) -> None:
        """A child has exited. (Signals from the supervisor above or from the node stop this process; all
        others are ignored.)
        """
        for pid in self._the_tree().contested_before(signal.pid):
            # A loser that is slow to exit already fails the calls of later children. So its exit is the cause, and comes first.
            if (cause := await self._quorate_exit_of(pid)) is not None:
                await self._quorate_exited(pid, cause.reason)
        await self._quorate_exited(signal.pid, signal.reason)

    async def _quorate_exit_of(self, child: Pid) -> Down | ExitSignal | None:
        """How a child has exited, if it has begun to. This waits for its end."""
        kernel = self._quorate_cell.kernel
        if (cell := kernel.find(child)) is None:
            signals = (one for one in self._quorate_cell.mailbox or () if type(one) is ExitSignal)
            return next((one for one in signals if one.pid == child), None)
        if cell.state == ALIVE:
            return None
        gone: asyncio.Future[Down] = kernel.loop.create_future()
        ref = kernel.watch(child, lambda down: None if gone.done() else gone.set_result(down))
        try:
            return await gone
        finally:
            kernel.unwatch(ref)

    async def _quorate_exited(self, pid: Pid, reason: object) -> None:
        verdict = self._the_tree().exited(pid, reason, self._now())
        if verdict is not None:
            if is_lost_conflict(reason):
                _contest_upwards(self._quorate_cell.kernel, self.pid)
            self._report(verdict, pid, reason)
            await self._carry_out()

    async def terminate(self, reason: object) -> None:
        """Stop all children, the last first."""
        if self._tree is not None:
            self._tree.shutdown()
            await self._carry_out()

    async def _begin(self) -> None:
        try:
            await self._carry_out()
        except ChildStartFailed as failure:
            self._failure = failure
            raise Exit((SHUTDOWN, ("failed_to_start_child", failure.child))) from None
        self._begun = True
        if self._ready is not None and not self._ready.done() and self._quorate_cell.state == ALIVE:
            self._ready.set_result(None)

    async def _discard(self) -> None:
        tree = self._the_tree()
        while self._quorate_unwanted:
            key, spec = self._quorate_unwanted.pop()
            if key in tree.rows and tree.row(key).rule.spec is spec:
                tree.terminate(key)
                await self._carry_out()
                if key in tree.rows:
                    tree.delete(key)

    async def _again(self, key: Key) -> None:
        error = self._failures.pop(key, None)
        verdict = self._the_tree().retry(key, self._now())
        if verdict is not None:
            self._report(verdict, None, error)
            await self._carry_out()

    async def _quorate_resume(self, key: Key) -> None:
        if (timer := self._quorate_waits.pop(key, None)) is not None:
            timer.cancel()
        if self._the_tree().resume(key):
            self._quorate_cell.kernel.restarts += 1
        await self._carry_out()

    # -- steps ---------------------------------------------------------------------------------------------

    async def _carry_out(self) -> None:
        """Carry out the machine's steps until none is left. Raises `ChildStartFailed`."""
        tree = self._the_tree()
        while (step := tree.next_step()) is not None:
            match step:
                case Start(key):
                    if self._quorate_cell.state != ALIVE:
                        return  # this process is exiting, and `terminate` runs next
                    await self._start(tree, key)
                case Stop(children, in_conflict):
                    if in_conflict:
                        await self._quorate_await_merges(children)
                    await self._stop(tree, children)
                case Retry(key):
                    self._quorate_cell.kernel.send(self.pid, _Again(key))
                case Wait(key, delay_s):
                    self._quorate_wait(key, delay_s)
                case Failed(key):
                    error = self._failures.pop(key)
                    raise ChildStartFailed(
                        f"{type(self).__qualname__} could not start its child {key!r}: {exception_summary(error)}",
                        key,
                        error,
                    ) from error
                case End():
                    raise Exit(SHUTDOWN)

    def _quorate_wait(self, key: Key, delay_s: float) -> None:
        if (earlier := self._quorate_waits.get(key)) is not None:
            earlier.cancel()
        self._quorate_waits[key] = self._quorate_cell.kernel.send_after(delay_s, self.pid, _Resume(key))

    async def _quorate_await_merges(self, children: tuple[tuple[Key, Pid], ...]) -> None:
        """A child that is stopped during its merge loses its state. So it first gets its `shutdown_s` for that."""
        for key, pid in children:
            limit_s = self._the_tree().row(key).rule.spec.shutdown_s
            if (merges := self._quorate_merges.get(pid)) and limit_s != "brutal_kill":
                with suppress(TimeoutError):
                    async with timeout(self._quorate_cell.kernel.clock, limit_s or DEFAULT_SHUTDOWN_S):
                        await asyncio.wait(merges)

    def _quorate_merges_in(self, child: Pid, merge: asyncio.Task[None]) -> None:
        def ended(_: object) -> None:
            merges.remove(merge)
            if not merges:
                del self._quorate_merges[child]

        merges = self._quorate_merges.setdefault(child, set())
        merges.add(merge)
        merge.add_done_callback(ended)

    async def _start(self, tree: SupervisorMachine[Pid], key: Key) -> None:
        cell = self._quorate_cell
        try:
            started = start_child(cell, tree.row(key).rule.spec)
        except BaseException as error:  # noqa: BLE001 -- no child's __init__ may stop its supervisor
            if isinstance(error, KeyboardInterrupt):
                cell.kernel.scheduler.pass_on(error)
            if (verdict := tree.start_yielded(key, error, self._now())) is not None:
                self._report(verdict, None, error)
                return
            self._failures[key] = error
            tree.start_failed(key)
            return
        if isinstance(started, ServerCell) and isinstance(started.server, Supervisor):
            if tree.row(key).contested and (below := started.server._tree) is not None:
                for child in below.rows:
                    below.contest(child)
            try:
                await begin(started)
            except asyncio.CancelledError:
                tree.started(key, started.pid, self._now())  # so that `terminate` stops it
                raise
            except Exception as error:  # noqa: BLE001 -- as above
                self._failures[key] = error
                tree.start_failed(key)
                return
        tree.started(key, started.pid, self._now())

    async def _stop(self, tree: SupervisorMachine[Pid], children: tuple[tuple[Key, Pid], ...]) -> None:
        kernel = self._quorate_cell.kernel
        stopping = [(key, Stopping(kernel, self.pid, pid, tree.row(key).rule.spec)) for key, pid in children]
        try:
            for key, one in stopping:
                down = await one.gone
                spec: ChildSpec = tree.row(key).rule.spec
                if is_reason(down.reason, KILLED) and isinstance(spec.shutdown_s, int | float):
                    self._tell(
                        logging.WARNING, spec.id, down.pid, KILLED, f"it had {spec.shutdown_s:g} s to stop"
                    )
                tree.stopped(key)
        finally:
            for _, one in stopping:
                one.close()

    # -- settings and state --------------------------------------------------------------------------------

    def _make_tree(self) -> SupervisorMachine[Pid]:
        return SupervisorMachine(
            self.strategy,
            intensity=self.intensity,
            period_s=self.period_s,
            auto_shutdown=self.auto_shutdown,
        )

    def _new_key(self, spec: ChildSpec) -> Key:
        return spec.id

    def _the_tree(self) -> SupervisorMachine[Pid]:
        assert self._tree is not None, "`begin` checks that super().__init__ was called"
        return self._tree

    def _now(self) -> float:
        return self._quorate_cell.kernel.clock.monotonic()

    def _problem(self) -> str | None:
        if self.strategy not in get_args(Strategy):
            return f"strategy must be one of {', '.join(get_args(Strategy))}, not {self.strategy!r}"
        if self.auto_shutdown not in get_args(AutoShutdown):
            return f"auto_shutdown must be one of {', '.join(get_args(AutoShutdown))}, not {self.auto_shutdown!r}"
        if self.intensity < 0:
            return f"intensity must be 0 or more restarts, not {self.intensity}"
        if not 0 < self.period_s < math.inf:
            return f"period_s must be over 0 seconds, not {self.period_s}"
        return None

    def _misfit(self, spec: object) -> str | None:
        """Why `spec` cannot be a child of this supervisor, or None if it can."""
        if not isinstance(spec, ChildSpec):
            return f"a child must be created by child(...), not {safe_repr(spec)}"
        if spec.significant and self.auto_shutdown == "never":
            return f"the child {spec.id!r} is significant, but auto_shutdown is never; change one of them"
        return None

    def _report(self, verdict: RestartDecision, pid: Pid | None, reason: object) -> None:
        """Log that a child has exited or could not be started, and what the supervisor does about it.

        If an exception ended a process, only its type is logged here, because the crash report has the
        details that may be shown. An exception from `__init__` has no other report, so it is logged in full.
        """
        self._quorate_cell.kernel.restarts += verdict.action is Action.RESTART
        id = verdict.rule.spec.id
        error = reason if isinstance(reason, BaseException) else None
        shown = type(error).__qualname__ if error is not None and pid is not None else safe_repr(reason)
        decision = verdict.action.value
        if verdict.action is Action.YIELD:
            decision += ". If it should take the name as soon as that is free, register it with wait=True"
        elif not verdict.counts and isinstance(reason, QuorateError) and reason.outage and not reason.orderly:
            decision = f"{decision}; that does not count, because the cluster had no majority"
        elif not verdict.counts:
            decision += '; that does not count. If it should leave its name to the new owner, give it restart="transient"'
        elif verdict.action is Action.RESTART:
            decision = f"{decision} ({verdict.restarts} of {self.intensity} in {self.period_s:g} s)"
        elif verdict.action is Action.GIVE_UP:
            restarts = "1 restart" if self.intensity == 1 else f"{self.intensity} restarts"
            decision = f"more than {restarts} in {self.period_s:g} s, so this supervisor stops its children and exits"
        level = logging.WARNING
        if verdict.action is Action.GIVE_UP:
            level = logging.ERROR
        elif verdict.action is not Action.RESTART and is_orderly(reason):
            level = logging.DEBUG
        self._tell(level, id, pid, shown, decision, error if pid is None else None)

    def _tell(
        self,
        level: int,
        id: str,
        pid: Pid | None,
        reason: str,
        decision: str,
        error: BaseException | None = None,
    ) -> None:
        log.log(
            level,
            "%s: child %r %s: %s; %s",
            self._quorate_cell.describe(),
            id,
            "could not be started" if pid is None else f"{pid} exited",
            reason,
            decision,
            exc_info=error,
            extra={
                "quorate": {
                    "event": "child",
                    "supervisor": self.pid,
                    "child": id,
                    "pid": pid,
                    "reason": reason,
                    "decision": decision,
                }
            },
        )


def note_lost_conflict(kernel: Kernel, pid: Pid) -> None:
    """Tell the supervisors above a process that it has lost a conflict about a name. Its exit reason may not show that."""
    if (above := _supervisor_of(kernel, pid)) is not None:
        tree = above._the_tree()
        with suppress(NoSuchChild):  # it is still starting
            tree.lose(tree.key_of(pid))
        _contest_upwards(kernel, above.pid)


def note_merge(kernel: Kernel, pid: Pid, merge: asyncio.Task[None]) -> None:
    """Tell the supervisors above a loser of the task that passes its state to the winner."""
    while (above := _supervisor_of(kernel, pid)) is not None:
        above._quorate_merges_in(pid, merge)
        pid = above.pid


def _contest_upwards(kernel: Kernel, pid: Pid) -> None:
    """Tell the supervisors above this one about a lost conflict. If they restart it, its successor has to know of that."""
    while (above := _supervisor_of(kernel, pid)) is not None:
        tree = above._the_tree()
        with suppress(NoSuchChild):  # it is still starting
            tree.contest(tree.key_of(pid))
        pid = above.pid


def _supervisor_of(kernel: Kernel, pid: Pid) -> Supervisor | None:
    info = kernel.parents.get(pid.serial)
    parent = None if info is None else kernel.find(info.parent)
    if isinstance(parent, ServerCell) and isinstance(parent.server, Supervisor):
        return parent.server
    return None


async def begin(cell: ServerCell) -> None:
    """Wait until a new supervisor has started its children.

    Raises `ChildStartFailed`, or `CalleeExited` if the supervisor exited meanwhile. In both cases it is dead.
    """
    kernel, server = cell.kernel, cell.server
    assert isinstance(server, Supervisor)
    if server._tree is None:
        cell.begin_exit(SHUTDOWN)
        raise ConfigError(f"{cell.label}.__init__ must call super().__init__([child(...), ...])")
    if server._begun and cell.state == ALIVE:
        return
    ready: asyncio.Future[None] = kernel.loop.create_future()
    server._ready = ready

    def gone(down: Down) -> None:
        if not ready.done():
            ready.set_exception(
                server._failure
                or CalleeExited(
                    f"{cell.label} exited while it was starting: {safe_repr(down.reason)}", down.reason
                )
            )

    ref = kernel.watch(cell.pid, gone)
    try:
        await ready
    finally:
        server._ready = None
        kernel.unwatch(ref)
