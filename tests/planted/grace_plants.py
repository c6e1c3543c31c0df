"""Bugs in the grace: a node that has waited for the store goes on too early, or with too much.

Each plant comes with a check that holds only without it, for `test_plants.py`.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Any
from unittest.mock import patch

from quorate.consensus.session_keeper import SessionKeeper
from quorate.core import Process
from quorate.core.scheduling.pause import Pause
from quorate.jepsen_like.simulation import Simulation, simulate
from quorate.registry import Claim, Name, Singleton
from quorate.registry.names.claim import Held
from quorate.registry.names.strong import StrongNames
from quorate.registry.singletons.shards.site import Site

Planted = AbstractContextManager[Any]

OUTAGE_S = 5.0  # longer than a lease


def keepalive_resumes() -> Planted:
    """A confirmed keepalive resumes a session on SQL, as it does on Raft."""
    init, send = SessionKeeper.__init__, SessionKeeper._send_keepalive

    def trusting(self: SessionKeeper, **arguments: Any) -> None:
        init(self, **arguments | {"resumes_in_log": False})

    def often(self: SessionKeeper, now: float) -> None:
        """This store reports no failed keepalive, so the next one would wait for a lifetime."""
        send(self, now)
        self.unanswered(self._last_number)

    return _both(
        patch.object(SessionKeeper, "__init__", trusting),
        patch.object(SessionKeeper, "_send_keepalive", often),
    )


def gate_opens_before_the_confirmation() -> Planted:
    """The objects of a node that waits go on when it asks the store to resume, and not when the store has confirmed that."""
    gate, renew = Site.gate, SessionKeeper._renew
    asking: dict[object, int] = {}  # by node's session: its resumptions when it last asked

    def hopeful(self: SessionKeeper, now: float) -> None:
        renew(self, now)
        if self.session.is_paused:
            asking[self.session] = self.session.resumptions
            self.session._pause.end()

    def early(self: Site, session: int) -> Callable[[], bool | Pause]:
        check, own = gate(self, session), self.store.session
        return lambda: bool(check()) if asking.get(own) == getattr(own, "resumptions", 0) else check()

    return _both(patch.object(SessionKeeper, "_renew", hopeful), patch.object(Site, "gate", early))


def lost_claim_returns() -> Planted:
    """A claim ends only with its session, so it is valid again after a gap in the lease."""
    check_lease = StrongNames._check_lease

    def only_at_the_end(self: StrongNames, held: Held) -> None:
        if self._store.session.id != held.claim.session_id:
            check_lease(self, held)

    def leased(self: Claim) -> bool:
        session = self._session
        return session is None or (session.id == self.session_id and session.valid())

    return _both(
        patch.object(StrongNames, "_check_lease", only_at_the_end), patch.object(Claim, "leased", leased)
    )


@contextmanager
def _both(first: Planted, second: Planted) -> Iterator[None]:
    with first, second:
        yield


async def _outage(sim: Simulation, seconds: float = OUTAGE_S) -> None:
    with sim.database.trouble("refusing"):
        await sim.run_for(seconds)


def only_the_log_resumes_a_session() -> bool:
    async def main() -> bool:
        async with Simulation(nodes=1, store="sql", grace_s=60) as sim:
            await sim.run_for(1)
            with sim.database.trouble("refusing", calls=["append"]):
                await _outage(sim)
                await sim.run_for(5)
                return not sim.node("n1").store.session.valid()

    return simulate(main)


def an_object_waits_for_the_confirmation() -> bool:
    leases: list[bool] = []

    class Stepper(Singleton[None]):
        waits_for_store = True

        async def run(self) -> None:
            while True:
                await asyncio.sleep(0.1)
                leases.append(self.node.store.session.valid())

    async def main() -> bool:
        async with Simulation(nodes=1, store="sql", grace_s=60, exports=[Stepper]) as sim:
            await sim.start("n1", sim.node("n1").singleton(Name(Stepper, "stepper")))
            await sim.run_for(1)
            await _outage(sim)
            return bool(leases) and all(leases)

    return simulate(main)


def a_claim_stays_lost() -> bool:
    async def owner(process: Process) -> None:
        while True:
            await process.receive()

    async def main() -> bool:
        async with Simulation(nodes=1, store="sql", grace_s=60) as sim:
            node = sim.node("n1")

            async def register() -> Claim:
                return await node.registry.register("name", node.spawn(owner), on_lost="notify")

            claim = await sim.start("n1", register())
            await _outage(sim)
            await sim.run_for(5)
            return node.store.session.id == claim.session_id and not claim.valid()

    return simulate(main)
