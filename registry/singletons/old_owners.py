"""Warns of members before 0.4.0 that could own objects with an outbox, or with reminders in their state.

Placement cannot keep the objects from them, because such a member may be the one that places them. Nothing that is stored
can stop its deletions either. A rollback that first stops all nodes never shows such a member, so the last node warns too.
"""

import logging

from quorate.registry.outbox.rows import describe
from quorate.registry.shards.site import Site
from quorate.registry.states.layout import COORDINATION
from quorate.registry.states.reminder_place import BEFORE_A_ROLLBACK

log = logging.getLogger("quorate.registry")


class OldOwners:
    """Warns once for each class and each session of such a member."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self._warned: set[tuple[str, int]] = set()
        self._warned_of_rollback = False

    def look(self) -> None:
        """Call this periodically."""
        if self._site.post.unsent and self._has_successors():
            self._site.post.unsent.clear()
        if not self._warned_of_rollback and self._site.directory.has_old_members():
            self._warn_of_rollback()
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

    def close(self) -> None:
        """Call this when the node's objects have stopped."""
        post = self._site.post
        if (senders := [*(post.unsent | post.failing)]) and not self._has_successors():
            log.warning(
                "%s%s stopped with unsent messages of after_save, and no other node can send them now. They are stored for the "
                "next node with Quorate 0.4.0 or later. An earlier release does not send them, and its retire and delete erase "
                "them. Before a rollback, start this release again without callers, and wait until `quorate outbox` is empty",
                describe(senders[0]),
                f" and {len(senders) - 1:,} more" if len(senders) > 1 else "",
            )

    def _warn_of_rollback(self) -> None:
        if self._site.stores.homes.layout().present.address == COORDINATION:
            self._warned_of_rollback = True
            old = sorted(one.node for one in self._site.directory.members.values() if not one.library)
            log.warning(
                "an earlier release runs on %s, after a move of the states: %s",
                ", ".join(old),
                BEFORE_A_ROLLBACK,
            )

    def _has_successors(self) -> bool:
        site = self._site
        others = [
            one
            for one in site.directory.members.values()
            if one.library and not one.draining and one.node != site.node.name
        ]
        return all(any(one.suits(kind) for one in others) for kind in site.due_kinds)
