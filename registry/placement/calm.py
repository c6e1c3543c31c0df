"""Says how long a move for balance has to wait. Pure.

* A shard *rests* for `REST_S` after it has moved, or has lost its owner.
* A node is *steady* when it has had its session for a while. That is `settle_s`, or `STEADY_S` after a lost session, and twice as long
  for each further loss within `FORGET_S`. Nothing moves from a steady node to one that is not. An outage leaves none steady, so
  then it delays nothing.

Losses count for the machine, because a node may have another name at each start. A node that has drained has lost nothing.
An empty node closes without a drain, so its end counts only if that node has a loss already.

Each node keeps these tables, so they survive a change of the leader. A node does not know what happened before its start. So it lets all
shards rest that were handed over to their present owners, but takes all machines for reliable.
"""

from collections import OrderedDict
from collections.abc import Callable, Mapping
from math import inf
from typing import NamedTuple

from quorate.registry.records.members import Member

REST_S = 300.0
STEADY_S = 60.0
FORGET_S = 3600.0
LOSSES = 5  # that count, at most
TOGETHER_S = 5.0  # within which the losses of a machine count as one, because it may run many nodes
AT_ONCE = 20_000  # rests that one call forgets: a few milliseconds


class _Session(NamedTuple):
    """That of a node which runs shards, when it was first seen, and from when on it is steady."""

    number: int
    machine: str
    since: float
    steady_at: float
    drains: bool


class _Loss(NamedTuple):
    at: float
    node: str


class Calm:
    """`now` is in seconds and never decreases."""

    def __init__(self, settle_s: float) -> None:
        self._settle_s = settle_s
        self._rests: OrderedDict[bytes, float] = OrderedDict()  # until when, in that order
        self._all_rest_until = -inf
        self._sessions: dict[str, _Session] = {}  # by node
        self._losses: dict[str, list[_Loss]] = {}  # by machine, in order
        self._steady_at: dict[str, float] = {}  # only of nodes that may not be steady yet

    def moved(self, name: bytes, now: float) -> None:
        """A shard was handed over, or has lost its owner."""
        self._rests[name] = now + REST_S
        self._rests.move_to_end(name)

    def removed(self, name: bytes) -> None:
        self._rests.pop(name, None)

    def interrupted(self, now: float) -> None:
        """This node is without a lease, or was until now. An outage is no reason for moves, so all shards rest."""
        self._all_rest_until = now + REST_S

    def rests_until(self, name: bytes) -> float:
        return max(self._rests.get(name, -inf), self._all_rest_until)

    def members_changed(
        self, members: Mapping[str, Member], now: float, had_shards: Callable[[str], bool]
    ) -> None:
        """Call this at each change, because a drain may be short."""
        before, self._sessions = self._sessions, {}
        for node, one in members.items():
            if node in before and before[node].number == one.session:
                self._sessions[node] = before.pop(node)._replace(drains=one.draining)
            elif one.weight > 0 and one.exports:
                self._sessions[node] = _Session(one.session, one.hostname or node, now, now, one.draining)
        for node, ended in before.items():
            losses = self._losses.get(ended.machine, [])
            is_loss = not ended.drains and (had_shards(node) or any(one.node == node for one in losses))
            if is_loss and not (losses and now - losses[-1].at < TOGETHER_S):
                self._losses[ended.machine] = [*losses, _Loss(now, node)][-LOSSES:]
        for node, session in self._sessions.items():
            # A restart may be quicker than the end of the lost session. Later losses do not count for older nodes.
            if now - session.since < TOGETHER_S:
                self._sessions[node] = session._replace(
                    steady_at=session.since + self._wait_s(session.machine)
                )
        self._steady_at = {node: one.steady_at for node, one in self._sessions.items()}
        self._forget_steady(now)

    def closed_to(self, source: str, now: float) -> dict[str, float]:
        """The nodes that get nothing from `source` for balance, and until when."""
        self._forget_steady(now)
        return {} if source in self._steady_at else self._steady_at

    def forget(self, now: float) -> None:
        """Call this periodically."""
        for _ in range(min(AT_ONCE, len(self._rests))):
            if now < next(iter(self._rests.values())):
                break
            self._rests.popitem(last=False)
        for machine, losses in list(self._losses.items()):
            if now - losses[0].at >= FORGET_S:
                del losses[0]
            if not losses:
                del self._losses[machine]

    def _wait_s(self, machine: str) -> float:
        losses = self._losses.get(machine)
        return STEADY_S * (1 << (len(losses) - 1)) if losses else self._settle_s

    def _forget_steady(self, now: float) -> None:
        self._steady_at = {node: at for node, at in self._steady_at.items() if now < at}
