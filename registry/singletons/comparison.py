"""Compares what fails on this node with the other nodes, by the `Starts` in their member records. See `shards/fitness.py`.

A node lists the keys that fail on it. Another node answers which of those keys it has started since.
If that node has an older version, this one is not ready, so that the deploy stops. The silence of a node proves nothing.

Nothing is balanced while versions differ, so nothing would confirm the failure later. A node that is not ready therefore asks for
the shard that has failed, whenever it may be tried again (`placement/controller.py`). It need not get it.
"""

import logging
from collections.abc import Sequence

from quorate.registry.placement.versions import have_one_form, version_order
from quorate.registry.records.keys import entities_partition, possible_partitions
from quorate.registry.records.members import Member
from quorate.registry.singletons.shards.fitness import fingerprint
from quorate.registry.singletons.shards.site import Site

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
    fitness.end_unconfirmed(site.now())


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
    if not (grounds := fitness.grounds(kind, site.now())):
        return
    older = [one for one in suitable if _is_older(one, me)]
    passed = {key for one in older for key in one.starts.passed}
    if keys := [key for key in grounds if (kind, fingerprint(kind, key)) in passed]:
        key = min(keys)  # of an entity or of a singleton
        partitions = {entities_partition(kind, key), *possible_partitions(kind, key)}
        fitness.class_regressed(kind, frozenset(partitions))
    elif older and fitness.refuses_saved_states(kind) and not have_one_form(kind, suitable):
        # With different state forms, no key can move. But a saved state shows that it has started before.
        fitness.class_regressed(kind, frozenset())


def _compare_singleton(site: Site, me: Member, name: bytes) -> None:
    owner = _owner(site, name)
    if owner is None or owner is me or name in site.directory.failures:
        return
    if _is_older(owner, me):
        site.fitness.singleton_regressed(site.class_of(name), name, site.now())
    site.fitness.forget_singleton(name)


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
