"""Finds what fails on this node although nodes of an older version run it. Such a node is not ready, so that the deploy stops."""

from itertools import islice

from quorate.registry.placement.exclusions import TRIES
from quorate.registry.placement.versions import version_order
from quorate.registry.records.keys import decode_name
from quorate.registry.shards.site import Site

LOOKED_AT = 100  # singletons that have failed here


def find_regression(site: Site) -> str:
    """Why this node is not ready, or ""."""
    directory = site.directory
    me = directory.members.get(site.node.name)
    if me is None or not (site.fitness.in_doubt or site.failed_starts):
        return ""
    version = version_order(me.labels.version)
    older = {
        one.node: one for one in directory.members.values() if version_order(one.labels.version) < version
    }
    for kind in site.fitness.in_doubt:
        for member in older.values():
            if member.suits(kind) and kind not in member.unfit:
                return _why(f"the class {kind}", member.labels.version)
    for name, tries in islice(site.failed_starts.items(), LOOKED_AT):
        own = directory.owners.get(name)
        if tries >= TRIES and own is not None and own.node in older and name not in directory.failures:
            return _why(f"the singleton {decode_name(name)!r}", older[own.node].labels.version)
    return ""


def _why(what: str, version: str) -> str:
    return (
        f"{what} does not start on this node, unlike on those of the older version {version!r}. "
        "This node's log has the error. Fix it, or roll the deploy back"
    )
