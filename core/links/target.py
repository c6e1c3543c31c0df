"""What the dialer knows about one address."""

import asyncio

from quorate.core.errors import LinkError
from quorate.core.values.address import Address


class Target:
    """An address to dial. `expected` is the node name required there, `name` the one that was found."""

    __slots__ = (
        "address",
        "changed",
        "expected",
        "failed_creation",
        "failing_since",
        "fresh",
        "heard_at",
        "last_logged",
        "lasting",
        "lost_at",
        "mentioned",
        "name",
        "nudged",
        "problem",
        "settled",
        "task",
        "waited_s",
        "wanted",
    )

    def __init__(self, address: Address, expected: str | None) -> None:
        self.wanted = False  # named by this program
        self.mentioned = False  # named only by other nodes, and never linked
        self.lasting = False  # redialled after a failure, and when its link is lost
        self.fresh = True  # no dial has succeeded or failed yet
        self.heard_at = 0.0  # when another node last mentioned it, or its last link was lost
        self.lost_at: float | None = None  # when its last link fell silent or was closed, until the next one
        self.address = address
        self.expected = expected
        self.name = expected
        self.problem: LinkError | None = None
        self.failing_since = 0.0  # while there is a problem
        self.failed_creation: int | None = None  # of the member, when the last dial failed
        self.last_logged = ""  # the last problem that was logged
        self.settled = False  # the last link was up for long enough to restart the backoff
        self.waited_s = 0.0  # before the last dial
        self.nudged = False  # dial now
        self.changed = asyncio.Event()
        self.task: asyncio.Task[None] | None = None

    def works(self) -> None:
        """Clear the problem: a link with the node at this address was made."""
        self.problem, self.last_logged, self.fresh = None, "", False
        self.lost_at = None
        self.trust()

    def resume(self, dropped: "Target") -> None:
        """Take over the problem of an earlier target with this address, so that it is not logged again."""
        self.problem, self.last_logged = dropped.problem, dropped.last_logged
        self.failing_since, self.failed_creation = dropped.failing_since, dropped.failed_creation
        self.lost_at = dropped.lost_at

    def trust(self) -> None:
        """Dial this target without waiting for others."""
        if self.mentioned:
            self.mentioned = False
            self.changed.set()
