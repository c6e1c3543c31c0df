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
    """The store is unavailable: its database or etcd does not reply, or no majority of the voters does. Nothing happened.

    Retry later. `quorate members` shows which nodes are reachable. A cluster's first start needs all voters. If a majority is gone
    for good, recover the cluster: see `docs/stores.md#the-loss-of-a-majority`.
    """

    outage = True


class SessionLost(StoreError):
    """The node's session, to which the request belonged, has ended. Nothing happened: retry after `await node.ready()`."""


class Overloaded(StoreError):
    """Too many requests wait for the store. Nothing happened.

    Make fewer requests concurrently, or use `register_many`.
    """


class NotLeader(StoreError):
    """This replica is not the leader. `error.leader` is the probable leader, or None. Nothing happened.

    You see this error only if you implement a coordination store.
    """

    def __init__(self, leader: str | None = None) -> None:
        super().__init__(f"not the leader; the leader is {leader or 'unknown'}")
        self.leader = leader


class StoreStopped(StoreError):
    """The node's store has stopped. Nothing happened.

    If the node is still open, read the log, and restart the process.
    """


class DiskFailed(StoreError):
    """A write or a sync has failed on this node's disk. The node no longer takes part, and the other nodes continue without it.

    Repair the disk or free some space, and then restart the node.

    The request was not sent. A write that was already under way raises `OutcomeUnknown` instead.
    """


class DataDirInUse(DataDirError):
    """Another process has locked the data directory.

    Give each node its own directory. Web workers need no data directory: see `docs/integrations.md#web-applications`.
    """


class WrongDataDir(DataDirError):
    """The data directory belongs to another node or cluster, or is incomplete.

    Start the node under the name in the message, or with an empty directory. Keep the old directory, because a new directory does
    not get its states.

    If the addresses of all voters have changed, use the argument `moved`: see `docs/stores.md#new-addresses-for-all-voters`.
    """


class NewerFormat(DataDirError):
    """A newer version of Quorate has written the data directory. Use that version."""


class LogCorrupt(DataDirError):
    """A record in the node's log is damaged, although it had been synced. `error.path` and `error.offset` give its position.

    Start the other voters, and then this node. It fetches the log from them, except with PySyncObj: see
    `docs/stores.md#a-damaged-log`. If the node's file `identity` is damaged, replace the directory: see
    `docs/stores.md#replacing-a-data-directory`.
    """

    def __init__(self, message: str, *, path: str = "", offset: int = 0) -> None:
        super().__init__(message)
        self.path = path
        self.offset = offset


def cause_of(error: Exception) -> str:
    """What an error says went wrong, for the message of an `OutcomeUnknown`, which must not say "nothing happened"."""
    return str(error).partition("; nothing happened")[0]
