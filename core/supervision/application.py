"""Applications: process trees that start and stop with their node.

    class Shop(Application):
        async def start(self, node: Node) -> Ref[Supervisor]:
            return await node.start(ShopSupervisor)

    await node.start_application(Shop())

`Applications` keeps the list of those that run on one node. They are started one after the other. When the
node closes, they are stopped in reverse order, each with all its processes, before anything else of the node
is closed. If the `stop` method of one fails, the others are stopped all the same. An application that exits
unexpectedly is always logged. (https://www.erlang.org/doc/apps/kernel/application.html)
"""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Literal, get_args

from quorate.core.errors import ApplicationFailed, ConfigError, QuorateError
from quorate.core.processes.kernel import Kernel
from quorate.core.runtime.background import own_task
from quorate.core.runtime.safe_logger import SafeLogger
from quorate.core.runtime.timers import timeout
from quorate.core.servers.ref import Ref
from quorate.core.values.pid import SHUTDOWN, Down, Exit, MonitorRef, Pid
from quorate.core.values.text import exception_summary, safe_repr

from .supervisor_machine import is_orderly

log = SafeLogger("quorate.application")

Kind = Literal["permanent", "transient", "temporary"]


class Application:
    """One application. A subclass defines how it starts. `name` must be unique on the node (default: the name
    of the class).

    `kind` decides what happens if the application exits without having been stopped. For a "permanent" one
    (the default), the node has failed. For a "transient" one, the same applies unless it exited normally. For
    a "temporary" one, the exit is only logged.
    """

    name: str = ""
    kind: Kind = "permanent"

    async def start(self, node: Any) -> Ref[Any] | Pid:
        """Start the processes and return their root, usually a supervisor. `node` is the node that starts them."""
        raise NotImplementedError(f"{type(self).__qualname__} needs an `async def start(self, node)`")

    async def stop(self, node: Any) -> None:
        """Release everything that is not a process. Called after the root has exited for any reason.

        It has the node's `exit_deadline_s` (5 s) for that.
        """


@dataclass(slots=True)
class _Running:
    application: Application
    pid: Pid | None = None  # None while it is starting
    ref: MonitorRef | None = None
    gone: asyncio.Event = field(default_factory=asyncio.Event)  # set when `stop` has returned
    wanted: bool = True  # False once it is being stopped on purpose


class Applications:
    """The applications of one node. `failed(error)` is called if one has exited that the node cannot do without."""

    def __init__(self, kernel: Kernel, node: object, failed: Callable[[ApplicationFailed], object]) -> None:
        self._kernel = kernel
        self._node = node
        self._failed = failed
        self._running: dict[str, _Running] = {}  # in the order of their start
        self._closing: set[asyncio.Task[None]] = set()  # the running `stop` methods

    def running(self) -> dict[str, Pid]:
        """The root processes of the running applications, in the order of their start."""
        return {name: one.pid for name, one in self._running.items() if one.pid is not None}

    async def start(self, application: Application) -> Pid:
        """Start an application. Raises `ApplicationFailed` from the error that its `start` raised, and
        `ConfigError`.
        """
        name = checked_name(application)
        if name in self._running:
            raise ConfigError(f"the application {name!r} is already running on {self._kernel.name}")
        running = self._running[name] = _Running(application)
        try:
            root = await application.start(self._node)
            pid = root.pid if isinstance(root, Ref) else root
            if not isinstance(pid, Pid) or self._kernel.find(pid) is None:
                raise TypeError(f"start() must return a running process of this node, not {safe_repr(root)}")
        except (Exception, Exit) as error:
            del self._running[name]
            explained = isinstance(
                error, QuorateError
            )  # its text is enough, or a supervisor has logged the cause
            log.error(
                "%s: application %r could not be started: %s",
                self._kernel.name,
                name,
                exception_summary(error),
                exc_info=None if explained else error,
            )
            raise ApplicationFailed(
                f"the application {name!r} could not be started: {exception_summary(error)}", name, error
            ) from error
        except BaseException:
            del self._running[name]
            raise
        running.pid = pid
        running.ref = self._kernel.watch(pid, lambda down: self._ended(name, running, down))
        log.info("%s: application %r has started with the root process %s", self._kernel.name, name, pid)
        return pid

    async def stop(self, name: str) -> None:
        """Stop an application and wait for it. Raises `ConfigError` if there is none of that name.

        If the caller is cancelled while it waits, the application still stops.
        """
        running = self._running.get(name)
        if running is None or running.pid is None:
            raise ConfigError(f"there is no application {name!r} on {self._kernel.name}")
        running.wanted = False
        cell = self._kernel.find(running.pid)
        if cell is not None:
            cell.begin_exit(SHUTDOWN)
        await running.gone.wait()

    async def stop_all(self) -> None:
        """Stop all applications, the last first."""
        for name, running in reversed(list(self._running.items())):
            if running.pid is not None and name in self._running:
                await self.stop(name)
        if self._closing:
            await asyncio.wait(self._closing)

    def _ended(self, name: str, running: _Running, down: Down) -> None:
        del self._running[name]
        application = running.application
        closing = own_task(self._after(application), loop=self._kernel.loop)
        self._closing.add(closing)
        closing.add_done_callback(self._closing.discard)
        closing.add_done_callback(lambda _: running.gone.set())
        if not running.wanted:
            return
        fatal = application.kind == "permanent" or (
            application.kind == "transient" and not is_orderly(down.reason)
        )
        log.log(
            logging.ERROR if fatal else logging.WARNING,
            "%s: application %r has exited: %s%s",
            self._kernel.name,
            name,
            safe_repr(down.reason),
            f"; it is {application.kind}, so the node has failed" if fatal else "",
            extra={
                "quorate": {
                    "event": "application",
                    "application": name,
                    "pid": down.pid,
                    "reason": down.reason,
                    "fatal": fatal,
                }
            },
        )
        if fatal:
            self._failed(
                ApplicationFailed(
                    f"the {application.kind} application {name!r} has exited: {safe_repr(down.reason)}",
                    name,
                    down.reason,
                )
            )

    async def _after(self, application: Application) -> None:
        """Run the application's own `stop`, and log its errors."""
        try:
            async with timeout(self._kernel.clock, self._kernel.config.exit_deadline_s):
                await application.stop(self._node)
        except Exception, Exit, asyncio.CancelledError:
            log.exception(
                "%s: the stop method of application %s failed",
                self._kernel.name,
                type(application).__qualname__,
            )


def checked_name(application: Application) -> str:
    """The name of an application. Raises `ConfigError` for an invalid application or invalid settings."""
    if not isinstance(application, Application):
        raise ConfigError(
            f"{safe_repr(application)} is not an Application; pass an instance, as in applications=[Shop()]"
        )
    if application.kind not in get_args(Kind):
        raise ConfigError(f"kind must be one of {', '.join(get_args(Kind))}, not {application.kind!r}")
    return application.name or type(application).__name__
