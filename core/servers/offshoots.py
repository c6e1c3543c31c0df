"""The threads and commands that the code of an owner has started. Cancelling a task reaches neither.

A *thread* is a call of `loop.run_in_executor` with a pool of threads, as by `asyncio.to_thread` and asgiref's `sync_to_async`.
It cannot be stopped, so it is waited for, and then reported. A *command* is a subprocess of the loop, or a `subprocess.Popen`
that is made on the loop or in such a thread. It is ended with its descendants (`children/commands.py`).

Work on a pool's runner outlasts its task too. An open *stream* is closed when the commands are stopped. The *cleanup* of a
cancelled call or a closed stream is waited for, as a thread is.

`Dependents` has the `Offshoots` of a whole process. A *part* has those of one job's run, or of one work of a pool. What is
started in a part belongs to the process too, so a part that nobody ends needs no cleanup. Other owners, such as a lock's block, have a `Watcher`.

`Hooks` finds them. It is on the loop until the last node or block that has needed it ends. The hook in `Popen` stays while a loop or a
thread needs it. Neither changes a call from code that belongs to no owner.
"""

import asyncio
import os
import threading
from collections.abc import Callable, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar
from functools import partial
from inspect import iscoroutinefunction
from subprocess import Popen
from typing import Any, Protocol, cast

from quorate.core.children.commands import Commands, Reaper, marked
from quorate.core.children.program import in_child
from quorate.core.host.lifelines import suspend_proofs
from quorate.core.host.orm import Watch, borrowing, borrowing_work
from quorate.core.host.orm_pool import Borrower
from quorate.core.host.patches import Patches
from quorate.core.processes.cell import DEPENDENTS
from quorate.core.processes.config import ProcessConfig
from quorate.core.processes.kernel import Kernel
from quorate.core.runtime.safe_logger import SafeLogger, SubjectLogger
from quorate.core.scheduling.call_context import CALL_CONTEXT, CURRENT_PID
from quorate.core.values.pid import Pid

_LOOKUPS = ("getaddrinfo", "getnameinfo")  # asyncio makes them in threads, and they change nothing
_ENV_POSITION = 10  # among the arguments of `Popen`
_HELD = sentinel("_HELD")  # the result of a `ThreadCall` that has not begun


class Owner(Protocol):
    """A gated process, as `Dependents` represents it."""

    def offshoots(self) -> "Offshoots": ...

    def end_part(self, part: "Offshoots", who: str, then: Callable[[], None]) -> None: ...


class Watcher(Protocol):
    """Is told what the code in its context starts. It keeps the task factory installed by being in its `marks`."""

    def __call__(self, constructor: Callable[..., Any], steps: Any, **options: Any) -> Any:
        """Create a task."""

    def offshoots(self) -> "Offshoots | None":
        """Where new threads and commands are added."""


WATCHERS: ContextVar[tuple[Watcher, ...]] = ContextVar("quorate_watchers", default=())


def watchers_of(
    loop: asyncio.AbstractEventLoop | None, context: Context | None = None
) -> tuple[Watcher, ...]:
    """Those of a context, by default the current one, from the outermost to the innermost."""
    watchers = WATCHERS.get() if context is None else context.get(WATCHERS, ())
    if (pid := pid_of(context)) is None or loop is None or (hooks := Hooks.of(loop)) is None:
        return watchers
    of_node = hooks.node_watchers.get((pid.node, pid.creation))
    return watchers if of_node is None else (of_node, *watchers)


def pid_of(context: Context | None) -> Pid | None:
    """The process to which a context belongs, by default the current one."""
    return CURRENT_PID.get() if context is None else context.get(CURRENT_PID)


class Origin(Protocol):
    """Where offshoots were started: a kernel, or a block on any loop."""

    @property
    def loop(self) -> asyncio.AbstractEventLoop: ...

    @property
    def config(self) -> ProcessConfig: ...


class Offshoots:
    """Some threads and commands. `changed` is called when a thread or a cleanup has ended, or commands that were stopped."""

    __slots__ = (
        "_commands",
        "_ending",
        "_of_threads",
        "changed",
        "cleanups",
        "done",
        "is_paused",
        "streams",
        "threads",
    )

    def __init__(self, changed: Callable[[], None] | None = None) -> None:
        self.changed = changed
        self.done = False  # `end` was called
        self.is_paused = False  # so its threads may start no command
        self.threads: dict[ThreadCall, None] = {}
        self.streams: dict[Callable[[], None], None] = {}  # by the function that closes each
        self.cleanups: dict[asyncio.Future[Any], str] = {}  # with the name of the work
        self._commands: Commands | None = None
        self._of_threads: Commands | None = None  # a subset
        self._ending: dict[Commands, None] = {}

    def __len__(self) -> int:
        """An open stream does not count, so that an entity which keeps one can become idle."""
        commands = bool(self._ending) or self.has_commands()
        return len(self.threads) + len(self.cleanups) + commands

    def has_commands(self) -> bool:
        return self._commands is not None and self._commands.running()

    @property
    def awaited(self) -> bool:
        """Whether a thread or a cleanup runs, or a command that was told to stop."""
        return bool(self.threads or self.cleanups or self._ending)

    def add_cleanup(self, ended: "asyncio.Future[Any]", name: str) -> None:
        """Let a stop wait for `ended`."""
        self.cleanups[ended] = name
        ended.add_done_callback(self._cleaned_up)

    def _cleaned_up(self, ended: "asyncio.Future[Any]") -> None:
        if self.cleanups.pop(ended, None) is not None and self.changed is not None:
            self.changed()

    def sets(self, *, in_thread: bool) -> list[Commands]:
        """The sets to which a new command belongs."""
        with _NEW_SET:
            self._commands = self._commands or Commands()
            if not in_thread:
                return [self._commands]
            self._of_threads = self._of_threads or Commands()
            return [self._commands, self._of_threads]

    def stop(
        self, origin: Origin, log: SafeLogger, who: str, *, everything: bool = True, kill: bool = False
    ) -> None:
        """Send SIGTERM or SIGKILL to all commands, or only to those that threads have started.

        `everything` includes the streams. After a `kill`, no cleanup is waited for.
        """
        if everything:
            for close in list(self.streams):
                close()
        if kill:
            self.cleanups.clear()
        commands = self._commands if everything else self._of_threads
        if not (everything or self.threads or self._ending):  # it is only done so that the threads can end
            return
        if commands is None:
            return
        if (kill and not commands.kills) if commands in self._ending else commands.unswept:
            commands.kills, self._ending[commands] = kill, None
            Hooks.reaper_of(origin.loop).end(commands, partial(self._ended, commands, log, who))

    def pause(self, origin: Origin, log: SafeLogger, who: str) -> None:
        """The owner waits, and another may act meanwhile. So kill the commands, and hold queued threads.

        Running threads and cleanups go on.
        """
        self.is_paused = True
        for call in reversed(self.threads):  # so that none begins after an earlier one was held
            call.hold()
        commands = self._commands
        if commands is not None and (commands.unswept or commands in self._ending):
            commands.kills, self._ending[commands] = True, None
            Hooks.reaper_of(origin.loop).end(
                commands, partial(self._ended, commands, log, who, for_pause=True)
            )

    def resume(self, *, is_open: bool) -> None:
        """The pause is over. If the gate has closed, queued threads stay held until they are dropped."""
        self.is_paused = False
        for call in list(self.threads) if is_open else ():
            call.release()

    def abandon(
        self, origin: Origin, log: SafeLogger, who: str, *, overdue: bool, everything: bool = True
    ) -> None:
        """Kill the commands, and report and forget the threads. If not `overdue`, another process may act by now."""
        deadline_s = origin.config.exit_deadline_s
        if overdue and not all(one.kills for one in self._ending):
            log.warning(
                "a command of %s has not ended within the exit deadline of %g s, so it was killed",
                who,
                deadline_s,
            )
        if overdue and self.cleanups:
            log.warning(
                "%s may still be cleaning up, although %s has stopped (it was waited for %g s). It may act beside later work or "
                "the next owner. Shorten its cleanup, or raise exit_deadline_s",
                next(iter(self.cleanups.values())),
                who,
                deadline_s,
            )
        calls = list(self.threads)
        for call in calls:
            call.abandoned = True
        self.stop(origin, log, who, everything=everything, kill=True)
        if queued := [call for call in calls if call.waits]:
            log.warning(
                "%d queued calls in threads, such as %s, are dropped, because %s has stopped. Await them where you queue them, or "
                "raise exit_deadline_s. If they may run beside the next owner, queue them with the executor's own `submit`",
                len(queued),
                queued[0].name(),
                who,
            )
        for call in calls:
            call.leave(but=self)
            if not call.runs:
                continue
            log.warning(
                "%s still runs in a thread, although %s has stopped (%s). A thread cannot be stopped, so it may act beside "
                "later work or the next owner. Let it check a threading.Event that you set in a `finally` block, or use a plain "
                "`def` loop, job or function of a pool, which runs in a process that can be killed",
                call.name(),
                who,
                f"it was waited for {deadline_s:g} s" if overdue else "its node no longer holds its lease",
            )
        for call in queued:
            call.release()  # if it is held, so that its future fails

    def end(self, kernel: Kernel, log: SubjectLogger, who: str, then: Callable[[], None]) -> None:
        """For a part: stop the commands, and call `then` when nothing is left, or the exit deadline has passed."""

        def look() -> None:
            self.stop(kernel, log, who)
            if not self.awaited:
                self.changed = None
                timer.cancel()
                then()

        def give_up() -> None:
            self.abandon(kernel, log, who, overdue=True)
            look()

        self.done = True
        self.stop(kernel, log, who)
        if self.awaited:
            self.changed, timer = look, kernel.clock.call_later(kernel.config.exit_deadline_s, give_up)
        else:
            then()

    def _ended(self, commands: Commands, log: SafeLogger, who: str, *, for_pause: bool = False) -> None:
        del self._ending[commands]
        stopped, commands.stopped = commands.stopped, []
        for program, interrupted in dict.fromkeys(stopped):
            if for_pause:
                text = "the command %r of %s was killed, because its node waits for the store, and a command cannot wait"
                log.warning(text, program, who)
                continue
            (log.info if interrupted else log.warning)(
                "the command %r was ended, because %s has started it, and has stopped. If other code still needs it, start it "
                "in a task of no owner: `asyncio.create_task(start(), context=contextvars.Context())`. Otherwise you can "
                "end it and wait for it yourself, in a `finally` block or in `terminate` [advice]",
                program,
                who,
            )
        if self.changed is not None:
            self.changed()


PART: ContextVar[Offshoots | None] = ContextVar("quorate_part", default=None)
"""Set it in the task of a job's run or a pool's work."""

_NEW_SET = threading.Lock()


async def end_part(part: Offshoots, who: str) -> None:
    """Call `Offshoots.end` for a part of the running code's process, and wait for it."""
    if (owner := cast("Owner | None", DEPENDENTS.get())) is not None:
        ended = asyncio.Event()
        owner.end_part(part, who, ended.set)
        await ended.wait()


def current_homes() -> list[Offshoots]:
    """To which an offshoot of the code that runs on the loop belongs: its gated process, then its part, and then its watchers."""
    if (owner := cast("Owner | None", DEPENDENTS.get())) is None:
        return _watched_homes()
    parts = [] if (part := PART.get()) is None else [part]
    return [owner.offshoots(), *parts, *_watched_homes()]


def _watched_homes() -> list[Offshoots]:
    watchers = watchers_of(asyncio._get_running_loop())
    return [home for watcher in watchers if (home := watcher.offshoots()) is not None]


class ThreadCall:
    """One call of a function in a pool of threads. It stays in its `homes` until the function has ended, or can no longer begin.

    Its future tells of that, unless it is cancelled. Then each side sets its own flag before it reads the other's, so one notices.
    A call that is held gives up its place in the queue, and gets a new one at its `release`. It must not wait in a thread, which the
    store may need to reconnect.
    """

    __slots__ = (
        "_begun",
        "_cancelled",
        "_finished",
        "_function",
        "_is_held",
        "_loop",
        "_place",
        "_queue",
        "abandoned",
        "future",
        "homes",
        "of_process",
        "pid",
        "watchers",
    )

    def __init__(
        self, loop: asyncio.AbstractEventLoop, function: Callable[..., Any], homes: list[Offshoots]
    ) -> None:
        self._loop, self._function, self.homes, self.pid = loop, function, homes, os.getpid()
        self._begun = self._finished = self._cancelled = self.abandoned = False
        self._is_held = False
        self._queue: Callable[[], None] | None = None  # if it can be held
        self._place: list[None] = []  # whoever empties it decides whether the call begins or is held
        self.future: asyncio.Future[Any] | None = None  # while it is pending
        self.of_process = DEPENDENTS.get() is not None  # and not only of a block
        self.watchers = WATCHERS.get()  # `run_in_executor` passes no context on

    def __call__(self, *args: Any) -> Any:
        self._begun = True
        outer, _THREAD.call = _THREAD.call, self
        patches = Patches()
        try:
            for needed in (_hook_popen, ORM_WATCH):  # the thread may outlive its node
                patches.share(needed, if_applied=True)
            if self.abandoned:
                raise RuntimeError(
                    "the function was not called, because the code that has queued it has stopped"
                )
            return None if self._cancelled else self._function(*args)
        finally:
            patches.undo()
            _THREAD.call, self._finished = outer, True
            self._function = (
                object  # the function has a copy of the owner's context, and a command keeps this call
            )
            if self._cancelled:
                with suppress(RuntimeError):  # the loop is closed
                    self._loop.call_soon_threadsafe(self.leave)

    def holdable(
        self, run: Callable[..., "asyncio.Future[Any]"], args: tuple[Any, ...]
    ) -> "asyncio.Future[Any]":
        """Queue it with `run`, unless an earlier call is held. Returns a future that outlasts a hold."""
        result = self._loop.create_future()

        def begin(place: list[None]) -> Any:
            try:
                place.pop()
            except IndexError:
                return _HELD
            return self(*args)

        def queue() -> None:
            self._place = [None]
            queued = run(partial(begin, self._place))
            queued.add_done_callback(ended)
            result.add_done_callback(lambda _: queued.cancel())

        def ended(queued: "asyncio.Future[Any]") -> None:
            error = None if queued.cancelled() else queued.exception()
            if queued.cancelled() or result.done():
                result.cancel()
            elif error is not None:
                result.set_exception(error)
            elif queued.result() is not _HELD:
                result.set_result(queued.result())

        self._is_held = self.is_paused and any(one._is_held for one in reversed(self.homes[0].threads))
        if not self._is_held:
            queue()
        self._queue = queue
        return result

    def hold(self) -> None:
        """Keep it from beginning, unless it has begun."""
        with suppress(IndexError):
            self._place.pop()
            self._is_held = True

    def release(self) -> None:
        was_held, self._is_held = self._is_held, False
        if was_held and self._queue is not None and self.future is not None and not self.future.done():
            try:
                self._queue()
            except RuntimeError as error:  # the executor was shut down
                self.future.set_exception(error)

    def follow(self, future: "asyncio.Future[Any]") -> None:
        self.future = future
        future.add_done_callback(self._done)

    @property
    def is_paused(self) -> bool:
        return any(home.is_paused for home in self.homes)

    @property
    def waits(self) -> bool:
        return not (self._begun or self._cancelled)

    @property
    def runs(self) -> bool:
        return self._begun and not self._finished

    def leave(self, but: Offshoots | None = None) -> None:
        """Leave its homes, and tell all but one of them."""
        left = [home for home in self.homes if self in home.threads]
        for home in left:
            del home.threads[self]
        for home in left:
            if home is not but and home.changed is not None:
                home.changed()

    def name(self) -> str:
        """The name of the user's function, without the wrappers of asyncio and asgiref."""
        function: Any = self._function
        while isinstance(function, partial):
            if function.func is borrowing:
                function = function.args[1]
                continue
            runs = isinstance(getattr(function.func, "__self__", None), Context) and function.args
            function = function.args[0] if runs else function.func
        if getattr(function, "__module__", None) == "asgiref.sync":
            function = getattr(getattr(function, "__self__", None), "func", function)
        return str(getattr(function, "__qualname__", type(function).__qualname__))

    def _done(self, future: "asyncio.Future[Any]") -> None:
        self._cancelled = True
        self.future = self._queue = None
        self.watchers = ()
        if self._finished or not self._begun:
            self.leave()


class _Thread(threading.local):
    call: ThreadCall | None = None

    def own_call(self) -> ThreadCall | None:
        """None in a fork of the thread, which may be the worker of a pool that all owners share."""
        return self.call if self.call is not None and self.call.pid == os.getpid() else None


_THREAD = _Thread()
current_thread_call = _THREAD.own_call


def current_work() -> object:
    """What stands for the job's run, the pool's work, the message or the process to which the running code belongs. None for other code."""
    call = _THREAD.own_call()
    found = (
        PART.get(),
        CALL_CONTEXT.get(),
        call if call and call.of_process else None,
        CURRENT_PID.get(),
        borrowing_work(),
    )
    return next((one for one in found if one is not None), None)


ORM_WATCH = Watch(lambda: True if in_child() else current_work())


def watch_orm(kernel: Kernel, patches: Patches) -> None:
    """Look after Django's connections in the threads of all processes of a node, gated or not."""
    patches.share(ORM_WATCH)
    if hasattr(kernel.loop, "__dict__"):
        patches.wrap(kernel.loop, "run_in_executor", partial(_run_borrowing, kernel))


def _run_borrowing(
    kernel: Kernel, run: Callable[..., Any], executor: Any, func: Callable[..., Any], *args: Any
) -> Any:
    """The only thread of an executor keeps its connection, because all its callers may count on that."""
    pid, threads = CURRENT_PID.get(), executor or getattr(kernel.loop, "_default_executor", None)
    if pid is None or getattr(threads, "_max_workers", None) == 1 or not _is_threaded(executor, func):
        return run(executor, func, *args)
    if (pid.node, pid.creation) != (kernel.name, kernel.creation):
        return run(executor, func, *args)
    work = next((one for one in (PART.get(), CALL_CONTEXT.get()) if one is not None and not one.done), None)
    borrower = Borrower(
        process=pid,
        work=pid if work is None else work,
        lives=lambda: kernel.find(pid) is not None,
        works=lambda: work is None or not work.done,
    )
    return run(executor, partial(borrowing, borrower, func), *args)


class Hooks:
    """Takes the place of the methods by which an event loop starts threads and commands."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._reaper: Reaper | None = None
        self._users: set[object] = set()
        # Each is told what all processes of one node start. The key is the node's name and creation.
        self.node_watchers: dict[tuple[str, int], Watcher] = {}
        self._patches = patches = Patches()
        patches.share(_hook_popen)
        if hasattr(loop, "__dict__"):
            patches.attach(loop, "_quorate_hooks", self)
            patches.wrap(loop, "run_in_executor", self._run_in_executor)
            patches.wrap(loop, "subprocess_exec", _start_command)
            patches.wrap(loop, "subprocess_shell", _start_command)
        else:
            SafeLogger("quorate.process").warning(
                "the methods of %s cannot be wrapped, so a stopping object does not wait for its threads. Use the event loop of "
                "asyncio or uvloop [advice]",
                type(loop).__name__,
            )

    @staticmethod
    def of(loop: asyncio.AbstractEventLoop) -> "Hooks | None":
        """Those that are installed on a loop."""
        return getattr(loop, "_quorate_hooks", None)

    @staticmethod
    def reaper_of(loop: asyncio.AbstractEventLoop) -> Reaper:
        if (hooks := Hooks.of(loop)) is None:
            return Reaper(loop)
        hooks._reaper = hooks._reaper or Reaper(loop)
        return hooks._reaper

    @staticmethod
    def install(loop: asyncio.AbstractEventLoop, user: object) -> None:
        """Keep them on a loop until `user` leaves."""
        hooks = Hooks.of(loop) or Hooks(loop)
        hooks._users.add(user)

    @staticmethod
    def leave(loop: asyncio.AbstractEventLoop, user: object) -> None:
        if (hooks := Hooks.of(loop)) is not None:
            hooks._users.discard(user)
            if isinstance(user, Kernel):
                hooks.node_watchers.pop((user.name, user.creation), None)
            if not hooks._users:
                hooks._patches.undo()

    def _run_in_executor(
        self, run: Callable[..., "asyncio.Future[Any]"], executor: Any, func: Callable[..., Any], *args: Any
    ) -> "asyncio.Future[Any]":
        owner = DEPENDENTS.get()
        if (owner is None and not watchers_of(self._loop)) or not _is_threaded(executor, func):
            return run(executor, func, *args)
        homes = current_homes() if owner is not None and owner.loop is self._loop else _watched_homes()
        if not homes:
            return run(executor, func, *args)
        call = ThreadCall(self._loop, func, homes)
        for home in homes:
            home.threads[call] = None
        try:
            if owner is not None and owner.may_pause() and owner.loop is self._loop:
                future = call.holdable(partial(run, executor), args)
            else:
                future = run(executor, call, *args)
        except BaseException:
            call.leave()
            raise
        call.follow(future)
        return future


def _is_threaded(executor: object, function: object) -> bool:
    """Other executors pickle the function. Their processes are shared, and belong to no owner."""
    threads = (
        isinstance(executor, ThreadPoolExecutor) and type(executor).__name__ != "InterpreterPoolExecutor"
    )
    ordinary = getattr(function, "__name__", None) not in _LOOKUPS and not iscoroutinefunction(function)
    return (executor is None or threads) and ordinary


def _sets_of_command() -> dict[Commands, Offshoots]:
    """The sets to which a command of the running code belongs, with their homes. Raises `ChildProcessError` in a thread that was given up."""
    if (call := _THREAD.own_call()) is None:
        homes = current_homes() if asyncio._get_running_loop() is not None else []
    elif call.abandoned:
        raise ChildProcessError(
            "the command was not started, because the owner or the work that has started this thread has stopped"
        )
    elif call.is_paused:
        raise ChildProcessError(
            "the command was not started, because the node of its owner waits for the store"
        )
    else:
        homes = [*call.homes, *_watched_homes()]  # the thread may run a loop of its own
    return {one: home for home in homes for one in home.sets(in_thread=call is not None)}


def _interruption() -> Callable[[], bool]:
    """Returns a check whether a stop has found the running code still at work. If not, that code has left its command for later use."""
    if (call := _THREAD.own_call()) is not None:
        return lambda: call.runs
    task = asyncio.current_task()
    return lambda: task is not None and task.cancelling() > 0


@contextmanager
def _starting(sets: dict[Commands, Offshoots]) -> Generator[None]:
    """An owner's command survives a kill of the node, so the next owner has to wait for the lease."""
    started = suspend_proofs() if sets else None
    try:
        yield
    finally:
        if started is not None:
            suspend_proofs(next(iter(sets.values())).has_commands)
            started()


async def _start_command(start: Callable[..., Any], *args: Any, **options: Any) -> Any:
    uses_popen = isinstance(asyncio.get_running_loop(), asyncio.BaseEventLoop)  # uvloop does not
    if sets := {} if uses_popen else _sets_of_command():
        options["env"] = marked(options.get("env"), sets)
    with _starting(sets):
        transport, protocol = await start(*args, **options)
        for one in sets:
            one.add(transport.get_pid(), _interruption())
    return transport, protocol


def _hook_popen(patches: Patches) -> None:
    patches.wrap(Popen, "__init__", _open_command)


def _open_command(init: Callable[..., None], command: "Popen[Any]", /, *args: Any, **options: Any) -> None:
    if (sets := _sets_of_command()) and len(args) <= _ENV_POSITION:
        options["env"] = marked(options.get("env"), sets)
    with _starting(sets):
        init(command, *args, **options)
        for one in sets:
            one.add(command.pid, _interruption())
    if (call := _THREAD.own_call()) is not None and (call.abandoned or call.is_paused):  # during the start
        command.kill()
