"""The gates of the processes that have registered with `on_lost="pause"`.

Such a claim outlasts a gap in the lease, so its process must not act in the gap. The process has one gate for all its pausing claims,
which goes with the last of them. If a claim is lost, the gate closes for good and the process exits. It may not trap that exit,
because the messages that have waited for the owner are ahead of the signal.

Without `on_lost`, a claim pauses if all of its process can wait. That is decided when the lease ends, so until then the process needs no gate.

An object, and a process that an object has started, has a gate already. That follows the same session, and is left alone.
"""

from quorate.consensus import Session
from quorate.consensus.node_session import NodeSession
from quorate.core import Cell, Kernel
from quorate.core.processes.cell import DEPENDENTS, Gate
from quorate.core.scheduling.pause import Pause
from quorate.core.servers.server_cell import ServerCell
from quorate.registry.errors import ClaimLost

from .claim import Claim
from .process_work import ProcessWork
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

    def __init__(self, kernel: Kernel, session: Session, work: ProcessWork) -> None:
        self._kernel = kernel
        self._work = work
        self._session = session

    def follow(self, claim: Claim, asked: RegistrationRequest) -> None:
        """Let a claim that is `kept` pause or not, as its latest registration asks."""
        if asked.on_lost == "pause":
            self._add(claim)
        elif not asked.may_pause:
            self._stop_pausing(claim)

    def decide(self, claim: Claim) -> None:
        """The lease has a gap, or has had one. Let a claim without `on_lost` pause if its process can wait."""
        cell = self._kernel.find(claim.pid)
        if cell is not None and self._can_wait(cell):
            self._add(claim)
        else:
            self._stop_pausing(claim)

    def _can_wait(self, cell: Cell) -> bool:
        """Whether its exit would end nothing that goes on in a pause, and release nothing. A function is a loop, so it never waits."""
        if not isinstance(cell, ServerCell) or cell.has_terminate() or cell.trapping:
            return False
        linked = map(self._kernel.find, cell.links or ())
        return all(one is not None and one.trapping for one in linked) and self._work.can_wait(cell.pid)

    def _stop_pausing(self, claim: Claim) -> None:
        if claim.pauses:
            claim.set_pauses(False)
            self.remove(claim)

    def _add(self, claim: Claim) -> None:
        session, cell = self._session, self._kernel.find(claim.pid)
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
