"""A cluster that runs elsewhere, with one agent on this computer for each of its nodes.

The `machines` are the agents, so the workload hears only of their starts and deaths. Faults hit the remote nodes.
"""

import asyncio
import secrets
from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace

from quorate.core import ConfigError
from quorate.jepsen_like.real.agent import ATTACHED, Setup
from quorate.jepsen_like.real.cluster import LOOK_S, RealCluster
from quorate.jepsen_like.real.errors import HarnessError
from quorate.jepsen_like.real.layout import Layout
from quorate.jepsen_like.real.networks.backend import Backend
from quorate.jepsen_like.real.spec import RealSpec

from .hooks import Hooks
from .network import HookNetwork

UP_S = 90.0  # for a node to accept connections


class AttachedCluster(RealCluster):
    """The cluster of a spec with `attach`. Leaving the block undoes all faults, and leaves the nodes running."""

    def __init__(self, spec: RealSpec, kinds: Collection[str] = ()) -> None:
        assert spec.attachment is not None
        self.hooks = Hooks(spec.attachment)
        super().__init__(spec, kinds)
        self.writes = False
        if self.workload.leaves == "planned keys":
            self.key_prefix = f"jepsen-{secrets.token_hex(4)}/"
        self._pids: dict[str, int] = {}  # of the nodes that should run

    def _network(self) -> Backend:
        return HookNetwork(self.hooks)

    def _layout(self) -> Layout:
        names = {short: node.name for short, node in self.hooks.attachment.nodes.items()}
        return replace(super()._layout(), names=names)

    def _settings(self) -> dict[str, str | None]:
        return {}

    def _setup(self, name: str) -> Setup:
        return replace(super()._setup(name), program=(), attached=True)

    async def _build(self) -> None:
        self._stack.push_async_callback(self._undo)
        self.swept += await self.hooks.open()
        await asyncio.gather(*(self.until_up(name) for name in self.spec.names))
        await super()._build()

    async def _until_started(self) -> None:
        await super()._until_started()
        if self.workload.leaves != "fixed keys":
            return
        first = await self.machines[self.spec.names[0]].call("agent.mark_cluster", self.spec.workload)
        if first is not None:
            raise ConfigError(
                f"the cluster has the data of an earlier run of {first}, which {self.spec.workload} would take for "
                f"errors: start the cluster with empty data directories (the key {ATTACHED.decode()} marks it). "
                "That loses all its singletons and states"
            )

    async def _undo(self) -> None:
        try:
            await self.hooks.close()
        except HarnessError as error:
            self.doubts.append(str(error))

    async def collect(self) -> dict[str, str]:
        logs = {f"{name}.client": text for name, text in (await super().collect()).items()}
        for name in self.spec.names:
            try:
                if name in self._pids:
                    await self.pid(name)
                if "logs" in self.hooks.attachment.hooks:
                    logs[name] = await self.hooks.run("logs", name)
            except HarnessError as error:
                self.doubts.append(str(error))
        return logs

    # -- the remote nodes ----------------------------------------------------------------------------------

    async def pid(self, name: str) -> int:
        """Return the id of the process of a node that should run, or 0. If it has changed, that is a finding."""
        pid = await self.hooks.number("pid", name)
        if self._pids.get(name, pid) != pid:
            self.findings.append(
                f"process {self._pids[name]} of {name} exited before {self.context.now:.3f} s, and no fault explains it"
            )
        self._pids[name] = pid
        return pid

    async def end(self, name: str, hook: str) -> bool:
        """Run the hook kill or stop, and return whether the node's process was there before and is gone now."""
        before = await self.pid(name)
        del self._pids[name]
        await self.hooks.run(hook, name)
        return before != 0 and await self.hooks.number("pid", name) != before  # a supervisor may restart it

    async def start(self, name: str) -> None:
        await self.hooks.run("start", name)
        await self.until_up(name)

    async def until_up(self, name: str) -> None:
        """Wait until a node accepts connections, and note its process. Raises `HarnessError`."""
        address = self.network.address(name)
        try:
            async with asyncio.timeout(UP_S):
                while not await _accepts(address.host, address.port):  # noqa: ASYNC110 - there is no event
                    await asyncio.sleep(4 * LOOK_S)
        except TimeoutError:
            raise HarnessError(f"{name} accepted no connection at {address} within {UP_S:g} s.") from None
        if "pid" in self.hooks.attachment.hooks and not await self.pid(name):
            raise HarnessError(f"{name} accepts connections at {address}, but the hook pid finds no process.")


async def _accepts(host: str, port: int) -> bool:
    with suppress(OSError):
        _, writer = await asyncio.open_connection(host, port)
        writer.close()
        return True
    return False
