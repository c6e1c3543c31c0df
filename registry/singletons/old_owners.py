"""Warns of members before 0.4.0 that could own objects with an outbox, or with reminders in their state.

Placement cannot keep the objects from them, because such a member may be the one that places them.
"""

import logging

from quorate.registry.shards.site import Site

log = logging.getLogger("quorate.registry")


class OldOwners:
    """Warns once for each class and each session of such a member."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._warned: set[tuple[str, int]] = set()

    def look(self) -> None:
        """Call this periodically."""
        for kind in self._site.due_kinds:
            old = [
                one for one in self._site.directory.members.values() if not one.library and one.suits(kind)
            ]
            if unwarned := {(kind, one.session) for one in old} - self._warned:
                self._warned |= unwarned
                log.warning(
                    "%s uses after_save, or reminders with a model, but can move to a node with Quorate before 0.4.0 (%s). "
                    "There, neither is delivered, these reminders cannot be cancelled, and retire and delete erase unsent "
                    "messages. Upgrade or drain those nodes. Before a rollback, deploy the class without its model and without "
                    "after_save, start each entity (node.entities(Class).each), and wait until `quorate outbox` is empty",
                    kind,
                    ", ".join(sorted(one.node for one in old)),
                )
