"""The node that a command runs for itself, to use a store in a database without reaching any other node.

It has a session and a copy of the store, so it answers the usual operations. It has no port, runs no singletons, is not listed
as a member, and never founds a cluster.
"""

import logging
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

from quorate.consensus import NoQuorum
from quorate.consensus.engines.sql.copying import Renewals, identity_of
from quorate.consensus.engines.sql.follower import NEW_ERA
from quorate.consensus.engines.sql.port import LogDatabase
from quorate.consensus.engines.sql.store import CLIENT, SqlStore
from quorate.core import NoProcess, Pid, RealEntropy, sleep, timeout
from quorate.node import Node
from quorate.operations import inspection
from quorate.operations.operations import SHOWN_SINGLETONS
from quorate.registry.names.listing import first_registered
from quorate.registry.records.keys import is_partition

from .options import Access

READY_S = 90.0  # a new era, and the end of a killed node's session, each take up to one lifetime
PROBLEM_S = 5.0  # for which a database may refuse the session
LOOK_S = 0.05
SHOWN_NAMES = 20


class Observer(Node):
    """Closes `database` with itself."""

    listed = False

    def __init__(self, database: LogDatabase) -> None:
        super().__init__(
            f"{CLIENT}{RealEntropy().token(6).hex()}@127.0.0.1",
            store=database,
            topology="none",
            weight=0,
            join_only=True,
            tune_gc=False,
        )
        self._database = database
        self.lowlevel.admin.add("status", self._status_of_cluster, replace=True)
        self.lowlevel.admin.add("process", self._node_of_process, replace=True)

    async def catch_up(self) -> None:
        """Wait until this node knows the present state. Raises `NoQuorum`.

        If all nodes were killed, none has ended their sessions, and the store still lists them as owners. This node ends them.
        """
        clock, directory = self.lowlevel.runtime.clock, self.singletons.lowlevel.survey.directory
        try:
            async with timeout(clock, READY_S):
                await self._until_ready()
                await self._until_sign_of_life()
                while not directory.up_to_date:
                    await sleep(clock, LOOK_S)
        except TimeoutError:
            raise NoQuorum(f"{self._database.where} could not be read within {READY_S:g} s") from None

    async def _until_ready(self) -> None:
        store = self.store
        assert isinstance(store, SqlStore)
        while not store.session.valid():
            try:
                await self.ready(timeout_s=PROBLEM_S)
            except NoQuorum:
                if store.problem is not None and str(store.problem) != NEW_ERA:
                    raise NoQuorum(store.why_no_majority()) from None

    async def _until_sign_of_life(self) -> None:
        """Return when a node has renewed its session, or none has one."""
        renewals = Renewals()
        while True:
            sessions = await self.store.sessions()
            nodes = [one for one in sessions if not one.holder.startswith(CLIENT)]
            after = self.store.status().applied_index
            if not nodes or renewals.seen(nodes, await self._database.read(after, sessions)):
                return
            await sleep(self.lowlevel.runtime.clock, LOOK_S)

    async def _status_of_cluster(self, _: Any) -> object:
        own, members = self.status(limit=SHOWN_SINGLETONS), [one.node for one in self.members()]
        store, directory = self.store.status(), self.singletons.lowlevel.survey.directory
        stored = {want.kind for name, want in directory.wants.items() if is_partition(name)}
        stored |= directory.released_kinds
        names = await first_registered(self.store, self.lowlevel.kernel.codec, SHOWN_NAMES + 1)
        return {
            "store": {
                "engine": store.engine,
                "where": self._database.where,
                "leader": store.leader if store.leader in members else None,
                "revision": store.revision,
                "keys": store.keys,
            },
            "members": members,
            "singletons": own["singletons"],
            "more_singletons": own["more_singletons"],
            "names": [inspection.listed(one) for one in names[:SHOWN_NAMES]],
            "more_names": len(names) > SHOWN_NAMES,
            "troubles": await self.lowlevel.admin.run("troubles", True),
            "not_exported": sorted(kind for kind in stored if members and not directory.is_exported(kind)),
        }

    async def _node_of_process(self, args: Any) -> object:
        text = str(args[0])
        name = await inspection.name_of_process(self, self.registry, self.singletons, text)
        owner = inspection.owner_of(self, self.registry, self.singletons, name) or inspection.node_in(text)
        if owner is None:
            raise NoProcess(f"the cluster has no name {text!r}. For a process of one node, add --node")
        return {"elsewhere": owner.node if isinstance(owner, Pid) else owner}


@asynccontextmanager
async def observing(access: Access) -> AsyncIterator[Observer]:
    """Run an observer that is up to date. Raises `DatabaseProblem` immediately if the database is away or has no cluster."""
    database = access.database()
    assert database is not None
    try:
        observer = Observer(database)
        await identity_of(database, observer.lowlevel.runtime.clock)
        with _without_logs():
            async with observer:
                await observer.catch_up()
                yield observer
    finally:
        await database.close()


@contextmanager
def _without_logs() -> Iterator[None]:
    """Keep Python from printing the node's warnings into the output of a command, which reports problems itself."""
    log, handler = logging.getLogger("quorate"), logging.NullHandler()
    log.addHandler(handler)
    try:
        yield
    finally:
        log.removeHandler(handler)
