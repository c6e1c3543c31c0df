"""Tells which ownership the running code acts for: that of an object, a lock or a registered name."""

from dataclasses import dataclass
from typing import Any

from quorate.core import Pid
from quorate.core.logs import log_fields
from quorate.core.scheduling.call_context import CURRENT_PID
from quorate.core.servers.offshoots import WATCHERS
from quorate.jepsen_like.simulation import Simulation
from quorate.jepsen_like.simulation.program import Program
from quorate.jepsen_like.simulation.threads import CURRENT
from quorate.registry.names.claim import Claim
from quorate.registry.names.sentry import Sentry


@dataclass(frozen=True, slots=True)
class Owner:
    """The sender of a statement, with its real fence. It is a singleton or an entity, or else it `holds` a lock or a name."""

    name: object
    fence: int
    node: object
    holds: bool = False

    def __str__(self) -> str:
        return f"the {'holder' if self.holds else 'owner'} of {self.name} on {self.node} (fence {self.fence})"


class Senders:
    """Those of one run. It remembers claims, because a process may go on after it has lost its name."""

    def __init__(self, program: Program) -> None:
        self._program = program
        self._claims: dict[Pid, dict[bytes, Claim]] = {}

    def current(self, fence: int | None) -> Owner | None:
        """Return the running object. Otherwise, return the claim with this `fence`, or else the innermost one."""
        fields: Any = log_fields() if CURRENT.thread is None else CURRENT.thread.fields
        if "quorate_fence" in fields:
            return Owner(fields["quorate_name"], fields["quorate_fence"], fields["quorate_node"])
        claims = [*_locks(), *self._names()]
        if not claims:
            return None
        claim = next((one for one in claims if one.fence == fence), claims[0])
        return Owner(claim.name, claim.fence, claim.pid.node, holds=True)

    def _names(self) -> list[Claim]:
        """Return the strong claims of the running process, unless it has given them up."""
        pid = CURRENT_PID.get()
        sim: Simulation | None = self._program.stand_ins.get(Simulation)
        if pid is None or sim is None:
            return []
        known = self._claims.setdefault(pid, {})
        for name in filter(sim.ready, sim.names):
            if sim.full(name) == pid.node:
                known.update({one.key: one for one in sim.node(name).registry.claims() if one.pid == pid})
        return [one for one in known.values() if one.scope == "strong" and not one.leaving]


def _locks() -> list[Claim]:
    """Return the claims of the blocks that the running code belongs to, the innermost first."""
    sentries = [one for one in reversed(WATCHERS.get()) if isinstance(one, Sentry)]
    return [one.claim for one in sentries if one.claim is not None]
