"""One warning for all the claims that a node loses with its lease."""

import logging

from quorate.consensus import Store
from quorate.core import Pid, ProcessNode
from quorate.registry.grace import why_lost

from .claim import Held
from .registration import EXITING

log = logging.getLogger("quorate.registry")

CURE = '. To keep a name through an outage of the store, register it with on_lost="pause"'


class Losses:
    """Counts lost claims until `report`."""

    def __init__(self, node: ProcessNode, store: Store) -> None:
        self._node = node
        self._store = store
        self._names = 0
        self._exiting: set[Pid] = set()
        self._could_pause = False

    def add(self, held: Held) -> None:
        self._names += 1
        if held.asked.on_lost in EXITING:
            self._exiting.add(held.claim.pid)
        self._could_pause |= held.asked.on_lost == "exit" and not held.claim.pauses

    def report(self, session: int) -> None:
        """The lease of this session has ended. If the node waits for the store, it has logged the details."""
        if self._names:
            is_lost = self._store.session.id != session
            log.warning(
                "the lease of %s has ended, because %s. Names that its processes lose: %d. Processes that exit because of that: %d%s",
                self._node.name,
                why_lost(self._store, session) if is_lost else "the store has not renewed it in time",
                self._names,
                len(self._exiting),
                CURE if self._could_pause else "",
            )
        self._names, self._exiting, self._could_pause = 0, set(), False
