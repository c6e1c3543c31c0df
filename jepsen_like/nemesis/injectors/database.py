"""Faults of the database that keeps the log: away, slow, in doubt, not writable, or replaced by another server."""

from quorate.jepsen_like.losses import LOG_LOST
from quorate.jepsen_like.simulation.database import Trouble, TroubleKind

from .injector import FaultInjector

TROUBLES: dict[str, TroubleKind] = {
    "database-away": "refusing",
    "database-refusing": "refusing",
    "database-silent": "silent",
    "database-cut": "silent",
    "database-cut-leader": "silent",
    "database-slow": "slow",
    "database-slow-one": "slow",
    "database-lost-reply": "lost-reply",
    "database-late": "late",
    "database-read-only": "read-only",
    "database-full": "full",
}
LATE_SHARE = 0.15  # of the statements, so that others overtake them
AWAY, BACK = (
    0.45,
    0.7,
)  # of a late expiry: when the node is admitted again, and when the expiry arrives at the latest


class DatabaseTrouble(FaultInjector):
    """Gives some nodes, or all, a `Trouble` with the database. The evidence is how often it has struck."""

    def aim(self) -> tuple[str, ...]:
        return super().aim() if self.fault.nodes else self.sim.names

    def inject(self) -> None:
        kind, amount = TROUBLES[self.fault.kind], max(0.0, self.fault.amount)
        share = {"lost-reply": amount, "late": LATE_SHARE}.get(kind, 1.0)
        self._trouble = self.sim.database.trouble(kind, nodes=self.nodes, share=share, delay_s=amount)

    def observe(self) -> None:
        self.evidence = self._trouble.hits
        self.detail = f"{self.evidence} statements, replies or notifications hit"
        self.possible = self.evidence > 0  # another trouble may have stopped all statements

    def undo(self) -> None:
        self._trouble.end()


class LateExpiry(FaultInjector):
    """Refuses a node until the others want to end its session, and holds their writes until it has a lease again.

    From then on, it cannot read, and so does not learn what those writes have done. That concerns all nodes.
    """

    def aim(self) -> tuple[str, ...]:
        (self._victim,) = self.context.pick(self.wanted(), 1, self.fits)
        return self.sim.names

    def inject(self) -> None:
        others = [name for name in self.nodes if name != self._victim]
        self._refusal = self.sim.database.trouble("refusing", nodes=[self._victim])
        self._hold = self.sim.database.trouble("silent", nodes=others, calls=["append"])
        self._troubles: list[Trouble] = [self._refusal, self._hold]

    def act(self) -> None:
        sim, passed_s = self.sim, self.sim.now - self.began_s
        if passed_s < AWAY * self.fault.for_s or self._hold.over:
            return
        self._refusal.end()
        is_back = sim.ready(self._victim) and sim.node(self._victim).store.status().session
        if is_back or passed_s >= BACK * self.fault.for_s:
            self._troubles.append(sim.database.trouble("silent", nodes=[self._victim], calls=["read"]))
            self._hold.end()

    def observe(self) -> None:
        self.evidence = sum(trouble.hits for trouble in self._troubles)
        self.detail = f"{self._victim} was refused {self._refusal.hits} times, and {self._hold.hits} writes of others held"
        self.possible = self.evidence > 0

    def undo(self) -> None:
        for trouble in self._troubles:
            trouble.end()


class NewServer(FaultInjector):
    """Restarts the database, or promotes a standby that lags. That concerns all nodes.

    If the fault names nodes, they hear nothing until its end, while the others use the new server. Otherwise, all are refused.
    """

    def aim(self) -> tuple[str, ...]:
        return self.sim.names

    def inject(self) -> None:
        database, cut = self.sim.database, self.fault.nodes
        self._trouble = database.trouble("silent", nodes=cut) if cut else database.trouble("refusing")
        self.possible, self.evidence = True, 1
        if self.fault.kind.startswith("database-restart"):
            database.restart()
            self.detail = "a new server, which has lost nothing"
        else:
            loss = database.fail_over(lost_s=max(0.0, self.fault.amount))
            rows = len(loss.rows) + loss.state_rows
            self.context.note(LOG_LOST, {"since_s": loss.since_s, "rows": rows, "exact": True})
            self.detail = (
                f"a new server, which lacks {len(loss.rows)} rows of the log and {loss.state_rows} of states"
            )
        self.sim.trace.event(self.sim.now, self.detail)

    def observe(self) -> None:
        """The evidence is complete after `inject`."""

    def undo(self) -> None:
        self._trouble.end()
