"""Runs a plain `def` function of a singleton in a child process. Both sides are here.

The node sends a `Run`. A new child first reports digests of its globals. The child asks for any number of checkpoints,
may report a debugger, and then says how the run has ended. A child whose run has succeeded waits for the next one.

The child of a loop, or of a rare job, is a fresh interpreter. That of a frequent job is forked from the node's template
(`core/children/template.py`), and is stopped after the run. It stays only if the next run follows immediately, if the run has left
something in it, or if the template has refused the job's module, so that it is a fresh interpreter too.
"""

import asyncio
import os
import sys
import threading
import traceback
from collections.abc import Callable
from functools import partial
from inspect import iscoroutinefunction, unwrap
from math import inf
from typing import Any, NamedTuple

from quorate.consensus import NoQuorum, OutcomeUnknown
from quorate.core import Codec, ConfigError, QuorateError, Runtime, Subject, TooLarge
from quorate.core.children.debugged_child import DebuggedChild
from quorate.core.children.guard import EXPIRED
from quorate.core.children.interpreter import Parent, ToParent
from quorate.core.children.leftovers import Leftovers
from quorate.core.children.program import Location, Origin, attribute, end_call, in_child, require_result
from quorate.core.children.read_globals import ReadGlobals, digest_of
from quorate.core.children.template import Fork, ForkParent, Template, Use, serve
from quorate.core.host.debugging import DebugClock
from quorate.core.runtime.ports import Child
from quorate.core.values.exports import name_of_module
from quorate.registry.errors import ClaimLost
from quorate.registry.logs import log_about
from quorate.registry.records.keys import decode_name, encode_name

from .children import ChildFailed, environment_of
from .crontab import local_time
from .schedule import Interrupted, LeaseLapsed, call_job
from .singleton import Singleton

CHECKPOINT, RETURNED, RAISED, TERMINATED = "checkpoint", "returned", "raised", "terminated"
LOADED, DEBUGGED = "loaded", "debugged"
STATE_BYTES = 1 << 20
FREQUENT_S = 60.0  # a job whose runs are at most this far apart does not import its module for each
BUSY_S = 1.0  # and for this one, not even a fork is worth its cost


class Run(NamedTuple):
    """One call of the function. `at` has the time and the zone of a job's run, and is None for a loop. `dev` is the node's."""

    location: Location
    name: bytes
    fence: int
    state: bytes | None
    at: tuple[float, str] | None
    dev: bool = False


class ChildTraceback(Exception):
    """The traceback from a child process, as the cause of `ChildFailed`."""


def require_runnable(function: Any, runtime: Runtime) -> None:
    """Raise `ConfigError` unless a node with this runtime can run a function in a child process."""
    blocks = f"{function.__qualname__} is a plain `def` function, so it runs in a child process"
    if iscoroutinefunction(unwrap(function, stop=iscoroutinefunction)):
        blocks = f"the wrapper that a decorator has put around {blocks}"
    module = sys.modules.get(function.__module__)
    if not runtime.has_children:
        raise ConfigError(
            f"{blocks}. That is not possible on Windows, or in a frozen program. Make it `async def`, or do "
            "not export it here. In development mode (dev=True, or QUORATE_DEV=1), the node starts without it"
        )
    if in_child():
        raise ConfigError(
            f"{blocks}, and this is such a process: a module starts a node when it is imported. Use quorate.start(), or start "
            'the node under `if __name__ == "__main__":`'
        )
    if (getattr(module, "__file__", None) or "<").startswith("<") or _function_of(
        attribute(module, function.__qualname__)
    ) is not function:
        raise ConfigError(
            f"{blocks}, which imports it by its name. Define it under that name at the top level of a file, or make it `async def`"
        )


def _function_of(found: object) -> Any:
    return getattr(found, "_quorate_function", found)


class Worker:
    """The node's side, for one instance of a singleton. `debugged`: the present run has entered a debugger."""

    def __init__(self, server: Singleton[Any], function: Callable[..., object], origin: Origin) -> None:
        self._server = server
        self._node = server.node
        self._function = function
        self._origin = origin
        self._child: Child | None = None
        self._use: Use | None = None
        self._left = ""  # what the last run has left in its fork
        self._told = False
        self._globals = ReadGlobals(function)
        self._loaded: dict[str, bytes] = {}  # the digests of the child's globals after its imports
        self._warned: set[str] = set()
        self.debugged = False

    async def run(self, at: tuple[float, str] | None, *, next_s: float = inf) -> None:
        """Call the function. `next_s` is the time from this call to the next. Raises `ChildFailed` and `Interrupted`."""
        server, host = self._server, self._server._quorate_runtime.host()
        child, self.debugged, frequent = self._child, False, next_s <= FREQUENT_S
        location = Location.of(self._function, self._origin, name_of_module(self._function.__module__))
        if self._use is not None and not frequent:
            self._use.stop()
        if child is None or not child.running:
            child = self._child = await self._start(location, frequent=frequent)
        elif (outdated := self._compare_globals()) is not None:
            raise outdated
        dev = isinstance(self._node.lowlevel.runtime.clock, DebugClock)
        run = Run(location, encode_name(server.name), server.fence, host.last_save().data, at, dev)
        serving = host.children().task(self._serve(child, run))
        try:
            error = await asyncio.shield(serving)
        except BaseException:
            child.stop()
            serving.add_done_callback(self._stopped)
            # A stale import may be what has made a run time out. The run of a held job is cancelled by a move or a stop.
            if (work := server._quorate_runtime.work) is not None and not work.held:
                self._renew(child)
            raise
        if error is not None or not frequent or not (next_s <= BUSY_S or self._is_needed(child, location)):
            child.stop()
        if error is not None:
            self._renew(child)
            raise error

    def _renew(self, failed: Child) -> None:
        if isinstance(failed, Fork):
            self._node.lowlevel.templates.renew(failed)

    def _is_needed(self, child: Child, location: Location) -> bool:
        """Whether the child of a frequent job has to stay for the next run."""
        if isinstance(child, Fork) and not self._left:
            return False
        why = f"it {self._left}" if self._left else self._node.lowlevel.templates.refusal(location)
        if why and not self._told and self._node.lowlevel.runtime.start_child is None:
            self._told = True
            log = log_about(self._node, self._server.name, self._server.fence)
            log.info("the job %s keeps its process between its runs, because %s", self._server.name, why)
        return True

    async def _start(self, location: Location, *, frequent: bool) -> Child:
        server, node, children = self._server, self._node, self._server._quorate_runtime.host().children()
        require_runnable(self._function, node.lowlevel.runtime)
        if self._child is not None:
            await self._child.ended()
        start: Callable[..., Child] = node.lowlevel.runtime.start_child or partial(
            DebuggedChild, clock=node.lowlevel.runtime.clock
        )
        if (
            frequent
            and node.lowlevel.runtime.start_child is None
            and (template := await self._template(location))
        ):
            start = partial(Fork, template=template, clock=node.lowlevel.runtime.clock)
        return children.add(
            start(
                main,
                f"{server.name!r} of {node.name}",
                Subject(node.name, server.name, server.fence).fields(),
                children.lasts_s,
                grace_s=node.lowlevel.kernel.config.exit_deadline_s,
                environment=environment_of(server.name, server.fence),
            )
        )

    async def _template(self, location: Location) -> Template | None:
        """Wait until the node's template can fork the function. None: it never will."""
        node, children = self._node, self._server._quorate_runtime.host().children()
        templates, clock, grace_s = (
            node.lowlevel.templates,
            node.lowlevel.runtime.clock,
            node.lowlevel.kernel.config.exit_deadline_s,
        )
        start = partial(Template, be_template, f"template of {node.name}", grace_s=grace_s, clock=clock)
        while not templates.refusal(location):
            if self._use is None or not self._use.running:
                self._use = children.add(templates.use())
            if (template := templates.ready(location)) is not None:
                return template
            await asyncio.shield(children.task(templates.load(location, start, clock)))
        if self._use is not None:
            self._use.stop()
        return None

    async def _serve(self, child: Child, run: Run) -> Exception | None:
        """Returns why the run has failed. It goes on during a stop, so that `finally` can make a checkpoint."""
        who = f"the process of {self._function.__qualname__}"
        message = await child.exchange(run)
        if message is not None and message[0] == LOADED:
            self._loaded = message[1]
            if (outdated := self._compare_globals()) is not None:
                return outdated
            message = await child.exchange([])
        while message is not None and message[0] in (CHECKPOINT, DEBUGGED):
            self.debugged |= message[0] == DEBUGGED
            message = await child.exchange(
                [] if message[0] == DEBUGGED else await self._checkpoint(message[1])
            )
        if message is None:
            ending = await child.ended()
            if ending.why == EXPIRED and self._server._quorate_runtime.host().children().grace_s():
                return LeaseLapsed(f"{who} {ending}")
            return (Interrupted if ending.cut_short else ChildFailed)(f"{who} {ending}")
        if message[0] == RAISED:
            error = ChildFailed(message[1])
            error.__cause__ = ChildTraceback(f"in {who}:\n{message[2]}")
            return error
        if message[0] == TERMINATED:
            return Interrupted(f"{who} has received SIGTERM")
        self._left = "".join(message[1:2])
        return None

    def _compare_globals(self) -> ChildFailed | None:
        """Returns an error if the child has a value that the node has replaced. Other differences may be caches, or times of import."""
        for name, digest in self._globals.digests().items():
            if self._loaded.get(name, digest) == digest:
                continue
            is_setting = name in self._origin.values and name not in self._globals.assigned
            if is_setting and self._loaded[name] == digest_of(self._origin.values[name]):
                return ChildFailed(
                    f"{self._function.__qualname__} has not run, because it would read an outdated {name}. Its child process "
                    "imports the module again, and does not see what is set under a `__main__` guard or later. Set it at "
                    "import, or use os.environ"
                )
            if name not in self._warned:
                self._warned.add(name)
                log_about(self._node, self._server.name, self._server.fence).warning(
                    "%s reads %s, which has another value in its child process. The child imports the module again, and "
                    "does not see what is set under a `__main__` guard or later. Set it at import, or use os.environ",
                    self._function.__qualname__,
                    name,
                )
        return None

    async def _checkpoint(self, data: bytes) -> list[str]:
        try:
            await self._server.checkpoint(self._node.lowlevel.kernel.codec.decode(data, limited=False))
        except QuorateError as error:
            return [type(error).__name__, error.outcome, str(error)]
        return []

    def _stopped(self, serving: "asyncio.Task[Exception | None]") -> None:
        server, ending = self._server, None if self._child is None else self._child.ending
        log = log_about(self._node, server.name, server.fence)
        error = None if serving.cancelled() or serving.exception() else serving.result()
        if isinstance(error, ChildFailed):
            log.error("%r has failed while it stopped", server.name, exc_info=error)
        elif ending is not None and ending.overdue:
            limit_s = self._node.lowlevel.kernel.config.exit_deadline_s
            log.warning("%r did not end within %g s after SIGTERM, so it was killed", server.name, limit_s)


class Own:
    """What a plain `def` function gets as `own`: the `name` of its singleton, its `fence`, and its `state`.

    `state` is the last checkpoint, of this owner or an earlier one; None if there is none.

    The function's process has the node's environment, directory, `sys.path` and `sys.argv`. Of a script's statements after
    the start of the node, it runs only imports, definitions and constants. A run fails if it would read a number, flag
    or text of its module that the node has replaced. Other small globals that differ get a warning; objects are not compared. To call objects through the result of
    `quorate.start`, assign that result outside of a `__main__` guard.

    A job whose runs are at most a minute apart is imported once, and each run is a fork of that import. If a run may have
    changed the application's globals, or leaves a thread or a process running, the job keeps its process until a run fails.
    Django's connections are closed after each run. In log records, tracebacks and `extra` values that JSON lacks reach the node as text.
    """

    def __init__(
        self, name: object, fence: int, state: Any = None, save: Callable[[object], None] = lambda state: None
    ) -> None:
        self.name = name
        self.fence = fence
        self.state = state
        self._save = save

    def checkpoint(self, state: object) -> None:
        """Block until `state` is durable. It may have up to 1,023 KiB, of the types that need no export.

        Raises `ClaimLost`, `NoQuorum`, `EncodeError` and `TooLarge` (nothing was stored), and `OutcomeUnknown`.
        """
        self._save(state)
        self.state = state


def be_template() -> None:
    """The side of the template."""
    serve(main, lambda found: Leftovers(_function_of(found)).unseen)


def main(parent: ToParent | None = None) -> None:
    """The child's side. A simulation passes its own `parent`."""
    parent = parent or Parent()
    if isinstance(parent, Parent):
        parent.stop_hint = "To end only this job or loop, use `quorate pause`, or SIGKILL"
    run = Run(*parent.receive())
    try:
        function = _function_of(parent.load(Location(*run.location)))
        parent.take_charge()
        parent.ask([LOADED, ReadGlobals(function).digests()])
        leftovers = Leftovers(function) if isinstance(parent, ForkParent) else None
        if run.dev:
            _report_debuggers(parent)
        while True:
            _call(function, run, parent)
            if parent.terminated:  # it has caught the exception, so it may not have finished
                raise SystemExit
            parent.send([RETURNED] if leftovers is None else [RETURNED, leftovers.found()])
            run = Run(*parent.receive())
    except BaseException as error:  # noqa: BLE001 -- whatever the user's function raises
        # The node's SIGTERM follows, and must not interrupt the program's exit handlers.
        terminated = parent.ignore_sigterm()
        if terminated and isinstance(error, SystemExit):
            parent.send([TERMINATED])
        else:
            summary = "".join(traceback.format_exception_only(error)).strip()
            parent.send([RAISED, summary[:1000], traceback.format_exc().rstrip()[-100_000:]])


def _report_debuggers(parent: ToParent) -> None:
    """Tell the node when a run enters a debugger, so that its time limit does not end it."""
    runner = os.getpid(), threading.get_ident()

    def audit(event: str, arguments: object) -> None:
        if event in ("builtins.breakpoint", "pdb.Pdb") and runner == (os.getpid(), threading.get_ident()):
            parent.ask([DEBUGGED])

    sys.addaudithook(audit)


def _call(function: Callable[..., object], run: Run, parent: ToParent) -> None:
    codec, name, process = Codec(), decode_name(run.name), os.getpid()

    def save(state: object) -> None:
        if process != os.getpid():
            raise RuntimeError(
                "a checkpoint can be made only while the function runs, and in its process; nothing was stored"
            )
        data = codec.encode(
            state, "checkpoint", limited=False, failed="cannot be stored, so nothing was stored"
        )
        if len(data) > STATE_BYTES:
            text = f"the checkpoint has {len(data)} bytes, and the limit is {STATE_BYTES}; nothing was stored"
            raise TooLarge(text, size_bytes=len(data), limit_bytes=STATE_BYTES)
        match parent.ask([CHECKPOINT, data]):
            case ["ClaimLost", "no", _]:
                raise ClaimLost(name, run.fence)
            case ["TooLarge", _, text]:
                raise TooLarge(text)
            case [_, outcome, text]:
                raise (NoQuorum if outcome == "no" else OutcomeUnknown)(text)
            case _:
                pass

    own = Own(name, run.fence, None if run.state is None else codec.decode(run.state, limited=False), save)
    try:
        result = function(own) if run.at is None else call_job(function, local_time(*run.at), own)
        require_result(function, result)
    except SystemExit as leaving:
        if leaving.code:
            raise
    finally:
        process = 0
        end_call()
