"""A node in a thread of its own, for programs without an event loop: Django, Flask, Celery and scripts.

    cluster = quorate.start(exports=[poll, Cart], store="sqlite:///var/lib/app/quorate.db")
    cluster.entity(Cart, "ada").call(Cart.add, "tea")

A `NodeThread` is one node in one process. A `BackgroundNode` survives forks: it has a `NodeThread` for each process that uses it.
In Django's tests, it has a private one for each test instead.
"""

import asyncio
import concurrent.futures.thread  # noqa: F401 -- see `Patches.before_exit`
import encodings.idna  # noqa: F401 -- if the node's thread imported it during a fork, the child would wait for ever
import logging
import os
import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import Context, ContextVar
from typing import Self, Unpack

from quorate.consensus import NoQuorum
from quorate.core import ConfigError
from quorate.core.children.program import may_start_node
from quorate.core.host.fork_guard import FORK_GUARD
from quorate.core.host.internals import CURE, lacking
from quorate.core.host.patches import Patches, ProcessLock, after_threads, free_sigterm, sigterm_is_free
from quorate.core.values.exports import is_pool
from quorate.registry.description import description_of

from . import launchers
from .client import ClientNode, SyncClient
from .configuration.client import client_options
from .configuration.options import MAKES_NODE, NodeOptions, require_seconds
from .loop_thread import Latch, LoopThread
from .monitoring.health import Health
from .node import Node, checked_options, for_worker
from .pools.orders import VARIABLE as RUNNER_VARIABLE

log = logging.getLogger("quorate.node")

DRAIN_S = 10.0
OPEN_S = 60.0  # how long a call waits for the node to open
CLOSE_S = 30.0  # how long a stop waits beyond the drain, so that a blocked event loop cannot keep the process
BRIEF_S = 3.0  # a script that ends so soon after its start has probably forgotten to wait
_FOR_RUNNER = ContextVar("quorate_imports_for_runner", default=False)


class NodeThread:
    """Opens a node on an event loop of its own, and closes it when it fails or is stopped. If `drain_s` is None, it hands nothing over."""

    def __init__(self, node: Node, drain_s: float | None) -> None:
        self.node = node
        self.failure: Exception | None = None
        self.opened = Latch()  # also if that has failed
        self.closed = Latch()
        self.started_at = node.lowlevel.runtime.clock.monotonic()
        self._drain_s = drain_s
        self.rests = Latch()  # it is closed, or stays only for the lock of another thread
        self._stop = asyncio.Event()
        self._stopping = threading.RLock()
        self._stopped = False
        self.loop = LoopThread("quorate node")
        self._life = self.loop.submit(self._live())

    def stop(self) -> None:
        """Drain and close the node, and end the thread. Any other thread may call this, any number of times."""
        self.loop.require_other_thread()
        with self._stopping:
            if self._stopped:
                return
            self._stopped = True
            self.loop.submit(self._ask_to_stop())
            if not self.rests.wait(min((self._drain_s or 0) + CLOSE_S, threading.TIMEOUT_MAX)):
                log.error(
                    "%s has not stopped in time; its event loop may be blocked. Others take over when its session has expired",
                    self.node.name,
                )
            elif self.closed.is_set():
                self.loop.end()
            else:
                after_threads(self._end_after_threads)

    def _end_after_threads(self) -> None:
        if self.closed.wait(CLOSE_S):
            self.loop.end()

    async def _ask_to_stop(self) -> None:
        self._stop.set()

    async def _live(self) -> None:
        serving = asyncio.create_task(self._serve())
        serving.add_done_callback(lambda _: self._stop.set())
        try:
            await self._stop.wait()
            serving.cancel()
            await asyncio.wait([serving])
            if self.opened.is_set():
                await self._close()
        except Exception:
            log.exception("%s has not stopped cleanly", self.node.name)
        finally:
            self.opened.set()
            self.closed.set()
            self.rests.set()

    async def _serve(self) -> None:
        try:
            await self.node.open()
            self.opened.set()
            raise await self.node.failed()
        except Exception as error:
            self.failure = error
            log.exception(
                "the node of quorate.start() has failed, so this process runs no loops, jobs or singletons, and cannot "
                "call any, until it is restarted"
            )

    async def _close(self) -> None:
        try:
            if self.failure is None and self.node.listed and self._drain_s is not None:
                await self.node.drain(self._drain_s)
        finally:
            await self.node.close()


class BackgroundNode(SyncClient):
    """What `start` returns. Any thread may use it, except the node's own, on which `async def` loops and methods run.

    It stays usable after a fork, and so do its references. A process that owns nothing connects at its first call. After
    `stop`, or if the node has failed, calls raise `RuntimeError`. As a context manager, it stops at the end of the block.
    """

    def __init__(self, options: NodeOptions, drain_s: float, *, in_job: bool = False) -> None:
        # A runner, or the child process of a blocking job. Both have to get past the import of the module.
        self._in_job = in_job
        setattr(self, MAKES_NODE, lambda: Node(**self._arguments()))
        self._options = options
        self._drain_s = drain_s
        # By process id. A child keeps those of its parent, because their finalizers would act on the parent's event loop.
        self._threads: dict[int, NodeThread] = {}
        self._lock = ProcessLock()
        self._waited = False
        self._is_exiting = False
        self._stopped = False
        self._owns_when_serving = False
        self._isolates = False  # whether Django's tests get private nodes
        self._isolated = False  # whether they have begun
        self._had_test_environment = False
        if why := lacking(threading, "_register_atexit"):
            raise ConfigError(
                f"{why}, so a node could not hand over at the exit, and none was started. {CURE}"
            )
        self._patches = Patches()
        self._patches.before_exit(self._exit)

    @property
    def owns(self) -> bool:
        """Whether loops, jobs and singletons may run in this process."""
        thread = self._threads.get(os.getpid())
        return thread is not None and thread.node.listed and not thread.closed.is_set()

    def ready(self, *, timeout_s: float = 60.0) -> None:
        """Wait until the node has joined its cluster. Raises what `Node.open` and `Node.ready` raise."""
        if _FOR_RUNNER.get():
            return
        thread = self._opened(timeout_s)
        if thread.failure is not None:
            raise thread.failure
        thread.loop.run(thread.node.ready(timeout_s=timeout_s))

    def health(self) -> Health:
        """Say whether the node works. See `Node.health`."""
        if self._stopped:
            return Health(live=True, ready=False, why="the node is stopped")
        thread = self._here()
        if thread.failure is not None:
            return Health(live=False, ready=False, why=str(thread.failure))

        async def health() -> Health:
            return thread.node.health()

        return thread.loop.run(health())

    def wait(self, timeout_s: float | None = None) -> bool:
        """Wait until the node has stopped, and return False after `timeout_s` seconds. If it has failed, raise the error."""
        self._waited = True
        if self._in_job or (self._stopped and os.getpid() not in self._threads):
            return True
        thread = self._here()
        thread.loop.require_other_thread()
        closed = thread.closed.wait(timeout_s)
        if thread.failure is not None:
            raise thread.failure
        return closed

    def stop(self) -> None:
        """Hand over what runs in this process, and close its node. This also happens at exit."""
        with self._lock():
            thread = self._threads.get(os.getpid())
            if thread is not None:
                thread.loop.require_other_thread()
            self._stopped = True
        if thread is not None:
            thread.stop()
        self._patches.undo()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def _arguments(self) -> NodeOptions:
        return self._options

    def _without_store(self) -> NodeOptions:
        """The arguments that a private node needs."""
        return self._options

    def _begin(self, owns: bool | None, *, only_in_servers: bool = False) -> None:
        """Decide whether this process owns: now, later, or never."""
        self._in_job = not may_start_node() or RUNNER_VARIABLE in os.environ
        if self._in_job:
            return
        if self._isolates and launchers.runs_django_tests():
            self._isolate()
            return
        if owns is False:
            return
        if launchers.will_serve():
            launchers.require_real_threads()  # a hook could only log these
            launchers.require_handover()
        self._owns_when_serving = True
        launchers.when_serving(self._patches, self._own)
        what = launchers.why_no_owner()
        if what is None and only_in_servers and not launchers.is_server():
            what = "no server"
        if what is None or (owns and not launchers.under_uwsgi()):
            self._own()
        else:
            log.info("no loops or jobs run in process %d, because it is %s", os.getpid(), what)

    def _isolate(self) -> None:
        """From now on, use only private nodes."""
        from .private_nodes import TESTS

        if type(self) is BackgroundNode:  # not the node of `quorate.django`
            log.warning(
                "in Django's tests, quorate.start() gives each test an empty store in memory, and runs no loops, jobs or "
                "pools. If a test needs those or the real store, call quorate.start() in its module or in conftest.py. To get "
                "private stores without this warning, use the application quorate.django"
            )
        self._isolated = True
        self._had_test_environment = launchers.has_test_environment()
        self._discard()
        TESTS.include(self._patches, self._discard)

    def _discard(self) -> bool:
        """Stop the node of this process, so that the next call opens another one. Returns whether there was one."""
        with self._lock():
            thread = self._threads.pop(os.getpid(), None)
        if thread is not None:
            thread.stop()
        return thread is not None

    def _own(self) -> None:
        """Start the node that owns, in place of one that has only called so far."""
        with self._lock():
            caller = self._threads.get(os.getpid())
            if self._stopped or self._is_isolated() or (caller is not None and caller.node.listed):
                return
            launchers.require_real_threads()
            launchers.require_safe_threads()
            node = for_worker(Node(**self._arguments()))
            launchers.require_handover(
                [name for name, kind in node.exports.servers().items() if description_of(kind).keeps_changes]
            )
            _Termination.include(self._patches, self)
            self._run(node)
        if caller is not None:
            caller.stop()

    def _run(self, node: Node) -> None:
        self._threads[os.getpid()] = NodeThread(node, self._drain_s)
        # Only now, so that the application's own hooks come first.
        launchers.before_abrupt_exit(self._patches, self.stop)

    def _is_isolated(self) -> bool:
        """An unknown test runner is noticed only when it has set up Django's test environment."""
        if self._isolates and not self._isolated and launchers.has_test_environment():
            log.warning(
                "Django's test environment was set up, so from now on this process uses a private store in memory. It no longer "
                "sees the project's entities, and runs no loops or jobs"
            )
            self._isolate()
        return self._isolated

    def _require_tests(self) -> None:
        """Refuse a call that follows the tests, because its changes would be lost.

        The real store is no way out: a script's call looks like the clean-up of an unknown runner, or like a thread of a test.
        """
        if self._had_test_environment and not launchers.runs_django_tests():
            raise RuntimeError(
                "Django's test environment was torn down, so nothing was sent. A process that has used the private store of "
                "tests never returns to the project's store. Make this call in a new shell or process"
            )

    def _here(self) -> NodeThread:
        thread = self._threads.get(os.getpid())
        in_tests = self._isolated or (self._isolates and launchers.has_test_environment())
        if thread is not None and not in_tests:
            return thread  # without the lock, which a signal handler that raises could leave held
        with self._lock():
            if self._is_isolated() and not self._stopped:
                self._require_tests()
            if os.getpid() not in self._threads:
                if self._stopped:
                    raise RuntimeError("this node is stopped, so nothing was sent")
                if _FOR_RUNNER.get():
                    raise RuntimeError(
                        "the module uses its node when it is imported, which each runner would repeat, so nothing was "
                        'sent. Put that into a function, or under `if __name__ == "__main__":`'
                    )
                Context().run(self._open_here)  # the node must not keep the context of a request
            return self._threads[os.getpid()]

    def _open_here(self) -> None:
        if self._isolates and not self._isolated and launchers.runs_django_tests():
            self._isolate()
        if self._isolated:
            from .private_nodes import PrivateNode

            self._threads[os.getpid()] = NodeThread(PrivateNode(self._without_store()), None)
        elif self._owns_when_serving and launchers.is_uwsgi_worker():
            self._own()  # the application has replaced the hook that would have done it
        else:
            launchers.require_safe_threads()
            self._run(_caller(self._arguments()))

    def _if_running(self) -> tuple[Node, LoopThread] | None:
        thread = self._threads.get(os.getpid())
        return self._running() if thread is not None and thread.opened.is_set() else None

    def _opened(self, timeout_s: float) -> NodeThread:
        thread = self._here()
        if not thread.opened.wait(min(timeout_s, threading.TIMEOUT_MAX)):
            raise NoQuorum(f"{thread.node.name} is still starting after {timeout_s:g} s, so nothing was sent")
        return thread

    def _running(self) -> tuple[Node, LoopThread]:
        thread = self._opened(OPEN_S)
        if (failure := thread.failure) is not None:
            raise RuntimeError(f"this node has failed, so nothing was sent: {failure}") from failure
        if thread.closed.is_set():
            raise RuntimeError("this node is stopped, so nothing was sent")
        return thread.node, thread.loop

    def _warn_if_brief(self) -> None:
        is_script = isinstance(
            signal.getsignal(signal.SIGTERM), _Termination
        )  # servers have their own handler
        has_crashed = hasattr(sys, "last_value")
        if self._waited or self._isolated or not self.owns or not is_script or has_crashed:
            return
        thread = self._here()
        if (
            thread.opened.is_set()
            and thread.node.lowlevel.runtime.clock.monotonic() - thread.started_at > BRIEF_S
        ):
            return
        kinds = [one for one in thread.node.exports.exported if not is_pool(one)]
        if names := [one.__name__ for one in kinds if description_of(one).only_one is not None]:
            log.warning(
                "the program ends just after quorate.start(), so %s may not have run. To keep it running, call wait() on "
                "the result. If it only makes calls, pass owns=False",
                ", ".join(names),
            )

    def _stays_for_threads(self) -> bool:
        if self._is_exiting:
            self._threads[os.getpid()].rests.set()  # those threads may wait for the end of the main one
        return self._is_exiting

    def _exit(self) -> None:
        self._is_exiting = True
        try:
            self._warn_if_brief()
            self.stop()
        except KeyboardInterrupt, SystemExit:  # raised here, it would skip the exit hooks of thread pools
            log.warning("the handover was interrupted; others take over when this node's session has expired")


class _Termination:
    """Stands in for the default action of SIGTERM, which runs no exit hooks: stops the nodes, and then takes that action.

    A handler of the program is never replaced. It decides when the process exits, and requests may need the node until then.
    """

    def __init__(self) -> None:
        self._nodes: list[BackgroundNode] = []
        self._patches = Patches()

    @classmethod
    def include(cls, patches: Patches, node: BackgroundNode) -> None:
        """Stop a node at SIGTERM, until `patches` is undone."""
        if sigterm_is_free() and not launchers.under_uwsgi():
            new = cls()
            new._patches.on_sigterm(new)
        if isinstance(handler := signal.getsignal(signal.SIGTERM), cls):
            FORK_GUARD.install(handler._patches)  # a forked child must not inherit the handler
            handler._nodes.append(node)
            patches.on_undo(lambda: handler._forget(node))

    def _forget(self, node: BackgroundNode) -> None:
        self._nodes = [other for other in self._nodes if other is not node]
        if not self._nodes and threading.current_thread() is threading.main_thread():
            self._patches.undo()

    def __call__(self, *_: object) -> None:
        replaced = signal.getsignal(signal.SIGTERM) is not self
        if replaced:
            return  # a later handler of the program calls the one before it
        free_sigterm(self)
        # The interrupted code may hold a lock that the nodes need, such as that of a log handler, so it has to continue.
        threading.Thread(target=self._end, name="quorate stop").start()

    def _end(self) -> None:
        try:
            for node in self._nodes:
                node.stop()
        finally:
            signal.raise_signal(signal.SIGTERM)
            os._exit(128 + signal.SIGTERM)  # the first process of a container has no default actions


def _caller(options: NodeOptions) -> Node:
    """A node that calls into the cluster of these options. It owns nothing, and has neither their port nor their directory."""
    node = ClientNode(**client_options(options))
    if node.alone or options.get("store") == "memory":
        raise ConfigError(
            "this process runs no singletons, and cannot reach a store in the memory of another one, so nothing was sent. "
            'Pass a database to quorate.start(), such as store="sqlite:///var/lib/app/quorate.db"'
        )
    return node


@contextmanager
def importing_for_runner() -> Iterator[None]:
    """While a runner imports the application, the result of `start` waits for nothing, and refuses calls."""
    token = _FOR_RUNNER.set(True)
    try:
        yield
    finally:
        _FOR_RUNNER.reset(token)


def require_owns(owns: object) -> None:
    """Raises `ConfigError`."""
    if not isinstance(owns, bool | None):
        raise ConfigError(f"owns must be True, False or None, not {owns!r}")


def start(
    *, owns: bool | None = None, drain_s: float = DRAIN_S, **options: Unpack[NodeOptions]
) -> BackgroundNode:
    """Run a node in a thread of its own, and return immediately, also while the store is away.

        cluster = quorate.start(exports=[poll, report, Cart], store=os.environ["DATABASE_URL"])

    `options` are the arguments of `Node`. Invalid ones raise what `Node` raises.
    Later failures are logged, and raised by `ready` and `wait` of the result.

    When the main thread ends, the node hands over what it runs, for at most `drain_s` seconds. If the program has no handler
    for SIGTERM, that signal does the same before it ends the process. A script that only runs jobs calls `wait()`.

    `owns` says whether loops, jobs and singletons may run in this process. By default they may, unless the application is
    being loaded by the master of gunicorn or uWSGI, a reloader, a command of Django, Flask or Celery, or a worker of a process pool.
    Of forked processes, only the workers of gunicorn and uWSGI own. A pool's runner never owns. Every process can make calls.
    Under gevent or eventlet, owning and calling raise `ConfigError`.

    In the tests of a Django project, each test gets a private store in memory, and no loops or jobs run. That does not apply
    if a test module or `conftest.py` calls this function itself. If a script has used a private store, its calls raise
    `RuntimeError` after `teardown_test_environment()`.

    Prefer `flask run --debug` to `app.run(debug=True)`, whose reloader would keep running old jobs. A spawned child of
    `multiprocessing` can call a class of the main script only if the class has a `name=`.
    """
    require_seconds("drain_s", drain_s)
    require_owns(owns)
    node = BackgroundNode(checked_options(options), drain_s)
    node._isolates = not launchers.is_test_code(sys._getframe(1))
    try:
        node._begin(owns)
    except BaseException:
        node.stop()
        raise
    return node
