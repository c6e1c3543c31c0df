"""Compares what fails on this node with the other nodes, by the `Starts` in their member records. See `shards/fitness.py`.

A node lists the keys that fail on it. Another node answers which of those keys it has started since.
If that node has an older version, this one is not ready, so that the deploy stops. The silence of a node proves nothing.

The failure may have been brief, but nothing is balanced while versions differ. So a node that is not ready asks for one shard of
an older node whenever it may be tried again (`placement/controller.py`).
"""

import logging
from collections.abc import Sequence

from quorate.registry.placement.versions import have_one_form, version_order
from quorate.registry.records.keys import (
    PARTITIONS,
    PartitionName,
    decode_name,
    encode_name,
    is_partition,
    partition_named,
)
from quorate.registry.records.members import Member
from quorate.registry.shards.fitness import Regression
from quorate.registry.shards.site import Site

log = logging.getLogger("quorate.registry")


def watch_others(site: Site) -> None:
    """Look out for the keys that fail on other nodes."""
    others = (one for one in site.directory.members.values() if one.node != site.node.name)
    site.fitness.watch(frozenset(key for one in others for key in one.starts.failing))


def compare(site: Site) -> None:
    """Begin and end this node's verdicts, and note its regressions. Call this periodically."""
    fitness, members = site.fitness, site.directory.members
    watch_others(site)
    if (me := members.get(site.node.name)) is None:
        return
    for kind in fitness.suspects():
        _compare_class(site, me, kind)
    for name in fitness.failing_singletons():
        _compare_singleton(site, me, name)
    for kind in fitness.regressions.keys() - fitness.unfit(site.now()):
        _choose_partition(site, me, kind)


def find_regression(site: Site) -> str:
    """Why this node is not ready, or ""."""
    members = site.directory.members
    if (me := members.get(site.node.name)) is None:
        return ""
    for kind, regression in site.fitness.regressions.items():
        for one in members.values():
            if one.suits(kind) and _is_older(one, me):
                return (
                    f"{regression.what} does not start on this node, unlike on those of the older version {one.labels.version!r}. "
                    "This node's log has the error. Fix it, or roll the deploy back"
                )
    return ""


def _compare_class(site: Site, me: Member, kind: str) -> None:
    fitness = site.fitness
    suitable = [one for one in site.directory.members.values() if one.suits(kind)]
    if fitness.judge(kind, site.now(), allows_trial=_allows_trial(me, kind, suitable)):
        text = (
            "several objects of %s do not start on %s, so other nodes run that class for a while, if they can"
        )
        log.error(text, kind, me.node)
        if kind in fitness.regressions:
            _choose_partition(site, me, kind, skip=1)  # the last one may have only bad keys
    # With different state forms, no key can move. But a saved state shows that it has started before.
    is_evident = fitness.refuses_saved_states(kind) and not have_one_form(kind, suitable)
    if any(_is_older(one, me) and (is_evident or _has_passed(one, me, kind)) for one in suitable):
        fitness.regressions.setdefault(kind, Regression(f"the class {kind}"))


def _compare_singleton(site: Site, me: Member, name: bytes) -> None:
    owner = _owner(site, name)
    if owner is None or owner is me or name in site.directory.failures:
        return
    if _is_older(owner, me):
        site.fitness.regressions[site.class_of(name)] = Regression(
            f"the singleton {decode_name(name)!r}", name
        )
    site.fitness.forget_singleton(name)


def _choose_partition(site: Site, me: Member, kind: str, *, skip: int = 0) -> None:
    """Choose a partition of an older node for the next try, beginning at the present one."""
    regression = site.fitness.regressions[kind]
    if regression.shard and not is_partition(regression.shard):
        return
    first = partition_named(regression.shard).number if regression.shard else 0
    for step in range(skip, 2 * PARTITIONS):  # those of entities and those of singletons
        name = encode_name(PartitionName(kind, (first + step) % (2 * PARTITIONS)))
        owner = _owner(site, name)
        if owner is not None and (_is_older(owner, me) or (owner is me and name == regression.shard)):
            regression.shard = name
            return
    regression.shard = b""


def _owner(site: Site, shard: bytes) -> Member | None:
    own = site.directory.owners.get(shard)
    return None if own is None else site.directory.members.get(own.node)


def _allows_trial(me: Member, kind: str, suitable: Sequence[Member]) -> bool:
    """At most half of the nodes are on trial, and those with the lowest names come first."""

    def is_proven_unfit(member: Member) -> bool:
        return any(_has_passed(one, member, kind) for one in suitable)

    before = sum(kind in one.unfit and one.node < me.node and not is_proven_unfit(one) for one in suitable)
    return before < len(suitable) // 2 or is_proven_unfit(me)


def _has_passed(other: Member, suspect: Member, kind: str) -> bool:
    """Whether a key of the class has failed on `suspect`, and has then started well on `other`."""
    return any(of == kind for of, _ in other.starts.passed & suspect.starts.failing)


def _is_older(other: Member, me: Member) -> bool:
    return version_order(other.labels.version) < version_order(me.labels.version)
