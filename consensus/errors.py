"""The errors of `quorate.consensus`, a branch of the tree in `core/errors.py`.

QuorateError
└── StoreError
    ├── NoQuorum            no majority replies; nothing happened, retry later
    ├── OutcomeUnknown      the request was sent, but no reply arrived; it may or may not have happened
    ├── SessionLost         the session of the request has ended; nothing happened
    ├── Overloaded          too many requests are waiting; nothing happened, slow down
    ├── NotLeader           this replica is not the leader (internal: engines use it to redirect requests)
    ├── StoreStopped        the store has stopped; nothing happened
    └── DiskFailed          a write or sync failed on this node's disk; the node has stepped down
DataDirError (core)
    ├── DataDirInUse        another process has locked the directory
    ├── WrongDataDir        the directory belongs to another node or cluster
    ├── NewerFormat         the directory was written by a newer version
    └── LogCorrupt          a record that had been synced cannot be read back
"""

from quorate.core import DataDirError
from quorate.core.errors import OutcomeUnknown as OutcomeUnknown  # noqa: PLC0414 -- exported from here
from quorate.core.errors import StoreError as StoreError  # noqa: PLC0414 -- as above


class NoQuorum(StoreError):
    """No majority of the voters replies. Nothing happened; retry later."""

    outage = True


class SessionLost(StoreError):
    """The session of the request has ended. Nothing happened."""


class Overloaded(StoreError):
    """Too many requests are waiting. Nothing happened."""


class NotLeader(StoreError):
    """This replica is not the leader. `leader` is the probable leader, or None. Nothing happened."""

    def __init__(self, leader: str | None = None) -> None:
        super().__init__(f"not the leader; the leader is {leader or 'unknown'}")
        self.leader = leader


class StoreStopped(StoreError):
    """The store has stopped. Nothing happened."""


class DiskFailed(StoreError):
    """A write or sync failed on this node's disk. The node no longer takes part; the others continue.

    The request was not sent. A write that was under way raises `OutcomeUnknown` instead.
    """


class DataDirInUse(DataDirError):
    """Another process has locked the data directory."""


class WrongDataDir(DataDirError):
    """The data directory belongs to another node or cluster."""


class NewerFormat(DataDirError):
    """The data directory was written by a newer version of quorate."""


class LogCorrupt(DataDirError):
    """A record that had been synced cannot be read back. `path` and `offset` give its position."""

    def __init__(self, message: str, *, path: str = "", offset: int = 0) -> None:
        super().__init__(message)
        self.path = path
        self.offset = offset


def cause_of(error: Exception) -> str:
    """What an error says went wrong, for the message of an `OutcomeUnknown`, which must not say "nothing happened"."""
    return str(error).partition("; nothing happened")[0]
