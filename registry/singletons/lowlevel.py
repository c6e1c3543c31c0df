"""The side of `Singletons` that faces the rest of the library."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import quorate
from quorate.consensus import Store
from quorate.core import ProcessNode, Ref, timeout
from quorate.core.runtime.timers import REPRIEVE_S
from quorate.registry.description import description_of
from quorate.registry.errors import SingletonError
from quorate.registry.grace import end_grace
from quorate.registry.names.registration import Name
from quorate.registry.objects.functions import blocking_function
from quorate.registry.objects.singleton import Singleton, check_singleton, state_types
from quorate.registry.placement.identities import confirmed_identity, displaced
from quorate.registry.questions import CONCURRENCY
from quorate.registry.records.keys import encode_name
from quorate.registry.records.members import Where
from quorate.registry.records.statuses import DrainReport
from quorate.registry.survey import Survey

from .access import Access
from .drain import drain, give_up, needs_drain
from .parts import Get, Parts


class SingletonsLowLevel:
    """`node.singletons.lowlevel`: what the node, its monitoring and its operations need, and applications do not.

    `get` starts the loops, jobs and managers of pools that the node exports. It is None on a node that starts none.
    For `add`, see `Access`.
    """

    def __init__(
        self,
        node: ProcessNode,
        store: Store,
        parts: Parts,
        get: Get | None,
        add: Callable[[Name[Any], float | None], Awaitable[Ref[Any]]],
        *,
        only_calls: bool,
    ) -> None:
        self.parts = parts  # for the harness
        self.access = Access(parts.router, add)  # for the registry
        self.tally = parts.directory.tally  # for monitoring
        self.survey = Survey(parts.host, parts.controller, parts.router.demand)
        self.site = parts.host.site  # for monitoring and operations
        self.storage = parts.storage
        self.stories: Any = (
            None  # see `quorate/operations/stories/`. The node sets it, for the reports of tests
        )
        self._get = get
        self._only_calls = only_calls
        self._node, self._store, self._directory, self._wants = node, store, parts.directory, parts.wants
        self._record, self._host, self._router = parts.record, parts.host, parts.router

    # The node's start and end

    async def start(self) -> None:
        """Run the singletons that are assigned to this node, and offer the states that are parked here.

        Raises `NotASingleton` for an exported class that cannot be started, and `ConfigError` for one whose declared state
        cannot be stored, or for a plain `def` function that cannot run here.
        """
        for kind in self._node.exports.servers().values():
            if issubclass(kind, Singleton):
                check_singleton(kind, self._node.exports)
                for part in state_types(kind):
                    self._node.exports.export(part)
            if description_of(kind).durable:
                self.storage.get()
            if self._only_calls or self._host.site.skips(kind):
                continue
            if function := blocking_function(kind):
                from quorate.registry.objects.blocking import require_runnable

                require_runnable(function, self._node.lowlevel.runtime)
        self.parts.open(self._get)

    def refuse(self, error: Exception) -> None:
        """This node cannot take part in its cluster, so its calls fail with the cause instead of waiting."""
        self._router.refuse(error)

    def begin(self) -> None:
        """Take singletons from now on, unless `drain` was called in the meantime."""
        self._record.draining = False
        self._record.changed()

    async def drain(self, deadline_s: float, *, is_patient: bool) -> DrainReport:
        """See `Singletons.drain`. Unless it `is_patient`, a voter waits only for nodes that are stopping."""
        end_grace(self._host.site.store)
        waited_s = await self._router.demand.sent(deadline_s / 4)
        self._record.drained = True
        self._record.changed()
        return await drain(self._host, self._router.demand, deadline_s - waited_s, is_patient=is_patient)

    async def drain_if_needed(self, deadline_s: float) -> None:
        """`drain`, unless that was done, or there is nothing to hand over.

        It does not wait for a lost store to take what is on disk. A voter waits only for nodes that are stopping, because the
        same program may stop the others next.
        """
        if self._record.drained or not needs_drain(self._host):
            return
        site = self._host.site

        def is_useful() -> bool:
            return site.store.session.valid() or needs_drain(self._host)

        with suppress(TimeoutError):
            async with timeout(site.clock, REPRIEVE_S, is_useful):
                await self.drain(deadline_s, is_patient=False)

    async def give_up(self, limit_s: float | None = None) -> None:
        """Stop what runs here, and start nothing more. The states become checkpoints, or are parked.

        Without `limit_s`, this waits as long as singletons keep stopping, because there may be any number of them.
        """
        end_grace(self._host.site.store)
        await give_up(self._host, limit_s)

    async def stop(self) -> None:
        """Give up what runs here, and stop taking part."""
        await self.give_up()
        await self.parts.close()

    # The node's health

    async def is_known(self) -> bool:
        """Whether the store lists this node as it is now. If not, this waits a moment for that. See `Node.ready`."""
        return await self._record.is_known()

    def why_not_listed(self) -> str:
        """Why the cluster does not count on this node, or "". See `Node.health`."""
        return self._record.why_not_listed()

    async def states_probed(self) -> None:
        """Wait briefly until `why_no_states` has a first result. See `Node.ready`."""
        if (storage := self.storage.made) is not None:
            await storage.probed()

    def why_no_states(self) -> str:
        """Why this node cannot use the database of its states, or "". See `Node.health`."""
        return "" if (storage := self.storage.made) is None else storage.why_not()

    def why_restart(self) -> str:
        """The problem with the database of the states that only a restart can cure, or ""."""
        return "" if (storage := self.storage.made) is None else storage.why_restart()

    def loop_delay_s(self) -> float:
        """By how much the event loop has delayed this service's timer at most, in about the last 10 s."""
        return self.parts.loop_delay_s()

    def stall_s(self) -> float:
        """For how long the event loop has stood just now, if that is enough to end a lease; otherwise 0."""
        return self.parts.stall_s()

    # The command line

    async def ensure_exported(self, name: object, kind: str, where: Where, apart: str | None) -> str | None:
        """`Singletons.ensure`, with the name under which any node exports the class.

        Returns why no node can take the singleton now, or None. Raises as `ensure` does.
        """
        kind = await self._wants.exported(kind)
        want = await self._wants.add(encode_name(name), name, kind, {"where": where, "apart": apart}, None)
        if want.paused:
            return "it is paused"
        members = sorted(self._directory.members.values(), key=lambda member: member.node)
        if any(member.takes(kind, where) for member in members):
            return None
        reasons = [(one.node, one.why_not(kind, where)) for one in members if kind in one.exports]
        return "; ".join(f"{node} {why or 'takes no singletons now'}" for node, why in reasons[:3]) or None

    async def change(self, action: str, name: object) -> None:
        """`pause`, `resume` or `remove` a singleton. Raises `SingletonError`."""
        match action:
            case "pause" | "resume":
                await self._wants.pause(name, None, paused=action == "pause")
            case "remove":
                await self._wants.remove(name, None)
            case _:
                raise SingletonError(f"a singleton cannot {action!r:.100}; use pause, resume, remove")

    def entities_named(self, identity: str, timeout_s: float = 10.0) -> "quorate.Entities[Any]":
        """`Singletons.entities`, with the name under which the entities of a class are stored."""
        return self.storage.get().entities(lambda: identity, self.confirmed_identity, CONCURRENCY, timeout_s)

    async def confirmed_identity(self, name: str) -> str:
        """The name under which the entities of the class `name` are stored, even if this node has just started. Raises `NoQuorum`."""
        exports = self._node.exports
        kind = exports.startable(name)
        names = sorted(one for one, other in exports.servers().items() if other is kind)
        identity = await confirmed_identity(self._store, self._directory, name, names)
        if kind is not None and exports.startable(identity) not in (None, kind):
            raise displaced(name, identity)
        return identity
