"""The template: one process of a node that has imported its frequent jobs, and forks a child for each run. Both sides are here.

    node ── backstop ── guard ── template ── backstop ── guard ── fork ── ...

So a run costs no import, and a job holds no process between its runs. The template runs no job, and needs no lease. Each fork has
a guard of its own, to which the node sends deadlines as to any other (`guard.py`).

A fork would lack the threads of the template, and share its connections and files. So a module whose import leaves any of them is
refused, and its jobs get fresh interpreters. So is one that has an exit handler or reads its fence, and a function whose changes
could not be noticed (`leftovers.py`). Only Linux shows both, and has system libraries that tolerate a fork.
"""

import asyncio
import atexit
import gc
import io
import json
import logging
import os
import select
import signal
import socket
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from importlib import import_module
from inspect import isbuiltin
from typing import Any, NoReturn, cast

from quorate.core.host.fork_guard import FORK_GUARD
from quorate.core.host.internals import lacking
from quorate.core.host.libraries import is_library
from quorate.core.runtime.ports import Clock
from quorate.core.runtime.timers import timeout

from . import guard
from .debugged_child import DebuggedChild
from .guarded_child import PASSED, Ending, Launch, Leased, Starter, unleased
from .interpreter import Parent
from .program import Location, attribute, end_call

REQUESTS = "QUORATE_FORKS"  # in the template's environment: the socket on which it is asked for forks
REQUEST_BYTES, REQUEST_FDS = 256 * 1024, 253  # the latter is Linux's limit
LOAD_S = 60.0  # for one import, during which no other job starts
BURST = 50  # requests for forks, after which the node waits for a reply, so that their socket never fills
_OF_A_JOB = ("QUORATE_OWNER", "QUORATE_FENCE")
_TIDY = ("quorate", "certifi")  # their exit handlers save nothing
REFUSALS = 3  # of modules. Each has cost an import, so then no further module is tried


class Templates:
    """The template of one node. It runs while it has a `Use`, and is replaced if it ends, or refuses a module."""

    def __init__(self) -> None:
        self._template: Template | None = None
        self._uses: set[Use] = set()
        self._loading = asyncio.Lock()
        self._accepted: set[str] = set()  # modules
        self._refused: dict[str, str] = {}
        self._unfit: dict[tuple[str, str], str] = {}  # functions

    def use(self) -> "Use":
        self._uses.add(use := Use(self._release))
        return use

    def refusal(self, location: Location) -> str:
        """Why a function cannot be forked, or ""."""
        if sys.platform != "linux":
            return "only Linux can fork it safely"
        if missing := (lacking(atexit, "_clear", "_run_exitfuncs") or lacking(threading, "_shutdown")):
            return missing
        if why := self._unfit.get((location.module, location.name)):
            return why
        if len(self._refused) >= REFUSALS and location.module not in self._accepted:
            return self._refused.get(location.module) or next(iter(self._refused.values()))
        return self._refused.get(location.module, "")

    def ready(self, location: Location) -> "Template | None":
        """The template, if it can fork this function now. Ask for the fork before the next `await`."""
        template = self._template
        fits = template is not None and template.has(location) and not self.refusal(location)
        return template if fits else None

    def renew(self, failed: "Fork") -> None:
        """After a failed run, the next one gets a new import, which may read a new password or a mended file."""
        if failed.template is self._template:
            self._retire(lambda ending: None)

    async def load(self, location: Location, start: "Callable[[], Template]", clock: Clock) -> None:
        """Try to make the template `ready` for a function. Run it in a task of the node."""
        async with self._loading:
            if not self._uses or self.refusal(location) or self.ready(location):
                return
            template = self._template
            try:
                if template is None or not template.running:
                    template = self._template = start()
                async with timeout(clock, LOAD_S):
                    why, unfit = await template.load(location)
                if unfit:
                    self._unfit[location.module, location.name] = f"it {unfit}"
            except OSError as error:  # also `TimeoutError`
                why = str(error) or f"takes over {LOAD_S:g} s"
            if not why:
                self._accepted.add(location.module)
            elif template is self._template:  # otherwise its last use has stopped it
                self._refused[location.module] = f"the import of {location.module} {why}"
                self._retire(lambda ending: None)

    def _release(self, use: "Use", ended: Callable[[Ending], None]) -> None:
        self._uses.discard(use)
        if self._uses:
            ended(Ending(guard.STOPPED, 0))
        else:
            self._retire(ended)

    def _retire(self, ended: Callable[[Ending], None]) -> None:
        template, self._template = self._template, None
        if template is None:
            ended(Ending(guard.STOPPED, 0))
        else:
            template.retire(ended)


class Use(Leased):
    """A job's share of the template. It is stopped like a child, and the last one ends with the template."""

    def __init__(self, release: "Callable[[Use, Callable[[Ending], None]], None]") -> None:
        super().__init__(unleased, guard.now)
        self._release = release

    def stop(self) -> None:
        if self.running:
            self._stops = True
            self._release(self, self._ended)

    def _order(self, deadline: float, stops: bool) -> None:
        """It has no guard."""


class Template(DebuggedChild):
    """The node's side. The child runs `main()`, which calls `serve`."""

    def __init__(self, main: Callable[[], object], label: str, *, grace_s: float, clock: Clock) -> None:
        self.forks: set[Fork] = set()
        self._loaded: set[tuple[str, str]] = set()
        self._credit = 0  # forks that may be asked for; none during an import, or after a refusal
        self._retired: Callable[[Ending], None] | None = None
        super().__init__(main, label, {}, unleased, grace_s=grace_s, environment={}, clock=clock)

    def has(self, location: Location) -> bool:
        return self.running and self._credit > 0 and (location.module, location.name) in self._loaded

    async def load(self, location: Location) -> tuple[str, str]:
        """Import a function. Returns what the import does that forbids any further fork, and what forbids only its own, or ""."""
        self._credit = 0
        reply = await self.exchange([location])
        if reply is None or reply[0]:
            return "ends its process" if reply is None else str(reply[0]), ""
        self._loaded.add((location.module, location.name))
        self._credit = BURST
        return "", str(reply[1])

    def fork(self, launch: Launch) -> None:
        """Raises `OSError`."""
        self._credit -= 1
        names = {*self._variables, *launch.variables}
        changes = {
            one: launch.variables.get(one)
            for one in names
            if launch.variables.get(one) != self._variables.get(one)
        }
        request = [os.getpid(), launch._replace(command=(), variables={}), changes]
        socket.send_fds(self._requests, [json.dumps(request).encode()], launch.fds)

    def retire(self, ended: Callable[[Ending], None]) -> None:
        """Stop it once its forks have ended, which its guard would end with it."""
        self._retired = ended
        self.forget(None)
        if self.ending is not None:
            ended(self.ending)

    def forget(self, fork: "Fork | None") -> None:
        self.forks -= {fork}
        if self._retired is not None and not self.forks:
            self.stop()

    def _starter(self, launch: Launch) -> Starter:
        self._variables = launch.variables
        self._requests, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._own.enter_context(self._requests).setblocking(False)
        self._lent.enter_context(theirs)
        for one in (self._requests, theirs):
            FORK_GUARD.add(one.fileno())
        variables = {**launch.variables, REQUESTS: str(theirs.fileno())}
        return super()._starter(
            launch._replace(passed=[*launch.passed, theirs.fileno()], variables=variables)
        )

    def _ended(self, ending: Ending) -> None:
        super()._ended(ending)
        if self._retired is not None:
            self._retired(ending)


class Fork(DebuggedChild):
    """An `Interpreter` that a `template` forks. It runs the `main` that the template serves."""

    def __init__(self, *args: Any, template: Template, **options: Any) -> None:
        self.template = template
        super().__init__(*args, **options)

    def _starter(self, launch: Launch) -> Starter:
        self.template.fork(launch)
        self.template.forks.add(self)
        return lambda: self._wait

    def _wait(self) -> None:
        while os.read(self._reports, 4096):  # the backstop holds the pipe until it exits
            pass

    def _ended(self, ending: Ending) -> None:
        super()._ended(ending)
        self.template.forget(self)


# -- in the template, and in its forks -----------------------------------------------------------------------


class ForkParent(Parent):
    """A fork's side."""

    def load(self, location: Location) -> object:
        return attribute(sys.modules[location.module], location.name)


class _TemplateParent(Parent):
    def between_imports(self) -> None:
        """Reap the backstops, and end at a SIGTERM as any child does."""
        _handle({signal.SIGCHLD: _reap, signal.SIGTERM: self._terminate})
        _reap()


def serve(main: Callable[[ForkParent], object], unfit: Callable[[object], str]) -> None:
    """Be the template. Each fork calls `main`. `unfit` says why a loaded function should not be forked."""
    channel = int(os.environ[PASSED].split()[0])
    parent, requests = _TemplateParent(), socket.socket(fileno=int(os.environ.pop(REQUESTS)))
    requests.set_inheritable(False)
    with suppress(ImportError):
        import_module("ctypes")  # for the guards
    own, loaded = _open_files(), set[str]()
    handlers = {
        number: signal.getsignal(number) for number in (signal.SIGCHLD, signal.SIGTERM, signal.SIGINT)
    }
    events = select.poll()
    for fd in (channel, requests.fileno()):
        events.register(fd, select.POLLIN)
    message = parent.receive()  # it may have come with the greeting
    while True:
        location, why = Location(*message[0]), ""
        if location.module not in loaded or attribute(sys.modules[location.module], location.name) is None:
            _handle(handlers)
            why = _load(location, own)
            loaded.add(location.module)
            handlers = {number: signal.getsignal(number) for number in handlers}
            parent.between_imports()
        parent.send([why, "" if why else unfit(attribute(sys.modules[location.module], location.name))])
        # Forks come first, because the node has asked for them before an import that may be refused.
        while requests.fileno() in dict(events.poll()):
            _fork(requests, handlers, main)
        message = parent.receive()


def _load(location: Location, own: dict[str, str]) -> str:
    try:
        with _noticing() as noticed:
            location.load()
        end_call()
    except BaseException as error:  # noqa: BLE001 -- a fresh interpreter reports it
        return f"raises {type(error).__name__}"
    if noticed:
        return noticed[0]
    if not isbuiltin(os.fork):
        return "replaces os.fork, as gevent does"
    for logger in (logging.root, *logging.root.manager.loggerDict.values()):
        for handler in getattr(logger, "handlers", ()):  # a fork replaces them
            handler.close()
    gc.collect()
    gc.freeze()  # a collection in a fork would copy all pages
    if others := [one.name for one in threading.enumerate() if one is not threading.current_thread()]:
        return f"starts the thread {others[0]!r}"
    try:
        if _threads() > 1:  # some libraries, such as NumPy's, stop theirs for a fork
            if not (trial := os.fork()):
                os._exit(0)
            os.waitpid(trial, 0)
        opened = [what for fd, what in _open_files().items() if fd not in own]
        return "starts a thread" if _threads() > 1 else f"leaves {opened[0]} open" if opened else ""
    except OSError as error:
        return f"cannot be checked: {error}"


@contextmanager
def _noticing() -> Iterator[list[str]]:
    """List what an import does that belongs to the process of one job."""
    noticed, register, encode = list[str](), atexit.register, os.environ.encodekey

    def registering(function: Callable[..., object], /, *args: Any, **kwargs: Any) -> Any:
        scope = sys._getframe(1).f_globals
        package = str(scope.get("__name__")).partition(".")[0]
        if package not in _TIDY and not is_library(package, scope.get("__file__")):
            noticed.append(f"registers an exit handler in {scope.get('__name__')}")
        return register(function, *args, **kwargs)

    def encoding(key: str) -> Any:
        if key in _OF_A_JOB:
            noticed.append(f"reads {key}")
        return encode(key)

    cast(Any, atexit).register, os.environ.encodekey = registering, encoding
    try:
        yield noticed
    finally:
        cast(Any, atexit).register, os.environ.encodekey = register, encode


def _close_files() -> None:
    """Close those of a run, as the end of a program does: each before the one to which it writes."""

    def depth(file: io.IOBase) -> int:
        kind = type(file)
        return 0 if kind is io.TextIOWrapper else 3 if kind is io.FileIO else 1 + (kind.__module__ == "_io")

    for file in sorted((one for one in gc.get_objects() if issubclass(type(one), io.IOBase)), key=depth):
        with suppress(Exception):
            file.close()


def _reap(*_: object) -> None:
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _threads() -> int:
    return len(os.listdir("/proc/self/task"))


def _open_files() -> dict[str, str]:
    """What each descriptor leads to."""
    found = {}
    with suppress(OSError):  # then `_threads` fails too
        for fd in os.listdir("/proc/self/fd"):
            with suppress(FileNotFoundError):  # that of the listing
                found[fd] = os.readlink(f"/proc/self/fd/{fd}")
    return found


def _handle(handlers: dict[signal.Signals, Any]) -> None:
    for number, handler in handlers.items():
        signal.signal(number, signal.SIG_DFL if handler is None else handler)


def _fork(
    requests: socket.socket, handlers: dict[signal.Signals, Any], main: Callable[[ForkParent], object]
) -> None:
    data, fds, _, _ = socket.recv_fds(requests, REQUEST_BYTES, REQUEST_FDS)
    if not data:
        sys.exit()
    node, fields, changes = json.loads(data)
    asked = Launch(*fields)
    here = {-1: -1, **dict(zip(asked.fds, fds, strict=True))}
    launch = asked._replace(
        orders=here[asked.orders],
        report=here[asked.report],
        roll=here[asked.roll],
        passed=[here[fd] for fd in asked.passed],
        lifelines=[here[fd] for fd in asked.lifelines],
    )
    try:
        if not os.fork():
            try:
                os.setsid()
                requests.close()
                _GuardOfFork(launch, node, changes, handlers, main).run()
                os._exit(0)
            finally:
                os._exit(1)
    except OSError as error:
        with suppress(OSError):
            os.write(launch.report, b"%s %d\n" % (guard.REFUSED.encode(), error.errno or 0))
    for fd in fds:
        os.close(fd)


class _GuardOfFork(guard.Guard):
    """A guard whose command is `main`. `changes` are for the environment, in which None removes a variable."""

    def __init__(
        self,
        launch: Launch,
        node: int,
        changes: dict[str, str | None],
        handlers: dict[signal.Signals, Any],
        main: Callable[[ForkParent], object],
    ) -> None:
        super().__init__(launch.arguments(node))
        self._changes = {**changes, PASSED: " ".join(map(str, launch.passed))}
        self._handlers = {**handlers, **dict.fromkeys((signal.SIGPIPE, signal.SIGXFSZ), signal.SIG_IGN)}
        self._main = main

    def _execute(self, tripwire: int) -> NoReturn:
        try:
            self._separate(tripwire)
            self._main(ForkParent())
            threading._shutdown()  # type: ignore[attr-defined]  # the end of a program, as in `multiprocessing`
            atexit._run_exitfuncs()
            for stream in (sys.stdout, sys.stderr):
                stream.flush()
            _close_files()
            os._exit(0)
        except Exception:  # noqa: BLE001 -- it must not return into the guard's code
            traceback.print_exc()
        finally:
            os._exit(1)

    def _separate(self, tripwire: int) -> None:
        """Do what `exec` and a new interpreter would."""
        signal.set_wakeup_fd(-1)
        for fd in {*map(int, _open_files())} - {0, 1, 2, tripwire, *self._passed}:
            os.close(fd)
        _handle(self._handlers)
        for name, value in self._changes.items():
            if value is None:
                os.environ.pop(name, None)
            else:
                os.environ[name] = value
        atexit._clear()  # those of the imports are the template's
        if (numpy := sys.modules.get("numpy.random")) is not None:  # `random` does so itself
            numpy.seed()
