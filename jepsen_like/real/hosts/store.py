"""What the harness provides for the coordination store of a real cluster: servers, files and addresses."""

import asyncio
import signal
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path

from quorate.jepsen_like.real.errors import HarnessError
from quorate.jepsen_like.real.networks.backend import Backend

from .processes import ProcessGroup
from .workspace import Workspace

STOP_S = 30.0  # after which a server that is asked to stop is killed


@dataclass(frozen=True, slots=True)
class Site:
    """Where a store is hosted. `stack` is closed when the nodes are gone, and `fail` ends the run with an error."""

    workspace: Workspace
    network: Backend
    stack: AsyncExitStack
    fail: Callable[[BaseException], None]


class StoreHost:
    """Hosts the store of one cluster. This class itself serves the engines whose nodes keep the log.

    The constructors raise `ConfigError` if something is not installed.
    """

    machines: tuple[str, ...] = ()
    """Its machines on the cluster's network."""
    where = ""
    """For people: where the data is, if not on the nodes. It may be known only after `open`."""
    direct = False
    """Whether the nodes reach the data without the cluster's network, so that no cut keeps them from it."""
    proves_deaths = True
    """Whether lock files tell the nodes that a process has ended, so that they wait for no lease."""

    def __init__(self, engine: str) -> None:
        self.engine = engine

    async def open(self, site: Site) -> None:
        """Provide an empty store, until the site's stack is closed. Raises `HarnessError`."""

    def address(self, node: str) -> str:
        """Return the argument `store` for a node. It may contain a password."""
        return self.engine


class Server:
    """A program on a machine of the store. If it exits before `stop`, the run fails with the last line of its log.

    `last_signal` stops it at the end of the run.
    """

    def __init__(
        self, site: Site, machine: str, name: str, last_signal: signal.Signals = signal.SIGKILL
    ) -> None:
        self._site = site
        self._machine = machine
        self._name = name
        self._log = site.workspace.path / f"{name}.server"
        self._running: tuple[ProcessGroup, asyncio.Task[None]] | None = None
        site.stack.push_async_callback(self.stop, last_signal)

    async def start(self, argv: Sequence[str], env: Mapping[str, str | None]) -> None:
        """Returns before the program is ready."""
        assert self._running is None
        workspace, network = self._site.workspace, self._site.network
        command = network.command(self._machine, argv)
        process = await ProcessGroup.start(workspace, command, env=env, log=self._log, cwd="/")
        network.started(self._machine, process.pid)
        self._running = process, asyncio.create_task(self._watch(process))

    async def stop(self, number: signal.Signals) -> None:
        """Send the program a signal, and wait until all its processes are gone."""
        if self._running is None:
            return
        (process, watching), self._running = self._running, None
        watching.cancel()
        process.terminate(number)
        try:
            await asyncio.wait_for(process.wait(), STOP_S)
        except TimeoutError:
            await process.kill()

    async def check(self) -> None:
        """Raise `HarnessError` if it has exited by itself."""
        if self._running is not None and not self._running[0].running:
            raise exit_error(self._name, await self._running[0].wait(), self._log)

    async def _watch(self, process: ProcessGroup) -> None:
        self._site.fail(exit_error(self._name, await process.wait(), self._log))


def server_logs(workspace: Workspace) -> dict[str, str]:
    return {log.stem: log.read_text(errors="replace") for log in sorted(workspace.path.glob("*.server"))}


def exit_error(name: str, code: int, log: Path) -> HarnessError:
    last_line = log.read_text(errors="replace").rstrip().rpartition("\n")[2]
    return HarnessError(f"{name} exited with code {code}: {last_line}")
