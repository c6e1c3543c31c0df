"""Faults of membership: an operator takes votes from nodes, and gives them to others."""

import asyncio
from abc import abstractmethod

from quorate.consensus import RaftStore, StoreError
from quorate.core import ConfigError
from quorate.jepsen_like.simulation import NodeDied, NodeIsDown

from .injector import FaultInjector


class ChangedVoters(FaultInjector):
    """Asks the leader for a change of the voters, again and again until it is made. The evidence is that change."""

    def aim(self) -> tuple[str, ...]:
        return self.context.pick(self.wanted(), 1, self.fits)

    def fits(self, name: str) -> bool:
        return super().fits(name) and name in self.sim.voters()

    def inject(self) -> None:
        self._asking: asyncio.Future[str] | None = None
        self.act()

    @abstractmethod
    def change(self) -> tuple[str, list[str]] | None:
        """Return the change and its nodes, as for `RaftStore.change_voters`; None if it is not possible now."""

    def is_done(self) -> bool:
        """Whether no further change is wanted."""
        return bool(self.evidence)

    def spare(self) -> str | None:
        """A running node that keeps the log, but has no vote."""
        voters = self.sim.voters()
        return next(
            (name for name in self.sim.keepers if name not in voters and self.context.runs(name)), None
        )

    def act(self) -> None:
        self.observe()
        leader, change = self.sim.leader(), self.change()
        if self._asking is None and not self.is_done() and leader is not None and change is not None:
            action, names = change
            store = self.sim.node(leader).store
            assert isinstance(store, RaftStore)
            asking = store.change_voters(action, [self.sim.full(name) for name in names])
            self._asking = self.sim.start(leader, asking)

    def observe(self) -> None:
        if self._asking is None or not self._asking.done():
            return
        asked, self._asking = self._asking, None
        try:
            self.detail = asked.result()
            self.evidence += 1
        except (ConfigError, StoreError, NodeDied, NodeIsDown) as error:
            self.detail = str(error)

    def undo(self) -> None:
        """Nothing has to be undone: the cluster works with any voters."""
        if self._asking is not None:
            self._asking.cancel()


class ReplacedVoter(ChangedVoters):
    """Gives the vote of a node to one that keeps the log, but has none."""

    def change(self) -> tuple[str, list[str]] | None:
        spare = self.spare()
        return None if spare is None else ("replace", [*self.nodes, spare])


class DemotedVoter(ChangedVoters):
    """Gives a vote to a node that has none, unless there is one too many already. Then takes that of its own node."""

    def change(self) -> tuple[str, list[str]] | None:
        if len(self.sim.voters()) > len(self.sim.founders):
            return "demote", list(self.nodes)
        spare = self.spare()
        return None if spare is None else ("promote", [spare])

    def is_done(self) -> bool:
        return self.nodes[0] not in self.sim.voters()


class RemovedVoter(ChangedVoters):
    """Kills a node, has it removed from the cluster, and starts it again, with the log of its time as a voter."""

    def inject(self) -> None:
        self.context.hold_down(self, self.nodes[0])
        self.sim.kill(self.nodes[0])
        super().inject()

    def change(self) -> tuple[str, list[str]] | None:
        return "remove", list(self.nodes)

    def undo(self) -> None:
        super().undo()
        self.context.let_up(self, self.nodes)
