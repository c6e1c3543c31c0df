"""Judges whether a node can be drained now, and says why. Pure."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from .cluster import CRITICAL, OK, WARNING, Cluster, counted, placed

Check = tuple[str, str]
"""A level, and a sentence."""

_VERDICTS = {CRITICAL: "Do not drain", WARNING: "Look twice before you drain", OK: "It is safe to drain"}


def verdict(cluster: Cluster, node: str, moves: Sequence[Mapping[str, Any]] | None) -> dict[str, Any]:
    """Return the worst `level` of all `checks`, and the `verdict` in words. `moves` are None until they are known."""
    checks = [*_conditions(cluster, node), *_majority(cluster, node), *_singletons(cluster, node, moves)]
    level = next(one for one in _VERDICTS if any(level == one for level, _ in checks))
    return {
        "level": level,
        "verdict": f"{_VERDICTS[level]} {cluster.short(node)}",
        "checks": [{"level": level, "text": text} for level, text in checks],
    }


def _conditions(cluster: Cluster, node: str) -> Iterator[Check]:
    if not cluster.source["session"] or cluster.stalled_s:
        yield CRITICAL, "The cluster cannot write now, so nothing can be handed over."
    if not cluster.works(node):
        yield (
            WARNING,
            f"{cluster.short(node)} is {cluster.state(node)}, so it may not be able to hand anything over.",
        )


def _majority(cluster: Cluster, node: str) -> Iterator[Check]:
    name, voters, members = cluster.short(node), cluster.voters, cluster.facts["members"]
    if cluster.in_database:
        yield OK, f"The store is in a database, so it does not depend on {name}."
        if cluster.unreached(node):
            yield OK, f"{name} cannot be asked from here. To drain it, send SIGTERM to its process."
        return
    if node not in voters:
        yield OK, f"{name} has no vote, so the majority does not depend on it."
        return
    left = [
        one
        for one in voters
        if one != node and cluster.works(one) and not members.get(one, {}).get("stopping")
    ]
    needed = len(voters) // 2 + 1
    remain = f"{len(left)} of {counted(len(voters), 'voter')} would remain, and a majority is {needed}"
    if len(left) < needed:
        yield CRITICAL, f"No majority: {remain}. All singletons would stop when {name} does."
    elif not any(sum(cluster.connected(one, other) for other in left) >= needed for one in left):
        yield CRITICAL, f"No majority: {remain}, but they do not hear each other. All singletons would stop."
    else:
        yield OK, f"A majority remains: {remain}." + " No further voter may fail." * (len(left) == needed)
        if node == cluster.source["leader"]:
            yield OK, f"{name} leads, and would pass that on first."
    behind = [
        one
        for one in left
        if one in cluster.pulses and cluster.pulses[one]["why"] and not members.get(one, {}).get("draining")
    ]
    if behind:
        yield WARNING, f"Not all other voters are ready: {cluster.listed(behind)}."


def _singletons(cluster: Cluster, node: str, moves: Sequence[Mapping[str, Any]] | None) -> Iterator[Check]:
    if moves is None:
        yield WARNING, "The moves are still being worked out."
        return
    if not moves:
        yield OK, f"{cluster.short(node)} owns nothing."
    if stranded := [move for move in moves if not move["to"]]:
        yield CRITICAL, f"{_placed(stranded)} would stop, because no other node can take over."
    going = [move for move in moves if move["to"]]
    if going:
        yield OK, f"{_placed(going)} would move to other nodes."
    if doubtful := [move["to"] for move in going if not cluster.works(move["to"])]:
        yield WARNING, f"Some would go to a suspect node: {cluster.listed(doubtful)}."
    if pinned := sum(move["pinned"] for move in going):
        yield (
            WARNING,
            f"{pinned:,} of them {'is' if pinned == 1 else 'are'} pinned to this node, and would move anyway.",
        )


def _placed(moves: Sequence[Mapping[str, Any]]) -> str:
    return placed(sum(move["count"] for move in moves), sum(move["partitions"] for move in moves))
