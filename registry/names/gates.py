"""The gates of the processes that have registered with `on_lost="pause"`.

Such a claim outlasts a gap in the lease, so its process must not act in the gap. The process has one gate for all its pausing claims,
which goes with the last of them. If a claim is lost, the gate closes for good and the process exits. It may not trap that exit,
because the messages that have waited for the owner are ahead of the signal.

An object, and a process that an object has started, has a gate already. That follows the same session, and is left alone.
"""

from quorate.consensus import Session
from quorate.consensus.node_session import NodeSession
from quorate.core import Cell, Kernel
from quorate.core.processes.cell import DEPENDENTS, Gate
from quorate.core.scheduling.pause import Pause
from quorate.registry.errors import ClaimLost

from .claim import Claim
from .registration import RegistrationRequest


class _NameGate(Gate):
    """Open while the session of `claims` is valid."""

    __slots__ = ("_session", "_session_id", "claims", "is_closed")

    def __init__(self, cell: Cell, session: NodeSession, session_id: int) -> None:
        super().__init__(self._answer, cell.kernel, cell.pid, lambda: session.lasts_s(session_id))
        self._session = session
        self._session_id = session_id
        self.claims: set[Claim] = set()
        self.is_closed = False

    def _answer(self) -> bool | Pause:
        return not self.is_closed and self._session.is_alive(self._session_id)


class Gates:
    """Sets and removes the gates of one node's registered processes."""

    def __init__(self, kernel: Kernel, session: Session) -> None:
        self._kernel = kernel
        self._session = session
        self._has_warned = False

    def follow(self, claim: Claim, asked: RegistrationRequest) -> None:
        """Let a claim that is `kept` pause or not, as its latest registration asks."""
        if asked.on_lost == "pause":
            self._add(claim)
        elif claim.pauses:
            claim.set_pauses(False)
            self.remove(claim)

    def _add(self, claim: Claim) -> None:
        session, cell = self._session, self._kernel.find(claim.pid)
        if not (isinstance(session, NodeSession) and session.grace_s):
            self._warn_of_no_grace(claim)
        if isinstance(session, NodeSession) and cell is not None:
            claim.set_pauses(True)
            if cell.gate is None:
                cell.set_gate(_NameGate(cell, session, claim.session_id))
            if isinstance(cell.gate, _NameGate):
                cell.gate.claims.add(claim)

    def remove(self, claim: Claim) -> None:
        """The claim has ended, or no longer pauses."""
        if not (self._session.id == claim.session_id and self._session.valid()):  # another may have the name
            self.close(claim)
        cell = self._kernel.find(claim.pid)
        if cell is not None and isinstance(gate := cell.gate, _NameGate):
            gate.claims.discard(claim)
            if not gate.claims and not gate.is_closed:
                cell.set_gate(None)

    def close(self, claim: Claim) -> None:
        """The claim is lost. If its process has got a gate for it, end that process."""
        cell = self._kernel.find(claim.pid)
        if cell is not None and isinstance(gate := cell.gate, _NameGate) and claim in gate.claims:
            gate.is_closed = True
            cell.begin_exit(ClaimLost(claim.name, claim.fence))

    def is_waiting_object(self, cell: Cell) -> bool:
        """Whether this is an object on a node with a grace. It waits anyway, and to exit for a name would undo that."""
        group, session = cell.context.get(DEPENDENTS), self._session
        is_object = cell.gate is not None and group is not None and group.pid == cell.pid
        return is_object and isinstance(session, NodeSession) and session.grace_s > 0

    def _warn_of_no_grace(self, claim: Claim) -> None:
        """No error, because a cluster gets its grace node by node."""
        if not self._has_warned and not self._kernel.stopping:
            self._has_warned = True
            self._kernel.limited_log.warning(
                '%r is registered with on_lost="pause", but %s has no grace, so such processes exit when its lease ends. Pass '
                "grace_s to the node. With a SQL store, it takes effect when no node of 0.6.0 is left [advice]",
                claim.name,
                self._kernel.name,
            )
