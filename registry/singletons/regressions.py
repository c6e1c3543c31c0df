"""Compares what fails on this node with the other nodes. If those of an older version run it, this one is not ready, so that the deploy stops."""

from quorate.registry.placement.versions import version_order
from quorate.registry.records.keys import TROUBLES, decode_name
from quorate.registry.records.troubles import START, decode_troubles
from quorate.registry.shards.site import Site


def excuse_bad_keys(site: Site) -> None:
    """End the verdict on a class whose keys also fail on a node that is fit for it."""
    directory, now = site.directory, site.now()
    for kind, keys in site.fitness.unfit(now).items():
        fit = {one.node for one in directory.members.values() if kind not in one.unfit} - {site.node.name}
        failing = [key for key in keys if key in directory.failures and directory.failures[key].node in fit]
        for node in fit:  # entities have no failure records
            item = site.store.peek(TROUBLES + node.encode()).value
            for trouble in decode_troubles(item.value) if item is not None else ():
                if (trouble.kind, trouble.of) == (START, kind):
                    failing += trouble.names
        site.fitness.fail_elsewhere(kind, failing, now)


def find_regression(site: Site) -> str:
    """Why this node is not ready, or ""."""
    directory = site.directory
    me = directory.members.get(site.node.name)
    classes, names = site.fitness.unfit(site.now()), list(site.fitness.unfit_singletons(site.now()))
    if me is None or not (classes or names):
        return ""
    version = version_order(me.labels.version)
    older = {
        one.node: one for one in directory.members.values() if version_order(one.labels.version) < version
    }
    for kind in classes:
        for member in older.values():
            if member.suits(kind) and kind not in member.unfit:
                return _why(f"the class {kind}", member.labels.version)
    for name in names:
        own = directory.owners.get(name)
        if own is not None and own.node in older and name not in directory.failures:
            return _why(f"the singleton {decode_name(name)!r}", older[own.node].labels.version)
    return ""


def _why(what: str, version: str) -> str:
    return (
        f"{what} does not start on this node, unlike on those of the older version {version!r}. "
        "This node's log has the error. Fix it, or roll the deploy back"
    )
