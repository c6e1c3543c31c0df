"""Collects the `Coverage` of one run from its nodes, simulated or real.

Moves come from the timelines, which all nodes keep, so each is seen several times. Counts come from the node that has run the hooks.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from quorate.core import QuorateError, node_itself
from quorate.node import Node
from quorate.operations.hooks import LOST, SERVICE, node_counts
from quorate.registry.records.keys import WANTS
from quorate.registry.records.timeline import Reason

from .coverage import ClassCoverage, Coverage
from .history import History
from .observers import owning_nodes, site_of

PLANNED = (Reason.PINNED, Reason.DRAINED, Reason.ISOLATED, Reason.UNSUITED, Reason.BALANCED)
UNEXPLAINED = (Reason.EARLIER, Reason.NEW)
ANSWER_S = 1.0


class Move(NamedTuple):
    """A shard has got an owner."""

    shard: str
    fence: int
    kind: str  # the name of its class
    reason: str  # a `Reason`
    created: int  # the revision since which the shard is wanted


def moves_seen(node: Node) -> list[Move]:
    site = site_of(node)
    return [
        Move(shard.hex(), change.fence, site.class_of(shard), change.reason.value, want.create_revision)
        for shard, changes in site.directory.timeline.changes.items()
        if (want := site.store.peek(WANTS + shard).value) is not None
        for change in changes
        if change.node is not None
    ]


def counter_of(node: Node) -> Callable[[], dict[str, Any]]:
    """Return a function that reads the counts of an open node, also after its end."""
    return partial(node_counts, site_of(node), node.registry)


async def ask_counts(node: Node, server: str) -> dict[str, Any]:
    """Return the counts of another node. Raises `QuorateError` if it is down."""
    counts: dict[str, Any] = await node.lowlevel.kernel.call(node_itself(server), SERVICE, (), {}, ANSWER_S)
    return counts


async def sight(node: Node, server: str) -> dict[str, Any]:
    """Return what a real node sees, as JSON. `server` runs the objects of its machine: the node itself, or the user's program."""
    counts = {node.name: counter_of(node)()}
    if server != node.name:
        counts[node.name]["classes"] = {}
        with suppress(QuorateError):
            counts[server] = await ask_counts(node, server)
    return {"owners": sorted(owning_nodes(node)), "moves": moves_seen(node), "counts": counts}


class Sightings:
    """What the nodes of one run have reported so far."""

    def __init__(self) -> None:
        self._moves: dict[tuple[str, int], Move] = {}
        self._counts: dict[tuple[str, int], dict[str, Any]] = {}

    def add_moves(self, moves: Iterable[Sequence[Any]]) -> None:
        """Add each `Move`, which is a list if a real node has sent it."""
        for move in map(Move._make, moves):
            known = self._moves.get((move.shard, move.fence))
            if known is None or known.reason in UNEXPLAINED:
                self._moves[move.shard, move.fence] = move

    def set_counts(self, node: str, start: int, counts: dict[str, Any]) -> None:
        """Replace the counts of one start of a node."""
        self._counts[node, start] = counts

    def coverage(self, history: History) -> Coverage:
        total = Coverage(unknown_calls=sum(pair.outcome not in ("ok", "fail") for pair in history.pairs()))
        for counts in self._counts.values():
            classes = {name: _class_coverage(one) for name, one in counts["classes"].items()}
            total += Coverage(classes, counts["lost_claims"], observed=True)
        owned: set[tuple[str, int]] = set()
        for move in sorted(self._moves.values()):
            # If no node knows why an owner was replaced, none had a session at that time.
            after_outage = move.reason in UNEXPLAINED and (move.shard, move.created) in owned
            owned.add((move.shard, move.created))
            if move.kind not in total.classes:
                continue
            if move.reason in PLANNED:
                total += Coverage({move.kind: ClassCoverage(handoffs=1)})
            elif move.reason == Reason.LOST or after_outage:
                total += Coverage({move.kind: ClassCoverage(takeovers=1)})
        return total


def _class_coverage(counts: dict[str, int]) -> ClassCoverage:
    hooks = {hook: runs for hook, runs in counts.items() if hook != LOST}
    return ClassCoverage(lost_claims=counts[LOST], hooks=hooks)
