"""Calls the back end of a pool on the node that starts a runner. Both sides are here.

That node has the runner's version, and so its code. If it is gone, the manager's own node lists and stops the runner.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from quorate.core import ConfigError, ProcessNode, QuorateError, current_log, timeout
from quorate.core.processes.calls import Request
from quorate.core.processes.kernel import Kernel
from quorate.core.processes.local_names import node_itself
from quorate.core.runtime.background import BackgroundTasks

from .declaration import Declaration, exported_pool
from .orders import Orders

if TYPE_CHECKING:
    from .manager_machine import Record

LOGGER = "quorate.pools"
SERVICE = "quorate.pool.backend"
PATIENCE_S = 15.0  # for `stop` and `list`
OUTPUT_S = 3.0
TEXT_LIMIT = 4000  # characters of an error, or of the output


class Launcher:
    """The manager's side."""

    def __init__(self, kernel: Kernel, pool: Declaration, group: str) -> None:
        self._kernel, self._pool, self._group = kernel, pool, group
        self._lists = True  # the last `list` has not failed

    async def start(self, record: "Record") -> str:
        """Returns why the runner was not started, or ""."""
        try:
            await self._ask(
                record.starter, self._pool.boot_s, "start", record.id, self._group, record.version
            )
        except QuorateError as error:
            return f"could not be started on {record.starter}: {error}"
        return ""

    async def output(self, record: "Record") -> str:
        with suppress(QuorateError):
            return str(await self._ask(record.starter, OUTPUT_S, "output", record.id))
        return ""

    async def stop(self, id: str, starter: str) -> None:
        await self._ask_any(starter, "stop", id)

    async def list(self, starter: str) -> tuple[str, ...]:
        try:
            ids = tuple(await self._ask_any(starter, "list", self._group))
        except QuorateError as error:
            if self._lists:
                current_log(LOGGER).warning(
                    "the back end of the pool %r cannot list its runners, so one without a record is not stopped, and one that "
                    "exits in its boot is noticed only after boot_s: %s",
                    self._pool.name,
                    error,
                )
            self._lists = False
            raise
        self._lists = True
        return ids

    async def _ask_any(self, starter: str, *request: str) -> Any:
        if starter != self._kernel.name:
            with suppress(QuorateError):
                return await self._ask(starter, PATIENCE_S, *request)
        return await self._ask(self._kernel.name, PATIENCE_S, *request)

    async def _ask(self, node: str, timeout_s: float, *request: str) -> Any:
        arguments = (self._pool.name, timeout_s, *request)
        done, result = await self._kernel.call(node_itself(node), SERVICE, arguments, {}, timeout_s + 1)
        if not done:
            from .errors import PoolError

            raise PoolError(result)
        return result


def serve_backends(
    node: ProcessNode, contacts: Callable[[], tuple[str, ...]], tasks: BackgroundTasks
) -> None:
    """Let managers use the back ends of the pools that a node exports. `contacts()` are for `Orders.cluster`."""

    async def act(name: str, request: list[str]) -> object:
        pool, replace = exported_pool(node, name), node.lowlevel.runtime.replace_backend
        backend = pool.backend if replace is None else replace(pool.backend)
        match request:
            case ["start", id, group, version]:
                from .backend import Launch

                orders = Orders(name, id, version, contacts(), pool.boot_s)
                await backend.start(Launch(id, group, name, version, orders.environment()))
            case ["stop", id]:
                await backend.stop(id)
            case ["list", group]:
                return sorted(map(str, await backend.list(group)))
            case ["output", id]:
                output = getattr(backend, "output", None)
                return "" if output is None else str(await output(id)).strip()[-TEXT_LIMIT:]
            case _:
                raise ConfigError(f"a back end cannot {request!r:.100}")
        return None

    async def answer(request: Request) -> None:
        try:
            name, timeout_s, *rest = request.args
            async with timeout(node.lowlevel.runtime.clock, timeout_s):
                request.reply([True, await act(name, rest)])
        except Exception as error:  # noqa: BLE001 -- whatever the user's back end raises
            text = str(error) or (
                "the back end took too long" if isinstance(error, TimeoutError) else repr(error)
            )
            request.reply([False, text[-TEXT_LIMIT:]])

    node.lowlevel.kernel.services[SERVICE] = lambda request: tasks.start(answer(request))
