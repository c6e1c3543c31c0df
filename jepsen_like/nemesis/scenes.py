"""Scenes: a few faults that lead to a rare recovery together, such as a crash in the middle of a change of voters.

Most have a cause, and a fault that waits for a mark which the cause leads to. A random plan may contain one scene, at a
random time and on random nodes. If `make sim` does not reach a mark, add a scene here. Pure.
"""

from typing import NamedTuple


class Step(NamedTuple):
    """One fault of a scene. `at` and `lasts` are in session lifetimes. Without an `amount`, it is drawn.

    With a `mark`, the fault waits for it, and then for up to `delay_s`. It hits the node that has reached the mark.
    With `peer`, it hits the node of the first step instead, unless that one has reached the mark.
    """

    kind: str
    lasts: float
    mark: str = ""
    delay_s: float = 0.0
    at: float = 0.0
    amount: float | None = None
    peer: bool = False


_CHANGING = "raft: a change of voters begins"
_ADMITTING = "voters: a voter with a new data directory is admitted"
_INSTALLING = "raft: a follower installs a snapshot"
_HANDING_OVER = "raft: a leader begins to hand over"
_STARTING = "storage: a node continues its log after a restart"
_REPLACED = Step("voter-replaced", 0.5, at=0.01)
_EMPTIED = Step("directory-lost", 0.1, at=0.01)  # the node needs a snapshot, if the log has been compacted
_KILLED = Step("kill-one", 0.1, at=0.01)
_SLOW_DISKS = Step("disk-slow-all", 0.4, amount=0.6)  # longer than an election timeout of the preset "lan"

SCENES: tuple[tuple[Step, ...], ...] = (
    (_REPLACED, Step("partition-one", 0.6, _CHANGING)),
    (_REPLACED, Step("kill-one", 0.5, _CHANGING, 0.001)),
    (_REPLACED, Step("crash-all", 0.1, _CHANGING, 0.002)),
    (_REPLACED, _SLOW_DISKS),
    (_EMPTIED, _SLOW_DISKS._replace(mark=_ADMITTING), Step("kill-one", 0.4, _ADMITTING, peer=True)),
    (
        Step("restart-rolling", 1.0, at=0.01),
        Step("pause-one", 0.3, _HANDING_OVER, peer=True, amount=0.0),
        Step("link-hold", 0.3, _HANDING_OVER),
    ),
    (_EMPTIED, Step("disk-stall", 0.6, _INSTALLING), Step("kill-leader", 0.5, _INSTALLING)),
    (_EMPTIED, Step("kill-one", 0.1, _INSTALLING)),
    (_EMPTIED, Step("crash-one", 0.1, "storage: a saved snapshot replaces the log")),
    (Step("rot-log", 0.3, at=0.01), Step("kill-one", 0.1, "storage: a log is being set aside", 0.001)),
    (Step("partition-one", 2.2), Step("rot-log", 0.3, at=0.01, peer=True)),
    (_KILLED, Step("crash-out-of-order", 0.1, _STARTING)),
    (_KILLED, Step("disk-stall", 1.1, "session: a node opens a session in place of its last one")),
    (Step("database-lost-reply", 0.5, amount=0.5),),
    (Step("database-slow", 0.5, amount=0.3), Step("database-restart", 0.02, at=0.3)),
)

LAGGING_LEADER = (
    Step("kill-leader", 0.2, at=0.01),
    Step("link-slow-reader", 1.6, "raft: a node begins to lead", amount=3000.0),
)
"""A rarer scene, which comes on top of the others: the next leader gets its replies late, until it steps down."""

LOST_RELAY = (
    Step("partition-two", 3.0, at=0.01),
    Step("crash-one", 1.0, "links: a node relays a connection", 1.0),
)
"""Another of that kind: the node that relays a cut link dies, so a second one has to."""
