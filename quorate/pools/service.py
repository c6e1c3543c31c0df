"""The pools of the cluster, as one node sees them."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from quorate.consensus import Session
from quorate.core import ConfigError, ProcessNode, QuorateError
from quorate.core.runtime.background import BackgroundTasks
from quorate.registry import Singletons

from .declaration import MANAGERS, Declaration, exported_pool, manager_name
from .launcher import serve_backends
from .status import PoolStatus, from_values

if TYPE_CHECKING:
    from .handle import PoolRef
    from .pool import Pool

STATUS_S = 2.0


class Pools:
    """`contacts()` returns the nodes through which a runner joins, and raises `ConfigError` if none can. See `Slots` for `version`."""

    def __init__(
        self,
        node: ProcessNode,
        session: Session,
        singletons: Singletons,
        version: str | None,
        contacts: Callable[[], tuple[str, ...]],
    ) -> None:
        self._node, self._singletons, self._version, self._contacts = node, singletons, version, contacts
        self._session = session
        self._refs: dict[str, tuple[Declaration, PoolRef]] = {}
        self._tasks = BackgroundTasks(node.lowlevel.kernel.loop)
        serve_backends(node, contacts, self._tasks)

    def ref(self, pool: "Pool") -> "PoolRef":
        """See `Node.pool`."""
        from .handle import PoolRef
        from .pool import Pool
        from .slots import Slots

        if not isinstance(pool, Pool):
            raise ConfigError(f"pool() takes the quorate.Pool that the node exports, not {pool!r:.100}")
        if pool.name not in self._refs:
            exported = exported_pool(self._node, pool.name)
            self._contacts()
            slots = Slots(self._node, self._session, self._singletons, exported, self._version)
            self._refs[pool.name] = exported, PoolRef(self._node, slots, partial(self.status, pool.name))
        exported, ref = self._refs[pool.name]
        if exported is not pool and exported != pool:
            raise ConfigError(
                f"{self._node.name} exports another pool with the name {pool.name!r}: use that object, or give this one its own name"
            )
        return ref

    async def status(self, name: str, timeout_s: float = STATUS_S) -> PoolStatus:
        from .manager import Manager

        try:
            manager = self._singletons.ref_of(manager_name(name)).within(timeout_s)
            return from_values(await manager.call(Manager.status))
        except QuorateError as error:
            return PoolStatus(name, last_error=f"its manager has not replied: {error}")

    async def statuses(self, timeout_s: float = STATUS_S) -> list[PoolStatus]:
        """See `Node.pools`."""
        exported = {kind for member in self._singletons.members() for kind in member.exports}
        names = sorted(kind.removeprefix(MANAGERS) for kind in exported if kind.startswith(MANAGERS))
        return list(await asyncio.gather(*(self.status(name, timeout_s) for name in names)))

    def managed_here(self) -> list[PoolStatus]:
        """The pools whose managers run on this node."""
        names = [name for name in self._node.exports.servers() if name.startswith(MANAGERS)]
        if not names:
            return []
        from .manager import Manager

        pids = [pid for name in names if (pid := self._singletons.pid_of(name)) is not None]
        servers = [getattr(self._node.lowlevel.kernel.find(pid), "server", None) for pid in pids]
        return [status for one in servers if isinstance(one, Manager) and (status := one._quorate_status())]

    async def close(self) -> None:
        await self._tasks.close()
