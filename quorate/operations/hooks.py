"""How often a node has run the hooks of each class, so that a fault run can say what it has covered."""

from typing import Any

from quorate.core.goals import is_library
from quorate.registry import Registry
from quorate.registry.objects.singleton import Singleton
from quorate.registry.singletons.shards.site import Site

SERVICE = "quorate.hooks"
HOOKS = ("take_over", "hand_over", "reconcile")
LOST = "lost"


def node_counts(site: Site, registry: Registry) -> dict[str, Any]:
    """The answer of `SERVICE`. `take_over` counts only the starts with a state."""
    return {"classes": _hook_counts(site), "lost_claims": registry.lowlevel.lost_count()}


def _hook_counts(site: Site) -> dict[str, dict[str, int]]:
    """For each exported class: the count of each hook that it defines, and of the objects that have `LOST` their lease."""
    found: dict[str, dict[str, int]] = {}
    for name, kind in site.node.exports.servers().items():
        if issubclass(kind, Singleton):
            defined = [hook for hook in HOOKS if not is_library(getattr(kind, hook).__module__)]
            found[name] = {what: site.reports.counts[kind, what] for what in (*defined, LOST)}
    return found
